"""The driver of the conformance tests; ../README.md has its protocol.

Usage: driver.py [sync|asyncio]
"""

import asyncio
import contextlib
import functools
import inspect
import json
import os
import queue
import signal
import sys
import threading
import time
from collections.abc import Callable, Generator
from typing import Any

import quorate

CANCELLABLE = (
    "create",
    "propose",
    "get",
    "wait",
    "create_and_wait",
    "propose_and_wait",
    "poll",
    "next",
)

_output = threading.Lock()


def write(**message: object) -> None:
    with _output:
        print(json.dumps(message), flush=True)


def warn(error: BaseException, _task: quorate.Task | None) -> None:
    write(event="warning", message=str(error))


def seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


def describe(error: BaseException) -> dict[str, object]:
    if isinstance(error, KeyboardInterrupt | asyncio.CancelledError):
        return {"cancelled": True}
    if isinstance(error, quorate.RejectedError):
        return {"code": error.code, "rejected": True}
    if isinstance(error, quorate.QuorateError):
        return {"code": error.code, "applied": error.applied, "detail": error.detail}
    return {"exception": repr(error)}


class Driver:
    """What both drivers share. The results of an asyncio client are awaitable."""

    client_type: Callable[..., Any]
    handle: Callable[..., Any]

    def __init__(self) -> None:
        self.client: Any = None
        self.watch: Any = None
        self.worker: Any = None
        #: How often each instance has been resumed.
        self.resumed: dict[str, int] = {}

    def begin(self, call: str, a: dict[str, Any]) -> Any:
        client = self.client
        machine = a.get("machine")
        if call != "connect" and (a.get("timeout_ms") or a.get("actor")):
            client = client.with_options(timeout=seconds(a.get("timeout_ms")), actor=a.get("actor"))
        goal = {"states": a.get("states") or (), "wait": seconds(a.get("wait_ms"))}
        match call:
            case "connect":
                limit = a.get("max_queued_calls")
                self.client = self.client_type(
                    a["endpoints"],
                    timeout=seconds(a.get("timeout_ms")),
                    certs=a.get("certs"),
                    token=a.get("token"),
                    expect_cluster=a.get("expect_cluster"),
                    **({} if limit is None else {"max_queued_calls": limit}),
                )
                self.watch = None
            case "apply":
                return client.apply(machine, a["definition"])
            case "create":
                return client.create(machine, a.get("id"), a.get("context"), key=a.get("key"))
            case "propose":
                options = {name: a.get(name) for name in ("data", "revision", "key")}
                return client.propose(machine, a["id"], a["event"], **options)
            case "create_and_wait":
                options = {name: a.get(name) for name in ("id", "context", "key")}
                return client.create_and_wait(machine, **options, **goal)
            case "propose_and_wait":
                options = {name: a.get(name) for name in ("data", "revision", "key")}
                return client.propose_and_wait(machine, a["id"], a["event"], **options, **goal)
            case "wait":
                return client.wait(machine, a["id"], **goal)
            case "get_many":
                return client.get_many(machine, a["ids"])
            case "propose_all":
                return client.propose_all(a["lines"], check=False)
            case "get":
                return client.get(machine, a["id"])
            case "list":
                return client.list(machine, state=a.get("state"))
            case "count":
                return client.count(machine)
            case "poll":
                options = {"max": a.get("max") or 1, "wait": seconds(a["wait_ms"])}
                return client.poll_tasks(machine, a["worker"], a["tasks"], **options)
            case "cancellations":
                wait = seconds(a["wait_ms"])
                return client.wait_for_cancellations(machine, a["worker"], wait=wait)
            case "watch":
                return client.watch(machine, position=a.get("position"))
            case "list_and_watch":
                return client.list_and_watch(machine)
            case "work":
                options = {name: a.get(name) for name in ("name", "concurrency", "key")}
                if a.get("stop_timeout_ms") is not None:
                    options["stop_timeout"] = seconds(a["stop_timeout_ms"])
                self.worker = client.worker(a["machines"][0], on_error=warn, **options)
                for machine in a["machines"]:
                    for name in a["tasks"]:
                        self.worker.machine(machine).task(name, self.handle(a))
                return self.worker
            case "stop":
                self.worker.stop()
            case "resume":
                self.resumed[a["instance"]] = self.resumed.get(a["instance"], 0) + 1
            case _:
                raise ValueError(call)
        return None

    def follow_script(self, task: quorate.Task, worker: str) -> Generator[float, None, object]:
        """Yields the seconds for which the handler should sleep, and returns its output."""
        resumed = self.resumed.get(task.instance)
        names = ("instance", "id", "name", "key", "attempt", "max_attempts", "last_progress")
        fields = {name: getattr(task, name) for name in names}
        write(event="started", machine=task.machine, version=task.version, **fields)
        for step in json.loads(task.input.script)[: task.attempt][-1]:
            delay = seconds(step.get("delay_ms"))
            match step["do"]:
                case "sleep":
                    yield step["ms"] / 1000
                case "compute":
                    time.sleep(step["ms"] / 1000)
                case "progress":
                    task.progress(step["value"])
                case "hold" | "ignore":
                    while self.resumed.get(task.instance) == resumed:
                        if step["do"] == "hold" and task.cancelled:
                            write(event="cancelled", instance=task.instance)
                            break
                        yield 0.02
                case "complete":
                    steps = [{"machine": task.machine, "complete": {"lease": task.lease}}]
                    if inspect.isawaitable(result := self.client.transact(steps)):
                        transaction = asyncio.ensure_future(result)
                        while not transaction.done():
                            yield 0.02
                        transaction.result()
                case "return":
                    return step["value"]
                case "return_large":
                    return {"by": "x" * step["bytes"]}
                case "return_unserializable":
                    return {"by": object()}
                case "raise":
                    raise RuntimeError("boom")
                case "fail":
                    raise quorate.TaskError(step["code"], "boom", delay=delay)
                case "fail_permanently":
                    raise quorate.PermanentError(step["code"], "boom")
                case "release":
                    raise quorate.Release(delay)
                case unknown:
                    raise ValueError(unknown)
        write(event="finished", instance=task.instance)
        return {"by": worker}

    def end(self, call: str, result: Any) -> Any:
        match call:
            case "count":
                return result["states"]
            case "poll":
                return result["tasks"]
            case "propose_all":
                for line in result:
                    if line["outcome"] == "error":
                        del line["outcome"]
            case "watch":
                self.watch = result
                return None
            case "list_and_watch":
                instances, self.watch = result
                return instances
        return result


