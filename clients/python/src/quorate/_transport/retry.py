"""The retry rules of "Retries in the clients" in docs/reference/http.md, without I/O.

The transports of the two clients send the requests, and ask these classes what to do next.
"""

import contextlib
import math
import random
import sys
from collections.abc import Iterable, Sequence
from time import monotonic
from typing import Any

import httpx

from .._errors import QuorateError, after_unknown, error_of, is_temporary, no_response
from .request import Request, decode, parse_object
from .tls import Certificates, is_refused_certificate

#: Seconds of silence after which a request is sent to the next endpoint.
FAILOVER_AFTER = 1.0
#: Seconds of silence after which an attempt fails. A node reports its own timeout after 10 s.
IDLE_TIMEOUT = 12.0
#: Seconds for which an endpoint that failed is the last choice.
_AVOID_TIME = 5.0
#: A retry with fewer seconds left than this would only make the outcome unknown.
_MIN_RETRY_TIME = 0.2


class Call:
    """The state of one call. A round gives each endpoint one attempt; backoff is between rounds."""

    def __init__(self, timeout: float, *, begin: float | None = None) -> None:
        now = monotonic()
        self.timeout = timeout
        self.deadline = now + timeout
        #: When the idempotency key was first sent.
        self.begin = now if begin is None else begin
        #: Whether an attempt may have been applied.
        self.unknown = False
        self.failure: QuorateError | None = None
        self.tried: set[int] = set()
        self.rounds = 0
        #: The number of attempts that the blocking client has given up because they were silent.
        self.silent_attempts = 0
        #: The end of a `Retry-After`.
        self.not_before = 0.0

    def end_round(self, in_flight: Iterable[int]) -> float:
        """Returns the backoff in seconds."""
        # A round does not wait for open attempts: otherwise a paused node would block all retries.
        self.tried = set(in_flight)
        self.rounds += 1
        return random.uniform(0, min(0.5, 0.01 * 2 ** min(self.rounds, 6)))

    def is_too_late(self, start: float) -> bool:
        """Whether an attempt should not start at this time."""
        return self.deadline - start <= (_MIN_RETRY_TIME if self.failure else 0)

    def age_header(self) -> dict[str, str]:
        return {"Quorate-Age-Ms": str(math.ceil((monotonic() - self.begin) * 1000))}

    def parse(self, request: Request, body: bytearray) -> Any:
        """Returns the JSON object of a successful response, or raises if it is a rejection."""
        value = parse_object(body)
        if value is None:
            self.unknown = True
        if value is None or value.get("outcome") == "rejected":
            raise self.error(request, error_of(value or {}))
        return value

    def check(self, attempt: "BaseAttempt") -> None:
        """Raises the error of the call, if its final attempt has failed."""
        failure, _ = attempt.failure()
        if failure:
            raise self.error(attempt.request, failure)

    def timeout_error(self, request: Request) -> QuorateError:
        silent = no_response(f"no node responded within {self.timeout:g} s")
        return self.error(request, self.failure or silent)

    def error(self, request: Request, last: QuorateError) -> QuorateError:
        """The error of the whole call, given that of its last attempt."""
        if request.method == "GET" or request.is_read:
            return type(last)({**last.body, "applied": "no"})
        return after_unknown(last) if self.unknown else last


class BaseAttempt:
    """One request to one endpoint, and what has been received of its response."""

    def __init__(self, index: int, url: httpx.URL, request: Request) -> None:
        self.index = index
        self._url = url
        self.request = request
        self.started = monotonic()
        self.status = 0
        self.headers = httpx.Headers()
        self.body = bytearray()
        self.error: Exception | None = None
        #: Whether `error` occurred before there was a connection.
        self._is_unsent = False

    def _broken(self, error: Exception) -> QuorateError:
        unsent = self._is_unsent or (not self.status and is_refused_certificate(error))
        reason = str(error) or type(error).__name__
        return no_response(f"no response from {self._url}: {reason}", "no" if unsent else "unknown")

    def failure(self) -> tuple[QuorateError | None, bool]:
        """Returns the error of this attempt, if any, and whether to make another attempt."""
        if self.request.response == "batch" and self.status == 200:
            return None, False
        if self.error:
            failure = self._broken(self.error)
            may_pass = True
        elif self.status < 300:
            return None, False
        else:
            failure = error_of(decode(self.body))
            if failure.code == "no_response":
                detail = f"status {self.status} from {self._url}, which is not a Quorate node"
                failure = no_response(detail, "unknown")
            may_pass = (self.status == 429 or self.status >= 500) and is_temporary(failure.body)
        return failure, may_pass and (self.request.idempotent or failure.applied == "no")


class BaseTransport:
    """Chooses the endpoint of each attempt, and remembers which one to try first.

    Threads share it without a lock. Its state is only a preference, so a lost update is harmless.
    """

    def __init__(
        self, endpoints: Sequence[httpx.URL], certificates: Certificates | None, token: str | None
    ) -> None:
        self.endpoints = endpoints
        self.certificates = certificates
        self.token = token
        self._authorization = {"Authorization": f"Bearer {token}"} if token else {}
        self._first = 0
        #: For each endpoint, the time until which it is the last choice.
        self._avoided_until = [0.0] * len(endpoints)

    def _headers(self, request: Request) -> dict[str, str]:
        return {**self._authorization, **request.headers, **_trace_context()}

    def _choose(self, call: Call) -> int | None:
        """The next endpoint of this round, if any. Endpoints that failed recently come last."""
        count = len(self.endpoints)
        first = self._first
        order = ((first + step) % count for step in range(count))
        left = [index for index in order if index not in call.tried]
        if not left:
            return None
        now = monotonic()
        index = min(left, key=lambda index: now < self._avoided_until[index])
        call.tried.add(index)
        return index

    def _avoid(self, attempt: BaseAttempt) -> None:
        self._avoided_until[attempt.index] = monotonic() + _AVOID_TIME

    def on_failure(self, call: Call, attempt: BaseAttempt, failure: QuorateError) -> None:
        """Records a temporary failure, so that the next attempt goes elsewhere or waits."""
        call.failure = failure
        if attempt.status == 429:
            with contextlib.suppress(ValueError, OverflowError):
                call.not_before = monotonic() + int(attempt.headers.get("Retry-After", "0"))
        if failure.code == "overloaded":
            # Back off: the other nodes would forward the call to the same leader.
            call.tried.update(range(len(self.endpoints)))
        else:
            self._avoid(attempt)

    def _is_final(self, call: Call, attempt: BaseAttempt) -> bool:
        """Records the end of an attempt. Returns whether it also ends the call."""
        failure, retry = attempt.failure()
        if failure and retry:
            call.unknown |= failure.applied == "unknown"
            self.on_failure(call, attempt, failure)
            return False
        if attempt.error:
            self._avoid(attempt)
        else:
            self._avoided_until[attempt.index] = 0.0
        # Look for the leader: a follower costs one more hop.
        is_follower = attempt.headers.get("Quorate-Is-Leader") == "false"
        self._first = (attempt.index + is_follower) % len(self.endpoints)
        return True


def _trace_context() -> dict[str, str]:
    """The W3C trace context of the caller, if the application uses OpenTelemetry."""
    headers: dict[str, str] = {}
    if "opentelemetry.context" in sys.modules:
        from opentelemetry.propagate import inject

        inject(headers)
    return headers
