"""The loop of a worker. It follows "The rules for workers" in clients/README.md."""

import math
import threading
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from time import monotonic

from .._transport.retry import BaseTransport
from .appends import Appends
from .calls import Calls
from .execution import Handler
from .machine_run import MachineRun, Shared
from .runner import Runner
from .settings import Settings
from .stop import Stop
from .threads import Threads

#: The seconds between two checks of the deadlines.
_TICK = 0.05
#: The most seconds that a stopping worker waits for its last poll, and for cancelled handlers.
_CLEANUP = 5.0


class Dispatcher:
    """Drives the machines of a worker, and shares its slots among them.

    One lock guards all state. Requests and handlers run outside it, and end by putting a callback
    into the inbox. Waking another thread would delay each task, so the thread that has a
    response handles it, and then makes the next request itself. `run` only keeps the time.
    """

    def __init__(
        self,
        client: BaseTransport,
        settings: Settings,
        handlers: Mapping[str, Mapping[str, Handler]],
        runner: Runner,
        stop: Stop,
    ) -> None:
        self._lock = threading.Lock()
        self._inbox: deque[Callable[[], None]] = deque()
        #: Whether a thread is on its way to the inbox.
        self._is_waking = False
        self._threads = Threads("quorate-worker")
        self._ended = threading.Event()
        self._shared = Shared(
            settings=settings,
            runner=runner,
            appends=Appends(client, settings),
            stop=stop,
            outbox=[],
            post=self._post,
            has_one_machine=len(handlers) == 1,
        )
        #: The one that has gone longest without new slots is first.
        self._machines: list[MachineRun] = []
        worker = settings.new_worker_id()
        for machine, tasks in handlers.items():
            calls = Calls(client, settings, worker, machine, list(tasks))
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
            self._threads.close()
            self._shared.runner.close()
            self._shared.appends.close()
        if self._shared.failure:
            raise self._shared.failure

    def _tick(self) -> None:
        now = monotonic()
        for machine in self._machines:
            machine.tick(now)

    def _post(self, callback: Callable[[], None]) -> None:
        # The handlers that end before the thread has woken share its request.
        self._inbox.append(callback)
        if not self._is_waking and not self._ended.is_set():
            self._is_waking = True
            self._threads.submit(self._serve, self._on_thread_end)

    def _serve(self, request: Callable[[], Callable[[], None]] | None = None) -> None:
        """Makes requests for as long as the end of one leads to another."""
        while True:
            if request:
                self._inbox.append(request())
            with self._lock:
                self._advance()
                if not self._shared.outbox:
                    return
                request = self._shared.outbox.pop()
                self._start_requests()

    def _start_requests(self) -> None:
        while self._shared.outbox:
            request = self._shared.outbox.pop()
            self._threads.submit(partial(self._serve, request), self._on_thread_end)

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
