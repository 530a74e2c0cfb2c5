"""Puts concurrent calls into shared requests.

A call waits in the queue until a request picks it up. The transport fails that request over, and
hedges it. Instead of backing off, the request ends, and its calls return to the queue later, so
that they block no others.
"""

import asyncio
import math
import random
from collections import OrderedDict, defaultdict
from collections.abc import Mapping, Sequence
from time import monotonic
from typing import Any

from .._errors import QuorateError, client_closed, error_of, is_temporary, queue_full
from .._transport.batch import MAX_REQUEST_BYTES, batch_size
from .._transport.request import Request
from .._transport.retry import Call, max_backoff
from .._transport.settings import MAX_QUEUED_BYTES
from .._transport.sharing import UNPROCESSED, Shareable
from .transport import Attempt, Transport

#: With two open requests, the client prepares one while the cluster works on the other.
_USUAL_REQUESTS = 2
#: The maximum number of open requests, if the additional ones are full.
_MAX_REQUESTS = 8
#: The maximum number of calls in a request.
_MAX_CALLS = 128
#: Up to this many calls are not worth dividing between two requests.
_MIN_SHARE = 32
#: The minimum interval in seconds between two scans for calls that have timed out.
_EXPIRY_INTERVAL = 0.02


class _QueuedCall(Call):
    """A call from when it is made until its caller has the result."""

    #: The request that has it now.
    group: "_Group | None" = None
    must_go_alone = False

    def __init__(
        self, operation: Shareable, item: bytes, timeout: float, result: asyncio.Future[Any]
    ) -> None:
        super().__init__(timeout)
        self.operation = operation
        self.item = item
        self.result = result

    def inherit(self) -> None:
        """Copies the outcome of the request's attempts to this call."""
        if self.group:
            self.mark_unknown(self.group.age_start())
            self.failure = self.group.failure or self.failure

    def expire(self) -> None:
        if not self.result.done():
            self.inherit()
            self.fail(self.last_failure())

    def fail(self, last: QuorateError) -> None:
        # Each caller receives an exception of its own, for its traceback.
        self.result.set_exception(self.error(self.operation.alone(), type(last)(last.body)))


class _Group(Call):
    """The calls of one open request, and the state of its attempts."""

    task: asyncio.Task[None] | None = None

    def __init__(self, calls: Sequence[_QueuedCall]) -> None:
        super().__init__(0)
        self.calls = calls
        #: The calls in the request of each attempt.
        self.sent: dict[Request, Sequence[_QueuedCall]] = {}
        for call in calls:
            call.group = self
        self.deadline = max([call.deadline for call in calls])
        if len(calls) == 1:
            self.unknown_since = calls[0].unknown_since

    def remaining(self) -> list[_QueuedCall]:
        return [call for call in self.calls if not call.result.done()]

    def request(self) -> Request:
        operation = self.calls[0].operation
        return operation.alone() if len(self.calls) == 1 else operation.together(())

    def prepare(self, request: Request) -> Request:
        if len(self.calls) == 1:
            return request
        now = monotonic()
        start = self.age_start()
        calls = [call for call in self.remaining() if now < call.deadline]
        items = [(call.item, min(call.unknown_since, start)) for call in calls]
        request = self.calls[0].operation.together(items)
        self.sent[request] = calls
        return request

    def is_too_late(self, start: float) -> bool:
        return super().is_too_late(start) or all(call.result.done() for call in self.calls)


