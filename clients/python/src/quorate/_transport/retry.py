"""Failover, backoff and hedging, as specified by "Retries in the clients" in docs/http.md."""

import asyncio
import contextlib
import math
import random
import sys
from collections.abc import AsyncIterator, Collection, Iterable
from time import monotonic
from typing import Any

import httpx

from .._errors import QuorateError, after_unknown, error_of, is_temporary, no_response
from .pool import NETWORK_ERRORS, Connection, Pool
from .request import Request, decode
from .tls import is_refused_certificate

#: Seconds of silence after which a request is also sent to the next endpoint.
_HEDGE_AFTER = 1.0
#: The upload rate that is assumed when a large request seems silent.
_SLOW_LINK_BYTES_PER_SECOND = 256 << 10
#: Seconds of silence after which an attempt fails. A node reports its own timeout after 10 s.
_IDLE_TIMEOUT = 12.0
#: Seconds for which an endpoint that failed is the last choice.
_AVOID_TIME = 5.0
#: A retry with fewer seconds left than this would only make the outcome unknown.
_MIN_RETRY_TIME = 0.2


class Call:
    """The state of one call. A round gives each endpoint one attempt; backoff is between rounds."""

    def __init__(self, timeout: float, *, begin: float | None = None) -> None:
        now = monotonic()
        self.timeout, self.deadline = timeout, now + timeout
        #: When the idempotency key was first sent.
        self.begin = now if begin is None else begin
        #: Whether an attempt may have been applied.
        self.unknown = False
        self.failure: QuorateError | None = None
        self.tried: set[int] = set()
        self.rounds = 0
        #: The end of a `Retry-After`.
        self.not_before = 0.0

    def end_round(self, in_flight: Iterable[int]) -> float:
        """Returns the backoff in seconds."""
        # A round does not wait for open attempts: otherwise a paused node would block all retries.
        self.tried = set(in_flight)
        self.rounds += 1
        return random.uniform(0, min(0.5, 0.01 * 2 ** min(self.rounds, 6)))

    def error(self, request: Request, last: QuorateError) -> QuorateError:
        """The error of the whole call, given that of its last attempt."""
        if request.method == "GET":
            return type(last)({**last.body, "applied": "no"})
        return after_unknown(last) if self.unknown else last


class Attempt:
    """One request to one endpoint."""

    def __init__(self, pool: Pool, index: int, request: Request) -> None:
        self._pool, self.index, self._request = pool, index, request
        self._connection: Connection | None = None
        self._response: httpx.Response | None = None
        self.status, self.headers, self.body = 0, httpx.Headers(), bytearray()
        self.error: Exception | None = None
        #: When a part of a successful response was last received.
        self.last_progress = -math.inf

    async def run(self, headers: dict[str, str], idle_timeout: float) -> None:
        self._connection = await self._pool.acquire(self.index)
        try:
            response = await self._connection.send(self._request, headers, idle_timeout)
            self._response = response
            self.status, self.headers = response.status_code, response.headers
            if self._request.response == "stream" and self.status == 200:
                return
            async for chunk in response.aiter_bytes():
                self.body += chunk
                if self.status < 300:
                    self.last_progress = monotonic()
        except NETWORK_ERRORS as error:
            self.error = error
        await self.close(reuse=self.error is None)

    def chunks(self) -> AsyncIterator[bytes]:
        """The body of a streamed response. The caller must `close` the attempt."""
        assert self._response is not None
        return self._response.aiter_bytes()

    async def close(self, *, reuse: bool = False) -> None:
        connection, self._connection = self._connection, None
        if connection:
            await self._pool.release(connection, reuse=reuse)

    def broken(self, error: Exception) -> QuorateError:
        unsent = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
        unsent |= not self.status and is_refused_certificate(error)
        reason = str(error) or type(error).__name__
        detail = f"no response from {self._pool.endpoints[self.index]}: {reason}"
        return no_response(detail, "no" if unsent else "unknown")

    def failure(self) -> tuple[QuorateError | None, bool]:
        """Returns the error of this attempt, if any, and whether another attempt may succeed."""
        if self._request.response == "batch" and self.status == 200:
            return None, False
        if self.error:
            return self.broken(self.error), True
        if self.status < 300:
            return None, False
        failure = error_of(decode(self.body))
        if failure.code == "no_response":
            source = self._pool.endpoints[self.index]
            detail = f"status {self.status} from {source}, which is not a Quorate node"
            failure = no_response(detail, "unknown")
        return failure, (self.status == 429 or self.status >= 500) and is_temporary(failure.body)


