"""Coalesces the results and heartbeats of a worker into batches."""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Any

from .._errors import QuorateError, no_response
from .._transport.batch import Line
from .batch import send_lines
from .runtime import cancel, wait
from .transport import Transport

#: Lines wait, and so form larger batches, only while this many batches are in flight.
_MAX_BATCHES = 4


class Outbox:
    """Each job has at most one line here, so the worker's concurrency bounds the queue."""

    def __init__(self, transport: Transport, headers: Mapping[str, str], timeout: float) -> None:
        self._transport, self._headers, self._timeout = transport, headers, timeout
        self._queue: dict[Line, asyncio.Future[None]] = {}
        self._batches: set[asyncio.Task[None]] = set()

    async def send(self, line: Line, timeout: float) -> Any:
        """Returns the result of the line within `timeout` seconds. It may be a temporary error."""
        line.pending = True
        sent = self._queue[line] = asyncio.get_running_loop().create_future()
        if len(self._queue) == 1:
            # After the other jobs that are ready in this turn of the event loop.
            sent.get_loop().call_soon(self._flush)
        try:
            await wait(sent, timeout)
            if sent.done():
                sent.result()
            else:
                line.give_up(no_response("the lease ended before any node responded", "unknown"))
        finally:
            sent.cancel()
            line.pending = False
            self._queue.pop(line, None)
        return line.result()

    def _flush(self) -> None:
        if not self._queue or len(self._batches) == _MAX_BATCHES:
            return
        lines, self._queue = self._queue, {}
        batch = asyncio.create_task(self._send(list(lines)))
        self._batches.add(batch)

        def on_end(_: object) -> None:
            self._batches.discard(batch)
            error = None if batch.cancelled() else batch.exception()
            for sent in lines.values():
                if not sent.done():
                    sent.set_exception(error) if error else sent.set_result(None)
            self._flush()

        batch.add_done_callback(on_end)
        # Stop retrying once no job cares any more.
        everyone = asyncio.gather(*lines.values(), return_exceptions=True)
        everyone.add_done_callback(lambda _: batch.cancel())

    async def _send(self, lines: list[Line]) -> None:
        # The lines have the error as their result.
        with contextlib.suppress(QuorateError):
            await send_lines(self._transport, lines, self._headers, self._timeout)

    async def close(self) -> None:
        await cancel(self._batches)
