"""Sends the appends of handlers. See "The rules for streams" in clients/README.md."""

import random
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from time import monotonic
from weakref import WeakValueDictionary

from .._blocking.batch import send_lines
from .._blocking.transport import Transport
from .._errors import QuorateError, WorkerError, error_of, is_failure, is_temporary, queue_full
from .._stream import item_list
from .._task import Task
from .._transport.batch import Line, batch_size
from .._transport.request import random_id
from .._transport.retry import BaseTransport
from .._transport.settings import MAX_QUEUED_BYTES
from .problems import warn
from .settings import Settings
from .threads import Threads

#: The maximum number of seconds before an append is sent again.
_RETRY_PAUSE = 0.5
#: While all appends pause, the seconds between two looks for a new one.
_CHECK_INTERVAL = 0.02


@dataclass
class _Append:
    line: Line
    offset: Future[int | None] = field(default_factory=Future)
    not_before: float = 0


class Writer:
    """The appends of one attempt. The lock of `Appends` guards its queue."""

    def __init__(self, task: Task) -> None:
        # The task refers to its writer. A cycle would keep its input until a garbage collection.
        self.fields = {"machine": task.machine, "id": task.instance, "lease": task.lease}
        self.cancellation = task.cancellation
        #: Only the first is sent, so that a retry cannot change their order.
        self.queue: deque[_Append] = deque()
        #: Whether an append has failed. The report of the attempt says so.
        self.has_failed = False
        #: Whether the cluster has said that the lease has ended.
        self.has_ended = False
        self.last: Future[int | None] | None = None

    def after_all(self, callback: Callable[[], None]) -> None:
        """Calls `callback` once each append so far is stored or has failed."""
        if self.last:
            self.last.add_done_callback(lambda _: callback())
        else:
            callback()

    def flush(self) -> bool:
        """Blocks until each append so far has ended, and returns whether one has failed."""
        if self.last:
            self.last.exception()
        return self.has_failed


#: The attempts that have appended, by lease. A handler may complete its task through any client.
WRITERS: WeakValueDictionary[str, Writer] = WeakValueDictionary()


class Appends:
    """The appends of all handlers of a worker.

    One request is in flight, with the oldest append of each attempt. A thread sends it, so that
    plain functions share requests as coroutines do.
    """

    def __init__(self, client: BaseTransport, settings: Settings) -> None:
        self._transport = Transport(client.endpoints, client.certificates, client.headers)
        self._settings = settings
        self._threads = Threads("quorate-appends")
        self._lock = threading.Lock()
        #: The attempts that have appends, in round-robin order.
        self._writers: dict[Writer, None] = {}
        self._queued_bytes = 0
        self._is_sending = False
        self._is_closed = False

    def add(self, writer: Writer, stream: str, items: object) -> Future[int | None]:
        """Queues an append. The result is the offset of its first item, if it has one."""
        if not writer.last:
            WRITERS[writer.fields["lease"]] = writer
        try:
            items = item_list(items)
            # A number in a session would not last through an outage of any length.
            fields = {**writer.fields, "key": random_id()}
            append = _Append(Line({**fields, "stream": stream, "items": items}))
        except Exception:
            writer.has_failed = True
            raise
        if not items:
            append.offset.set_result(None)
            return append.offset
        # A handler that stops waiting must not cancel the append, which would leave a gap.
        append.offset.set_running_or_notify_cancel()
        with self._lock:
            if self._is_closed:
                raise WorkerError("the worker has stopped")
            if self._queued_bytes + len(append.line.json) > MAX_QUEUED_BYTES:
                writer.has_failed = True
                raise queue_full("appends")
            self._queued_bytes += len(append.line.json)
            writer.queue.append(append)
            writer.last = append.offset
            self._writers[writer] = None
            if not self._is_sending:
                self._is_sending = True
                self._threads.submit(self._send_all, lambda _: None)
        return append.offset

    def close(self) -> None:
        """Makes the remaining appends fail."""
        with self._lock:
            self._is_closed = True
        self._transport.pool.close()
        self._threads.close()

    def _send_all(self) -> None:
        while True:
            with self._lock:
                if not self._writers:
                    self._is_sending = False
                    return
                now = monotonic()
                due = [writer for writer in self._writers if writer.queue[0].not_before <= now]
            if due:
                self._send(due[: batch_size(writer.queue[0].line.json for writer in due)])
            else:
                time.sleep(_CHECK_INTERVAL)

    def _send(self, writers: Sequence[Writer]) -> None:
        lines = [writer.queue[0].line for writer in writers]
        try:
            send_lines(self._transport, lines, self._settings.headers, self._settings.call_timeout)
        except QuorateError as error:
            # Each line has the error as its result.
            if is_temporary(error.body):
                warn(self._settings, writers[0].fields["machine"], error)
        except Exception as error:
            for writer in writers:
                self._fail(writer, error)
            return
        retry_at = monotonic() + random.uniform(_RETRY_PAUSE / 2, _RETRY_PAUSE)
        for writer in writers:
            self._on_result(writer, retry_at)

    def _on_result(self, writer: Writer, retry_at: float) -> None:
        append = writer.queue[0]
        result = append.line.result()
        if not is_failure(result):
            self._pop(writer).offset.set_result(result["offset"])
            return
        if result["code"] == "lease_lost":
            # This can overtake the news of the cancellation.
            writer.cancellation.set()
        # Waiting for the quota could make the attempt time out, so that rejection is not retried.
        may_retry = result["code"] == "machine_suspended" or is_temporary(result)
        if writer.cancellation.is_set() or not may_retry:
            self._fail(writer, error_of(result))
            return
        append.line.pending = True
        append.line.has_response = False
        append.not_before = retry_at

    def _fail(self, writer: Writer, error: BaseException) -> None:
        writer.has_failed = True
        offset = self._pop(writer).offset
        # A cancelled handler may still succeed, and an error would turn that into a failure.
        if writer.cancellation.is_set() and not writer.has_ended:
            offset.set_result(None)
        else:
            offset.set_exception(error)

    def _pop(self, writer: Writer) -> _Append:
        with self._lock:
            append = writer.queue.popleft()
            self._queued_bytes -= len(append.line.json)
            del self._writers[writer]
            if writer.queue:
                self._writers[writer] = None
        return append
