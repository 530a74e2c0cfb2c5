"""The driver of the conformance tests; ../README.md has its protocol.

Usage: driver.py [sync|asyncio]
"""

import asyncio
import inspect
import json
import os
import queue
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any

import quorate

_output = threading.Lock()


def write(**message: object) -> None:
    with _output:
        print(json.dumps(message), flush=True)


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
        self.held: dict[str, Callable[[], object]] = {}

    def begin(self, call: str, a: dict[str, Any]) -> Any:
        client, machine = self.client, a.get("machine")
        match call:
            case "connect":
                self.client = self.client_type(
                    a["endpoints"],
                    timeout=seconds(a.get("timeout_ms")),
                    certs=a.get("certs"),
                    token=a.get("token"),
                )
                self.watch = None
            case "apply":
                return client.apply(machine, a["definition"])
            case "create":
                return client.create(machine, a.get("id"), a.get("context"), key=a.get("key"))
            case "propose":
                options = {name: a.get(name) for name in ("data", "revision", "lease", "key")}
                return client.propose(machine, a["id"], a["event"], **options)
            case "propose_all":
                return client.propose_all(a["lines"], check=False)
            case "get":
                return client.get(machine, a["id"])
            case "list":
                return client.list(machine, state=a.get("state"))
            case "count":
                return client.count(machine)
            case "take":
                options = {"max": a.get("max") or 1, "wait": seconds(a["wait_ms"])}
                return client.take(machine, a["state"], a["event"], **options)
            case "watch":
                return client.watch(machine, position=a.get("position"))
            case "list_and_watch":
                return client.list_and_watch(machine)
            case "work":
                names = ("state", "start", "done", "error", "release", "concurrency")
                options = {name: a.get(name) for name in names}
                grace = seconds(a["grace_ms"])
                self.worker = client.worker(machine, handler=self.handle(a), grace=grace, **options)
                return self.worker
            case "stop":
                self.worker.stop()
            case "resume":
                self.held.pop(a["id"], lambda: None)()
            case _:
                raise ValueError(call)
        return None

    def end(self, call: str, result: Any) -> Any:
        match call:
            case "count":
                return result["states"]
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
        async def handler(job: quorate.Job) -> dict[str, str]:
            resumed = asyncio.Event()
            self.held[job.id] = resumed.set
            write(event="started", id=job.id)
            try:
                if a["script"] == "raise":
                    raise RuntimeError("boom")
                if a["script"] == "hold":
                    await resumed.wait()
                write(event="finished", id=job.id)
            except asyncio.CancelledError:
                write(event="cancelled", id=job.id)
            return {"by": a["name"]}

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
            tasks = {ref: task for ref, task in tasks.items() if not task.done()}
            if a["call"] != "cancel":
                tasks[a.get("ref")] = asyncio.create_task(self.respond(a))
                continue
            if a["target"] in tasks:
                tasks[a["target"]].cancel()
            write(ref=a["ref"], result=None)


class SyncDriver(Driver):
    """A user cancels a blocking call with Ctrl-C, so calls run in the main thread if it is free."""

    client_type = quorate.Client

    def __init__(self) -> None:
        super().__init__()
        self.main_calls: queue.SimpleQueue[dict[str, Any] | None] = queue.SimpleQueue()
        self.main_call: dict[str, Any] | None = None
        self.interruptible = False

    def handle(self, a: dict[str, Any]) -> Any:
        def handler(job: quorate.Job) -> dict[str, str]:
            resumed = threading.Event()
            self.held[job.id] = resumed.set
            write(event="started", id=job.id)
            if a["script"] == "raise":
                raise RuntimeError("boom")
            while a["script"] == "hold" and not resumed.is_set():
                if job.cancelled.wait(0.02):
                    write(event="cancelled", id=job.id)
                    break
            else:
                write(event="finished", id=job.id)
            return {"by": a["name"]}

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
        elif a["call"] in ("create", "propose", "take", "next") and not self.main_call:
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
