"""The settings of a worker."""

import inspect
from dataclasses import dataclass
from typing import Any, Literal

from .job import AsyncHandler, ErrorHook


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The arguments of `worker`."""

    machine: str
    state: str
    start: str
    done: str
    error: str | None
    handler: AsyncHandler[Any]
    concurrency: int
    where: str | None
    heartbeat: str | Literal[False] | None
    release: str | None
    grace: float
    on_error: ErrorHook | None

    def __post_init__(self) -> None:
        if self.concurrency < 1:
            raise ValueError("`concurrency` must be at least 1")
        if not self.grace >= 0:
            raise ValueError("`grace` must not be negative")
        if not callable(self.handler):
            raise TypeError("`handler` must be a function")
        if inspect.iscoroutinefunction(self.on_error):
            raise TypeError("`on_error` must not be a coroutine function")
