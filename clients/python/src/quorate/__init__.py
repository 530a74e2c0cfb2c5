"""A client for Quorate, a cluster of replicated state machines.

`Client` blocks, and `AsyncClient` has the same methods for asyncio:

    with quorate.Client() as client:
        client.create("lifecycle", "job-1")
        client.propose("lifecycle", "job-1", "start")

Results are dictionaries with the fields of the HTTP API; `quorate.types` describes them.
"""

from . import types
from ._asyncio.client import AsyncClient
from ._asyncio.watch import AsyncWatch
from ._asyncio.worker import AsyncWorker
from ._blocking.client import Client
from ._blocking.watch import Watch
from ._blocking.worker import Worker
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
)
from ._machine import Machine
from ._worker.job import Job

__all__ = [
    "AlreadyExistsError",
    "AsyncClient",
    "AsyncWatch",
    "AsyncWorker",
    "BatchError",
    "Client",
    "CompactedError",
    "ConflictError",
    "ForbiddenError",
    "InvalidDefinitionError",
    "Job",
    "LeaseLostError",
    "Machine",
    "NotFoundError",
    "QuorateError",
    "RejectedError",
    "UnauthenticatedError",
    "UnavailableError",
    "Watch",
    "Worker",
    "types",
]
