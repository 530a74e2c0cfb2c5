"""A task that this worker has leased."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any

from .. import types
from .._task import Task
from .._transport.request import encode
from .appends import Appends, Writer
from .calls import Response
from .report import Report


@dataclass(frozen=True)
class Handler:
    """A registered function, and the class of its input."""

    function: Callable[[Task], object]
    input: type[Any]
    is_coroutine: bool


class Execution:
    """One attempt, from the poll that leases it until the cluster has its outcome.

    Times are those of `monotonic`. The fields change only under the dispatcher's lock.
    """

    def __init__(
        self,
        machine: str,
        leased: types.LeasedTask,
        handler: Handler,
        response: Response,
        appends: Appends,
    ) -> None:
        self.handler = handler
        self.task: Task = Task(
            input=handler.input(**leased["input"]),
            id=leased["id"],
            name=leased["task"],
            machine=machine,
            instance=leased["instance"],
            version=leased["version"],
            key=leased.get("key"),
            attempt=leased["attempt"],
            max_attempts=leased["max_attempts"],
            lease=leased["lease"],
            last_progress=leased.get("progress"),
            traceparent=leased.get("traceparent"),
        )
        self.writer = Writer(self.task)
        self.task._send = partial(appends.add, self.writer)
        self.lease_seconds = leased["lease_ms"] / 1000
        left = leased["expires_in_ms"] / 1000
        #: A handler that has not started by then is released, because its lease is in doubt.
        self.start_by = response.time + left
        self.renewal_due = response.sent + min(self.lease_seconds, left) / 3
        self.timeout_at = monotonic() + leased["timeout_ms"] / 1000
        #: When the cluster said that the lease had ended. The local clock cannot tell, because the
        #: cluster extends all leases after an outage.
        self.ended = math.inf
        #: When the handler was interrupted.
        self.interrupted = math.inf
        #: The progress that the cluster has.
        self.saved_progress: bytes | None = None

    def is_held(self) -> bool:
        return self.ended == math.inf

    def note_end(self) -> None:
        """Records that the cluster has ended the lease."""
        self.ended = min(self.ended, monotonic())
        self.writer.has_ended = True

    def is_hanging(self, now: float) -> bool:
        """Whether the handler has had a whole lease length to follow the loss of its task."""
        return now >= max(self.ended, self.interrupted) + self.lease_seconds

    def new_progress(self) -> bytes | None:
        progress = self.task._progress
        return None if progress == self.saved_progress else progress

    def renewal(self, progress: bytes | None) -> bytes:
        """Encodes a `Renewal` of the API."""
        if progress is None:
            return encode({"lease": self.task.lease})
        return b'{"lease":%b,"progress":%b}' % (encode(self.task.lease), progress)

    def must_save_progress_before(self, report: Report) -> bool:
        """Whether the report leads to another attempt, which would miss the last progress."""
        return report.action != "complete" and self.is_held() and self.new_progress() is not None
