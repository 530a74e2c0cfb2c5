"""Takes jobs, keeps their leases, and reports their results."""

import asyncio
import contextlib
import copy
import inspect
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
    RejectedError,
    UnauthenticatedError,
    UnavailableError,
    error_of,
    is_failure,
    problem,
)
from .._transport.batch import Line
from .._transport.request import present
from .._transport.retry import cancel
from .check import Chart
from .job import ErrorHook, Handler, Job, invoke
from .lease import Lease
from .outbox import Outbox

_log = logging.getLogger("quorate.worker")

#: The seconds of one poll. `stop` lets it end, because a cancelled poll may have taken jobs.
_POLL = 1.0
#: The most seconds to wait for the last poll, and for a cancelled handler.
_CLEANUP = 5.0
#: The most seconds for the read that confirms a lease.
_CONFIRM = 2.0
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
        if inspect.iscoroutinefunction(self.on_error):
            raise TypeError("`on_error` must not be a coroutine function")


class AsyncWorker:
    """Works on the jobs of a queue. `AsyncClient.worker` creates one, and it runs once."""

    def __init__(self, client: AsyncOperations, settings: Settings) -> None:
        self._client, self._settings = client, settings
        self._outbox = Outbox(client._transport, client._headers, client._timeout)
        self._threads = ThreadPoolExecutor(settings.concurrency, "quorate-handler")
        #: Whether each version of the machine that a job has had has the event "heartbeat".
        self._has_heartbeat: dict[int, bool] = {}
        self._reading_version = asyncio.Lock()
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
            except (SystemExit, KeyboardInterrupt) as request:
                self._fail(request)
            except BaseException:
                _log.exception("`on_error` failed")
        else:
            subject = self._settings.machine + (f"/{job.id}" if job else "")
            trace = None if isinstance(error, QuorateError) else error
            _log.warning("%s: %s: %s", subject, what, _message(error), exc_info=trace)

    # Taking jobs

    async def _check(self) -> None:
        settings = self._settings
        chart = await self._read_chart()
        chart.check_state(settings.state)
        chart.check_event(settings.start, settings.state)
        for event in (settings.done, settings.error, settings.release, settings.heartbeat or None):
            if event is not None:
                chart.check_event(event)

    async def _read_chart(self, version: int | None = None) -> Chart:
        while True:
            try:
                machine = await self._client.get_machine(self._settings.machine, version=version)
            except UnavailableError as error:
                self._report("cannot read the definition", error)
                await _pause()
            else:
                chart = Chart(machine)
                self._has_heartbeat[machine["version"]] = "heartbeat" in chart.events()
                return chart

    def _heartbeat(self, version: int) -> str | None:
        """The heartbeat event for the jobs of a version, as far as it is known."""
        if self._settings.heartbeat is None:
            return "heartbeat" if self._has_heartbeat.get(version) else None
        return self._settings.heartbeat or None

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
                lease = Lease(taken, settings.state, max(0, monotonic() - sent - _POLL))
                task = asyncio.create_task(self._process(taken, lease))
                self._jobs.add(task)
                task.add_done_callback(self._on_end)

    # One job

    async def _process(self, taken: types.Taken, lease: Lease) -> None:
        job = Job(taken["id"], taken["context"], taken["lease"])
        release, version = self._settings.release, taken["version"]
        # The process may have been paused. If the read fails, the server still fences the result.
        if lease.is_stale and not lease.survives(await self._changes(taken) or []):
            self._report("the handler is not started", _lease_lost("the lease has ended"), job)
            return
        if self._grace_over.done() or (self._stop_requested and release):
            await self._propose(job, lease, release)
            return
        handler = asyncio.create_task(invoke(self._settings.handler, job, self._threads))
        heartbeats = []
        may_beat = self._settings.heartbeat is None and version not in self._has_heartbeat
        if (may_beat or self._heartbeat(version)) and lease.seconds < math.inf:
            heartbeats.append(asyncio.create_task(self._send_heartbeats(job, lease, version)))
        ends: list[asyncio.Future[Any]] = [handler, self._grace_over, *heartbeats]
        try:
            while not any(end.done() for end in ends):
                if lease.left() > 0:
                    await _first(*ends, timeout=lease.left())
                elif self._heartbeat(version) or not await self._confirm(taken, lease):
                    break
            lost = next((task.result() for task in heartbeats if task.done()), None)
            # Without heartbeats, only the server knows whether a result is too late.
            if not lost and lease.left() <= 0 and (self._heartbeat(version) or not handler.done()):
                lost = _lease_lost("the lease has expired without a heartbeat")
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
        elif release:
            await self._propose(job, lease, release)
        else:
            detail = "the worker has stopped, and the job stays where it is until its lease ends"
            stopped = problem("stopping", detail, "set `release` to return it at once")
            self._report("the handler is cancelled", stopped, job)
        await _first(handler, self._grace_over)
        await _first(handler, timeout=_CLEANUP)

    async def _confirm(self, taken: types.Taken, lease: Lease) -> bool:
        """Extends the lease if the job has moved on, so that the first timeout may be gone."""
        sent = monotonic()
        changes = await self._changes(taken)
        if not changes or not lease.survives(changes):
            return False
        lease.renewed = sent
        return True

    async def _changes(self, taken: types.Taken) -> list[types.HistoryRecord] | None:
        """The changes of a job since its take, or `None` if they cannot be read in time."""
        # An instance does not show its lease, and looks the same after another worker's take.
        client = copy.copy(self._client)
        client._consistency = None
        start = taken["revision"] + 1

        async def read() -> list[types.HistoryRecord]:
            records = client.history(self._settings.machine, taken["id"], from_revision=start)
            return [record async for record in records if record["outcome"] != "rejected"]

        reading = asyncio.create_task(read())
        try:
            await _first(reading, timeout=_CONFIRM)
            return reading.result() if reading.done() else None
        except QuorateError:
            return None
        finally:
            await cancel([reading])

    async def _send_heartbeats(self, job: Job, lease: Lease, version: int) -> QuorateError:
        """Returns once the server says that the lease has ended."""
        while True:
            await asyncio.sleep(lease.heartbeat_due - monotonic())
            lease.heartbeat_due = monotonic() + lease.seconds / 3
            try:
                async with self._reading_version:
                    if self._settings.heartbeat is None and version not in self._has_heartbeat:
                        await self._read_chart(version)
            except QuorateError as failure:
                self._report("cannot read the definition", failure, job)
            if not (event := self._heartbeat(version)):
                continue
            sent = monotonic()
            result = await self._deliver(job, self._line(job, event))
            if result["outcome"] == "committed":
                lease.renewed = sent
            elif is_failure(result):
                error = error_of(result)
                if isinstance(error, LeaseLostError | NotFoundError):
                    return error
                self._report("the heartbeat failed", error, job)

    async def _finish(self, job: Job, lease: Lease, result: object) -> None:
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
                if not refusal or not _is_refusal(refusal):
                    return
                failure = refusal
        data = {"error": _message(failure)[:_MAX_MESSAGE_CHARS]}
        refusal = await self._propose(job, lease, self._settings.error, data, may_be_refused=True)
        if refusal and _is_refusal(refusal):
            await self._propose(job, lease, self._settings.error)

    async def _propose(
        self,
        job: Job,
        lease: Lease,
        event: str | None,
        data: Mapping[str, Any] | None = None,
        may_be_refused: bool = False,
    ) -> QuorateError | None:
        """Proposes the event, if there is one, for as long as the lease may last."""
        if event is None:
            return None
        delivery = asyncio.create_task(self._deliver(job, self._line(job, event, data)))
        try:
            await _first(delivery, timeout=lease.seconds)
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
        if not (may_be_refused and _is_refusal(error)):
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


def _is_refusal(error: QuorateError) -> bool:
    """Whether the server has refused this proposal, but may accept another about the job."""
    if isinstance(error, RejectedError):
        return not isinstance(error, LeaseLostError | NotFoundError | ForbiddenError)
    return error.code in ("invalid_argument", "too_large")


def _lease_lost(detail: str) -> QuorateError:
    return LeaseLostError({"code": "lease_lost", "detail": detail})


def _message(error: BaseException) -> str:
    text = ""
    with contextlib.suppress(Exception):  # `__str__` can fail.
        text = str(error)
    if text and isinstance(error, KeyError):  # Its text is only the key.
        text = f"KeyError: {text}"
    # A message can have surrogates, for example from a file name.
    return (text or type(error).__name__).encode(errors="replace").decode()


def _set(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


async def _first(*futures: asyncio.Future[Any], timeout: float = math.inf) -> None:
    limit = None if timeout == math.inf else timeout
    await asyncio.wait(futures, timeout=limit, return_when=asyncio.FIRST_COMPLETED)


async def _pause() -> None:
    await asyncio.sleep(random.uniform(0.25, 1))
