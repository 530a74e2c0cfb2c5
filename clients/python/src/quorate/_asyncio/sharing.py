"""Lets the writes, the reads and the waits of concurrent tasks share requests."""

import asyncio
import contextlib
from collections.abc import Awaitable
from typing import Any

from .._errors import client_closed
from .._transport.batch import MAX_REQUEST_BYTES
from .._transport.retry import Call
from .._transport.sharing import Shareable
from .._transport.waits import Lanes, Wait, WaitRequest
from .call_queue import CallQueue
from .runtime import Signal
from .transport import Transport
from .waits import run_request


class Sharing:
    """The queues of a client, and of those that `with_options` makes from it."""

    def __init__(self, transport: Transport, max_queued_calls: int) -> None:
        self._transport = transport
        self._max_queued_calls = max_queued_calls
        self._loop: asyncio.AbstractEventLoop | None = None

    def _bind(self) -> None:
        """Forgets the calls of another event loop."""
        if (loop := self._transport.pool.bind()) is not self._loop:
            self._loop = loop
            self._queues: dict[str, CallQueue] = {}
            self._waits = _Waits(self._transport, self._max_queued_calls)

    def send(self, operation: Shareable, timeout: float) -> Awaitable[Any]:
        """Makes a call, and returns its result."""
        self._transport.pool.check_open()
        self._bind()
        item = operation.item()
        if len(item) > MAX_REQUEST_BYTES:
            return self._send_alone(operation, Call(timeout))
        if operation.queue not in self._queues:
            self._queues[operation.queue] = CallQueue(self._transport, self._max_queued_calls)
        return self._queues[operation.queue].send(operation, item, timeout)

    async def _send_alone(self, operation: Shareable, call: Call) -> Any:
        return call.parse(await self._transport.send(operation.alone(), call))

    async def wait(self, wait: Wait) -> Any:
        """Returns the outcome of a wait."""
        self._transport.pool.check_open()
        self._bind()
        return await self._waits.wait(wait)

    async def close(self) -> None:
        """Ends all calls, and closes the connections."""
        self._bind()
        for queue in self._queues.values():
            queue.close()
        self._waits.close()
        await self._transport.pool.close()


class _Waits:
    """Runs each request of the lanes in a task."""

    def __init__(self, transport: Transport, max_waits: int) -> None:
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._lanes = Lanes(max_waits, contextlib.nullcontext())
        self._tasks: dict[WaitRequest, asyncio.Task[None]] = {}
        self._will_dispatch = False

    async def wait(self, wait: Wait) -> Any:
        signal = Signal()
        wait.wake = signal.notify
        self._lanes.add(wait)
        try:
            self._dispatch_soon()
            while (deadline := self._lanes.next_deadline(wait)) is not None:
                await signal.wait(deadline)
            return wait.outcome()
        finally:
            for request in self._lanes.remove(wait):
                self._tasks[request].cancel()

    def close(self) -> None:
        for wait in self._lanes.waits:
            wait.finish(client_closed())
        for task in self._tasks.values():
            task.cancel()

    def _dispatch_soon(self) -> None:
        # The waits that begin in one turn of the event loop leave together.
        if not self._will_dispatch:
            self._will_dispatch = True
            self._loop.call_soon(self._dispatch)

    def _dispatch(self) -> None:
        self._will_dispatch = False
        for request in self._lanes.open_requests():
            self._start(request)

    def _start(self, request: WaitRequest) -> None:
        def on_end(_: object) -> None:
            del self._tasks[request]
            # A task that is cancelled before its first step never runs at all.
            self._lanes.end(request)
            self._dispatch_soon()

        run = run_request(self._transport, self._lanes, request, self._dispatch_soon)
        self._tasks[request] = self._loop.create_task(run)
        self._tasks[request].add_done_callback(on_end)
