"""A client for Quorate, a cluster of replicated state machines.

`Client` blocks, and `AsyncClient` has the same methods for asyncio:

    with quorate.Client() as client:
        client.create("lifecycle", "job-1")
        client.propose("lifecycle", "job-1", "start")

Results are dictionaries with the fields of the HTTP API; `quorate.types` describes them.
"""

from . import types
from ._asyncio.client import AsyncClient
from ._asyncio.stream import AsyncStreamReader
from ._asyncio.watch import AsyncWatch
from ._blocking.client import Client
from ._blocking.stream import StreamReader
from ._blocking.watch import Watch
from ._errors import (
    AlreadyExistsError,
    BatchError,
    CompactedError,
    ConflictError,
    ForbiddenError,
    InvalidDefinitionError,
    LeaseLostError,
    NotFoundError,
    QuorateError,
    RejectedError,
    UnauthenticatedError,
    UnavailableError,
    WorkerError,
)
from ._machine import EventWithData, Machine, in_state
from ._results import WriteAndWaitOutcome
from ._stream import StreamType
from ._task import PermanentError, Release, Task, TaskError, TaskInput, TaskType
from ._transport.request import Params
from ._worker.worker import AsyncWorker, Worker

__all__ = [
    "AlreadyExistsError",
    "AsyncClient",
    "AsyncStreamReader",
    "AsyncWatch",
    "AsyncWorker",
    "BatchError",
    "Client",
    "CompactedError",
    "ConflictError",
    "EventWithData",
    "ForbiddenError",
    "InvalidDefinitionError",
    "LeaseLostError",
    "Machine",
    "NotFoundError",
    "Params",
    "PermanentError",
    "QuorateError",
    "RejectedError",
    "Release",
    "StreamReader",
    "StreamType",
    "Task",
    "TaskError",
    "TaskInput",
    "TaskType",
    "UnauthenticatedError",
    "UnavailableError",
    "Watch",
    "Worker",
    "WorkerError",
    "WriteAndWaitOutcome",
    "in_state",
    "types",
]
