"""The retry rules of "Retries in the clients" in docs/reference/http.md, without I/O.

The transports of the two clients send the requests, and ask these classes what to do next.
"""

import contextlib
import math
import random
from collections.abc import Sequence
from time import monotonic
from typing import Any

from .._errors import QuorateError, after_unknown, error_of, is_temporary, no_response
from .http import Response, encode_request
from .request import Request, decode, parse_object, trace_context
from .sessions import Sessions
from .settings import Endpoint
from .tls import Certificates, is_refused_certificate

#: Seconds of silence after which a request is sent to the next endpoint, until a node has
#: announced its election timeout.
FAILOVER_AFTER = 1.0
#: Seconds of silence after which an attempt fails. A node reports its own timeout after 10 s.
IDLE_TIMEOUT = 12.0
#: Seconds for which an endpoint that failed is the last choice.
_AVOID_TIME = 5.0
#: A retry with fewer seconds left than this would only make the outcome unknown.
_MIN_RETRY_TIME = 0.2


def max_backoff(rounds: int) -> float:
    """The maximum number of seconds to wait after this many rounds have failed."""
    return min(0.5, 0.01 * (1 << min(rounds, 6)))


class Call:
    """The state of one call. A round gives each endpoint one attempt; backoff is between rounds."""

    #: The start of the first attempt that has ended and may have been applied.
    unknown_since = math.inf
    in_flight: Sequence["BaseAttempt"] = ()
    #: The last temporary error.
    failure: QuorateError | None = None
    #: The HTTP status of the last attempt that has ended, or 0.
    last_status = 0
    rounds = 0
    #: The number of attempts that the blocking client has given up because they were silent.
    silent_attempts = 0
    #: The end of a `Retry-After` or of a backoff.
    not_before = 0.0

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        self.deadline = monotonic() + timeout
        self.tried: set[int] = set()

    def prepare(self, request: Request) -> Request:
        """What the next attempt sends. A subclass overrides this if that changes over time."""
        return request

    def mark_unknown(self, started: float) -> None:
        """Records that an attempt with this start may have been applied."""
        if started < self.unknown_since:
            self.unknown_since = started

    def age_start(self) -> float:
        """The start of the first attempt that may have been applied, or infinity.

        Refused attempts do not count, because the cluster has no key of theirs to forget.
        """
        if self.in_flight:
            return min(self.unknown_since, self.in_flight[0].started)
        return self.unknown_since

    def end_round(self) -> float:
        """Returns the backoff in seconds."""
        # A round does not wait for open attempts: otherwise a paused node would block all retries.
        self.tried = {attempt.index for attempt in self.in_flight}
        self.rounds += 1
        return random.uniform(0, max_backoff(self.rounds))

    def is_too_late(self, start: float) -> bool:
        """Whether an attempt should not start at this time."""
        return self.deadline - start <= (_MIN_RETRY_TIME if self.failure else 0)

    def parse(self, attempt: "BaseAttempt") -> Any:
        """Returns the JSON object of a successful response, or raises if it is a rejection."""
        value = parse_object(attempt.response.body)
        if value is None:
            self.mark_unknown(attempt.started)
        if value is None or value.get("outcome") == "rejected":
            raise self.error(attempt.request, error_of(value or {}))
        return value

    def check(self, attempt: "BaseAttempt") -> None:
        """Raises the error of the call, if its final attempt has failed."""
        failure, _ = attempt.failure()
        if failure:
            raise self.error(attempt.request, failure)

    def last_failure(self) -> QuorateError:
        return self.failure or no_response(f"no node responded within {self.timeout:g} s")

    def timeout_error(self, request: Request) -> QuorateError:
        return self.error(request, self.last_failure())

    def error(self, request: Request, last: QuorateError) -> QuorateError:
        """The error of the whole call, given that of its last attempt."""
        if request.method == "GET" or request.is_read:
            return type(last)({**last.body, "applied": "no"})
        return after_unknown(last) if self.unknown_since < math.inf else last


