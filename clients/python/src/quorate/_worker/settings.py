"""The settings of a worker."""

import inspect
import os
import secrets
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from .._task import Task

ErrorHook: TypeAlias = Callable[[BaseException, Task | None], object]

#: With the process id and the random part, the id of a worker must fit into 128 bytes.
_MAX_NAME_BYTES = 100


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The arguments of a client's `worker`, and what the worker inherits from that client."""

    concurrency: int
    name: str | None
    key: str | None
    stop_timeout: float
    on_error: ErrorHook | None
    call_timeout: float
    headers: dict[str, str]

    def __post_init__(self) -> None:
        if self.concurrency < 1:
            raise ValueError("`concurrency` must be at least 1")
        if not self.stop_timeout >= 0:
            raise ValueError("`stop_timeout` must not be negative")
        if inspect.iscoroutinefunction(self.on_error):
            raise TypeError("`on_error` must be a plain function")

    def new_worker_id(self) -> str:
        name = (self.name or socket.gethostname()).encode()[:_MAX_NAME_BYTES]
        return f"{name.decode(errors='ignore')}:{os.getpid()}:{secrets.token_hex(4)}"
