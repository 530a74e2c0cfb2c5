"""The part of a running worker that serves one machine."""

import asyncio
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from time import monotonic

from .._errors import QuorateError, WorkerError
from .._task import PermanentError, Release, TaskError
from .._transport.batch import MAX_BATCH, batch_size
from .._transport.request import join_trace
from .appends import Appends
from .calls import Calls, Exchange, Job, Response
from .execution import Execution, Handler
from .problems import warn
from .report import Report, of_exception, of_output
from .runner import Runner
from .settings import Settings
from .stop import Stop

#: The seconds after a renewal until new progress causes another.
_PROGRESS_INTERVAL = 0.5


@dataclass(kw_only=True)
class Shared:
    """What the machines of a worker have in common."""

    settings: Settings
    runner: Runner
    appends: Appends
    stop: Stop
    #: The requests to start.
    outbox: list[Job]
    #: Has the dispatcher call a function, under its lock.
    post: Callable[[Callable[[], None]], None]
    has_one_machine: bool
    #: The error that has stopped the worker.
    failure: BaseException | None = None

    def fail(self, error: BaseException) -> None:
        self.failure = self.failure or error
        self.stop.request(self.settings.stop_timeout)


class MachineRun:
    """Keeps the leases of one machine renewed, and its outcomes flowing.

    The dispatcher's lock guards all state. At most one request of each kind is in flight.
    """

    def __init__(
        self, machine: str, handlers: Mapping[str, Handler], calls: Calls, shared: Shared
    ) -> None:
        self.name = machine
        self.handlers = handlers
        self.calls = calls
        self._shared = shared
        #: Whether a poll is worth slots. That is always so for a worker's only machine.
        self.is_ready = shared.has_one_machine
        #: Identifies the newest request that waits for it to be ready, while that is open.
        self.wait: object = None
        #: The kinds of request in flight, each with the slots that its response may fill.
        self._requests: dict[str, int] = {}
        #: The handlers that occupy a slot.
        self._running: set[Execution] = set()
        #: The outcomes that the cluster has not acknowledged, oldest first.
        self._reports: dict[Execution, Report] = {}
        #: The leases in the last response about cancellations.
        self._cancelled: set[str] = set()
        self._last_renewal = -math.inf
        self._is_past_deadline = False

    def used_slots(self) -> int:
        return len(self._running) + sum(self._requests.values())

    def wants_slots(self) -> bool:
        """Whether it can send a request now that may bring tasks. An outcome often leads to one."""
        if self._reports:
            return "report" not in self._requests
        return self.is_ready and "poll" not in self._requests

    def has_tasks(self) -> bool:
        return bool(self._running or self._reports)

    def may_get_tasks(self) -> bool:
        return any(self._requests.values())

    def tick(self, now: float) -> None:
        self._check_deadlines(now)
        self._renew(now)
        self._watch_cancellations()

    def send_requests(self, slots: int) -> None:
        """Sends the report or the poll that is due, and asks for up to `slots` tasks in it."""
        # While there are outcomes, the requests that carry them ask for the next tasks.
        send = self._report if self._reports else self._poll
        send(min(slots, MAX_BATCH))

    def close(self) -> None:
        for execution in (*self._running, *self._reports):
            self._warn(execution, "the worker has stopped without reporting an outcome")
            self._interrupt(execution)

    def _request(
        self,
        kind: str,
        call: Callable[[], Response],
        on_response: Callable[[Response], None],
        *,
        on_failure: Callable[[], None] = lambda: None,
        slots: int = 0,
        exchange: Exchange | None = None,
    ) -> None:
        def on_end(result: Response | BaseException) -> None:
            del self._requests[kind]
            if isinstance(result, Response):
                on_response(result)
                return
            if not (isinstance(result, QuorateError) and result.code == "machine_not_found"):
                self._shared.fail(result)
            on_failure()

        self._requests[kind] = slots
        self._shared.outbox.append(Job(call, on_end, exchange))

    def _warn(self, execution: Execution, text: str) -> None:
        warn(self._shared.settings, self.name, WorkerError(text), execution.task)

    # Polls and reports

    def _poll(self, slots: int) -> None:
        if "poll" in self._requests or not slots:
            return
        # A long poll would keep its slots from the other machines.
        call = partial(self.calls.poll, slots, may_wait=self._shared.has_one_machine)
        self._request("poll", call, partial(self._on_polled, slots), slots=slots)

    def _on_polled(self, slots: int, response: Response) -> None:
        has_more = slots <= len(response.body.get("tasks", ()))
        self.is_ready = self._shared.has_one_machine or has_more
        self._start_tasks(response)

    def _report(self, slots: int) -> None:
        if "report" in self._requests:
            return
        ready = [
            execution
            for execution, report in self._reports.items()
            if not execution.must_save_progress_before(report)
        ]
        batch = ready[: batch_size(self._reports[execution].json for execution in ready)]
        if not batch:
            return

        def on_response(response: Response) -> None:
            for execution, result in zip(batch, response.body["results"], strict=True):
                if result["result"] != "unprocessed":
                    del self._reports[execution]
                if result["result"] == "failed":
                    reason = f": {result['error']['message']}" if "error" in result else ""
                    self._warn(execution, f"the task waits for an operator{reason}")
                elif result["result"] == "lease_lost":
                    self._warn(execution, "the outcome came after the lease had ended")
            if slots:
                self._on_polled(slots, response)

        def on_failure() -> None:
            for execution in batch:
                del self._reports[execution]
                self._warn(execution, "the outcome cannot be reported")

        reports = [self._reports[execution] for execution in batch]
        exchange = self.calls.prepare_report(reports, slots)
        call = partial(self.calls.report, exchange, reports)
        self._request(
            "report", call, on_response, on_failure=on_failure, slots=slots, exchange=exchange
        )

    # Handlers

    def _start_tasks(self, response: Response) -> None:
        executions = []
        for leased in response.body.get("tasks", ()):
            handler = self.handlers[leased["task"]]
            execution = Execution(self.name, leased, handler, response, self._shared.appends)
            # A cancellation can overtake the response that brings its task.
            if leased["lease"] in self._cancelled:
                execution.task.cancellation.set()
            executions.append(execution)
        self._running.update(executions)
        self._shared.runner.start(executions, self._call_handler, self._on_handler_end)

    def _call_handler(self, execution: Execution) -> object:
        """Runs where the handler does, because a busy event loop may get to it much later."""
        is_in_doubt = monotonic() >= execution.start_by or not execution.is_held()
        if is_in_doubt or execution.task.cancelled or self._shared.stop.is_requested():
            raise Release
        if execution.task.traceparent:
            # The runner gives each handler a context of its own.
            join_trace(execution.task.traceparent)
        return execution.handler.function(execution.task)

    def _on_handler_end(self, execution: Execution, result: object) -> None:
        """Runs where the handler did, so that the output is encoded before it can change."""
        report = self._report_of(execution, result)
        execution.writer.after_all(
            partial(self._shared.post, partial(self._finish, execution, report))
        )

    def _report_of(self, execution: Execution, result: object) -> Report | None:
        lease = execution.task.lease
        if not isinstance(result, BaseException):
            return of_output(lease, result)
        if monotonic() >= execution.timeout_at and not isinstance(result, PermanentError):
            # The cause shows operators where the handler was.
            timeout = TaskError("timeout", "the attempt has timed out")
            timeout.__cause__ = result
            warn(self._shared.settings, self.name, timeout, execution.task)
            return of_exception(lease, timeout)
        if isinstance(result, Release):
            return of_exception(lease, result)
        if self._is_past_deadline and execution.is_held() and lease not in self._cancelled:
            # The worker has cut the attempt short, so another one can start immediately. Even a
            # permanent error may only be the handler's reaction.
            unknown = TaskError("outcome_unknown", "the worker was stopped", delay=0)
            unknown.__cause__ = result
            return of_exception(lease, unknown)
        was_interrupted = self._is_past_deadline or not execution.is_held()
        if was_interrupted and isinstance(result, asyncio.CancelledError):
            # The outcome is unknown, so the worker lets the lease expire, which reports that.
            return None
        # Raising is the usual way to follow a cancellation.
        if not execution.task.cancelled:
            warn(self._shared.settings, self.name, result, execution.task)
        return of_exception(lease, result)

    def _finish(self, execution: Execution, report: Report | None) -> None:
        self._running.discard(execution)
        if report:
            self._reports[execution] = report.with_append_failed(execution.writer.has_failed)
            if execution.must_save_progress_before(report):
                execution.renewal_due = -math.inf

    # Leases

    def _check_deadlines(self, now: float) -> None:
        if now >= self._shared.stop.deadline and not self._is_past_deadline:
            self._is_past_deadline = True
            for execution in self._running:
                self._interrupt(execution)
        for execution in tuple(self._running):
            if now >= execution.timeout_at and execution.interrupted == math.inf:
                self._interrupt(execution)
            if execution.is_hanging(now):
                self._warn(execution, "the handler hangs; it is abandoned, and its slot is reused")
                self._running.remove(execution)

    def _interrupt(self, execution: Execution) -> None:
        execution.interrupted = min(execution.interrupted, monotonic())
        execution.task.cancellation.set()
        self._shared.runner.interrupt(execution)

    def _on_lease_lost(self, execution: Execution) -> None:
        execution.note_end()
        if execution in self._running:
            self._warn(execution, "the lease has ended")
            self._interrupt(execution)

    def _renew(self, now: float) -> None:
        if "renew" in self._requests:
            return
        held = [execution for execution in (*self._running, *self._reports) if execution.is_held()]
        may_send_progress = now >= self._last_renewal + _PROGRESS_INTERVAL
        if not any(
            now >= it.renewal_due or (may_send_progress and it.new_progress()) for it in held
        ):
            return
        held.sort(key=lambda execution: execution.renewal_due)
        progress = {execution: execution.new_progress() for execution in held}
        renewals = [execution.renewal(progress[execution]) for execution in held]
        batch = held[: batch_size(renewals)]

        def on_response(response: Response) -> None:
            for execution, result in zip(batch, response.body["leases"], strict=True):
                if result["status"] == "lost":
                    self._on_lease_lost(execution)
                    continue
                if result["status"] == "completed":
                    execution.note_end()
                    continue
                execution.start_by = response.sent + result["expires_in_ms"] / 1000
                execution.renewal_due = now + execution.lease_seconds / 3
                execution.saved_progress = progress[execution] or execution.saved_progress
                if error := result.get("error"):
                    self._warn(execution, f"the progress was not recorded: {error['message']}")
                if result["status"] == "cancelled":
                    execution.task.cancellation.set()

        def on_failure() -> None:
            for execution in batch:
                self._on_lease_lost(execution)

        self._last_renewal = now
        call = partial(self.calls.renew, [it.task.lease for it in batch], renewals[: len(batch)])
        self._request("renew", call, on_response, on_failure=on_failure)

    def _watch_cancellations(self) -> None:
        if "cancellations" in self._requests or not self._running or self._shared.failure:
            return

        def on_response(response: Response) -> None:
            self._cancelled = set(response.body["leases"])
            for execution in self._running:
                if execution.task.lease in self._cancelled:
                    execution.task.cancellation.set()

        call = partial(self.calls.cancellations, list(self._cancelled))
        self._request("cancellations", call, on_response)
