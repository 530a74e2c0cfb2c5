"""The loop of a worker. It follows "The rules for workers" in clients/README.md."""

import math
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from time import monotonic

from .._transport.retry import BaseTransport
from .appends import Appends
from .calls import Calls, Connections, Job, Response
from .execution import Handler
from .machine_run import MachineRun, Shared
from .on_loop import OnLoop
from .runner import Runner
from .settings import Settings
from .stop import Stop
from .threads import Threads

#: The seconds between two checks of the deadlines.
_TICK = 0.05
#: The maximum number of seconds that a stopping worker waits for its last poll, and for cancelled
#: handlers.
_CLEANUP = 5.0


class Dispatcher:
    """Drives the machines of a worker, and shares its slots among them.

    One lock guards all state. Requests and handlers run outside it, and end by putting a callback
    into the inbox. Waking another thread would delay each task, so the thread that has a
    response handles it, and then makes the next request itself. An event loop does the same.
    `run` only keeps the time, and steps in if that loop is blocked.
    """

    def __init__(
        self,
        client: BaseTransport,
        settings: Settings,
        handlers: Mapping[str, Mapping[str, Handler]],
        on_loop: OnLoop | None,
        stop: Stop,
    ) -> None:
        self._lock = threading.Lock()
        self._on_loop = on_loop
        self._inbox: deque[Callable[[], None]] = deque()
        #: Whether a thread is about to read the inbox.
        self._is_waking = False
        self._threads = Threads("quorate-worker")
        self._ended = threading.Event()
        self._shared = Shared(
            settings=settings,
            runner=Runner(on_loop),
            appends=Appends(client, settings),
            stop=stop,
            outbox=[],
            post=self._post,
            has_one_machine=len(handlers) == 1,
        )
        #: The one that has gone longest without new slots is first.
        self._machines: list[MachineRun] = []
        self._connections = Connections(client, settings)
        for machine, tasks in handlers.items():
            calls = Calls(self._connections, settings, machine, list(tasks))
            self._machines.append(MachineRun(machine, tasks, calls, self._shared))

    def run(self) -> None:
        try:
            while not self._ended.is_set():
                with self._lock:
                    self._inbox.append(self._tick)
                    self._advance()
                    self._start_requests()
                self._ended.wait(_TICK)
        finally:
            with self._lock:
                self._ended.set()
                for machine in self._machines:
                    machine.close()
            self._connections.close()
            self._threads.close()
            self._shared.runner.close()
            self._shared.appends.close()
        if self._shared.failure:
            raise self._shared.failure

    def _tick(self) -> None:
        if self._shared.stop.is_requested():
            self._connections.end_long_polls()
        now = monotonic()
        if self._on_loop:
            self._shared.outbox += self._on_loop.take_overdue(now)
        for machine in self._machines:
            machine.tick(now)

    def _post(self, callback: Callable[[], None]) -> None:
        # The handlers that end before the thread has woken share its request.
        self._inbox.append(callback)
        if not self._is_waking and not self._ended.is_set():
            self._is_waking = True
            if self._on_loop and self._on_loop.is_current():
                self._on_loop.loop.call_soon(self._serve_on_loop)
            else:
                self._threads.submit(self._serve, self._on_thread_end)

    def _serve_on_loop(self, job: Job | None = None, response: Response | None = None) -> None:
        """Handles the inbox, and the end of the first request of `job`."""
        assert self._on_loop
        try:
            with self._lock:
                if job and self._on_loop.take(job):
                    if response:
                        self._inbox.append(partial(job.on_end, response))
                    else:
                        self._start_in_thread(job)
                self._advance()
                while self._shared.outbox:
                    if (due := self._shared.outbox.pop()).exchange:
                        self._on_loop.start(due, self._serve_on_loop)
                    else:
                        self._start_in_thread(due)
        except Exception as error:
            self._on_thread_end(error)

    def _serve(self, job: Job | None = None) -> None:
        """Makes requests for as long as the end of one leads to another."""
        while True:
            if job:
                self._inbox.append(job.run())
            with self._lock:
                self._advance()
                if not self._shared.outbox:
                    return
                job = self._shared.outbox.pop()
                self._start_requests()

    def _start_requests(self) -> None:
        while self._shared.outbox:
            self._start_in_thread(self._shared.outbox.pop())

    def _start_in_thread(self, job: Job) -> None:
        self._threads.submit(partial(self._serve, job), self._on_thread_end)

    def _on_thread_end(self, error: BaseException | None) -> None:
        if error:
            self._shared.failure = error
            self._ended.set()

    def _advance(self) -> None:
        """Empties the inbox, and puts the requests that are due into the outbox."""
        if self._ended.is_set():
            return
        self._is_waking = False
        while self._inbox:
            self._inbox.popleft()()
        if self._has_stopped():
            self._ended.set()
            return
        for machine, slots in self._share_slots().items():
            machine.send_requests(slots)
        self._wait_for_tasks(merge=False)

    def _wait_for_tasks(self, *, merge: bool) -> None:
        """Starts a wait for the idle machines that are in none. `merge` adds the others."""
        idle = [machine for machine in self._machines if not machine.is_ready]
        missing = [machine for machine in idle if machine.wait is None]
        if not missing or self._shared.stop.is_requested():
            return
        machines = idle if merge else missing
        for machine in machines:
            machine.wait = machines
        tasks = {machine.name: list(machine.handlers) for machine in machines}
        call = partial(self._connections.wait_for_tasks, tasks)
        self._shared.outbox.append(Job(call, partial(self._on_waited, machines)))

    def _on_waited(
        self, machines: Sequence[MachineRun], response: Response | BaseException
    ) -> None:
        if isinstance(response, BaseException):
            self._shared.fail(response)
            return
        ready = set(response.body["ready"])
        unknown = set(response.body.get("unknown_machines", ()))
        unknown_tasks = response.body.get("unknown_tasks", {})
        for machine in machines:
            machine.is_ready |= machine.name in ready
            # A later wait or a poll supersedes the unknown names, which date from the start.
            if machine.wait is not machines:
                continue
            machine.wait = None
            if machine.is_ready:
                continue
            if machine.name in unknown:
                machine.calls.set_unknown_machine()
            else:
                machine.calls.set_unknown_tasks(unknown_tasks.get(machine.name, ()))
        self._wait_for_tasks(merge=not ready)

    def _share_slots(self) -> dict[MachineRun, int]:
        """Divides the free slots so that the machines which want some approach equal shares."""
        shares = dict.fromkeys(self._machines, 0)
        takers = [machine for machine in self._machines if machine.wants_slots()]
        if not takers or self._shared.stop.is_requested():
            return shares
        free = self._shared.settings.concurrency - sum(it.used_slots() for it in self._machines)
        equal_share = math.ceil((free + sum(it.used_slots() for it in takers)) / len(takers))
        for machine in sorted(takers, key=MachineRun.used_slots):
            shares[machine] = min(max(equal_share - machine.used_slots(), 0), free)
            free -= shares[machine]
        self._machines.sort(key=lambda machine: shares[machine] > 0)
        return shares

    def _has_stopped(self) -> bool:
        stop = self._shared.stop
        if not stop.is_requested():
            return False
        if any(machine.has_tasks() for machine in self._machines):
            return monotonic() >= stop.deadline + _CLEANUP
        # The last poll may bring tasks, which are then released.
        if any(machine.may_get_tasks() for machine in self._machines):
            return monotonic() >= stop.time + _CLEANUP
        return True
