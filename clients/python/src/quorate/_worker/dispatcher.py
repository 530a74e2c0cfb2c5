"""The loop of a worker. It follows "The rules for workers" in clients/README.md."""

import contextlib
import math
import queue
from collections.abc import Callable, Mapping
from time import monotonic

from .._transport.retry import BaseTransport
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

    All state belongs to the thread that calls `run`. Requests and handlers run elsewhere, and end
    by putting a callback into the inbox.
    """

    def __init__(
        self,
        client: BaseTransport,
        settings: Settings,
        handlers: Mapping[str, Mapping[str, Handler]],
        runner: Runner,
        stop: Stop,
    ) -> None:
        self._inbox: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._shared = Shared(
            settings=settings,
            runner=runner,
            stop=stop,
            threads=Threads("quorate-worker"),
            post=self._inbox.put,
            has_one_machine=len(handlers) == 1,
        )
        #: The one that has gone longest without new slots is first.
        self._machines: list[MachineRun] = []
        worker = settings.new_worker_id()
        for machine, tasks in handlers.items():
            calls = Calls(client, settings, worker, machine, list(tasks))
            self._machines.append(MachineRun(machine, tasks, calls, self._shared))

    def run(self) -> None:
        next_tick = 0.0
        try:
            while not self._has_stopped():
                if (now := monotonic()) >= next_tick:
                    next_tick = now + _TICK
                    for machine in self._machines:
                        machine.tick(now)
                for machine, slots in self._share_slots().items():
                    machine.send_requests(slots)
                self._read_inbox(max(next_tick - monotonic(), 0))
        finally:
            for machine in self._machines:
                machine.close()
            self._shared.threads.close()
            self._shared.runner.close()
        if self._shared.failure:
            raise self._shared.failure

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

    def _read_inbox(self, timeout: float) -> None:
        with contextlib.suppress(queue.Empty):
            self._inbox.get(timeout=timeout)()
            while True:
                self._inbox.get_nowait()()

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
