"""The loop of a worker. It follows "The rules for workers" in clients/README.md."""

import asyncio
import contextlib
import math
import queue
from collections.abc import Callable, Mapping
from functools import partial
from time import monotonic

from .._errors import WorkerError
from .._task import PermanentError, Release
from .calls import MAX_BATCH, Calls, Response, batch_size
from .execution import Execution, Handler
from .problems import warn
from .report import Report, of_exception, of_output
from .runner import Runner
from .settings import Settings
from .threads import Threads

#: The seconds between two checks of the deadlines.
_TICK = 0.05
#: The seconds after a renewal until new progress causes another.
_PROGRESS_INTERVAL = 0.5
#: The most seconds that a stopping worker waits for its last poll, and for cancelled handlers.
_CLEANUP = 5.0


class Stop:
    """The request to stop. It has no lock, which could deadlock a signal handler."""

    def __init__(self) -> None:
        #: When it was first requested.
        self.time = math.inf
        #: When the remaining handlers are cancelled.
        self.deadline = math.inf

    def request(self, timeout: float) -> None:
        self.time = min(self.time, monotonic())
        self.deadline = min(self.deadline, monotonic() + timeout)

    def is_requested(self) -> bool:
        return self.time != math.inf


class Dispatcher:
    """Keeps the slots busy, the leases renewed and the outcomes flowing.

    All state belongs to the thread that calls `run`. Requests and handlers run elsewhere, and end
    by putting a callback into the inbox. There is at most one request of each kind in flight.
    """

    def __init__(
        self,
        settings: Settings,
        handlers: Mapping[str, Handler],
        calls: Calls,
        runner: Runner,
        stop: Stop,
    ) -> None:
        self._settings = settings
        self._handlers = handlers
        self._calls = calls
        self._runner = runner
        self._stop = stop
        self._threads = Threads("quorate-worker")
        self._inbox: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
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
        self._failure: BaseException | None = None

    def run(self) -> None:
        next_tick = 0.0
        try:
            while not self._has_stopped():
                if (now := monotonic()) >= next_tick:
                    next_tick = now + _TICK
                    self._check_deadlines(now)
                    self._renew(now)
                    self._watch_cancellations()
                self._report()
                self._poll()
                self._read_inbox(max(next_tick - monotonic(), 0))
        finally:
            for execution in (*self._running, *self._reports):
                self._warn(execution, "the worker has stopped without reporting an outcome")
                execution.task.cancellation.set()
                self._runner.interrupt(execution)
            self._calls.close()
            self._threads.close()
            self._runner.close()
        if self._failure:
            raise self._failure

    def _read_inbox(self, timeout: float) -> None:
        with contextlib.suppress(queue.Empty):
            self._inbox.get(timeout=timeout)()
            while True:
                self._inbox.get_nowait()()

    def _has_stopped(self) -> bool:
        if self._running or self._reports:
            return monotonic() >= self._stop.deadline + _CLEANUP
        # The last poll may bring tasks, which are then released.
        if "poll" in self._requests:
            return monotonic() >= self._stop.time + _CLEANUP
        return self._stop.is_requested()

    def _request(
        self,
        kind: str,
        call: Callable[[], Response],
        on_response: Callable[[Response], None],
        *,
        on_failure: Callable[[], None] = lambda: None,
        slots: int = 0,
    ) -> None:
        def on_end(result: Response | BaseException) -> None:
            del self._requests[kind]
            if isinstance(result, Response):
                on_response(result)
                return
            self._failure = self._failure or result
            self._stop.request(self._settings.stop_timeout)
            on_failure()

        self._requests[kind] = slots
        self._threads.submit(call, lambda result: self._inbox.put(partial(on_end, result)))

    def _warn(self, execution: Execution, text: str) -> None:
        warn(self._settings, WorkerError(text), execution.task)

    # Polls and reports

    def _free_slots(self) -> int:
        if self._stop.is_requested():
            return 0
        used = len(self._running) + sum(self._requests.values())
        return min(self._settings.concurrency - used, MAX_BATCH)

    def _poll(self) -> None:
        # While there are outcomes, the requests that carry them ask for the next tasks.
        if "poll" not in self._requests and not self._reports and (slots := self._free_slots()):
            self._request("poll", partial(self._calls.poll, slots), self._start_tasks, slots=slots)

    def _report(self) -> None:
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
                elif result["result"] == "lease_lost" and not execution.is_fresh():
                    # A fresh lease was ended on purpose, as by the handler's transaction.
                    self._warn(execution, "the outcome is not applied, because the lease has ended")
            self._start_tasks(response)

        def on_failure() -> None:
            for execution in batch:
                del self._reports[execution]
                self._warn(execution, "the outcome cannot be reported")

        slots = self._free_slots()
        call = partial(self._calls.report, [self._reports[execution] for execution in batch], slots)
        self._request("report", call, on_response, on_failure=on_failure, slots=slots)

    # Handlers

    def _start_tasks(self, response: Response) -> None:
        for leased in response.body.get("tasks", ()):
            execution = Execution(leased, self._handlers[leased["task"]], response.time)
            # A cancellation can overtake the response that brings its task.
            if leased["lease"] in self._cancelled:
                execution.task.cancellation.set()
            self._running.add(execution)
            call = partial(self._call_handler, execution)
            self._runner.start(execution, call, partial(self._on_handler_end, execution))

    def _call_handler(self, execution: Execution) -> object:
        """Runs where the handler does, because a busy event loop may get to it much later."""
        is_expired = monotonic() >= execution.expires
        if is_expired or execution.task.cancelled or self._stop.is_requested():
            raise Release
        return execution.function(execution.task)

    def _on_handler_end(self, execution: Execution, result: object) -> None:
        """Runs where the handler did, so that the output is encoded before it can change."""
        report = self._report_of(execution, result)
        self._inbox.put(partial(self._finish, execution, report))

    def _report_of(self, execution: Execution, result: object) -> Report | None:
        lease = execution.task.lease
        if not isinstance(result, BaseException):
            return of_output(lease, result)
        if isinstance(result, Release):
            return of_exception(lease, result)
        is_cancelled = lease in self._cancelled
        may_run_again = not is_cancelled and not isinstance(result, PermanentError)
        if self._is_past_deadline and execution.is_held() and may_run_again:
            # The worker has cut the attempt short, so that is not held against the task.
            return of_exception(lease, Release())
        was_interrupted = self._is_past_deadline or not execution.is_held()
        if was_interrupted and isinstance(result, asyncio.CancelledError):
            # Nobody knows whether the work was done. A lease that expires says just that.
            return None
        # Raising is the usual way to follow a cancellation.
        if not execution.task.cancelled:
            warn(self._settings, result, execution.task)
        return of_exception(lease, result)

    def _finish(self, execution: Execution, report: Report | None) -> None:
        self._running.discard(execution)
        if report:
            self._reports[execution] = report
            if execution.must_save_progress_before(report):
                execution.renewal_due = -math.inf

    # Leases

    def _check_deadlines(self, now: float) -> None:
        if self._stop.is_requested():
            self._calls.end_long_poll()
        if now >= self._stop.deadline and not self._is_past_deadline:
            self._is_past_deadline = True
            for execution in self._running:
                execution.task.cancellation.set()
                self._runner.interrupt(execution)
        for execution in (*self._running, *self._reports):
            if now >= execution.expires:
                self._lose(execution)
            if now >= execution.lost + execution.lease_seconds and execution in self._running:
                self._warn(execution, "the handler hangs; it is abandoned, and its slot is reused")
                self._running.remove(execution)

    def _lose(self, execution: Execution) -> None:
        if not execution.is_held():
            return
        execution.lost = monotonic()
        if execution in self._running:
            self._warn(execution, "the lease has ended or the attempt has timed out")
            execution.task.cancellation.set()
            self._runner.interrupt(execution)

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
                execution.expires = response.time + result["expires_in_ms"] / 1000
                execution.renewal_due = now + execution.lease_seconds / 3
                execution.saved_progress = progress[execution] or execution.saved_progress
                if error := result.get("error"):
                    self._warn(execution, f"the progress was not recorded: {error['message']}")
                if result["status"] == "lost":
                    self._lose(execution)
                elif result["status"] == "cancelled":
                    execution.task.cancellation.set()

        def on_failure() -> None:
            for execution in batch:
                self._lose(execution)

        self._last_renewal = now
        call = partial(self._calls.renew, [it.task.lease for it in batch], renewals[: len(batch)])
        self._request("renew", call, on_response, on_failure=on_failure)

    def _watch_cancellations(self) -> None:
        if "cancellations" in self._requests or not self._running or self._failure:
            return

        def on_response(response: Response) -> None:
            self._cancelled = set(response.body["leases"])
            for execution in self._running:
                if execution.task.lease in self._cancelled:
                    execution.task.cancellation.set()

        call = partial(self._calls.cancellations, list(self._cancelled))
        self._request("cancellations", call, on_response)
