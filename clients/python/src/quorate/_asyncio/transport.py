"""Sends requests with asyncio. If a node is silent, the request is hedged."""

import asyncio
import math
from collections.abc import Sequence
from time import monotonic

from .._errors import no_response
from .._transport.http import CHUNK_BYTES
from .._transport.request import Request
from .._transport.retry import IDLE_TIMEOUT, BaseAttempt, BaseTransport, Call
from .._transport.settings import Endpoint
from .._transport.tls import Certificates
from .pool import Connection, Pool
from .runtime import Signal

#: The unread bytes of a streamed response at which the node has to wait for the reader.
_MAX_UNREAD_BYTES = 4 * CHUNK_BYTES


class Attempt(BaseAttempt):
    """One request to one endpoint. Its connection drives it, so it needs a task only to connect."""

    def __init__(self, pool: Pool, index: int, request: Request, signal: Signal) -> None:
        super().__init__(index, pool.endpoints[index], request)
        self._pool = pool
        self._signal = signal
        self._connection: Connection | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._is_paused = False
        #: Since when the node should have sent something.
        self.silent_since = self.started + request.expected_silence()

    def start(self, message: bytes) -> None:
        self._pool.receivers.add(self)
        if connection := self._pool.take_idle(self.index):
            self._write(connection, message)
        else:
            self._connecting = asyncio.create_task(self._connect(message))

    async def _connect(self, message: bytes) -> None:
        try:
            self._write(await self._pool.connect(self.index), message)
        except Exception as error:
            self._connecting = None
            self.on_error(error)

    def _write(self, connection: Connection, message: bytes) -> None:
        self._is_unsent = False
        self._connection = connection
        connection.receiver = self
        connection.transport.write(message)

    def on_data(self, data: bytes | memoryview) -> None:
        try:
            self.response.feed(data)
        except ConnectionError as error:
            self.on_error(error)
            return
        if self.response.is_complete:
            self._release()
        elif self._is_streaming():
            self._set_paused(len(self.response.body) >= _MAX_UNREAD_BYTES)
            self._signal.notify()
        elif 0 < self.response.status < 300:
            self.silent_since = max(self.silent_since, monotonic())

    def on_error(self, error: Exception) -> None:
        self.error = self.error or error
        self._release()

    def _set_paused(self, is_paused: bool) -> None:
        if self._connection and is_paused != self._is_paused:
            self._is_paused = is_paused
            if is_paused:
                self._connection.transport.pause_reading()
            else:
                self._connection.transport.resume_reading()

    def _release(self) -> None:
        self._pool.receivers.discard(self)
        if self._connecting:
            self._connecting.cancel()
        connection, self._connection = self._connection, None
        if connection:
            self._pool.release(connection, reuse=self.response.keeps_alive and not self._is_paused)
        self._signal.notify()

    async def read(self, timeout: float | None = None) -> bytes:
        """The next part of a streamed response, or nothing at its end. The caller must `close`."""
        deadline = monotonic() + (timeout or IDLE_TIMEOUT + self.request.expected_silence())
        while not self.response.body and not self.response.is_complete:
            if self.error:
                raise self._broken(self.error) from self.error
            if monotonic() >= deadline:
                raise self._broken(TimeoutError("timed out"))
            await self._signal.wait(deadline)
        chunk = self.response.take_body()
        self._set_paused(False)
        return chunk

    def close(self) -> None:
        """Ends the attempt, even while another task reads its response."""
        if not self.response.is_complete:
            self.on_error(ConnectionAbortedError("the connection is closed"))


class Transport(BaseTransport):
    """Sends requests to a cluster."""

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        certificates: Certificates | None,
        headers: dict[str, str],
    ) -> None:
        super().__init__(endpoints, certificates, headers)
        self.pool = Pool(endpoints, certificates)

    async def send(self, request: Request, call: Call) -> Attempt:
        """Sends a request until a node gives a final response, and returns a successful one."""
        self.pool.check_open()
        self.pool.bind()
        # Requests that wait or stream would keep the others out.
        if request.wait or request.response != "whole":
            return await self._send(request, call)
        calls = self.pool.calls
        try:
            limit = call.deadline - monotonic() if calls.locked() else None
            await asyncio.wait_for(calls.acquire(), limit)
        except asyncio.TimeoutError:
            detail = f"other calls kept all connections busy for {call.timeout:g} s"
            raise call.error(request, no_response(detail)) from None
        try:
            return await self._send(request, call)
        finally:
            calls.release()

    async def _send(self, request: Request, call: Call) -> Attempt:
        while not (attempt := await self.send_until_backoff(request, call)):
            if call.is_too_late(max(call.not_before, monotonic())):
                raise call.timeout_error(request)
            await asyncio.sleep(call.not_before - monotonic())
        call.check(attempt)
        return attempt

    async def send_until_backoff(self, request: Request, call: Call) -> Attempt | None:
        """Returns the final attempt, or `None` if the call must back off or its time is up.

        The next attempt starts immediately after a failure, or in parallel with the open attempts
        if they are silent for too long.
        """
        max_in_flight = len(self.endpoints) if request.idempotent else 1
        in_flight: list[Attempt] = []
        call.in_flight = in_flight
        signal = Signal()
        # Whether the next attempt need not wait for the open ones to fall silent.
        is_due = True
        try:
            while True:
                self.pool.check_open()
                now = monotonic()
                for attempt in tuple(in_flight):
                    if not attempt.has_result():
                        if now < attempt.silent_since + IDLE_TIMEOUT:
                            continue
                        attempt.on_error(TimeoutError("timed out"))
                    overtaken = in_flight[: in_flight.index(attempt)]
                    in_flight.remove(attempt)
                    if self._is_final(call, attempt):
                        for slow in overtaken:
                            self._avoid(slow)
                        return attempt
                    is_due = True

                due = call.not_before
                wake = call.deadline
                for attempt in in_flight:
                    wake = min(wake, attempt.silent_since + IDLE_TIMEOUT)
                    if not is_due or attempt.response.status:
                        due = max(due, attempt.silent_since + self.failover_after)
                if call.is_too_late(now) or len(in_flight) == max_in_flight:
                    due = math.inf

                if now < due:
                    if not in_flight or now >= call.deadline:
                        return None
                    await signal.wait(min(due, wake))
                elif (index := self._choose(call)) is None:
                    call.not_before = now + call.end_round()
                else:
                    sent, message = self._prepare(index, request, call)
                    in_flight.append(Attempt(self.pool, index, sent, signal))
                    in_flight[-1].start(message)
                    is_due = False
        finally:
            while in_flight:
                attempt = in_flight.pop()
                attempt.close()
                call.mark_unknown(attempt.started)
                if monotonic() >= call.deadline:
                    self._avoid(attempt)
