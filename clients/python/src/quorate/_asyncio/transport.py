"""Sends requests with asyncio. If a node is silent, the request is hedged."""

import asyncio
import math
from collections.abc import AsyncIterator, Sequence
from time import monotonic

import httpx

from .._errors import no_response
from .._transport.request import Request
from .._transport.retry import FAILOVER_AFTER, IDLE_TIMEOUT, BaseAttempt, BaseTransport, Call
from .._transport.tls import Certificates
from .pool import NETWORK_ERRORS, Connection, Pool
from .runtime import cancel


class Attempt(BaseAttempt):
    """One request to one endpoint."""

    _chunks: AsyncIterator[bytes]

    def __init__(self, pool: Pool, index: int, request: Request) -> None:
        super().__init__(index, pool.endpoints[index], request)
        self._pool = pool
        self._connection: Connection | None = None
        #: When a part of a successful response was last received.
        self.last_progress = -math.inf

    async def run(self, headers: dict[str, str]) -> None:
        self._connection = await self._pool.acquire(self.index)
        idle_timeout = IDLE_TIMEOUT + self.request.expected_silence()
        try:
            response = await self._connection.send(self.request, headers, idle_timeout)
            self.status = response.status_code
            self.headers = response.headers
            self._chunks = response.aiter_bytes()
            if self.request.response == "stream" and self.status == 200:
                return
            async for chunk in self._chunks:
                self.body += chunk
                if self.status < 300:
                    self.last_progress = monotonic()
        except NETWORK_ERRORS as error:
            self.error = error
            self._is_unsent = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
        await self.close(reuse=self.error is None)

    async def read(self) -> bytes:
        """The next part of a streamed response, or nothing at its end. The caller must `close`."""
        try:
            return await anext(self._chunks, b"")
        except NETWORK_ERRORS as error:
            raise self._broken(error) from error

    async def close(self, *, reuse: bool = False) -> None:
        connection, self._connection = self._connection, None
        if connection:
            await self._pool.release(connection, reuse=reuse)


class Transport(BaseTransport):
    """Sends requests to a cluster."""

    def __init__(
        self, endpoints: Sequence[httpx.URL], certificates: Certificates | None, token: str | None
    ) -> None:
        super().__init__(endpoints, certificates, token)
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
        # The next attempt starts at once after a failure, after a backoff if all endpoints have
        # failed, and beside the open attempts if they are silent for too long.
        headers = self._headers(request)
        max_in_flight = len(self.endpoints) if request.idempotent else 1
        in_flight: dict[asyncio.Task[None], Attempt] = {}
        due = 0.0
        try:
            while (now := monotonic()) < call.deadline:
                hedges = (attempt.last_progress + FAILOVER_AFTER for attempt in in_flight.values())
                due = max(due, call.not_before, *hedges)
                if now >= due:
                    if call.is_too_late(now) or len(in_flight) == max_in_flight:
                        due = math.inf
                    elif (index := self._choose(call)) is None:
                        due = now + call.end_round(attempt.index for attempt in in_flight.values())
                    else:
                        attempt = Attempt(self.pool, index, request)
                        run = attempt.run(headers | call.age_header())
                        in_flight[asyncio.create_task(run)] = attempt
                        due = now + FAILOVER_AFTER + request.expected_silence()
                if not in_flight:
                    if due >= call.deadline:
                        break
                    await asyncio.sleep(due - now)
                    continue
                pause = min(due, call.deadline, now + IDLE_TIMEOUT) - now
                await asyncio.wait(in_flight, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
                task = next((task for task in in_flight if task.done()), None)
                if task is None:
                    continue
                task.result()
                overtaken = list(in_flight.values())[: list(in_flight).index(task)]
                attempt = in_flight.pop(task)
                if not self._is_final(call, attempt):
                    due = 0.0
                    continue
                call.unknown |= bool(in_flight)
                for slow in overtaken:
                    self._avoid(slow)
                call.check(attempt)
                return attempt
            call.unknown |= bool(in_flight)
            for attempt in in_flight.values():
                self._avoid(attempt)
            raise call.timeout_error(request)
        finally:
            await cancel(in_flight)
            for attempt in in_flight.values():
                await attempt.close()