class CallQueue:
    """The calls of one kind on one event loop."""

    def __init__(self, transport: Transport, max_calls: int) -> None:
        self._transport = transport
        self._max_calls = max_calls
        self._loop = asyncio.get_running_loop()
        #: All calls: those that are ready, those in a request, and those that back off.
        self._calls: set[_QueuedCall] = set()
        self._bytes = 0
        #: The calls that wait for a request, oldest first.
        self._ready: OrderedDict[_QueuedCall, None] = OrderedDict()
        self._ready_bytes = 0
        self._groups: set[_Group] = set()
        self._will_flush = False
        # A timer for each call would cost as much as all the rest of it.
        self._expiry: asyncio.TimerHandle | None = None
        self._next_expiry = math.inf

    async def send(self, operation: Shareable, item: bytes, timeout: float) -> Any:
        if self._is_full() or self._bytes + len(item) > MAX_QUEUED_BYTES:
            raise queue_full("calls")
        call = _QueuedCall(operation, item, timeout, self._loop.create_future())
        self._calls.add(call)
        self._bytes += len(item)
        try:
            if self._groups or self._will_flush:
                self._enqueue(call)
            else:
                # A lone call needs neither a task nor another turn of the event loop.
                await self._run(self._open([call]))
            return await call.result
        finally:
            self._forget(call)

    def close(self) -> None:
        if self._expiry:
            self._expiry.cancel()
        for call in self._calls:
            if not call.result.done():
                call.result.set_exception(client_closed())

    def _is_full(self) -> bool:
        if len(self._calls) < self._max_calls:
            return False
        in_requests = sum(len(group.remaining()) for group in self._groups)
        return len(self._calls) - in_requests >= self._max_calls

    def _forget(self, call: _QueuedCall) -> None:
        call.result.cancel()
        self._calls.remove(call)
        self._bytes -= len(call.item)
        if call in self._ready:
            self._dequeue(call)
        group = call.group
        if group and group.task and not group.remaining():
            group.task.cancel()
            self._end(group)

    def _enqueue(self, *calls: _QueuedCall) -> None:
        for call in calls:
            if not call.result.done():
                self._ready[call] = None
                self._ready_bytes += len(call.item)
                if call.deadline < self._next_expiry:
                    self._expire_at(call.deadline)
        self._flush_soon()

    def _dequeue(self, call: _QueuedCall) -> None:
        del self._ready[call]
        self._ready_bytes -= len(call.item)

    def _flush_soon(self) -> None:
        if not self._will_flush:
            self._will_flush = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        while self._ready:
            is_full = len(self._ready) >= _MAX_CALLS or self._ready_bytes >= MAX_REQUEST_BYTES
            if len(self._groups) >= (_MAX_REQUESTS if is_full else _USUAL_REQUESTS):
                return
            group = self._open(self._take())
            group.task = self._loop.create_task(self._run(group))

    def _take(self) -> list[_QueuedCall]:
        """Removes the calls for the next request from the queue."""
        share = min(max(math.ceil(len(self._calls) / _USUAL_REQUESTS), _MIN_SHARE), _MAX_CALLS)
        calls: list[_QueuedCall] = []
        for call in self._ready:
            if calls and (len(calls) == share or call.must_go_alone or calls[0].must_go_alone):
                break
            calls.append(call)
        del calls[batch_size([call.item for call in calls]) :]
        for call in calls:
            self._dequeue(call)
        return calls

    def _open(self, calls: Sequence[_QueuedCall]) -> _Group:
        group = _Group(calls)
        self._groups.add(group)
        return group

    def _end(self, group: _Group) -> None:
        self._groups.discard(group)
        # The callers that have just been answered run first, so their next calls leave together.
        if self._ready or len(group.calls) > 1:
            self._flush_soon()

    async def _run(self, group: _Group) -> None:
        try:
            now = monotonic()
            for call in group.calls:
                if now >= call.deadline:
                    call.expire()
            attempt = await self._transport.send_until_backoff(group.request(), group)
            calls = group.remaining()
            for call in calls:
                call.inherit()
                call.group = None
            if not attempt:
                self._retry(calls, group.not_before)
            elif len(group.calls) > 1:
                self._answer(group, attempt)
            elif calls:
                calls[0].check(attempt)
                calls[0].result.set_result(calls[0].parse(attempt))
        except Exception as error:
            for call in group.remaining():
                call.result.set_exception(error)
        finally:
            self._end(group)

    def _answer(self, group: _Group, attempt: Attempt) -> None:
        """Gives each call its part of the final response to a shared request."""
        calls = group.sent[attempt.request]
        if attempt.response.status == 413:
            for call in calls:
                call.must_go_alone = True
            self._enqueue(*calls)
            return
        retries = []
        for call, answer in zip(calls, _answers(attempt, calls), strict=True):
            if call.result.done():
                continue
            if answer is UNPROCESSED:
                self._enqueue(call)
            elif "code" not in answer:
                call.result.set_result(answer)
            elif answer["code"] == "too_large" and answer.get("applied") == "no":
                # A line is longer than the body of the same call, which may be within the limit.
                call.must_go_alone = True
                self._enqueue(call)
            elif is_temporary(answer) and not attempt.failure()[0]:
                call.failure = error_of(answer)
                if call.failure.applied == "unknown":
                    call.mark_unknown(attempt.started)
                self._transport.on_failure(group, attempt, call.failure)
                retries.append(call)
            else:
                call.fail(error_of(answer))
        self._retry(retries, group.not_before)

    def _retry(self, calls: Sequence[_QueuedCall], not_before: float) -> None:
        """Returns calls to the queue after their backoff, or fails those without time for it."""
        now = monotonic()
        # With the same jitter, calls that have failed together are sent together again.
        jitter = random.random()
        by_start = defaultdict(list)
        for call in calls:
            call.rounds += 1
            start = max(not_before, now + jitter * max_backoff(call.rounds))
            if call.is_too_late(start):
                call.fail(call.last_failure())
            else:
                by_start[start].append(call)
        for start, later in by_start.items():
            self._loop.call_later(start - now, self._enqueue, *later)

    def _expire_at(self, time: float) -> None:
        if self._expiry:
            self._expiry.cancel()
        self._next_expiry = time
        self._expiry = self._loop.call_later(time - monotonic(), self._expire)

    def _expire(self) -> None:
        now = monotonic()
        self._next_expiry = earliest = math.inf
        for call in self._calls:
            if now < call.deadline:
                earliest = min(earliest, call.deadline)
            else:
                call.expire()
        if earliest < math.inf:
            self._expire_at(max(earliest, now + _EXPIRY_INTERVAL))


def _answers(attempt: Attempt, calls: Sequence[_QueuedCall]) -> Sequence[Mapping[str, Any]]:
    failure, _ = attempt.failure()
    if failure:
        return [failure.body] * len(calls)
    try:
        return calls[0].operation.answers(attempt, len(calls)) if calls else ()
    except QuorateError as error:
        return [error.body] * len(calls)
