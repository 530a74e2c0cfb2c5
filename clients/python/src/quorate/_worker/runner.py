"""Calls handlers: plain functions in threads, and coroutine functions on an event loop."""

import asyncio
import contextlib
import contextvars
import inspect
from collections.abc import Callable, Sequence
from typing import Any, TypeAlias

from .execution import Execution
from .on_loop import OnLoop
from .threads import Threads

#: Calls the handler of an execution.
_Call: TypeAlias = Callable[[Execution], Any]
#: Receives what the handler has returned or raised.
_OnEnd: TypeAlias = Callable[[Execution, object], None]


class Runner:
    """Calls the handlers of one run of a worker, with the context variables of its caller."""

    def __init__(self, on_loop: OnLoop | None) -> None:
        self._on_loop = on_loop
        self._loop = on_loop.loop if on_loop else None
        self._context = contextvars.copy_context()
        self._threads = Threads("quorate-handler")
        #: Only the thread of the event loop uses this.
        self._coroutines: dict[Execution, asyncio.Task[None]] = {}

    def start(self, executions: Sequence[Execution], call: _Call, on_end: _OnEnd) -> None:
        """Runs `call` and then `on_end` for each execution, all at the same time."""
        coroutines = []
        for execution in executions:
            if execution.handler.is_coroutine:
                coroutines.append(execution)
            else:
                self._start_in_thread(execution, call, on_end)
        if self._on_loop and self._on_loop.is_current():
            self._context.copy().run(self._spawn, coroutines, call, on_end)
        elif coroutines:
            assert self._loop
            # Waking the event loop is a system call and a switch of threads, so do it once for all.
            self._loop.call_soon_threadsafe(
                self._spawn, coroutines, call, on_end, context=self._context.copy()
            )

    def _start_in_thread(self, execution: Execution, call: _Call, on_end: _OnEnd) -> None:
        context = self._context.copy()

        def on_return(result: object) -> None:
            # A plain callable, such as a lambda or a decorator, may return a coroutine.
            if not inspect.isawaitable(result):
                on_end(execution, result)
            elif self._loop:
                self._loop.call_soon_threadsafe(
                    self._spawn, [execution], lambda _: result, on_end, context=context
                )
            else:
                error = TypeError("the handler returned a coroutine, which needs `AsyncClient`")
                on_end(execution, error)

        self._threads.submit(lambda: context.run(call, execution), on_return)

    def interrupt(self, execution: Execution) -> None:
        """Raises `CancelledError` in a coroutine. Python cannot interrupt a thread."""
        if self._loop:
            # Two steps, because a task that is cancelled before its first step never runs at all.
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._loop.call_soon, self._cancel, execution)

    def close(self) -> None:
        self._threads.close()

    def _spawn(self, executions: Sequence[Execution], call: _Call, on_end: _OnEnd) -> None:
        for execution in executions:
            # An eager task factory would start the handler here, under the dispatcher's lock.
            self._coroutines[execution] = asyncio.Task(self._run(execution, call, on_end))

    async def _run(self, execution: Execution, call: _Call, on_end: _OnEnd) -> None:
        try:
            result = await call(execution)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            result = error
        del self._coroutines[execution]
        # A callback of the task would run only after all other handlers that are ready, which may
        # compute for a long time. So the coroutine itself forwards its outcome.
        on_end(execution, result)

    def _cancel(self, execution: Execution) -> None:
        if coroutine := self._coroutines.get(execution):
            coroutine.cancel()
