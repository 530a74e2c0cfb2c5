"""Which waits go into which request to `POST /v1/waits`, and what its response means for them.

A wait cannot be added to an open request, so there are three lanes, whose requests differ in
length. A free lane collects all waits that no longer lane has. So a single wait is sent
immediately, a new one is soon observed, and old ones cost few requests. If two lanes have a wait,
the first answer counts. Times are those of `monotonic`.
"""

import math
import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from time import monotonic
from typing import Any

from .._errors import QuorateError, error_of, is_temporary, no_response, problem, queue_full
from .batch import MAX_REQUEST_BYTES, batch_size
from .request import (
    JSON_HEADERS,
    Request,
    decode_all,
    duration,
    id_text,
    json_string,
    trace_context,
)
from .retry import FAILOVER_AFTER, Call, max_backoff
from .settings import MAX_QUEUED_BYTES
from .sharing import add_fields, item_fields

#: The seconds that the requests of each lane last.
_DURATIONS = (5.0, 0.3, 0.02)
#: A response that ends within this many seconds is not worth the loss of its connection.
_ENDS_SOON = 0.3
_MAX_LINE_BYTES = 64 << 20


class Wait:
    """What one caller waits for."""

    #: Has the caller look at `result` and `deadline` again.
    wake: Callable[[], None]

    def __init__(
        self,
        machine: str,
        id: str,
        goal: bytes,
        position: str | None,
        limit: float | None,
        timeout: float,
    ) -> None:
        self.json = add_fields(goal, item_fields(machine, id_text(id), trace_context()))
        self._timeout = timeout
        self._move_to(position)
        self._is_examined = False
        #: Whether a node has run out of time before it had examined all past changes.
        self.is_behind = False
        self.last_progress = monotonic()
        self.until = self.last_progress + (math.inf if limit is None else limit)
        #: The open requests that have it, by lane.
        self.requests: dict[int, WaitRequest] = {}
        #: The last temporary error.
        self.failure: QuorateError | None = None
        self.result: Mapping[str, Any] | Exception | None = None
        #: Whether the result is from the server, which then ends the wait in other requests too.
        self.is_answered = False

    def _move_to(self, position: str | None) -> None:
        self._position = position
        self.item = self.json
        if position is not None:
            self.item = add_fields(self.json, f'"from":{json_string(position)}')

    def fall_behind(self, position: str, now: float) -> None:
        """Like `advance`, but later changes may have ended the wait, so it cannot time out yet."""
        self._move_to(position)
        self.is_behind = not self._is_examined
        self.last_progress = now

    def advance(self, position: str, now: float) -> None:
        """Records that nothing up to this position ends the wait."""
        if not self._is_examined and self.until < math.inf:
            self.wake()
        self._move_to(position)
        self._is_examined = True
        self.is_behind = False
        self.last_progress = now
        self.failure = None
        if now >= self.until:
            self.expire(now)

    def is_candidate(self, lane: int) -> bool:
        """Whether this lane collects the wait when it is free."""
        # Without `from`, a second request would start later than the first, and could leave a gap.
        if self.requests and self._position is None:
            return False
        return self.result is None and self.requests.keys().isdisjoint(range(lane))

    def deadline(self) -> float:
        """When the wait ends, unless there is news."""
        quiet_until = [request.quiet_until for request in self.requests.values()]
        failure = max([self.last_progress, *quiet_until]) + self._timeout
        return min(failure, self.until) if self._is_examined else failure

    def expire(self, now: float) -> None:
        if self._is_examined and now >= self.until:
            self.finish({"outcome": "timed_out", "position": self._position})
        elif now >= self.deadline():
            failures = [*(request.failure for request in self.requests.values()), self.failure]
            silent = no_response(f"no node responded within {self._timeout:g} s")
            self.finish(next(filter(None, failures), silent))

    def finish(self, result: Mapping[str, Any] | Exception) -> None:
        if self.result is None:
            self.result = result
            self.wake()

    def outcome(self) -> Any:
        if isinstance(self.result, QuorateError):
            raise type(self.result)({**self.result.body, "applied": "no"})
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


