"""The signals that stop a blocking worker."""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

_DEFAULTS: dict[int, Any] = {
    signal.SIGINT: signal.default_int_handler,
    signal.SIGTERM: signal.SIG_DFL,
}
#: The signals that have a worker's handler.
_caught: set[int] = set()
_fork = threading.local()


@contextlib.contextmanager
def stop_on_signal(stop: Callable[[], None]) -> Iterator[None]:
    """Calls `stop` on the first SIGINT or SIGTERM that the program does not handle itself."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def on_signal(*_: object) -> None:
        _restore()
        stop()

    try:
        for number, default in _DEFAULTS.items():
            if signal.getsignal(number) == default:
                _caught.add(number)
                signal.signal(number, on_signal)
        yield
    finally:
        _restore()


def _restore() -> None:
    for number in list(_caught):
        signal.signal(number, _DEFAULTS[number])
    _caught.clear()


def _block() -> None:
    # Python discards the signals that a child catches before its fork hooks run.
    numbers = set(_caught)
    _fork.blocked = numbers - signal.pthread_sigmask(signal.SIG_BLOCK, numbers)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, getattr(_fork, "blocked", ()))


def _in_child() -> None:
    # A child has no worker to stop, so the handler would make it ignore `terminate`.
    _restore()
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_in_child)
