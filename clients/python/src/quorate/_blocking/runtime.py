"""Waiting with threads. `_asyncio/runtime.py` has the same names for asyncio.

Names in `threading` and `time` are looked up when they are used, because gevent may replace them
after this module has been imported.
"""

import threading
import time
from collections.abc import Callable
from typing import Annotated, TypeAlias, TypeVar

_T = TypeVar("_T")

#: What a function that does I/O returns.
Returns: TypeAlias = Annotated[_T, "the result itself"]


def sleep(seconds: float) -> None:
    if seconds > 0:
        time.sleep(seconds)


def run_blocking(function: Callable[..., _T], *args: object) -> _T:
    return function(*args)


def Lock() -> "threading.Lock":  # noqa: N802
    return threading.Lock()


class Signal:
    """Wakes one thread, which then checks its condition."""

    def __init__(self) -> None:
        self._event = threading.Event()

    def notify(self) -> None:
        self._event.set()

    def wait(self, deadline: float) -> None:
        """Returns after `notify`, or at this time of `monotonic`."""
        self._event.wait(min(deadline - time.monotonic(), threading.TIMEOUT_MAX))
        self._event.clear()
