"""The threads in which plain handlers and the requests of a worker run."""

import queue
import threading
from collections.abc import Callable
from typing import Any, TypeAlias, TypeVar

_T = TypeVar("_T")

#: A function, and the callback that receives what it returns or raises.
_Work: TypeAlias = tuple[Callable[[], object], Callable[[Any], object]]


class Threads:
    """A pool that grows on demand. Reusing threads keeps a handler's database connections open.

    `ThreadPoolExecutor` does not do, because it refuses work once the main thread has ended.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._queue: queue.SimpleQueue[_Work | None] = queue.SimpleQueue()
        #: One item for each idle thread. A `Semaphore` is written in Python, and much slower.
        self._idle: list[None] = []

    def submit(
        self, function: Callable[[], _T], on_end: Callable[[_T | BaseException], object]
    ) -> None:
        """Calls `function` in a thread, and then `on_end` with what it has returned or raised."""
        try:
            self._idle.pop()
        except IndexError:
            # A handler that ignores its cancellation must not keep the process from exiting.
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        self._queue.put((function, on_end))

    def close(self) -> None:
        """Ends each thread as soon as it is idle."""
        self._queue.put(None)

    def _serve(self) -> None:
        while work := self._queue.get():
            function, on_end = work
            try:
                result = function()
            except BaseException as error:
                result = error
            self._idle.append(None)
            on_end(result)
        # Forward the stop signal to the next thread.
        self._queue.put(None)