class Transport:
    """Sends requests to a cluster, and remembers which node to try first."""

    def __init__(self, pool: Pool, token: str | None) -> None:
        self.pool = pool
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self._first = 0
        #: For each endpoint, the time until which it is the last choice.
        self._avoided_until = [0.0] * len(pool.endpoints)

    async def json(self, request: Request, call: Call) -> Any:
        """Sends a request, and parses the response."""
        value = decode((await self.send(request, call)).body)
        if not value:
            call.unknown = True
        if not value or value.get("outcome") == "rejected":
            raise call.error(request, error_of(value))
        return value

    async def send(self, request: Request, call: Call) -> Attempt:
        """Sends a request until a node gives a final response, and returns a successful one."""
        self.pool.check_open()
        self.pool.bind()
        # Requests that wait or stream would keep the others out, including a worker's heartbeats.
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
        headers = {**self._headers, **request.headers, **_trace_context()}
        silence = request.wait + len(request.body) / _SLOW_LINK_BYTES_PER_SECOND
        max_in_flight = len(self.pool.endpoints) if request.idempotent else 1
        in_flight: dict[asyncio.Task[None], Attempt] = {}
        due = 0.0
        try:
            while (now := monotonic()) < call.deadline:
                progress = (attempt.last_progress + _HEDGE_AFTER for attempt in in_flight.values())
                due = max(due, call.not_before, *progress)
                if now >= due:
                    too_late = call.failure and call.deadline - now < _MIN_RETRY_TIME
                    if too_late or len(in_flight) == max_in_flight:
                        due = math.inf
                    elif (index := self._choose(call, now)) is None:
                        due = now + call.end_round(attempt.index for attempt in in_flight.values())
                    else:
                        attempt = Attempt(self.pool, index, request)
                        age = {"Quorate-Age-Ms": str(math.ceil((now - call.begin) * 1000))}
                        run = attempt.run(headers | age, _IDLE_TIMEOUT + silence)
                        in_flight[asyncio.create_task(run)] = attempt
                        due = now + _HEDGE_AFTER + silence
                if not in_flight:
                    if due >= call.deadline:
                        break
                    await asyncio.sleep(due - now)
                    continue
                pause = min(due, call.deadline, now + _IDLE_TIMEOUT) - now
                await asyncio.wait(in_flight, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
                task = next((task for task in in_flight if task.done()), None)
                if task is None:
                    continue
                task.result()
                overtaken = list(in_flight.values())[: list(in_flight).index(task)]
                attempt = in_flight.pop(task)
                failure, retry = attempt.failure()
                if failure and retry and (request.idempotent or failure.applied == "no"):
                    call.unknown |= failure.applied == "unknown"
                    self.on_failure(call, attempt, failure)
                    due = 0.0
                    continue
                call.unknown |= bool(in_flight)
                self._on_response(attempt, overtaken)
                if failure:
                    raise call.error(request, failure)
                return attempt
            call.unknown |= bool(in_flight)
            for attempt in in_flight.values():
                self._avoided_until[attempt.index] = now + _AVOID_TIME
            silent = no_response(f"no node responded within {call.timeout:g} s")
            raise call.error(request, call.failure or silent)
        finally:
            await cancel(in_flight)
            for attempt in in_flight.values():
                await attempt.close()

    def _choose(self, call: Call, now: float) -> int | None:
        """The next endpoint of this round, if any. Endpoints that failed recently come last."""
        count = len(self.pool.endpoints)
        order = ((self._first + step) % count for step in range(count))
        left = [index for index in order if index not in call.tried]
        if not left:
            return None
        index = min(left, key=lambda index: now < self._avoided_until[index])
        call.tried.add(index)
        return index

    def on_failure(self, call: Call, attempt: Attempt, failure: QuorateError) -> None:
        """Records a temporary failure, so that the next attempt goes elsewhere or waits."""
        call.failure = failure
        if attempt.status == 429:
            with contextlib.suppress(ValueError, OverflowError):
                call.not_before = monotonic() + int(attempt.headers.get("Retry-After", "0"))
        if failure.code == "overloaded":
            # Back off: the other nodes would forward the call to the same leader.
            call.tried.update(range(len(self.pool.endpoints)))
        else:
            self._avoided_until[attempt.index] = monotonic() + _AVOID_TIME

    def _on_response(self, attempt: Attempt, overtaken: Iterable[Attempt]) -> None:
        for slow in overtaken:
            self._avoided_until[slow.index] = monotonic() + _AVOID_TIME
        self._avoided_until[attempt.index] = monotonic() + _AVOID_TIME if attempt.error else 0.0
        # Look for the leader: a follower costs one more hop.
        is_follower = attempt.headers.get("Quorate-Is-Leader") == "false"
        self._first = (attempt.index + is_follower) % len(self.pool.endpoints)


async def cancel(tasks: Collection[asyncio.Future[Any]]) -> None:
    """Cancels tasks, and waits until they have ended."""
    pending = {task for task in tasks if not task.done()}
    while pending:
        # Repeated, because a cancellation is lost if it coincides with one within httpx.
        for task in pending:
            task.cancel()
        _, pending = await asyncio.wait(pending, timeout=0.5)


def _trace_context() -> dict[str, str]:
    """The W3C trace context of the caller, if the application uses OpenTelemetry."""
    headers: dict[str, str] = {}
    if "opentelemetry.context" in sys.modules:
        from opentelemetry.propagate import inject

        inject(headers)
    return headers
