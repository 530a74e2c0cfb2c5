"""Lets the waits of concurrent threads share requests. Writes and reads are sent alone."""

import os
import threading
from typing import Any

from .._transport.retry import Call
from .._transport.sharing import Shareable
from .._transport.waits import Lanes, Wait, WaitRequest
from .runtime import Lock, Signal
from .transport import Transport
from .waits import run_request


class Sharing:
    """The waits of a client, and of those that `with_options` makes from it.

    A lone wait does its I/O in the calling thread. A request that is shared outlasts some of its
    callers, so it gets a thread. That happens only in a program that has threads or greenlets.
    """

    def __init__(self, transport: Transport, max_queued_calls: int) -> None:
        self._transport = transport
        self._max_waits = max_queued_calls
        #: By process id, because the child of a fork has neither the callers nor the threads.
        self._lanes: dict[int, Lanes] = {}

    def send(self, operation: Shareable, timeout: float) -> Any:
        """Makes a call, and returns its result."""
        call = Call(timeout)
        return call.parse(self._transport.send(operation.alone(), call))

    def wait(self, wait: Wait) -> Any:
        """Returns the outcome of a wait."""
        pid = os.getpid()
        lanes = self._lanes.get(pid) or self._lanes.setdefault(pid, Lanes(self._max_waits, Lock()))
        signal = Signal()
        wait.wake = signal.notify
        lanes.add(wait)
        try:
            while (deadline := lanes.next_deadline(wait)) is not None:
                self._dispatch(lanes)
                if request := _lone_request(wait):
                    run_request(self._transport, lanes, request, lambda: None)
                else:
                    signal.wait(deadline)
            return wait.outcome()
        finally:
            for request in lanes.remove(wait):
                request.abort()
                lanes.end(request)
            if request := _lone_request(wait):
                lanes.end(request)
            self._dispatch(lanes)

    def close(self) -> None:
        """Closes the connections, which ends all calls."""
        self._transport.pool.close()

    def _dispatch(self, lanes: Lanes) -> None:
        for request in lanes.open_requests():
            if request.is_lone:
                if wait := request.waits.get(0):
                    wait.wake()
                continue
            try:
                threading.Thread(
                    target=self._run, args=(lanes, request), name="quorate-waits", daemon=True
                ).start()
            except RuntimeError as error:
                lanes.on_error(request, error)
                lanes.end(request)

    def _run(self, lanes: Lanes, request: WaitRequest) -> None:
        run_request(self._transport, lanes, request, lambda: self._dispatch(lanes))
        self._dispatch(lanes)


def _lone_request(wait: Wait) -> WaitRequest | None:
    request = wait.requests.get(0)
    return request if request and request.is_lone else None
