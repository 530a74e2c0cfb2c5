"""Takes jobs, keeps their leases, and reports their results."""

import contextlib
import copy
import logging
import math
import random
from collections.abc import Callable, Mapping
from time import monotonic
from typing import Any

from .. import types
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
from .._worker.check import Chart
from .._worker.job import Job
from .._worker.lease import Lease
from .._worker.settings import Settings
from .._worker.threads import HandlerThreads
from .operations import AsyncOperations
from .outbox import Outbox
from .poll import Poll
from .runtime import Event, Execution, Tasks, check_handler, sleep, stop_on_signal

_log = logging.getLogger("quorate.worker")

#: The seconds of one poll. `stop` lets it end, because a cancelled poll may have taken jobs.
_POLL = 1.0
#: The most seconds to wait for the last poll, and for a cancelled handler.
_CLEANUP = 5.0
#: The most seconds for the read that confirms a lease.
_CONFIRM = 2.0
#: The seconds between checks for a stop. `stop` only sets a flag, because a signal handler that
#: took a lock could deadlock.
_TICK = 0.05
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


class AsyncWorker:
    """Works on the jobs of a queue. A client's `worker` creates one, and it runs once."""

    def __init__(self, client: AsyncOperations, settings: Settings) -> None:
        check_handler(settings.handler)
        self._client = client
        self._settings = settings
        self._outbox = Outbox(client._transport, client._headers, client._timeout)
        self._threads = HandlerThreads()
        #: Whether each version of the machine that a job has had has the event "heartbeat".
        self._has_heartbeat: dict[int, bool] = {}
        #: The one task that takes jobs.
        self._taker = Tasks(self._on_end)
        #: A task for each job in progress.
        self._jobs = Tasks(self._on_end)
        self._executions: set[Execution] = set()
        self._slot_freed = Event()
        self._has_run = False
        self._stop_requested = False
        self._grace_over = False
        self._failure: BaseException | None = None

    async def run(self) -> None:
        """Works until `stop` is called, and then until the jobs in progress have ended.

        Outages do not end it. If a blocking worker runs in the main thread, the first SIGINT or
        SIGTERM calls `stop`, unless the program has its own handler for it; a second one has its
        usual effect. With asyncio, cancelling `run` is like `stop` without a grace period.

        Raises:
            QuorateError: A permanent error, such as an unknown event or a revoked token.
        """
        if self._has_run:
            raise RuntimeError("a worker can run only once")
        self._has_run = True
        with stop_on_signal(self.stop):
            try:
                self._taker.spawn(self._take_jobs)
                await _wait_until(lambda: self._stop_requested)
                await self._drain()
            finally:
                await self._shut_down()
        if self._failure:
            raise self._failure

    def stop(self) -> None:
        """Tells `run` to take no more jobs and to return. It does not wait.

        It may be called from any thread, and from a signal handler.
        """
        self._stop_requested = True

    async def _drain(self) -> None:
        """Lets the last poll and the handlers end, and waits for the proposals about their jobs."""
        poll_deadline = monotonic() + _CLEANUP

        def is_idle() -> bool:
            return (not self._taker or monotonic() > poll_deadline) and not self._jobs

        await _wait_until(is_idle, self._settings.grace)
        self._end_grace()
        await _wait_until(is_idle, max(_CLEANUP, self._client._timeout))

    def _end_grace(self) -> None:
        self._grace_over = True
        for execution in self._executions.copy():
            if not execution.is_done():
                execution.cancel()

    async def _shut_down(self) -> None:
        self.stop()
        self._end_grace()
        try:
            await self._taker.cancel()
            await _wait_until(lambda: not self._jobs, _CLEANUP)
        finally:
            self._threads.close()
            await self._jobs.cancel()
            await self._outbox.close()

    def _on_end(self, error: BaseException | None) -> None:
        self._slot_freed.set()
        if error:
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

    def _check(self, chart: Chart) -> None:
        settings = self._settings
        chart.check_state(settings.state)
        chart.check_event(settings.start, settings.state)
        for event in (settings.done, settings.error, settings.release, settings.heartbeat or None):
            if event is not None:
                chart.check_event(event)

    async def _read_chart(self, version: int | None = None, timeout: float = math.inf) -> Chart:
        client = self._client_with_timeout(min(timeout, self._client._timeout))
        machine = await client.get_machine(self._settings.machine, version=version)
        chart = Chart(machine)
        self._has_heartbeat[machine["version"]] = "heartbeat" in chart.events()
        return chart

    def _client_with_timeout(self, timeout: float) -> AsyncOperations:
        """A client for the worker's own reads, which must not be stale."""
        client = copy.copy(self._client)
        client._timeout = timeout
        client._consistency = None
        return client

    def _heartbeat(self, version: int) -> str | None:
        """The heartbeat event for the jobs of a version, as far as it is known."""
        if self._settings.heartbeat is None:
            return "heartbeat" if self._has_heartbeat.get(version) else None
        return self._settings.heartbeat or None

    def _is_heartbeat_unknown(self, version: int) -> bool:
        return self._settings.heartbeat is None and version not in self._has_heartbeat

    async def _take_jobs(self) -> None:
        while not self._stop_requested:
            try:
                self._check(await self._read_chart())
                break
            except UnavailableError as error:
                self._report("cannot read the definition", error)
                await _pause()
        client = self._client
        settings = self._settings
        poll = None
        size = 0
        while not self._stop_requested:
            self._slot_freed.clear()
            free = min(settings.concurrency - len(self._jobs), _MAX_TAKE)
            if free <= 0:
                await self._slot_freed.wait(_TICK)
                continue
            # A request without a response may have taken jobs, which only its retry gets.
            if poll is None or (size != free and poll.unanswered_since is None):
                size = free
                body = present(state=settings.state, event=settings.start, where=settings.where)
                body["max"] = size
                poll = Poll(client._transport, settings.machine, body, client._headers)
            sent = poll.unanswered_since or monotonic()
            try:
                jobs = await poll.next(_POLL, client._timeout)
            except QuorateError as error:
                if not isinstance(error, UnavailableError):
                    if error.code not in _PASSING:
                        raise
                    poll = None
                self._report("cannot take jobs", error)
                await _pause()
                continue
            for taken in jobs:
                poll = None
                lease = Lease(taken, settings.state, max(0, monotonic() - sent - _POLL))
                self._jobs.spawn(self._process, taken, lease)

    # One job

    async def _process(self, taken: types.Taken, lease: Lease) -> None:
        job = Job(taken["id"], taken["context"], taken["lease"])
        release = self._settings.release
        # The process may have been paused. If the read fails, the server still fences the result.
        if lease.is_stale and not lease.survives(await self._changes(taken) or []):
            self._report("the handler is not started", _lease_lost("the lease has ended"), job)
            return
        if self._grace_over or (self._stop_requested and release):
            await self._propose(job, lease, release)
            return
        execution = Execution(self._settings.handler, job, self._threads)
        self._executions.add(execution)
        try:
            # Another thread may have ended the grace period just before the line above.
            if self._grace_over:
                execution.cancel()
            lost = await self._keep_lease(job, execution, taken, lease)
        except BaseException:
            execution.cancel()
            raise
        finally:
            self._executions.discard(execution)
        if not lost and not job.cancelled.is_set():
            await self._finish(job, lease, execution.result())
            return
        execution.cancel()
        if lost:
            self._report("the handler is cancelled", lost, job)
        elif release:
            await self._propose(job, lease, release)
        else:
            detail = "the worker has stopped, and the job stays where it is until its lease ends"
            stopped = problem("stopping", detail, "set `release` to return it at once")
            self._report("the handler is cancelled", stopped, job)
        # The job keeps its slot for as long as its handler runs.
        await _wait_until(lambda: execution.is_done() or self._grace_over)
        await _wait_until(execution.is_done, _CLEANUP)

    async def _keep_lease(
        self, job: Job, execution: Execution, taken: types.Taken, lease: Lease
    ) -> QuorateError | None:
        """Waits until the handler ends or is cancelled, or returns why the lease is lost."""
        version = taken["version"]
        expired = _lease_lost("the lease has expired without a heartbeat")
        while True:
            may_beat = self._heartbeat(version) or self._is_heartbeat_unknown(version)
            due = lease.heartbeat_due if may_beat else math.inf
            await execution.wait(min(due - monotonic(), lease.left()))
            if job.cancelled.is_set():
                return None
            if lease.left() <= 0 and self._heartbeat(version):
                return expired
            # Without heartbeats, only the server knows whether a result is too late.
            if execution.is_done():
                return None
            if lease.left() <= 0:
                if not await self._confirm(taken, lease) and not execution.is_done():
                    return expired
            elif monotonic() >= due and (lost := await self._send_heartbeat(job, lease, version)):
                return lost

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
        client = self._client_with_timeout(_CONFIRM)
        start = taken["revision"] + 1
        records = client.history(self._settings.machine, taken["id"], from_revision=start)
        try:
            return [record async for record in records if record["outcome"] != "rejected"]
        except QuorateError:
            return None

    async def _send_heartbeat(self, job: Job, lease: Lease, version: int) -> QuorateError | None:
        """Renews the lease. Returns an error if the server says that it has ended."""
        lease.heartbeat_due = monotonic() + lease.seconds / 3
        if self._is_heartbeat_unknown(version):
            try:
                await self._read_chart(version, lease.left())
            except QuorateError as failure:
                self._report("cannot read the definition", failure, job)
        if not (event := self._heartbeat(version)):
            return None
        sent = monotonic()
        result = await self._deliver(job, self._line(job, event), lease.left())
        if result["outcome"] == "committed":
            lease.renewed = sent
        elif is_failure(result):
            error = error_of(result)
            if isinstance(error, LeaseLostError | NotFoundError):
                return error
            self._report("the heartbeat failed", error, job)
        return None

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
        result = await self._deliver(job, self._line(job, event, data), lease.seconds)
        if not is_failure(result):
            return None
        error = error_of(result)
        if not (may_be_refused and _is_refusal(error)):
            self._report(f'"{event}" failed', error, job)
        return error

    def _line(self, job: Job, event: str | None, data: Mapping[str, Any] | None = None) -> Line:
        machine, expect = self._settings.machine, {"lease": job.lease}
        return Line(present(machine=machine, id=job.id, event=event, data=data, expect=expect))

    async def _deliver(self, job: Job, line: Line, timeout: float) -> Any:
        """Sends a line until it has a final result, or the time is up."""
        deadline = monotonic() + timeout
        while is_failure(result := await self._outbox.send(line, deadline - monotonic())):
            error = error_of(result)
            if isinstance(error, UnauthenticatedError | ForbiddenError):
                self._fail(error)
            if not isinstance(error, UnavailableError) and error.code != "invalid_response":
                break
            await _pause(deadline - monotonic())
            if monotonic() >= deadline:
                break
            self._report("a proposal will be retried", error, job)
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


async def _wait_until(condition: Callable[[], object], timeout: float = math.inf) -> None:
    deadline = monotonic() + timeout
    while not condition() and monotonic() < deadline:
        await sleep(_TICK)


async def _pause(limit: float = math.inf) -> None:
    await sleep(min(random.uniform(0.25, 1), limit))
