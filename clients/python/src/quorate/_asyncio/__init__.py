"""The asyncio client. `scripts/generate.py` derives most of `_blocking` from these modules."""
