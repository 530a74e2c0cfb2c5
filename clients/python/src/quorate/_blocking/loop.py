"""The event loop behind all blocking clients of a process."""

import asyncio
import concurrent.futures
import contextlib
import os
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any, TypeVar

from .._asyncio.pager import Pager

_T = TypeVar("_T")


class _Background:
    """A daemon thread with an event loop, started on first use."""

    def __init__(self) -> None:
        self._inherited: list[object] = []
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self.thread: threading.Thread | None = None

    def loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                loop = asyncio.new_event_loop()
                self.thread = threading.Thread(
                    target=_serve, args=(loop,), name="quorate", daemon=True
                )
                self.thread.start()
                self._loop = loop
            return self._loop

    def after_fork(self) -> None:
        # The child shares the old loop's epoll instance and sockets with its parent. Finalizing the
        # loop or its tasks would unregister or shut down the parent's connections.
        self._inherited.append((self._loop, self._loop and asyncio.all_tasks(self._loop)))
        self._lock, self._loop, self.thread = threading.Lock(), None, None


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    while True:
        # A task that raises one of these also ends `run_forever`. Its caller still gets it.
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()


_background = _Background()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_background.after_fork)


def run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Runs a coroutine with the caller's context variables. Ctrl-C cancels it."""
    if threading.current_thread() is _background.thread:
        coroutine.close()
        raise RuntimeError("`on_error` and coroutine handlers cannot call a blocking client")
    future = asyncio.run_coroutine_threadsafe(coroutine, _background.loop())
    try:
        # A signal that arrives just before the wait, or in another thread, does not interrupt it.
        while not future.done():
            concurrent.futures.wait([future], timeout=0.5)
        return future.result()
    except BaseException:
        future.cancel()
        raise


def iterate(pages: AsyncIterator[_T]) -> Iterator[_T]:
    """Changes threads once for each page, rather than for each item."""
    assert isinstance(pages, Pager)
    while page := run(pages.next_page()):
        yield from page
