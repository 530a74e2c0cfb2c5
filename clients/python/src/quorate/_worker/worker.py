"""Takes jobs, keeps their leases, and reports their results."""

import asyncio
import contextlib
import logging
import math
import random
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from time import monotonic
from typing import Any, Literal

from .. import types
from .._asyncio.operations import AsyncOperations
from .._asyncio.poll import Poll
from .._errors import (
    ForbiddenError,
    LeaseLostError,
    NotFoundError,
    QuorateError,
    UnauthenticatedError,
    UnavailableError,
    error_of,
    is_failure,
)
from .._transport.batch import Line
from .._transport.request import present
from .._transport.retry import cancel
from .check import Chart
from .job import ErrorHook, Handler, Job, invoke
from .outbox import Outbox

_log = logging.getLogger("quorate.worker")

#: The seconds of one poll. `stop` lets it end, because a cancelled poll may have taken jobs.
_POLL = 1.0
#: The most seconds to wait for the last poll, and for a cancelled handler.
_CLEANUP = 5.0
_MAX_TAKE = 100
_MAX_MESSAGE_CHARS = 1000
#: Besides unavailability, the errors of a take that can pass without anybody changing the worker.
_PASSING = (
    "cost_exceeded",
    "invalid_response",
    "limit_reached",
    "quota_exceeded",
    "request_id_expired",
    "request_timeout",
)
#: The rejections that the data of a proposal can cause.
_BAD_DATA = ("invalid_argument", "invariant_violated", "payload_invalid", "too_large")


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The arguments of `worker`."""

    machine: str
    state: str
    start: str
    done: str
    error: str | None
    handler: Handler
    concurrency: int
    where: str | None
    heartbeat: str | Literal[False] | None
    release: str | None
    grace: float
    on_error: ErrorHook | None

    def __post_init__(self) -> None:
        if self.concurrency < 1:
            raise ValueError("`concurrency` must be at least 1")
        if not self.grace >= 0:
            raise ValueError("`grace` must not be negative")
        if not callable(self.handler):
            raise TypeError("`handler` must be a function")


class _Lease:
    """What the local clock says about a lease."""

    def __init__(self, lease_ms: int | None, delay: float) -> None:
        self.seconds = math.inf if lease_ms is None else lease_ms / 1000
        #: When the job was taken, or the last committed heartbeat was sent.
        self.renewed = monotonic()
        #: When the last heartbeat was sent, which may have been committed without a response.
        self.tried = self.renewed
        #: The response to a retried take may be `delay` seconds younger than the lease.
        self.heartbeat_due = self.renewed - delay + self.seconds / 3

    def left(self) -> float:
        return self.renewed + self.seconds - monotonic()


class AsyncWorker:
    """Works on the jobs of a queue. `AsyncClient.worker` creates one, and it runs once."""

    def __init__(self, client: AsyncOperations, settings: Settings) -> None:
        self._client, self._settings = client, settings
        self._outbox = Outbox(client._transport, client._headers, client._timeout)
        self._threads = ThreadPoolExecutor(settings.concurrency, "quorate-handler")
        self._heartbeat = settings.heartbeat or None
        self._jobs: set[asyncio.Task[None]] = set()
        self._slot_freed = asyncio.Event()
        self._is_polling = self._stop_requested = False
        self._failure: BaseException | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    async def run(self) -> None:
        """Works until `stop` is called, and then until the jobs in progress have ended.

        Cancelling it is like `stop` without a grace period. Outages do not end it.

        Raises:
            QuorateError: A permanent error, such as an unknown event or a revoked token.
        """
        if self._loop:
            raise RuntimeError("a worker can run only once")
        loop = asyncio.get_running_loop()
        self._stopping: asyncio.Future[None] = loop.create_future()
        self._grace_over: asyncio.Future[None] = loop.create_future()
        self._loop = loop
        if self._stop_requested:
            return
        taker = asyncio.create_task(self._take_jobs())
        taker.add_done_callback(self._on_end)
        grace = None
        try:
            await asyncio.wait([self._stopping])
            grace = loop.call_later(self._settings.grace, _set, self._grace_over)
            if self._is_polling:
                await asyncio.wait([taker], timeout=_CLEANUP)
            await cancel([taker])
            while self._jobs and not self._grace_over.done():
                await _first(*self._jobs, self._grace_over)
            if self._jobs:
                await asyncio.wait(self._jobs, timeout=self._client._timeout)
        finally:
            if grace:
                grace.cancel()
            await self._shut_down(taker)
        if self._failure:
            raise self._failure

    def stop(self) -> None:
        """Tells `run` to take no more jobs and to return. It does not wait.

        It may be called from any thread, and from a signal handler.
        """
        self._stop_requested = True
        if self._loop:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(_set, self._stopping)

    async def _shut_down(self, taker: asyncio.Task[None]) -> None:
        self.stop()
        _set(self._grace_over)
        try:
            await cancel([taker])
            if self._jobs:
                await asyncio.wait(self._jobs, timeout=_CLEANUP)
        finally:
            self._threads.shutdown(wait=False)
            await cancel(self._jobs)
            await self._outbox.close()

    def _on_end(self, task: asyncio.Task[None]) -> None:
        self._jobs.discard(task)
        self._slot_freed.set()
        if not task.cancelled() and (error := task.exception()):
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        self._failure = self._failure or error
        self.stop()

    def _report(self, what: str, error: BaseException, job: Job | None = None) -> None:
        if self._settings.on_error:
            try:
                self._settings.on_error(error, job)
            except Exception:
                _log.exception("`on_error` failed")
        else:
            subject = self._settings.machine + (f"/{job.id}" if job else "")
            trace = None if isinstance(error, QuorateError) else error
            _log.warning("%s: %s: %s", subject, what, error, exc_info=trace)

    # Taking jobs

    async def _check(self) -> None:
        settings = self._settings
        while True:
            try:
                chart = Chart(await self._client.get_machine(settings.machine))
                break
            except UnavailableError as error:
                self._report("cannot read the definition", error)
                await _pause()
        chart.check_state(settings.state)
        chart.check_event(settings.start, settings.state)
        for event in (settings.done, settings.error, settings.release, self._heartbeat):
            if event is not None:
                chart.check_event(event)
        if settings.heartbeat is None and "heartbeat" in chart.events():
            self._heartbeat = "heartbeat"

    async def _take_jobs(self) -> None:
        await self._check()
        client, settings = self._client, self._settings
        poll, size = None, 0
        while not self._stop_requested:
            free = min(settings.concurrency - len(self._jobs), _MAX_TAKE)
            if free == 0:
                self._slot_freed.clear()
                await self._slot_freed.wait()
                continue
            # A request without a response may have taken jobs, which only its retry gets.
            if poll is None or (size != free and poll.unanswered_since is None):
                size = free
                body = present(state=settings.state, event=settings.start, where=settings.where)
                body["max"] = size
                poll = Poll(client._transport, settings.machine, body, client._headers)
            self._is_polling, sent = True, poll.unanswered_since or monotonic()
            try:
                jobs = await poll.next(_POLL, client._timeout)
            except QuorateError as error:
                self._is_polling = False
                if not isinstance(error, UnavailableError):
                    if error.code not in _PASSING:
                        raise
                    poll = None
                self._report("cannot take jobs", error)
                await _pause()
                continue
            self._is_polling = False
            for taken in jobs:
                poll = None
                lease = _Lease(taken.get("lease_ms"), max(0, monotonic() - sent - _POLL))
                task = asyncio.create_task(self._process(taken, lease))
                self._jobs.add(task)
                task.add_done_callback(self._on_end)

    # One job

    async def _process(self, taken: types.Taken, lease: _Lease) -> None:
        job = Job(taken["id"], taken["context"], taken["lease"])
        release = self._settings.release
        if self._grace_over.done() or (self._stop_requested and release):
            await self._propose(job, lease, release)
            return
        handler = asyncio.create_task(invoke(self._settings.handler, job, self._threads))
        heartbeats = []
        if self._heartbeat and lease.seconds < math.inf:
            heartbeats.append(asyncio.create_task(self._send_heartbeats(job, lease)))
        ends: list[asyncio.Future[Any]] = [handler, self._grace_over, *heartbeats]
        try:
            while (left := lease.left()) > 0 and not any(end.done() for end in ends):
                await _first(*ends, timeout=left)
            lost = next((task.result() for task in heartbeats if task.done()), None)
            if not lost and left <= 0:
                detail = "the lease has expired without a heartbeat"
                lost = LeaseLostError({"code": "lease_lost", "detail": detail})
            if lost or not handler.done():
                job.cancelled.set()
                handler.cancel()
        except BaseException:
            job.cancelled.set()
            handler.cancel()
            raise
        finally:
            await cancel(heartbeats)
        if not job.cancelled.is_set():
            await self._finish(job, lease, handler.result())
            return
        if lost:
            self._report("the handler is cancelled", lost, job)
        else:
            await self._propose(job, lease, release)
        await _first(handler, self._grace_over)
        await _first(handler, timeout=_CLEANUP)

    async def _send_heartbeats(self, job: Job, lease: _Lease) -> QuorateError:
        """Returns once the server says that the lease has ended."""
        while True:
            await asyncio.sleep(lease.heartbeat_due - monotonic())
            lease.tried = monotonic()
            lease.heartbeat_due = lease.tried + lease.seconds / 3
            result = await self._deliver(job, self._line(job, self._heartbeat))
            if result["outcome"] == "committed":
                lease.renewed = lease.tried
            elif is_failure(result):
                error = error_of(result)
                if isinstance(error, LeaseLostError | NotFoundError):
                    return error
                self._report("the heartbeat failed", error, job)

    async def _finish(self, job: Job, lease: _Lease, result: object) -> None:
        if isinstance(result, BaseException):
            failure = result
            self._report("the handler failed", failure, job)
        else:
            try:
                if not isinstance(result, Mapping | None):
                    kind = type(result).__name__
                    raise TypeError(f"a handler must return a mapping or None, not {kind}")
                refusal = await self._propose(job, lease, self._settings.done, result)
            except (TypeError, ValueError, RecursionError) as error:
                failure = error
                self._report("the result is invalid", failure, job)
            else:
                if not refusal or refusal.code not in _BAD_DATA:
                    return
                failure = refusal
        # A message can have surrogates, for example from a file name.
        message = (str(failure) or type(failure).__name__).encode(errors="replace").decode()
        data = {"error": message[:_MAX_MESSAGE_CHARS]}
        refusal = await self._propose(job, lease, self._settings.error, data, expected=_BAD_DATA)
        if refusal and refusal.code in _BAD_DATA:
            await self._propose(job, lease, self._settings.error)

    async def _propose(
        self,
        job: Job,
        lease: _Lease,
        event: str | None,
        data: Mapping[str, Any] | None = None,
        expected: tuple[str, ...] = (),
    ) -> QuorateError | None:
        """Proposes the event, if there is one, for as long as the lease may last."""
        if event is None:
            return None
        delivery = asyncio.create_task(self._deliver(job, self._line(job, event, data)))
        try:
            await _first(delivery, timeout=lease.tried + lease.seconds - monotonic())
            if delivery.done():
                result = delivery.result()
            else:
                detail = "the lease ended before any node responded"
                result = {"code": "no_response", "detail": detail, "applied": "unknown"}
        finally:
            await cancel([delivery])
        if not is_failure(result):
            return None
        error = error_of(result)
        if error.code not in expected:
            self._report(f'"{event}" failed', error, job)
        return error

    def _line(self, job: Job, event: str | None, data: Mapping[str, Any] | None = None) -> Line:
        machine, expect = self._settings.machine, {"lease": job.lease}
        return Line(present(machine=machine, id=job.id, event=event, data=data, expect=expect))

    async def _deliver(self, job: Job, line: Line) -> Any:
        """Sends a line until it has a final result."""
        while is_failure(result := await self._outbox.send(line)):
            error = error_of(result)
            if isinstance(error, UnauthenticatedError | ForbiddenError):
                self._fail(error)
            if not isinstance(error, UnavailableError) and error.code != "invalid_response":
                break
            self._report("a proposal will be retried", error, job)
            await _pause()
        return result


def _set(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


async def _first(*futures: asyncio.Future[Any], timeout: float = math.inf) -> None:
    limit = None if timeout == math.inf else timeout
    await asyncio.wait(futures, timeout=limit, return_when=asyncio.FIRST_COMPLETED)


async def _pause() -> None:
    await asyncio.sleep(random.uniform(0.25, 1))
