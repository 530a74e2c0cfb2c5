"""Waiting with asyncio. `_blocking/runtime.py` has the same names for threads."""

import asyncio
from collections.abc import Awaitable
from time import monotonic
from typing import TypeAlias, TypeVar

_T = TypeVar("_T")

#: What a function that does I/O returns.
Returns: TypeAlias = Awaitable[_T]
Lock = asyncio.Lock
sleep = asyncio.sleep
run_blocking = asyncio.to_thread


class Signal:
    """Wakes one task, which then checks its condition. `asyncio.wait_for` would cost a task."""

    _future: asyncio.Future[None] | None = None

    def notify(self) -> None:
        if self._future and not self._future.done():
            self._future.set_result(None)

    async def wait(self, deadline: float) -> None:
        """Returns after `notify`, or at this time of `monotonic`."""
        loop = asyncio.get_running_loop()
        self._future = loop.create_future()
        timer = loop.call_later(deadline - monotonic(), self.notify)
        try:
            await self._future
        finally:
            timer.cancel()
