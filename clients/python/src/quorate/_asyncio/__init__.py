"""The asyncio client, which implements every operation."""
