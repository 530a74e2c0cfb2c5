"""What is particular to workers in Python. The conformance tests cover leases and faults."""

import asyncio
import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support import QUEUE, TIMEOUT, fake_node, output, python, read_line, wait_until

import quorate
from quorate import Client, Job
from quorate._asyncio.poll import Poll as AsyncPoll
from quorate._blocking.poll import Poll
from quorate._worker.lease import Lease
from quorate.testing import Server

NAMES: dict[str, Any] = {"state": "Queued", "start": "start", "done": "finish", "error": "fail"}


Working = Callable[..., contextlib.AbstractContextManager[None]]


@pytest.fixture(params=["blocking", "asyncio"])
def working(request: pytest.FixtureRequest, server: Server, client: Client, queue: str) -> Working:
    """Runs a worker for `queue` in another thread, once with each client."""

    @contextlib.contextmanager
    def working(**options: Any) -> Iterator[None]:
        async_client = server.async_client()
        owner: Any = client if request.param == "blocking" else async_client
        worker = owner.worker(queue, **NAMES | options)

        async def main() -> None:
            async with async_client:
                await worker.run()

        with ThreadPoolExecutor() as threads:
            run = threads.submit(worker.run if owner is client else lambda: asyncio.run(main()))
            try:
                yield
            finally:
                worker.stop()
                run.result(TIMEOUT)

    return working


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


def test_a_bad_result_or_any_exception_fails_only_its_job(
    client: Client, queue: str, working: Working
) -> None:
    def raise_(error: BaseException) -> None:
        raise error

    class UnprintableError(Exception):
        def __str__(self) -> str:
            raise ValueError

    class Abort(BaseException):
        pass

    cases: dict[str, Any] = {
        "UnprintableError": lambda: raise_(UnprintableError()),
        "Abort": lambda: raise_(Abort()),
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
        handler=lambda job: cases[job.id](),
        on_error=lambda _, job: failed.append(job),
    ):
        for message in cases:
            record = last_record(client, queue, message)
            assert record["event"] == "fail"
            assert message in record["data"]["error"]
            assert len(record["data"]["error"]) <= 1000
    assert {job.id for job in failed if job} == set(cases)


def test_a_result_that_a_guard_rejects_fails_the_job(
    client: Client, queue: str, working: Working
) -> None:
    client.apply(queue, second_version(queue, ("assign.text", 'guard = "false", assign.text')))
    client.create(queue, "a")
    with working(handler=lambda _: None):
        assert "guard_failed" in last_record(client, queue, "a")["data"]["error"]


def test_a_heartbeat_of_a_later_version_is_sent(
    client: Client, queue: str, working: Working
) -> None:
    def handler(job: Job) -> None:
        while job.id == "new" and not has_heartbeat() and not job.cancelled.wait(0.05):
            pass

    def has_heartbeat() -> bool:
        return any(record.get("event") == "heartbeat" for record in client.history(queue, "new"))

    heartbeat = 'timeout = "1s"\non.heartbeat = { target = "Running", reenter = true }'
    with working(handler=handler):
        client.create(queue, "old")
        last_record(client, queue, "old")
        client.apply(queue, second_version(queue, ('timeout = "10m"', heartbeat)))
        client.create(queue, "new")
        wait_until(has_heartbeat)


def shorten_leases(monkeypatch: pytest.MonkeyPatch, after_take: Callable[[Any], object]) -> None:
    """Makes leases run out on the worker's clock, but not on the server's."""
    poll = Poll.next
    async_poll = AsyncPoll.next

    def shorten(jobs: list[Any]) -> list[Any]:
        for taken in jobs:
            after_take(taken)
        return [{**taken, "lease_ms": 200} for taken in jobs]

    async def async_next(*args: Any) -> list[Any]:
        return shorten(await async_poll(*args))

    monkeypatch.setattr(Poll, "next", lambda *args: shorten(poll(*args)))
    monkeypatch.setattr(AsyncPoll, "next", async_next)
    for package in "_asyncio", "_blocking":
        monkeypatch.setattr(f"quorate.{package}.worker._CONFIRM", TIMEOUT)


