"""Calls handlers: plain functions in threads, and coroutine functions on an event loop."""

import asyncio
import contextlib
import contextvars
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from .execution import Execution
from .threads import Threads


class Runner:
    """Calls the handlers of one run of a worker, with the context variables of its caller."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None) -> None:
        self._loop = loop
        self._context = contextvars.copy_context()
        self._threads = Threads("quorate-handler")
        #: Only the thread of the event loop uses this.
        self._coroutines: dict[Execution, asyncio.Task[None]] = {}

    def start(
        self, execution: Execution, call: Callable[[], Any], on_end: Callable[[object], None]
    ) -> None:
        """Runs `call`, which calls the handler, and passes its result or exception to `on_end`."""
        context = self._context.copy()

        def on_loop(begin: Callable[[], Awaitable[object]]) -> None:
            assert self._loop
            self._loop.call_soon_threadsafe(self._spawn, execution, begin, on_end, context=context)

        def on_return(result: object) -> None:
            # A plain callable, such as a lambda or a decorator, may return a coroutine.
            if not inspect.isawaitable(result):
                on_end(result)
            elif self._loop:
                on_loop(lambda: result)
            else:
                on_end(TypeError("the handler returned a coroutine, which needs `AsyncClient`"))

        if inspect.iscoroutinefunction(execution.function):
            on_loop(call)
        else:
            self._threads.submit(lambda: context.run(call), on_return)

    def interrupt(self, execution: Execution) -> None:
        """Raises `CancelledError` in a coroutine. Python cannot interrupt a thread."""
        if self._loop:
            # Two steps, because a task that is cancelled before its first step never runs at all.
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._loop.call_soon, self._cancel, execution)

    def close(self) -> None:
        self._threads.close()

    def _spawn(
        self,
        execution: Execution,
        begin: Callable[[], Awaitable[object]],
        on_end: Callable[[object], None],
    ) -> None:
        # A callback of the task would run only after all other handlers that are ready, which may
        # compute for a long time. So the coroutine itself passes its outcome on.
        async def run() -> None:
            try:
                result = await begin()
            except KeyboardInterrupt:
                raise
            except BaseException as error:
                result = error
            del self._coroutines[execution]
            on_end(result)

        self._coroutines[execution] = asyncio.create_task(run())

    def _cancel(self, execution: Execution) -> None:
        if coroutine := self._coroutines.get(execution):
            coroutine.cancel()
