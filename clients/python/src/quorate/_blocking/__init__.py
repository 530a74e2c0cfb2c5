"""The blocking client.

Only the modules that do I/O are written by hand: `pool`, `runtime`, `sharing` and `transport`.
`scripts/generate.py` derives the others from `_asyncio`.
"""