def test_a_lease_without_heartbeats_lasts_until_the_job_leaves_its_state(
    client: Client, queue: str, working: Working, monkeypatch: pytest.MonkeyPatch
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
    survives = Lease.survives

    def fetch(taken: Any) -> None:
        # Here rather than in the handler, which would race with the short lease.
        if not jobs:
            client.propose(queue, "a", "fetched", lease=taken["lease"])

    def counted(*args: Any) -> bool:
        reads.append(None)
        return survives(*args)

    def handler(job: Job) -> None:
        jobs.append(job)
        job.cancelled.wait(TIMEOUT)

    shorten_leases(monkeypatch, fetch)
    monkeypatch.setattr(Lease, "survives", counted)
    with working(handler=handler, grace=0):
        wait_until(lambda: jobs and (len(reads) > 3 or jobs[0].cancelled.is_set()))
        assert not jobs[0].cancelled.is_set()
        # The job is in the same state as before, but with another lease.
        events = ("release", "start", "fetched")
        client.transact({"machine": queue, "id": "a", "event": event} for event in events)
        assert jobs[0].cancelled.wait(TIMEOUT)


def test_a_job_that_was_lost_during_a_pause_does_not_start(
    client: Client, queue: str, working: Working, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[Job] = []
    errors: list[BaseException] = []

    def pause(_: object) -> None:
        client.propose(queue, "a", "finish")
        time.sleep(1.1)  # Longer than the poll and a third of the lease.

    shorten_leases(monkeypatch, pause)
    client.create(queue, "a")
    with working(handler=started.append, on_error=lambda e, _: errors.append(e)):
        wait_until(lambda: any(isinstance(error, quorate.LeaseLostError) for error in errors))
    assert not started


def test_a_job_that_is_abandoned_at_the_stop_is_reported(
    client: Client, queue: str, working: Working
) -> None:
    started = threading.Event()
    reported: list[Job | None] = []

    def handler(job: Job) -> None:
        started.set()
        job.cancelled.wait(TIMEOUT)

    client.create(queue, "a")
    with working(handler=handler, grace=0, on_error=lambda _, j: reported.append(j)):
        assert started.wait(TIMEOUT)
    assert [job.id for job in reported if job] == ["a"]


def test_a_coroutine_function_cannot_be_the_error_hook(client: Client) -> None:
    async def hook(*_: object) -> None:
        pass

    with pytest.raises(TypeError, match="on_error"):
        client.worker("jobs", handler=print, on_error=hook, **NAMES)


def test_a_blocking_worker_refuses_a_coroutine_function(client: Client) -> None:
    handler: Any = asyncio.sleep
    with pytest.raises(TypeError, match="AsyncClient"):
        client.worker("jobs", handler=handler, **NAMES)


def test_a_handler_keeps_its_thread_and_the_threads_end_with_the_worker(
    client: Client, queue: str, working: Working
) -> None:
    threads = set()
    client.propose_all({"machine": queue, "id": id} for id in "abc")
    with working(handler=lambda _: threads.add(threading.current_thread())):
        last_record(client, queue, "c")
    (thread,) = threads
    wait_until(lambda: not thread.is_alive())


def test_a_stopped_worker_does_not_go_on_polling(
    client: Client, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = client.get_machine(queue)
    monkeypatch.setattr(
        "quorate._blocking.operations.Operations.get_machine", lambda *_, **__: machine
    )
    monkeypatch.setattr("quorate._blocking.worker._CLEANUP", 0)
    outage = {"code": "no_leader", "applied": "no"}
    before = set(threading.enumerate())
    # The poll would be retried for longer than the test waits.
    with fake_node(503, outage) as (address, requests), Client(address, timeout=1e6) as cut_off:
        worker = cut_off.worker(queue, handler=print, **NAMES)
        threading.Thread(target=worker.run).start()
        wait_until(lambda: requests)
        worker.stop()
        wait_until(
            lambda: all(t.name != "quorate-worker" for t in {*threading.enumerate()} - before)
        )


def test_handlers_run_side_by_side_and_may_use_the_client(
    client: Client, queue: str, working: Working
) -> None:
    together = threading.Barrier(3)

    def handler(job: Job) -> dict[str, str]:
        together.wait(TIMEOUT)
        return {"text": client.get(queue, job.id)["state"]}

    client.propose_all({"machine": queue, "id": id} for id in "abcdef")
    with working(handler=handler, concurrency=3, done="log.ok"):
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


AFTER_MAIN = """
import sys, threading, quorate

def work():
    threading.main_thread().join()
    worker.run()

worker = quorate.Client(sys.argv[1]).worker(
    sys.argv[2], state="Queued", start="start", done="finish", handler=lambda _: worker.stop()
)
threading.Thread(target=work).start()
"""


def test_a_worker_runs_after_the_main_thread_has_ended(
    server: Server, client: Client, queue: str
) -> None:
    client.create(queue, "a")
    output("-c", AFTER_MAIN, server.endpoints, queue)
    assert client.get(queue, "a")["state"] == "Done"


def test_a_job_does_not_fail_because_no_thread_can_be_started(
    client: Client, queue: str, working: Working, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        refused.set()
        raise RuntimeError("can't start new thread")

    refused = threading.Event()
    monkeypatch.setattr("quorate._worker.threads.HandlerThreads.submit", refuse)
    client.create(queue, "a")
    with pytest.raises(RuntimeError, match="new thread"), working(handler=print):
        refused.wait(TIMEOUT)
    assert client.get(queue, "a")["state"] == "Running"


GEVENT = """
from gevent import monkey
monkey.patch_all()
import sys, threading, quorate

together = threading.Barrier(2)

def handler(job):
    together.wait()
    worker.stop()

worker = quorate.Client(sys.argv[1]).worker(
    sys.argv[2], state="Queued", start="start", done="finish", handler=handler, concurrency=2
)
worker.run()
"""


def test_a_worker_runs_under_gevent(server: Server, client: Client, queue: str) -> None:
    client.propose_all({"machine": queue, "id": id} for id in "ab")
    output("-c", GEVENT, server.endpoints, queue)
    assert client.count(queue)["states"]["Done"] == 2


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
