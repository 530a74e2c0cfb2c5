"""What is particular to workers in Python. The conformance tests cover leases and faults."""

import asyncio
import contextlib
import signal
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support import QUEUE, TIMEOUT, output, python, read_line, wait_until

import quorate
from quorate import Client, Job
from quorate.testing import Server

NAMES: dict[str, Any] = {"state": "Queued", "start": "start", "done": "finish", "error": "fail"}


@contextlib.contextmanager
def working(client: Client, queue: str, **options: Any) -> Iterator[None]:
    worker = client.worker(queue, **NAMES | options)
    with ThreadPoolExecutor() as threads:
        run = threads.submit(worker.run)
        try:
            yield
        finally:
            worker.stop()
            run.result(TIMEOUT)


def last_record(client: Client, queue: str, id: str) -> Any:
    client.wait(queue, id, wait=TIMEOUT)
    return list(client.history(queue, id))[-1]


@pytest.mark.usefixtures("environment")
def test_the_shortest_asyncio_worker(client: Client) -> None:
    client.apply(
        "email",
        QUEUE.replace("NAME", "email")
        .replace("context.text", "context.to", 1)
        .replace("assign.text", "assign.to"),
    )
    delivered = asyncio.Queue[str]()
    deliver = delivered.put

    async def program() -> None:
        async with quorate.AsyncClient() as client:
            await client.create("email", context={"to": "a@example.com"})

            async def send(job: Job) -> None:
                await deliver(job.context["to"])

            await client.worker(
                "email",
                state="Queued",
                start="start",
                done="finish",
                error="fail",
                handler=send,
                concurrency=20,
            ).run()

    async def main() -> None:
        running = asyncio.create_task(program())
        assert await asyncio.wait_for(delivered.get(), TIMEOUT) == "a@example.com"
        await asyncio.to_thread(wait_until, lambda: client.count("email")["states"]["Done"])
        running.cancel()

    asyncio.run(main())


def test_a_bad_result_or_any_exception_fails_only_its_job(client: Client, queue: str) -> None:
    def raise_(error: BaseException) -> None:
        raise error

    cases: dict[str, Any] = {
        "must return a mapping": lambda: "text",
        "cannot be written as JSON": lambda: {"text": {1}},
        "payload_invalid": lambda: {"text": 1},
        "StopIteration": lambda: next(iter(())),
        "exit": lambda: sys.exit("exit"),
        "surrogate ?": lambda: raise_(OSError("surrogate \udc80")),
        "x" * 10: lambda: raise_(ValueError("x" * 5000)),
    }
    failed: list[Job | None] = []
    client.propose_all({"machine": queue, "id": id} for id in cases)
    with working(
        client,
        queue,
        handler=lambda job: cases[job.id](),
        on_error=lambda _, job: failed.append(job),
    ):
        for message in cases:
            record = last_record(client, queue, message)
            assert record["event"] == "fail"
            assert message in record["data"]["error"]
            assert len(record["data"]["error"]) <= 1000
    assert {job.id for job in failed if job} == set(cases)


def test_handlers_run_side_by_side_and_may_use_the_client(client: Client, queue: str) -> None:
    together = threading.Barrier(3)

    def handler(job: Job) -> dict[str, str]:
        together.wait(TIMEOUT)
        return {"text": client.get(queue, job.id)["state"]}

    client.propose_all({"machine": queue, "id": id} for id in "abcdef")
    with working(client, queue, handler=handler, concurrency=3, done="log.ok"):
        for id in "abcdef":
            assert last_record(client, queue, id)["data"] == {"text": "Running"}


@pytest.mark.parametrize(
    ("names", "message"),
    [
        ({"state": "Queue"}, 'has no state "Queue" .did you mean "Queued"'),
        ({"start": "finish"}, 'state "Queued" of machine .* has no event "finish"'),
        ({"done": "logs"}, 'has no event "logs"'),
        ({"heartbeat": "heartbeat"}, 'has no event "heartbeat"'),
        ({"where": "ctx.txt == ''"}, "txt"),
    ],
)
def test_unknown_names_end_the_worker(
    client: Client, queue: str, names: dict[str, Any], message: str
) -> None:
    with pytest.raises(quorate.QuorateError, match=message):
        client.worker(queue, handler=print, **NAMES | names).run()


def test_a_worker_that_was_stopped_takes_nothing(client: Client, queue: str) -> None:
    client.create(queue, "a")
    worker = client.worker(queue, handler=print, **NAMES)
    worker.stop()
    worker.run()
    assert client.get(queue, "a")["revision"] == 1
    with pytest.raises(RuntimeError):
        worker.run()


def test_cancelling_run_cancels_the_handlers_and_releases_their_jobs(
    server: Server, queue: str
) -> None:
    async def main() -> None:
        started, ended = asyncio.Event(), []

        async def hold(job: Job) -> None:
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.append(job.cancelled.is_set())

        async with server.async_client() as client:
            await client.create(queue, "a")
            worker = client.worker(queue, handler=lambda job: hold(job), release="release", **NAMES)
            run = asyncio.create_task(worker.run())
            await asyncio.wait_for(started.wait(), TIMEOUT)
            run.cancel()
            await asyncio.wait([run])
            assert (run.cancelled(), ended) == (True, [True])
            assert asyncio.all_tasks() == {asyncio.current_task()}
            result = await client.wait(queue, "a", states=["Queued"], wait=TIMEOUT)
            assert result["outcome"] == "reached"

    asyncio.run(main())


ORPHAN = """
import sys, threading, quorate

def work():
    threading.main_thread().join()
    try:
        worker.run()
    except RuntimeError as error:
        print(error)

worker = quorate.Client(sys.argv[1]).worker(
    sys.argv[2], state="Queued", start="start", done="finish", error="fail", handler=print,
    on_error=lambda *_: worker.stop(),
)
threading.Thread(target=work).start()
"""


def test_a_job_does_not_fail_because_no_thread_can_be_started(
    server: Server, client: Client, queue: str
) -> None:
    client.create(queue, "a")
    assert "shutdown" in output("-c", ORPHAN, server.endpoints, queue)
    assert client.get(queue, "a")["state"] != "Failed"


WORKER = """
import signal, sys, quorate
signal.signal(signal.SIGINT, signal.default_int_handler)

def handler(job):
    print("started")
    print("cancelled", job.cancelled.wait(100))

quorate.Client(sys.argv[1]).worker(
    sys.argv[2], state="Queued", start="start", done="finish", release="release", handler=handler,
    grace=0.1,
).run()
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_the_worker(server: Server, client: Client, queue: str, number: int) -> None:
    client.create(queue, "a")
    with python("-c", WORKER, server.endpoints, queue) as child:
        assert read_line(child) == "started"
        child.send_signal(number)
        assert (read_line(child), child.wait()) == ("cancelled True", 0)
    assert client.get(queue, "a")["state"] == "Queued"
