"""Waiting with asyncio. `_blocking/runtime.py` has the same names for threads."""

import asyncio
from collections.abc import Awaitable, Collection
from typing import Any, TypeAlias, TypeVar

_T = TypeVar("_T")

#: What a function that does I/O returns.
Returns: TypeAlias = Awaitable[_T]
Lock = asyncio.Lock
sleep = asyncio.sleep
run_blocking = asyncio.to_thread


async def cancel(tasks: Collection[asyncio.Future[Any]]) -> None:
    """Cancels tasks, and waits until they have ended."""
    pending = {task for task in tasks if not task.done()}
    while pending:
        # Repeated, because a cancellation is lost if it coincides with one within httpx.
        for task in pending:
            task.cancel()
        _, pending = await asyncio.wait(pending, timeout=0.5)