class AsyncDriver(Driver):
    client_type = quorate.AsyncClient

    def handle(self, a: dict[str, Any]) -> Any:
        async def handler(task: quorate.Task) -> object:
            script = self.follow_script(task, a["name"])
            try:
                while True:
                    # The script decides what follows a cancellation.
                    with contextlib.suppress(asyncio.CancelledError):
                        await asyncio.sleep(next(script))
            except StopIteration as end:
                return end.value

        return handler

    async def respond(self, a: dict[str, Any]) -> None:
        try:
            if a["call"] == "next":
                result: Any = [await anext(self.watch) for _ in range(a["count"])]
            else:
                result = self.begin(a["call"], a)
            if isinstance(result, quorate.AsyncWorker):
                result = result.run()
            if a["call"] == "list":
                result = [item async for item in result]
            elif inspect.isawaitable(result):
                result = await result
            write(ref=a.get("ref"), result=self.end(a["call"], result))
        except (Exception, asyncio.CancelledError) as error:
            write(ref=a.get("ref"), error=describe(error))

    async def serve(self) -> None:
        tasks: dict[int, asyncio.Task[None]] = {}
        while line := await asyncio.to_thread(sys.stdin.readline):
            a = json.loads(line)
            if a["call"] != "cancel":
                tasks[a.get("ref")] = task = asyncio.create_task(self.respond(a))
                task.add_done_callback(functools.partial(tasks.pop, a.get("ref")))
                continue
            if a["target"] in tasks:
                tasks[a["target"]].cancel()
            write(ref=a["ref"], result=None)
        # Neither a call nor a handler may outlive the test.
        os._exit(0)


class SyncDriver(Driver):
    """A user cancels a blocking call with Ctrl-C, so calls run in the main thread if it is free."""

    client_type = quorate.Client

    def __init__(self) -> None:
        super().__init__()
        self.main_calls: queue.SimpleQueue[dict[str, Any] | None] = queue.SimpleQueue()
        self.main_call: dict[str, Any] | None = None
        self.interruptible = False

    def handle(self, a: dict[str, Any]) -> Any:
        def handler(task: quorate.Task) -> object:
            script = self.follow_script(task, a["name"])
            try:
                while True:
                    time.sleep(next(script))
            except StopIteration as end:
                return end.value

        return handler

    def respond(self, a: dict[str, Any], work: Callable[[], Any]) -> None:
        try:
            response = {"result": self.end(a["call"], work())}
        except (Exception, KeyboardInterrupt) as error:
            response = {"error": describe(error)}
        if self.main_call is a:
            self.main_call = None
        write(ref=a.get("ref"), **response)

    def call(self, a: dict[str, Any]) -> Any:
        if a["call"] == "next":
            return [next(self.watch) for _ in range(a["count"])]
        result = self.begin(a["call"], a)
        return list(result) if a["call"] == "list" else result

    def call_in_main(self, a: dict[str, Any]) -> Any:
        try:
            self.interruptible = True
            self.interrupt()
            return self.call(a)
        finally:
            self.interruptible = False

    def interrupt(self, *_: object) -> None:
        if self.interruptible and self.main_call and self.main_call.pop("cancel", False):
            raise KeyboardInterrupt

    def dispatch(self, a: dict[str, Any]) -> None:
        if a["call"] == "cancel":
            if (target := self.main_call) and target["ref"] == a["target"]:
                target["cancel"] = True
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
            write(ref=a["ref"], result=None)
        elif a["call"] in ("connect", "stop", "resume"):
            self.respond(a, lambda: self.call(a))
        elif a["call"] in CANCELLABLE and not self.main_call:
            self.main_call = a
            self.main_calls.put(a)
        else:
            # The worker must exist before the next line is read, which may stop it.
            work = self.call(a).run if a["call"] == "work" else lambda: self.call(a)
            threading.Thread(target=self.respond, args=(a, work), daemon=True).start()

    def read(self) -> None:
        try:
            for line in sys.stdin:
                self.dispatch(json.loads(line))
        finally:
            # Neither a call nor a handler may outlive the test.
            os._exit(0)

    def serve(self) -> None:
        signal.signal(signal.SIGINT, self.interrupt)
        threading.Thread(target=self.read, daemon=True).start()
        while a := self.main_calls.get():
            self.respond(a, lambda: self.call_in_main(a))


if __name__ == "__main__":
    if sys.argv[1:] in ([], ["sync"]):
        SyncDriver().serve()
    elif sys.argv[1:] == ["asyncio"]:
        asyncio.run(AsyncDriver().serve())
    else:
        sys.exit(__doc__)
