"""What a worker knows about a lease: from its own clock, and from the history of the job."""

import math
from collections.abc import Mapping, Sequence
from time import monotonic
from typing import Any

from .. import types


class Lease:
    """The lease of one job."""

    def __init__(self, taken: types.Taken, queue: str, delay: float) -> None:
        """The response of the take, from the state `queue`, may be `delay` seconds old."""
        self._taken, self._queue = taken, queue
        lease_ms = taken.get("lease_ms")
        self.seconds = math.inf if lease_ms is None else lease_ms / 1000
        #: When the job was taken, or the request that last renewed or confirmed the lease was sent.
        self.renewed = monotonic()
        self.heartbeat_due = self.renewed - delay + self.seconds / 3
        self.is_stale = delay > self.seconds / 3

    def left(self) -> float:
        return self.renewed + self.seconds - monotonic()

    def survives(self, changes: Sequence[Mapping[str, Any]]) -> bool:
        """Whether the lease outlasts the changes since the take. See "Leases" in docs/queues.md."""
        scope = self._scope() + "."
        return all(
            f"{change.get('to')}.".startswith(scope) and not self._ends_in_place(change)
            for change in changes
        )

    def _ends_in_place(self, change: Mapping[str, Any]) -> bool:
        if change["outcome"] == "committed":
            return bool(change["event"] == self._taken["event"])
        if change["outcome"] == "timed_out":
            return change.get("timer") in (None, "timeout")
        return bool(change["outcome"] != "migrated")

    def _scope(self) -> str:
        """The outermost state that the take has entered."""
        source, target = self._taken["from"].split("."), self._taken["to"].split(".")
        for depth in range(1, len(target) + 1):
            if source[:depth] != target[:depth]:
                return ".".join(target[:depth])
        return self._queue
