"""Streams. The tests of examples/agent kill nodes and workers."""

import asyncio
import contextlib
import queue
from typing import Any

import pytest
from support import JOBS, TIMEOUT, running

import quorate
from quorate import Client
from quorate._blocking.transport import Transport
from quorate._errors import error_of, no_response
from quorate._transport.request import Request, decode
from quorate._transport.retry import Call
from quorate.testing import Server

STREAMS = """
[streams]
log.items = "int"
last = { items = "int", retention.maxItems = 1 }
"""


@pytest.fixture
def machine(client: Client, jobs: str) -> str:
    """A machine with streams, and its instance "1"."""
    name = f"{jobs}_streams"
    client.apply(name, JOBS.replace("NAME", name) + STREAMS)
    client.create(name, "1")
    return name


def whole_log(client: Client, machine: str) -> list[object]:
    assert client.wait(machine, "1", wait=TIMEOUT)["outcome"] == "reached"
    return [it.get("ended") or it["item"] for it in client.read_stream(machine, "1", "log")]


def test_a_reader_resumes_within_a_page_and_learns_the_end(client: Client, machine: str) -> None:
    client.append(machine, "1", "log", range(1000))
    for _ in range(2):
        assert client.append(machine, "1", "log", [1000, 1001], key=machine)["offset"] == 1000
    first = client.read_stream(machine, "1", "log")
    assert next(first)["item"] == 0
    rest = client.read_stream(machine, "1", "log", after=first.cursor)
    assert [record["item"] for record in rest] == list(range(1, 1002))
    assert rest.end is None

    follower = client.read_stream(machine, "1", "log", offset=1001, follow=True)
    assert next(follower)["item"] == 1001
    client.transact(
        [
            {"machine": machine, "id": "1", "stream": "log", "items": [1, 2]},
            {"machine": machine, "id": "1", "event": "cancel"},
        ]
    )
    ends = [follower.end for _ in follower]
    assert ends == [None, {"state": "Failed"}]


def test_bad_input_and_lost_records_are_errors(client: Client, machine: str) -> None:
    with pytest.raises(TypeError, match="must be a list"):
        client.append(machine, "1", "log", "text")
    with pytest.raises(quorate.NotFoundError):
        client.append(machine, "1", "missing", [1])
    with pytest.raises(quorate.NotFoundError):
        client.read_stream_page(machine, "1", "missing")
    for item in (1, 2):
        client.append(machine, "1", "last", [item])
    with pytest.raises(quorate.CompactedError):
        next(client.read_stream(machine, "1", "last"))
    reader = client.read_stream(machine, "1", "last", offset="oldest", follow=True)
    assert next(reader)["item"] == 2
    client.delete(machine, "1", force="test")
    with pytest.raises(quorate.NotFoundError):
        next(reader)


def test_appends_that_share_a_request_get_their_own_offsets(server: Server, machine: str) -> None:
    async def main() -> None:
        async with server.async_client() as client:
            results = await asyncio.gather(
                *(client.append(machine, "1", "log", [n]) for n in range(5))
            )
            items = [record["item"] async for record in client.read_stream(machine, "1", "log")]
        assert [items[result["offset"]] for result in results] == list(range(5))

    asyncio.run(main())


def test_appends_are_stored_once_in_order_and_before_the_outcome(
    server: Server, client: Client, machine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = []
    send = Transport.send

    def fail_twice(self: Transport, request: Request, call: Call) -> Any:
        if request.response == "batch":
            keys.append(decode(call.prepare(request).body)["key"])
            if len(keys) == 1:
                raise error_of({"outcome": "rejected", "code": "machine_suspended"})
            if len(keys) == 2:
                send(self, request, call)
                raise no_response("the response is lost", "unknown")
        return send(self, request, call)

    async def work(task: quorate.Task) -> None:
        task.append_async("log", [0])
        task.append_async("log", [1]).cancel()
        task.append_async("log", [])
        task.append_async("log", [2])

    monkeypatch.setattr(Transport, "send", fail_twice)
    worker = server.async_client().worker(machine)
    worker.task(work)
    with running(worker):
        assert whole_log(client, machine) == [0, 1, 2, "completed"]
    assert keys[0] == keys[1] == keys[2]


@pytest.mark.parametrize("wrong", ["not a number", b"not JSON"])
def test_a_failed_append_marks_the_records_and_the_task_completes(
    client: Client, machine: str, wrong: object
) -> None:
    def work(task: quorate.Task) -> None:
        task.append("log", [1])
        with pytest.raises((quorate.RejectedError, TypeError)):
            task.append("log", [wrong])
        task.append("log", [2])

    worker = client.worker(machine)
    worker.task(work)
    with running(worker):
        assert whole_log(client, machine) == [1, 2, "incomplete"]


def test_a_transaction_completes_a_task_after_a_failed_append(client: Client, machine: str) -> None:
    def work(task: quorate.Task) -> None:
        task.append("log", [1])
        with contextlib.suppress(quorate.RejectedError):
            task.append("log", ["wrong"])
        client.transact([{"machine": machine, "complete": {"lease": task.lease}}])

    worker = client.worker(machine)
    worker.task(work)
    with running(worker):
        assert whole_log(client, machine) == [1, "incomplete"]


def test_an_append_of_a_cancelled_handler_is_dropped_and_its_output_is_kept(
    client: Client, machine: str
) -> None:
    seen: queue.SimpleQueue[object] = queue.SimpleQueue()

    def work(task: quorate.Task) -> dict[str, str]:
        task.append("log", [1])
        client.propose(machine, "1", "cancel")
        seen.put((task.append("log", [2]), task.cancelled))
        return {"text": "charge-7"}

    errors: list[BaseException] = []
    worker = client.worker(machine, on_error=lambda error, _: errors.append(error))
    worker.task(work)
    with running(worker):
        assert seen.get(timeout=TIMEOUT) == (None, True)
    assert whole_log(client, machine) == [1, "cancelled"]
    assert errors == []
    assert "charge-7" in str(list(client.history(machine, "1")))


def test_an_outage_does_not_keep_a_worker_from_stopping(
    client: Client, machine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Transport.send

    def refuse(self: Transport, request: Request, call: Call) -> Any:
        if request.response == "batch":
            worker.stop()
            raise no_response("connection refused")
        return send(self, request, call)

    monkeypatch.setattr(Transport, "send", refuse)
    worker = client.worker(machine, stop_timeout=0)
    worker.task("work", lambda task: task.append("log", [1]))
    worker.run()
    assert client.get(machine, "1")["state"] == "Done"
