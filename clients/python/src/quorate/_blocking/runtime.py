"""Waiting and concurrency with threads. `_asyncio/runtime.py` has the same names for asyncio.

Only workers start threads. Names in `threading` and `time` are looked up when they are used,
because gevent may replace them after this module has been imported.
"""

import contextvars
import inspect
import math
import threading
import time
from collections.abc import Callable
from typing import Annotated, Any, TypeAlias, TypeVar

from .._worker.job import AsyncHandler, Job
from .._worker.threads import HandlerThreads
from .signals import stop_on_signal as stop_on_signal

_T = TypeVar("_T")

#: What a function that does I/O returns.
Returns: TypeAlias = Annotated[_T, "the result itself"]

#: In a thread of `Tasks`, the event that cancels it.
_cancelled: contextvars.ContextVar[threading.Event | None]
_cancelled = contextvars.ContextVar("quorate_cancelled", default=None)


class _Cancelled(BaseException):
    """Ends a thread of `Tasks`."""


def sleep(seconds: float) -> None:
    """Waits. In a task that is cancelled, it raises instead, even if `seconds` is not positive."""
    if cancelled := _cancelled.get():
        if cancelled.wait(max(seconds, 0)):
            raise _Cancelled
    elif seconds > 0:
        time.sleep(seconds)


def run_blocking(function: Callable[..., _T], *args: object) -> _T:
    return function(*args)


def Lock() -> "threading.Lock":  # noqa: N802
    return threading.Lock()


class Event:
    """A flag for which a thread can wait, with a timeout that may be infinite."""

    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    def clear(self) -> None:
        self._event.clear()

    def wait(self, timeout: float) -> None:
        self._event.wait(None if timeout == math.inf else max(timeout, 0))


class Tasks:
    """A group of running threads. `on_end` gets the exception of each one that ends, or `None`."""

    def __init__(self, on_end: Callable[[BaseException | None], None]) -> None:
        self._on_end = on_end
        self._running: set[threading.Thread] = set()
        self._cancelled = threading.Event()

    def __len__(self) -> int:
        return len(self._running)

    def spawn(self, function: Callable[..., None], *args: object) -> None:
        def run() -> None:
            _cancelled.set(self._cancelled)
            try:
                function(*args)
            except _Cancelled:
                pass
            except BaseException as error:
                # Report it while the thread still counts as running, so that it cannot be missed.
                self._on_end(error)
                return
            finally:
                self._running.discard(thread)
            self._on_end(None)

        context = contextvars.copy_context()
        thread = threading.Thread(
            target=context.run, args=[run], name="quorate-worker", daemon=True
        )
        self._running.add(thread)
        try:
            thread.start()
        except RuntimeError:
            self._running.discard(thread)
            raise

    def cancel(self) -> None:
        """Makes each thread end at its next `sleep`, which precedes every attempt of a request."""
        self._cancelled.set()


def check_handler(handler: AsyncHandler[Any]) -> None:
    if inspect.iscoroutinefunction(handler):
        raise TypeError("`handler` is a coroutine function, which needs `AsyncClient`")


class Execution:
    """One call of a handler, which starts at once."""

    def __init__(self, handler: AsyncHandler[Any], job: Job, threads: HandlerThreads) -> None:
        self._job = job
        self._is_done = False
        self._result: object = None
        self._settled = Event()
        context = contextvars.copy_context()
        # The handler's own calls of a client are not cancelled with the worker's.
        context.run(_cancelled.set, None)
        threads.submit(lambda: context.run(handler, job), self._on_end)

    def _on_end(self, result: object) -> None:
        self._result = result
        self._is_done = True
        self._settled.set()

    def is_done(self) -> bool:
        return self._is_done

    def result(self) -> object:
        """What the handler has returned or raised."""
        return self._result

    def cancel(self) -> None:
        self._job.cancelled.set()
        self._settled.set()

    def wait(self, timeout: float) -> None:
        """Waits until the handler has ended or is cancelled, or the time is up."""
        self._settled.wait(timeout)
