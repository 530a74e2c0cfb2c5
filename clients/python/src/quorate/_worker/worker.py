"""The two workers."""

import asyncio
import concurrent.futures
import copy
import inspect
import threading
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar, overload

from typing_extensions import Self

from .._machine import AnyMachine, Machine, name_of
from .._task import Task, TaskInput, TaskType
from .._transport.retry import BaseTransport
from .dispatcher import Dispatcher
from .execution import Handler
from .on_loop import OnLoop
from .settings import Settings
from .signals import stop_on_signal
from .stop import Stop

_Input = TypeVar("_Input")
_Output = TypeVar("_Output")
_Function = TypeVar("_Function", bound=Callable[[Task], object])


class _Decorator(Protocol[_Input, _Output]):
    """Registers the handler of a typed task, and returns it."""

    @overload
    def __call__(
        self, handler: Callable[[Task[_Input]], Awaitable[_Output]], /
    ) -> Callable[[Task[_Input]], Awaitable[_Output]]: ...

    @overload
    def __call__(
        self, handler: Callable[[Task[_Input]], _Output], /
    ) -> Callable[[Task[_Input]], _Output]: ...


class _BaseWorker:
    _runs_coroutines: bool

    def __init__(self, transport: BaseTransport, settings: Settings, machine: AnyMachine) -> None:
        #: The machine for which `task` registers. The copies from `machine` share all the rest.
        self._machine = machine
        self._client_transport = transport
        self._settings = settings
        #: By the names of the machine and of the task.
        self._handlers: dict[str, dict[str, Handler]] = {}
        self._stop = Stop()
        self._has_run = threading.Event()

    def machine(self, machine: AnyMachine, /) -> Self:
        """Returns a view of this worker whose `task` registers handlers for another machine.

            worker = client.worker("order")
            worker.task("charge", charge)
            worker.machine("parcel").task("ship", ship)
            worker.run()

        All machines share the worker's id, settings and slots, and its `run` and `stop`. A free
        slot goes to the machine that uses the fewest, among those that have a task ready.
        """
        view = copy.copy(self)
        view._machine = machine
        return view

    @overload
    def task(self, name: TaskType[_Input, _Output], /) -> _Decorator[_Input, _Output]: ...

    @overload
    def task(
        self,
        name: TaskType[_Input, _Output],
        handler: Callable[[Task[_Input]], _Output | Awaitable[_Output]],
        /,
    ) -> object: ...

    @overload
    def task(self, name: str, /) -> Callable[[_Function], _Function]: ...

    @overload
    def task(self, name: str, handler: _Function, /) -> _Function: ...

    @overload
    def task(self, handler: _Function, /) -> _Function: ...

    def task(self, name: Any, handler: Any = None, /) -> Any:
        """Registers the handler of a task. It receives a `Task`, and returns the output.

        `@worker.task` uses the name of the function. `@worker.task("send-mail")` and
        `worker.task("send-mail", send)` name the task. In place of the name, a `TaskType` from
        `quorate codegen` lets the type checker verify the handler's input and output.

        Raises:
            ValueError: The task has a handler already, or the typed machine has no such task.
            TypeError: A blocking worker is given a coroutine function.
        """
        if callable(name):
            return self.task(name.__name__, name)
        if handler is None:
            return lambda function: self.task(name, function)
        if self._has_run.is_set():
            raise RuntimeError("register all handlers before `run`")
        if not callable(handler):
            raise TypeError("a handler must be a function")
        is_coroutine = inspect.iscoroutinefunction(handler)
        if is_coroutine and not self._runs_coroutines:
            raise TypeError("the handler is a coroutine function, which needs `AsyncClient`")
        task = name if isinstance(name, TaskType) else self._task_type(name)
        handlers = self._handlers.setdefault(name_of(self._machine), {})
        if task.name in handlers:
            raise ValueError(f'task "{task.name}" already has a handler')
        handlers[task.name] = Handler(handler, task.input, is_coroutine)
        return handler

    def stop(self) -> None:
        """Starts a graceful shutdown: `run` starts no more handlers, and returns once all end.

        It does not wait, and may be called from any thread, a handler or a signal handler.
        """
        self._stop.request(self._settings.stop_timeout)

    def _task_type(self, name: str) -> TaskType:
        machine = self._machine
        if not isinstance(machine, Machine) or not machine.tasks:
            return TaskType(name, TaskInput)
        for task in machine.tasks:
            if task.name == name:
                return task
        names = ", ".join(task.name for task in machine.tasks)
        raise ValueError(f'machine "{machine.name}" has no task "{name}"; it has {names}')

    def _dispatcher(self, on_loop: OnLoop | None) -> Dispatcher:
        if self._has_run.is_set():
            raise RuntimeError("a worker can run only once")
        if not self._handlers:
            raise ValueError("the worker has no handler; register one with `task`")
        self._has_run.set()
        return Dispatcher(
            self._client_transport, self._settings, self._handlers, on_loop, self._stop
        )


class Worker(_BaseWorker):
    """Runs tasks in threads. `Client.worker` creates one, and it runs once.

        worker = client.worker("jobs")

        @worker.task
        def process(task):
            print(task.input.payload)

        worker.run()

    Non-fatal errors go to `on_error`, or else to the logger "quorate.worker".
    """

    _runs_coroutines = False

    def run(self) -> None:
        """Runs until `stop` is called. It retries through outages, and waits for unknown tasks.

        In the main thread, the first SIGINT or SIGTERM calls `stop`, unless the program has its
        own handler for it. A second one has its usual effect.

        Raises:
            QuorateError: A permanent error, such as a missing role.
        """
        with stop_on_signal(self.stop):
            self._dispatcher(None).run()


class AsyncWorker(_BaseWorker):
    """Like `Worker`, but it also runs coroutine functions. `AsyncClient.worker` creates one."""

    _runs_coroutines = True

    async def run(self) -> None:
        """Runs until `stop` is called. Cancelling it is like `stop` with a `stop_timeout` of 0.

        Raises:
            QuorateError: A permanent error, such as a missing role.
        """
        on_loop = OnLoop(self._client_transport)
        dispatcher = self._dispatcher(on_loop)
        result: concurrent.futures.Future[None] = concurrent.futures.Future()

        def dispatch() -> None:
            try:
                dispatcher.run()
            except BaseException as error:
                result.set_exception(error)
            else:
                result.set_result(None)

        # `asyncio.to_thread` would occupy one of the loop's few threads permanently.
        threading.Thread(target=dispatch, name="quorate-worker", daemon=True).start()
        ended = asyncio.wrap_future(result)
        try:
            await asyncio.shield(ended)
        except asyncio.CancelledError:
            self._stop.request(0)
            await asyncio.wait([ended])
            raise
        finally:
            await on_loop.close()
