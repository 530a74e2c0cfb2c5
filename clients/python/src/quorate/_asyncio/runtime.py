"""Waiting and concurrency with asyncio. `_blocking/runtime.py` has the same names for threads."""

import asyncio
import contextlib
import contextvars
import inspect
import math
from collections.abc import Awaitable, Callable, Collection, Coroutine
from typing import Any, TypeAlias, TypeVar

from .._worker.job import AsyncHandler, Job
from .._worker.threads import HandlerThreads

_T = TypeVar("_T")

#: What a function that does I/O returns.
Returns: TypeAlias = Awaitable[_T]
Lock = asyncio.Lock
sleep = asyncio.sleep
run_blocking = asyncio.to_thread


def stop_on_signal(stop: Callable[[], None]) -> contextlib.AbstractContextManager[None]:
    """Does nothing, because signals belong to the program that runs the event loop."""
    return contextlib.nullcontext()


async def wait(future: asyncio.Future[Any], timeout: float) -> None:
    """Waits until the future is done or the time is up, and does not cancel it."""
    await asyncio.wait([future], timeout=None if timeout == math.inf else timeout)


async def cancel(tasks: Collection[asyncio.Future[Any]]) -> None:
    """Cancels tasks, and waits until they have ended."""
    pending = {task for task in tasks if not task.done()}
    while pending:
        # Repeated, because a cancellation is lost if it coincides with one within httpx.
        for task in pending:
            task.cancel()
        _, pending = await asyncio.wait(pending, timeout=0.5)


class Event:
    """A flag for which one task can wait, with a timeout."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._is_set = True
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)

    def clear(self) -> None:
        self._is_set = False

    async def wait(self, timeout: float) -> None:
        if not self._is_set:
            self._waiter = asyncio.get_running_loop().create_future()
            await wait(self._waiter, timeout)


class Tasks:
    """A group of running tasks. `on_end` gets the exception of each one that ends, or `None`."""

    def __init__(self, on_end: Callable[[BaseException | None], None]) -> None:
        self._on_end = on_end
        self._running: set[asyncio.Task[None]] = set()

    def __len__(self) -> int:
        return len(self._running)

    def spawn(self, function: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        task = asyncio.create_task(function(*args))
        self._running.add(task)
        task.add_done_callback(self._remove)

    def _remove(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        self._on_end(None if task.cancelled() else task.exception())

    async def cancel(self) -> None:
        await cancel(self._running)


def check_handler(handler: AsyncHandler[Any]) -> None:
    """Accepts both plain functions and coroutine functions."""


class Execution:
    """One call of a handler, which starts at once."""

    def __init__(self, handler: AsyncHandler[Any], job: Job, threads: HandlerThreads) -> None:
        self._job = job
        self._is_cancelled = False
        self._settled = Event()
        self._task = asyncio.create_task(_invoke(handler, job, threads))
        self._task.add_done_callback(lambda _: self._settled.set())

    def is_done(self) -> bool:
        return self._task.done()

    def result(self) -> object:
        """What the handler has returned or raised."""
        return self._task.result()

    def cancel(self) -> None:
        # A second cancellation would interrupt the handler's cleanup.
        if not self._is_cancelled:
            self._is_cancelled = True
            self._job.cancelled.set()
            self._task.cancel()
            self._settled.set()

    async def wait(self, timeout: float) -> None:
        """Waits until the handler has ended or is cancelled, or the time is up."""
        await self._settled.wait(timeout)


async def _invoke(handler: AsyncHandler[Any], job: Job, threads: HandlerThreads) -> object:
    """Returns what the handler returns or raises. A thread is awaited even after a cancellation."""
    # If no thread can be started, that is not the fault of the job, so it is not caught below.
    thread = None if inspect.iscoroutinefunction(handler) else _submit(handler, job, threads)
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


def _submit(
    handler: AsyncHandler[Any], job: Job, threads: HandlerThreads
) -> asyncio.Future[object]:
    loop = asyncio.get_running_loop()
    future: asyncio.Future[object] = loop.create_future()
    context = contextvars.copy_context()

    def resolve(result: object) -> None:
        if not future.done():
            future.set_result(result)

    def on_end(result: object) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(resolve, result)

    threads.submit(lambda: context.run(handler, job), on_end)
    return future