class BaseAttempt:
    """One request to one endpoint, and what has been received of its response."""

    def __init__(self, index: int, endpoint: Endpoint, request: Request) -> None:
        self.index = index
        self._endpoint = endpoint
        self.request = request
        self.started = monotonic()
        self.response = Response()
        self.error: Exception | None = None
        #: Whether there has been no connection yet.
        self._is_unsent = True

    def _is_streaming(self) -> bool:
        return self.request.response == "stream" and self.response.status == 200

    def has_result(self) -> bool:
        """Whether it has ended, or has begun a response that the caller reads itself."""
        return self.response.is_complete or self.error is not None or self._is_streaming()

    def _broken(self, error: Exception) -> QuorateError:
        unsent = self._is_unsent or (not self.response.status and is_refused_certificate(error))
        reason = str(error) or type(error).__name__
        return no_response(
            f"no response from {self._endpoint}: {reason}", "no" if unsent else "unknown"
        )

    def failure(self) -> tuple[QuorateError | None, bool]:
        """Returns the error of this attempt, if any, and whether to make another attempt.

        Raises a programming error that has prevented the connection, because no retry can help.
        """
        if self.error and self._is_unsent and not isinstance(self.error, OSError):
            raise self.error
        status = self.response.status
        if self.request.response != "whole" and status == 200:
            return None, False
        if self.error:
            failure = self._broken(self.error)
            may_pass = True
        elif status < 300:
            return None, False
        else:
            failure = error_of(decode(self.response.body))
            if failure.code == "no_response":
                detail = f"status {status} from {self._endpoint}, which is not a Quorate node"
                failure = no_response(detail, "unknown")
            may_pass = (status == 429 or status >= 500) and is_temporary(failure.body)
        return failure, may_pass and (self.request.idempotent or failure.applied == "no")


class BaseTransport:
    """Chooses the endpoint of each attempt, and remembers which one to try first.

    Threads share it without a lock. Its state is only a preference, so a lost update is harmless.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        certificates: Certificates | None,
        headers: dict[str, str],
    ) -> None:
        self.endpoints = endpoints
        self.certificates = certificates
        self.headers = headers
        self.sessions = Sessions()
        self.failover_after = FAILOVER_AFTER
        self._first = 0
        #: For each endpoint, the time until which it is the last choice.
        self._avoided_until = [0.0] * len(endpoints)

    def _prepare(self, index: int, request: Request, call: Call) -> tuple[Request, bytes]:
        """Returns the request of the next attempt, and its encoding."""
        request = call.prepare(request)
        trace = trace_context() if request.trace is None else request.trace
        headers = {**self.headers, **request.headers, **trace}
        # The lines of a batch have their own ages.
        if (start := call.age_start()) < math.inf and request.response != "batch":
            headers["Quorate-Age-Ms"] = str(math.ceil((monotonic() - start) * 1000))
        return request, encode_request(self.endpoints[index], request, headers)

    def _choose(self, call: Call) -> int | None:
        """The next endpoint of this round, if any. Endpoints that failed recently come last."""
        count = len(self.endpoints)
        first = self._first
        now = monotonic()
        choice = None
        for step in range(count):
            index = (first + step) % count
            if index in call.tried:
                continue
            if now >= self._avoided_until[index]:
                choice = index
                break
            if choice is None:
                choice = index
        if choice is not None:
            call.tried.add(choice)
        return choice

    def _avoid(self, attempt: BaseAttempt) -> None:
        self._avoided_until[attempt.index] = monotonic() + _AVOID_TIME

    def on_failure(self, call: Call, attempt: BaseAttempt, failure: QuorateError) -> None:
        """Records a temporary failure, so that the next attempt goes elsewhere or waits."""
        call.failure = failure
        if attempt.response.status == 429:
            with contextlib.suppress(ValueError, OverflowError):
                call.not_before = monotonic() + int(attempt.response.headers.get(b"retry-after", 0))
        if failure.code in ("instance_busy", "overloaded"):
            # Back off: the other nodes would forward the call to the same leader.
            call.tried.update(range(len(self.endpoints)))
        else:
            self._avoid(attempt)

    def _is_final(self, call: Call, attempt: BaseAttempt) -> bool:
        """Records the end of an attempt. Returns whether it also ends the call."""
        failure, retry = attempt.failure()
        call.last_status = attempt.response.status
        # Even from a proxy, 413 means that no node has received the request.
        if failure and failure.applied == "unknown" and call.last_status != 413:
            call.mark_unknown(attempt.started)
        if failure and retry:
            self.on_failure(call, attempt, failure)
            return False
        if attempt.error:
            self._avoid(attempt)
        else:
            self._avoided_until[attempt.index] = 0.0
        # Look for the leader: a follower costs one more hop.
        headers = attempt.response.headers
        is_follower = headers.get(b"quorate-is-leader") == b"false"
        self._first = (attempt.index + is_follower) % len(self.endpoints)
        if (election_ms := headers.get(b"quorate-election-ms", b"")).isdigit():
            self.failover_after = int(election_ms) / 1000 or FAILOVER_AFTER
        return True
