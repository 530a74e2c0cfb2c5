"""The blocking client.

Only the modules that do I/O or start threads are written by hand: `outbox`, `pool`, `runtime`,
`signals` and `transport`. `scripts/generate.py` derives the others from `_asyncio`.
"""
