"""Jobs, and the handlers that work on them."""

import asyncio
import concurrent.futures.thread
import contextvars
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Executor
from dataclasses import dataclass, field
from typing import Any, Generic, TypeAlias

from typing_extensions import TypeVar

_ContextT_co = TypeVar("_ContextT_co", bound=Mapping[str, Any], covariant=True, default=Any)

# In Python 3.11, a `multiprocessing` child that a thread of an executor forks tries to join that
# thread at its exit, and so ends with status 1. A child has none of its parent's threads to join.
if hasattr(os, "register_at_fork"):
    _executor_threads = getattr(concurrent.futures.thread, "_threads_queues", {})
    os.register_at_fork(after_in_child=_executor_threads.clear)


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
Handler: TypeAlias = Callable[[Job], Awaitable[Result] | Result]
ErrorHook: TypeAlias = Callable[[BaseException, Job | None], object]


async def invoke(handler: Handler, job: Job, threads: Executor) -> object:
    """Returns what the handler returns or raises. A thread is awaited even after a cancellation."""
    thread = None
    if not inspect.iscoroutinefunction(handler):
        # This raises once the main thread has ended, which is not the fault of the job.
        run = contextvars.copy_context().run
        thread = asyncio.get_running_loop().run_in_executor(threads, run, _catch, handler, job)
    try:
        result: object
        if thread is None:
            result = handler(job)
        else:
            try:
                result = await asyncio.shield(thread)
            except asyncio.CancelledError:
                # The job keeps its slot for as long as it keeps its thread.
                if inspect.iscoroutine(unused := await thread):
                    unused.close()
                raise
        # A plain callable, such as a lambda, may return a coroutine.
        return await result if inspect.isawaitable(result) else result
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        return error


def _catch(handler: Handler, job: Job) -> object:
    try:
        return handler(job)
    except BaseException as error:
        # A future cannot carry every exception, for example `StopIteration`.
        return error
