"""The argument of a task handler, and the exceptions that a handler can raise."""

import asyncio
import json
import math
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Generic

from typing_extensions import TypeVar

from ._stream import ItemInputT, StreamType, item_list, stream_name
from ._transport.request import encode
from ._typing import NoInfer

_MAX_PROGRESS_BYTES = 4 << 10
#: The interval in seconds at which a coroutine polls an event that another thread sets.
_CHECK_INTERVAL = 0.05

TaskInputT = TypeVar("TaskInputT", default=Any)
TaskOutputT = TypeVar("TaskOutputT", default=Any)


class TaskInput:
    """The input of a task, with an attribute for each field.

    >>> order = TaskInput(cents=500, items=["tea"])
    >>> order.items, order["cents"], "coupon" in order
    (['tea'], 500, False)
    >>> vars(order)
    {'cents': 500, 'items': ['tea']}

    It is not a dictionary, whose methods would hide fields such as `items` and `values`. An
    optional field that is not set is absent. In the subclasses that `quorate codegen` writes, its
    attribute is `None`.
    """

    def __init__(self, /, **fields: Any) -> None:
        vars(self).update(fields)

    def __getitem__(self, name: str) -> Any:
        return vars(self)[name]

    def __contains__(self, name: str) -> bool:
        return name in vars(self)

    # Otherwise Python would iterate by asking for the items 0, 1 and so on.
    __iter__ = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TaskInput) and vars(self) == vars(other)

    def __repr__(self) -> str:
        fields = ", ".join(f"{name}={value!r}" for name, value in vars(self).items())
        return f"{type(self).__name__}({fields})"


@dataclass(frozen=True)
class TaskType(Generic[TaskInputT, TaskOutputT]):
    """The name of a task, with the types of its input and output. `quorate codegen` writes it."""

    name: str
    input: type[TaskInputT]


