"""Jobs, and the handlers that work on them."""

import threading
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeAlias

from typing_extensions import TypeVar

from .._machine import ContextT

_ContextT_co = TypeVar("_ContextT_co", bound=Mapping[str, Any], covariant=True, default=Any)


@dataclass(frozen=True)
class Job(Generic[_ContextT_co]):
    """An instance that a worker has taken. To test a handler, pass it `Job("1", {...})`."""

    id: str
    #: The context after the take.
    context: _ContextT_co
    #: Pass it with any proposal of your own about this job.
    lease: str = ""
    #: Set once the handler should give up. Its result is then discarded.
    cancelled: threading.Event = field(default_factory=threading.Event, repr=False, compare=False)


Result: TypeAlias = Mapping[str, Any] | None
Handler: TypeAlias = Callable[[Job[ContextT]], Result]
AsyncHandler: TypeAlias = Callable[[Job[ContextT]], Awaitable[Result] | Result]
ErrorHook: TypeAlias = Callable[[BaseException, Job | None], object]