class WaitRequest(Call):
    """One request of a lane, and the state of its attempts."""

    def __init__(self, lane: int, waits: Sequence[Wait]) -> None:
        super().__init__(max(wait.deadline() for wait in waits) - monotonic())
        self.lane = lane
        #: Whether it has only one wait, which no other request has or will take.
        self.is_lone = lane == 0 and len(waits) == 1 and not waits[0].requests
        #: By index, the waits that have had no line of their own.
        self.waits = dict(enumerate(waits))
        #: How many of them still have a caller.
        self.callers = len(waits)
        body = b'{"waits":[%b]}' % b",".join([wait.item for wait in waits])
        self.request = Request(
            "POST", "/v1/waits", {}, body, JSON_HEADERS, is_read=True, response="stream", trace={}
        )
        self._until = max(math.inf if wait.is_behind else wait.until for wait in waits)
        #: When the response should end, once it has begun.
        self.ends_at = math.inf
        #: Once the node has examined the waits, it need say nothing until this time.
        self.quiet_until = -math.inf
        self.is_complete = False
        self.is_aborted = False
        self._close: Callable[[], None] | None = None
        self._rest = b""

    def _duration(self) -> float:
        return max(min(_DURATIONS[self.lane], self._until - monotonic()), 0.001)

    def prepare(self, request: Request) -> Request:
        return replace(request, query={"wait": duration(self._duration())})

    def begin(self, close: Callable[[], None]) -> None:
        """Records that the response has begun. `close` ends it."""
        self.ends_at = monotonic() + self._duration()
        self.failure = None
        self._close = close

    def abort(self) -> None:
        self.is_aborted = True
        if self._close:
            self._close()

    def is_too_late(self, start: float) -> bool:
        return self.is_aborted or super().is_too_late(start)

    def is_worth_aborting(self) -> bool:
        if self.callers or self.ends_at - monotonic() <= _ENDS_SOON:
            return False
        return not all(wait.is_answered for wait in self.waits.values())

    def read_timeout(self) -> float:
        return FAILOVER_AFTER + (max(self.ends_at - monotonic(), 0) if self.waits else 0)

    def parse_lines(self, chunk: bytes) -> list[dict[str, Any]]:
        *lines, self._rest = (self._rest + chunk).split(b"\n")
        updates = decode_all(lines)
        if len(self._rest) > _MAX_LINE_BYTES or not all(updates):
            raise problem("invalid_response", "the response to waits has an invalid line")
        return updates