@dataclass(kw_only=True, eq=False)
class Task(Generic[TaskInputT]):
    """One attempt of a task. To test a handler, call it with a task that you construct.

    >>> task = Task(input=TaskInput(pages=10))
    >>> task.progress({"page": 3})
    >>> task.append("log", ["started"])
    0
    >>> task.appended
    {'log': ['started']}
    >>> task.cancellation.set()
    >>> task.cancelled
    True
    """

    input: TaskInputT
    #: The same in all attempts, and never used again. Pass it on as an idempotency key.
    id: str = ""
    #: The name of the task in the definition.
    name: str = ""
    #: The name of its machine.
    machine: str = ""
    #: The id of the instance that has invoked it.
    instance: str = ""
    #: The version of the machine to which the input belongs.
    version: int = 1
    #: The value of the task's `key` expression, if it has one.
    key: str | None = None
    #: Counts from 1.
    attempt: int = 1
    max_attempts: int = 1
    #: Identifies this attempt, for completing the task in a transaction.
    lease: str = ""
    #: The last progress that an earlier attempt has reported, or `None`.
    last_progress: Any = None
    #: The W3C trace context of the request that caused the task, if that was sampled. With
    #: OpenTelemetry, the handler's spans already have it as their parent.
    traceparent: str | None = None
    #: Set when the task is `cancelled`. `task.cancellation.wait(5)` is a sleep that ends early.
    cancellation: threading.Event = field(default_factory=lambda: threading.Event(), repr=False)
    #: In a task that a test constructs, the items that the handler has appended to each stream.
    appended: dict[str, list[Any]] = field(default_factory=dict, init=False, repr=False)
    _send: Callable[[str, object], Future[int | None]] | None = field(
        default=None, init=False, repr=False
    )
    _progress: bytes | None = field(default=None, init=False, repr=False)

    @property
    def cancelled(self) -> bool:
        """Whether the handler should abort, by raising an exception.

        The instance has left the state, the attempt has timed out, the cluster says that the lease
        is lost, or the worker cannot wait any longer to stop. A handler that returns still counts
        as a success, unless its lease is lost.
        """
        return self.cancellation.is_set()

    async def until_cancelled(self) -> None:
        """Waits until the task is `cancelled`, without blocking the event loop."""
        while not self.cancelled:
            await asyncio.sleep(_CHECK_INTERVAL)

    def progress(self, value: object) -> None:
        """Reports progress, which operators can see and from which the next attempt can resume.

        It does not wait. The worker sends the newest value within about a second.

        Raises:
            TypeError: The value cannot be written as JSON.
            ValueError: Its JSON is longer than 4 KiB.
        """
        text = encode(value)
        if len(text) > _MAX_PROGRESS_BYTES:
            raise ValueError(f"the progress has {len(text)} bytes (limit {_MAX_PROGRESS_BYTES})")
        self._progress = text

    def append(
        self, stream: str | StreamType[Any, ItemInputT], items: NoInfer[Sequence[ItemInputT]]
    ) -> int | None:
        """Appends items to a stream of the instance, and returns the offset of the first.

        The items are tagged with this attempt, and readers see its outcome. The call blocks until a
        quorum has them on disk, also through an outage. In a coroutine, use `append_async`.

        A call stores all its items or none: up to 1,000, of at most 256 KiB of JSON each, and
        512 KiB together. With an empty list, it does nothing and returns `None`.

        It also returns `None` if the items were dropped because the attempt is `cancelled`, so the
        handler can still return its output. A handler that catches an error can continue and
        succeed too. Its records then end as `incomplete`.

        Raises:
            LeaseLostError: The lease has ended, so the outcome of the handler no longer counts.
            RejectedError: An item does not match the stream's schema, or the storage quota is
                exceeded.
            TypeError: `items` is not a list, or cannot be written as JSON.
        """
        return self._append(stream_name(stream), items).result()

    def append_async(
        self, stream: str | StreamType[Any, ItemInputT], items: NoInfer[Sequence[ItemInputT]]
    ) -> asyncio.Future[int | None]:
        """Like `append`, for coroutines.

        The appends of an attempt are stored in the order of the calls, and before its outcome, even
        if the handler does not await them.
        """
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            raise RuntimeError("outside a coroutine, use `task.append` instead") from None
        return asyncio.wrap_future(self._append(stream_name(stream), items), loop=loop)

    def _append(self, stream: str, items: object) -> Future[int | None]:
        if self._send:
            return self._send(stream, items)
        stored = self.appended.setdefault(stream, [])
        added = json.loads(encode(item_list(items)))
        offset: Future[int | None] = Future()
        offset.set_result(len(stored) if added else None)
        stored.extend(added)
        return offset


class TaskError(Exception):
    """Fails this attempt. The task is retried if it has attempts left.

    Args:
        code: What went wrong. The guards of `onError` read it as `event.error.code`.
        message: A human-readable reason. It defaults to that of the exception's cause, or the code.
        delay: The seconds until the next attempt, instead of the delay of the retry policy.
    """

    def __init__(self, code: str, message: str = "", *, delay: float | None = None) -> None:
        super().__init__(code, message)
        self.code = str(code)
        self.message = str(message)
        self.delay = _checked(delay)

    def __str__(self) -> str:
        return self.message or str(self.__cause__ or "") or self.code


class PermanentError(TaskError):
    """Fails the task without another attempt, because a retry would not help."""

    def __init__(self, code: str, message: str = "") -> None:
        super().__init__(code, message)


class Release(Exception):  # noqa: N818
    """Returns the task to its queue without using an attempt. It is ready after `delay` seconds."""

    def __init__(self, delay: float | None = None) -> None:
        super().__init__(delay)
        self.delay = _checked(delay)


def _checked(delay: float | None) -> float | None:
    if delay is not None and not math.isfinite(delay):
        raise ValueError("`delay` must be a finite number of seconds")
    return delay
