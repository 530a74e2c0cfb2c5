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
from quorate._asyncio.poll import Poll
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


def second_version(queue: str, change: tuple[str, str]) -> str:
    return QUEUE.replace("NAME", queue).replace("version = 1", "version = 2").replace(*change)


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

    class UnprintableError(Exception):
        def __str__(self) -> str:
            raise ValueError

    class Abort(BaseException):
        pass

    async def abort() -> None:
        raise Abort

    cases: dict[str, Any] = {
        "UnprintableError": lambda: raise_(UnprintableError()),
        "Abort": abort,
        "KeyError: 'smtp'": lambda: raise_(KeyError("smtp")),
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


def test_a_result_that_a_guard_rejects_fails_the_job(client: Client, queue: str) -> None:
    client.apply(queue, second_version(queue, ("assign.text", 'guard = "false", assign.text')))
    client.create(queue, "a")
    with working(client, queue, handler=lambda _: None):
        assert "guard_failed" in last_record(client, queue, "a")["data"]["error"]


def test_a_heartbeat_of_a_later_version_is_sent(client: Client, queue: str) -> None:
    def handler(job: Job) -> None:
        while job.id == "new" and not has_heartbeat() and not job.cancelled.wait(0.05):
            pass

    def has_heartbeat() -> bool:
        return any(record.get("event") == "heartbeat" for record in client.history(queue, "new"))

    heartbeat = 'timeout = "1s"\non.heartbeat = { target = "Running", reenter = true }'
    with working(client, queue, handler=handler):
        client.create(queue, "old")
        last_record(client, queue, "old")
        client.apply(queue, second_version(queue, ('timeout = "10m"', heartbeat)))
        client.create(queue, "new")
        wait_until(has_heartbeat)


@pytest.fixture
def short_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes leases run out on the worker's clock, but not on the server's."""
    poll = Poll.next

    async def shortened(*args: Any) -> list[Any]:
        return [{**taken, "lease_ms": 200} for taken in await poll(*args)]

    monkeypatch.setattr(Poll, "next", shortened)
    monkeypatch.setattr("quorate._worker.worker._CONFIRM", TIMEOUT)


@pytest.mark.usefixtures("short_lease")
def test_a_lease_without_heartbeats_lasts_until_the_job_leaves_its_state(
    client: Client, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    children = """initial = "Fetch"
states.Fetch = { timeout = "5m", onTimeout = "Queued", on.fetched = "Encode" }
states.Encode = {}
timeout = "10m"
"""
    client.apply(queue, second_version(queue, ('timeout = "10m"', children)))
    client.create(queue, "a")
    jobs: list[Job] = []
    reads: list[None] = []
    poll, history = Poll.next, quorate.AsyncClient.history

    async def fetch(*args: Any) -> list[Any]:
        # Here rather than in the handler, which would race with the short lease.
        taken = await poll(*args)
        if taken and not jobs:
            await asyncio.to_thread(client.propose, queue, "a", "fetched", lease=taken[0]["lease"])
        return taken

    def counted(*args: Any, **options: Any) -> Any:
        reads.append(None)
        return history(*args, **options)

    def handler(job: Job) -> None:
        jobs.append(job)
        job.cancelled.wait(TIMEOUT)

    monkeypatch.setattr(Poll, "next", fetch)
    monkeypatch.setattr(quorate.AsyncClient, "history", counted)
    with working(client, queue, handler=handler, grace=0):
        wait_until(lambda: jobs and (len(reads) > 3 or jobs[0].cancelled.is_set()))
        assert not jobs[0].cancelled.is_set()
        # The job is in the same state as before, but with another lease.
        events = ("release", "start", "fetched")
        client.transact({"machine": queue, "id": "a", "event": event} for event in events)
        assert jobs[0].cancelled.wait(TIMEOUT)


@pytest.mark.usefixtures("short_lease")
def test_a_job_that_was_lost_during_a_pause_does_not_start(
    client: Client, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    poll = Poll.next
    started: list[Job] = []
    errors: list[BaseException] = []

    async def paused(*args: Any) -> list[Any]:
        if taken := await poll(*args):
            await asyncio.to_thread(client.propose, queue, "a", "finish")
            await asyncio.sleep(1.1)  # Longer than the poll and a third of the lease.
        return taken

    monkeypatch.setattr(Poll, "next", paused)
    client.create(queue, "a")
    with working(client, queue, handler=started.append, on_error=lambda e, _: errors.append(e)):
        wait_until(lambda: any(isinstance(error, quorate.LeaseLostError) for error in errors))
    assert not started


def test_a_job_that_is_abandoned_at_the_stop_is_reported(client: Client, queue: str) -> None:
    started = threading.Event()
    reported: list[Job | None] = []

    def handler(job: Job) -> None:
        started.set()
        job.cancelled.wait(TIMEOUT)

    client.create(queue, "a")
    with working(client, queue, handler=handler, grace=0, on_error=lambda _, j: reported.append(j)):
        assert started.wait(TIMEOUT)
    assert [job.id for job in reported if job] == ["a"]


def test_a_coroutine_function_cannot_be_the_error_hook(client: Client) -> None:
    async def hook(*_: object) -> None:
        pass

    with pytest.raises(TypeError, match="on_error"):
        client.worker("jobs", handler=print, on_error=hook, **NAMES)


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


EXIT = """
import sys, quorate

client = quorate.Client(sys.argv[1], timeout=100)
try:
    client.worker(
        sys.argv[2], state="Queued", start="start", done="finish", error="fail",
        handler=lambda job: 1 / 0,
        on_error=lambda error, job: isinstance(error, ZeroDivisionError) and sys.exit(3),
    ).run()
except SystemExit as exit:
    print(exit.code, client.get(sys.argv[2], "a")["state"])
"""


def test_an_exit_in_the_error_hook_is_raised_by_run(
    server: Server, client: Client, queue: str
) -> None:
    client.create(queue, "a")
    assert output("-c", EXIT, server.endpoints, queue) == "3 Failed\n"


FORK = """
import multiprocessing, sys, time, quorate

def handler(job):
    # The first signal arrives while the child is still starting.
    for delay in (0, 0.1):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(50,))
        child.start()
        time.sleep(delay)
        child.terminate()
        child.join()
        print(child.exitcode)
    child = multiprocessing.get_context("fork").Process()
    child.start()
    child.join()
    print(child.exitcode)
    worker.stop()

worker = quorate.Client(sys.argv[1]).worker(
    sys.argv[2], state="Queued", start="start", done="finish", handler=handler
)
worker.run()
"""


def test_a_child_of_a_handler_ends_as_usual(server: Server, client: Client, queue: str) -> None:
    client.create(queue, "a")
    assert output("-c", FORK, server.endpoints, queue).split() == ["-15", "-15", "0"]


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