class Lanes:
    """The waits of a client. The lock guards them and their requests, and is not held for I/O."""

    def __init__(self, max_waits: int, lock: AbstractContextManager[object]) -> None:
        self._max_waits = max_waits
        self._lock = lock
        self.waits: set[Wait] = set()
        self._bytes = 0
        #: The waits that the longest lane does not have, oldest first.
        self._uncovered: dict[Wait, None] = {}
        self._requests: list[set[WaitRequest]] = [set() for _ in _DURATIONS]
        #: Whether a lane may have something to send. This saves a search for each wait that ends.
        self._has_changed = False
        self._max_request_bytes = MAX_REQUEST_BYTES
        #: For each lane, the number of consecutive requests that have failed.
        self._failures = [0] * len(_DURATIONS)

    def add(self, wait: Wait) -> None:
        with self._lock:
            size = self._bytes + len(wait.json)
            if len(self.waits) >= self._max_waits or size > MAX_QUEUED_BYTES:
                raise queue_full("waits")
            self.waits.add(wait)
            self._bytes = size
            self._has_changed = True
            self._uncovered[wait] = None

    def next_deadline(self, wait: Wait) -> float | None:
        """Until when the caller can sleep, or `None` if the wait has its result."""
        with self._lock:
            if wait.result is None:
                wait.expire(monotonic())
            return wait.deadline() if wait.result is None else None

    def remove(self, wait: Wait) -> list[WaitRequest]:
        """Forgets a wait whose caller leaves. Returns the requests to abort."""
        with self._lock:
            self.waits.remove(wait)
            self._bytes -= len(wait.json)
            self._uncovered.pop(wait, None)
            for request in wait.requests.values():
                request.callers -= 1
            return [request for request in wait.requests.values() if request.is_worth_aborting()]

    def open_requests(self) -> list[WaitRequest]:
        """Returns the requests to send now. Each occupies its lane until `end`."""
        opened: list[WaitRequest] = []
        with self._lock:
            for lane, requests in enumerate(self._requests):
                if self._has_changed and self._uncovered and not requests:
                    self._open_lane(lane)
                    opened += requests
            self._has_changed = False
        return opened

    def _open_lane(self, lane: int) -> None:
        waits = [wait for wait in self._uncovered if wait.is_candidate(lane)]
        while waits:
            count = batch_size((wait.item for wait in waits), self._max_request_bytes)
            request = WaitRequest(lane, waits[:count])
            self._requests[lane].add(request)
            for wait in waits[:count]:
                wait.requests[lane] = request
            del waits[:count]
        if lane == 0:
            self._uncovered = {wait: None for wait in self._uncovered if 0 not in wait.requests}

    def on_data(self, request: WaitRequest, chunk: bytes) -> None:
        """Processes a part of a response. Raises the `QuorateError` that ends it early."""
        updates = request.parse_lines(chunk)
        now = monotonic()
        with self._lock:
            for update in updates:
                if "index" in update:
                    self._on_answer(request, update, now)
                elif "error" in update:
                    raise error_of(update["error"])
                elif "position" in update:
                    request.quiet_until = request.ends_at + FAILOVER_AFTER
                    for wait in request.waits.values():
                        wait.advance(update["position"], now)
                    # With a position, the waits may enter a longer lane.
                    self._has_changed |= request.lane > 0
                request.is_complete |= bool(update.get("complete"))
            request.is_aborted |= not request.is_complete and request.is_worth_aborting()

    def _on_answer(self, request: WaitRequest, update: Mapping[str, Any], now: float) -> None:
        wait = request.waits.pop(update["index"], None)
        if wait is None:
            raise problem("invalid_response", f"unexpected answer to wait {update['index']}")
        self._release(request, wait)
        result = update.get("result")
        error = update.get("error") or {}
        if result and result.get("outcome") == "timed_out":
            wait.fall_behind(result["position"], now)
        elif is_temporary(error):
            wait.failure = request.failure = error_of(error)
            wait.last_progress = max(wait.last_progress, min(request.quiet_until, now))
        else:
            wait.is_answered = True
            wait.finish(result or error_of(error))
        self._has_changed |= wait.result is None

    def _release(self, request: WaitRequest, wait: Wait) -> None:
        wait.requests.pop(request.lane, None)
        if wait in self.waits:
            request.callers -= 1
            if request.lane == 0:
                self._uncovered[wait] = None

    def on_error(self, request: WaitRequest, error: Exception) -> None:
        """Handles an error of a whole request."""
        with self._lock:
            if request.last_status == 413 and len(request.waits) > 1:
                self._max_request_bytes = len(request.request.body) // 2
            elif isinstance(error, QuorateError) and is_temporary(error.body):
                request.failure = error
            else:
                for wait in request.waits.values():
                    wait.finish(error)

    def backoff(self, request: WaitRequest) -> float:
        """The seconds for which a request that is over keeps its lane from sending the next."""
        if not request.failure or request.is_aborted:
            self._failures[request.lane] = 0
            return 0
        self._failures[request.lane] += 1
        retry_after = min(request.not_before, request.deadline) - monotonic()
        return max(retry_after, random.uniform(0, max_backoff(self._failures[request.lane])))

    def end(self, request: WaitRequest) -> None:
        """Frees the waits of a request for other requests. It may be called again."""
        with self._lock:
            self._requests[request.lane].discard(request)
            self._has_changed = True
            observed_until = min(request.quiet_until, monotonic())
            for wait in request.waits.values():
                self._release(request, wait)
                wait.last_progress = max(wait.last_progress, observed_until)
                wait.failure = request.failure or wait.failure
                if request.failure:
                    # Its deadline may be earlier now.
                    wait.wake()
            request.waits.clear()
