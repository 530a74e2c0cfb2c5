"""What is particular to workers in Python. The conformance tests cover leases and faults."""

import asyncio
import contextvars
import doctest
import json
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from support import JOBS, TIMEOUT, fake_node, output, python, read_line, running, wait_until

import quorate
import quorate._task
from quorate import AsyncClient, Client, Task
from quorate._blocking.transport import Transport
from quorate._transport.request import Request
from quorate._transport.retry import Call
from quorate.testing import Server


def last_record(client: Client, jobs: str, id: str) -> Any:
    assert client.wait(jobs, id, wait=TIMEOUT)["outcome"] == "reached"
    return list(client.history(jobs, id))[-1]


def attempts(client: Client, jobs: str, id: str) -> Any:
    return last_record(client, jobs, id)["tasks"][0]["attempts"]


def redefine(client: Client, jobs: str, old: str, new: str) -> None:
    assert old in JOBS
    text = JOBS.replace("NAME", jobs).replace("version = 1", "version = 2")
    client.apply(jobs, text.replace(old, new))


def test_the_examples_in_the_docstrings_work() -> None:
    results = doctest.testmod(quorate._task)
    assert results.attempted
    assert not results.failed


def test_any_exception_fails_only_its_task(
    client: Client, owner: Client | AsyncClient, jobs: str, caplog: pytest.LogCaptureFixture
) -> None:
    def raise_(error: BaseException) -> None:
        raise error

    class UnprintableError(Exception):
        def __str__(self) -> str:
            raise ValueError

    class Abort(BaseException):
        pass

    cases: dict[str, Callable[[], object]] = {
        "UnprintableError": lambda: raise_(UnprintableError()),
        "Abort": lambda: raise_(Abort()),
        "CancelledError": lambda: raise_(asyncio.CancelledError()),
        "'smtp'": lambda: raise_(KeyError("smtp")),
        "StopIteration": lambda: next(iter(())),
        "exit": lambda: sys.exit("exit"),
        "surrogate ?": lambda: raise_(OSError("surrogate \udc80")),
        "x" * 10: lambda: raise_(ValueError("x" * 100_000)),
        "finite": lambda: raise_(quorate.Release(float("nan"))),
        "limit 4096": lambda: Task(input=None).progress("x" * 4096),
    }
    client.propose_all({"machine": jobs, "id": id} for id in cases)
    worker = owner.worker(jobs)
    worker.task("work", lambda task: cases[task.instance]())
    with running(worker):
        for message in cases:
            (attempt,) = attempts(client, jobs, message)
            with pytest.raises(BaseException) as raised:  # noqa: PT011
                cases[message]()
            assert attempt["error"]["code"] == raised.typename
            assert message in attempt["error"]["message"]
            assert f"{jobs}/{message}: work, attempt 1 of 1" in caplog.text
    assert "in raise_" in attempts(client, jobs, "Abort")[0]["error"]["stack"]


def test_a_permanent_error_is_logged_with_the_message_of_its_cause(
    client: Client, owner: Client | AsyncClient, jobs: str, caplog: pytest.LogCaptureFixture
) -> None:
    def work(task: Task) -> None:
        raise quorate.PermanentError("gone") from OSError("404")

    client.create(jobs, id="a")
    worker = owner.worker(jobs)
    worker.task("work", work)
    with running(worker):
        assert attempts(client, jobs, "a")[0]["error"]["message"] == "404"
    assert "failed permanently with gone: 404" in caplog.text


def test_on_error_gets_the_errors_and_costs_no_outcome_if_it_fails(
    client: Client, owner: Client | AsyncClient, jobs: str, caplog: pytest.LogCaptureFixture
) -> None:
    seen = {}

    def on_error(error: BaseException, task: Task | None) -> None:
        seen[task.instance if task else None] = error
        sys.exit("from the hook")

    worker = owner.worker(jobs, concurrency=1, on_error=on_error)

    @worker.task
    def work(task: Task) -> object:
        if task.instance == "raises":
            task.progress(json.loads("[" * 200 + "]" * 200))
            raise KeyError
        if task.instance == "transacts":
            return client.transact([{"machine": jobs, "complete": {"lease": task.lease}}])
        return {"text": 1}

    client.propose_all({"machine": jobs, "id": id} for id in ("raises", "mistyped", "transacts"))
    with running(worker):
        last_record(client, jobs, "transacts")
    assert attempts(client, jobs, "raises")[0]["error"]["message"] == "KeyError"
    assert isinstance(seen.pop("raises"), KeyError)
    assert isinstance(seen.pop("mistyped"), quorate.WorkerError)
    assert isinstance(seen.pop(None), quorate.QuorateError)
    assert not seen
    assert "from the hook" in caplog.text


def test_no_return_value_makes_a_handler_run_again(client: Client, jobs: str) -> None:
    redefine(client, jobs, "attempts = 1", "attempts = 5")
    deep: Any = {}
    for _ in range(200):
        deep = {"text": deep}
    fitting = {"undeclared": {"id": 1}, "none": None, "long": {"text": "x" * 5000}}
    unfit = {
        "string": "m-1",
        "set": {"text": {1}},
        "nan": {"text": float("nan")},
        "surrogate": {"text": "\udc80"},
        "type": {"text": 1},
        "deep": deep,
        "huge": {"text": "x" * 5_000_000},
    }
    outputs = fitting | unfit
    client.propose_all({"machine": jobs, "id": id} for id in outputs)
    started = []
    worker = client.worker(jobs)

    @worker.task
    def work(task: Task) -> object:
        started.append(task.instance)
        return outputs[task.instance]

    with running(worker):
        wait_until(lambda: len(started) >= len(outputs))
    assert sorted(started) == sorted(outputs)
    assert {row["id"] for row in client.list(jobs, state="Done")} == set(fitting)
    failed = {
        it["instance"]: it["error"] and it["error"]["code"]
        for it in client.list_tasks(jobs, status="failed")
    }
    assert failed == dict.fromkeys(unfit, "output_invalid")


def test_a_blocked_event_loop_delays_neither_outcomes_nor_renewals(
    server: Server, client: Client, jobs: str
) -> None:
    client.propose_all({"machine": jobs, "id": id} for id in "ab")
    worker = server.async_client().worker(jobs)

    @worker.task
    async def work(task: Task) -> None:
        await asyncio.sleep(0)
        if task.instance == "b":
            task.progress("blocking")
            wait_until(lambda: client.get(jobs, "a")["state"] == "Done")
            wait_until(lambda: client.get_task(jobs, task.id).get("progress") == "blocking")
            worker.stop()

    asyncio.run(worker.run())
    assert client.count(jobs)["states"]["Done"] == 2


def test_the_task_factory_of_the_loop_starts_no_handler(
    server: Server, client: Client, jobs: str
) -> None:
    """An eager factory would run the handler while the worker holds its lock."""
    from_factory: set[object] = set()
    worker = server.async_client().worker(jobs)

    def factory(loop: Any, coroutine: Any, **options: Any) -> Any:
        from_factory.add(task := asyncio.Task(coroutine, loop=loop, **options))
        return task

    @worker.task
    async def work(task: Task) -> None:
        worker.stop()
        assert asyncio.current_task() not in from_factory

    async def main() -> None:
        asyncio.get_running_loop().set_task_factory(factory)
        await worker.run()

    client.create(jobs, "a")
    asyncio.run(main())
    assert client.get(jobs, "a")["state"] == "Done"


def test_a_coroutine_can_wait_for_its_cancellation(
    server: Server, client: Client, jobs: str
) -> None:
    seen = []
    worker = server.async_client().worker(jobs)

    @worker.task
    async def work(task: Task) -> None:
        asyncio.get_running_loop().call_soon(client.propose, jobs, "a", "cancel")
        await task.until_cancelled()
        seen.append(task.cancelled)

    client.create(jobs, "a")
    with running(worker):
        wait_until(lambda: seen)
    assert seen == [True]


def test_a_coroutine_is_interrupted_by_its_timeout(
    server: Server, client: Client, jobs: str
) -> None:
    redefine(client, jobs, 'timeout = "10m"', 'timeout = "1s"')
    interrupted = threading.Event()
    worker = server.async_client().worker(jobs, concurrency=1)

    @worker.task
    async def work(task: Task) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            interrupted.set()

    with running(worker):
        # On a slow host, a task may time out before its handler has started.
        wait_until(lambda: client.create(jobs) and interrupted.wait(5))


def test_a_task_whose_lease_ran_out_during_a_pause_does_not_start(
    client: Client, jobs: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = [3600]
    send = Transport.send

    def pause_once(self: Transport, request: Request, call: Call) -> Any:
        attempt = send(self, request, call)
        if pauses and b'"expires_in_ms"' in attempt.response.body:
            attempt.started -= pauses.pop()
        return attempt

    monkeypatch.setattr(Transport, "send", pause_once)
    client.create(jobs, "a")
    worker = client.worker(jobs, concurrency=1)
    worker.task("work", lambda _: worker.stop())
    worker.run()
    assert [it["outcome"] for it in attempts(client, jobs, "a")] == ["released", "completed"]


def test_mistakes_in_the_setup_are_refused(client: Client) -> None:
    tasks = (quorate.TaskType("work", quorate.TaskInput),)
    worker = client.worker(quorate.Machine("jobs", tasks))
    coroutine: Any = asyncio.sleep
    with pytest.raises(ValueError, match="no handler"):
        worker.run()
    with pytest.raises(TypeError, match="AsyncClient"):
        worker.task("work", coroutine)
    with pytest.raises(ValueError, match='no task "print"; it has work'):
        worker.task(print)
    assert worker.task("work")(repr) is repr
    with pytest.raises(ValueError, match="already"):
        worker.task("work", print)
    worker.machine("other").task("work", print)
    with pytest.raises(ValueError, match="concurrency"):
        client.worker("jobs", concurrency=0)
    with pytest.raises(TypeError, match="on_error"):
        client.worker("jobs", on_error=coroutine)


def test_a_handler_keeps_its_thread_and_the_threads_end_with_the_worker(
    client: Client, owner: Client | AsyncClient, jobs: str
) -> None:
    threads = set()
    client.propose_all({"machine": jobs, "id": id} for id in "abc")
    worker = owner.worker(jobs, concurrency=1)
    worker.task("work", lambda _: threads.add(threading.current_thread()))
    with running(worker):
        last_record(client, jobs, "c")
    (thread,) = threads
    wait_until(lambda: not thread.is_alive())


def test_a_stopped_worker_does_not_go_on_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._worker.dispatcher._CLEANUP", 0)
    outage = {"code": "no_leader", "applied": "no"}
    before = set(threading.enumerate())
    with fake_node(503, outage) as (address, requests), Client(address) as cut_off:
        worker = cut_off.worker("jobs")
        worker.task("work", print)
        with running(worker):
            wait_until(lambda: requests)
        wait_until(
            lambda: all(t.name != "quorate-worker" for t in {*threading.enumerate()} - before)
        )


def test_handlers_run_side_by_side_with_the_context_of_the_caller(
    client: Client, owner: Client | AsyncClient, jobs: str
) -> None:
    variable = contextvars.ContextVar[str]("variable")
    variable.set("inherited")
    together = threading.Barrier(3)
    worker = owner.worker(jobs, concurrency=3)

    @worker.task
    def work(task: Task) -> dict[str, str]:
        together.wait(TIMEOUT)
        return {"text": f"{variable.get()} {client.get_task(jobs, task.id)['status']}"}

    client.propose_all({"machine": jobs, "id": id} for id in "abcdef")
    with running(worker):
        for id in "abcdef":
            assert last_record(client, jobs, id)["data"]["output"] == {"text": "inherited running"}


def test_a_worker_that_was_stopped_leases_nothing(client: Client, jobs: str) -> None:
    client.create(jobs, "a")
    worker = client.worker(jobs)
    worker.task("work", print)
    worker.stop()
    worker.run()
    assert client.list_task_queues(jobs)["queues"][0]["started"] == 0
    with pytest.raises(RuntimeError):
        worker.run()


def test_cancelling_run_interrupts_the_handlers_with_an_unknown_outcome(
    server: Server, client: Client, jobs: str
) -> None:
    async def main() -> None:
        started = asyncio.Event()
        ended = []

        async def hold(task: Task) -> None:
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.append(task.cancelled)

        worker = server.async_client().worker(jobs, concurrency=1)
        worker.task("work", lambda task: hold(task))
        run = asyncio.create_task(worker.run())
        await asyncio.wait_for(started.wait(), TIMEOUT)
        run.cancel()
        await asyncio.wait([run])
        assert run.cancelled()
        assert ended == [True]
        assert asyncio.all_tasks() == {asyncio.current_task()}

    client.create(jobs, "a")
    asyncio.run(main())
    assert "outcome_unknown" in str(list(client.history(jobs, "a")))


def test_a_task_does_not_fail_because_no_thread_can_be_started(
    client: Client, jobs: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = threading.Thread.start

    def refuse_handlers(thread: threading.Thread) -> None:
        if thread.name == "quorate-handler":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse_handlers)
    client.create(jobs, "a")
    worker = client.worker(jobs)
    worker.task("work", print)
    with pytest.raises(RuntimeError, match="new thread"):
        worker.run()
    assert next(client.list_tasks(jobs))["status"] == "running"


AFTER_MAIN = """
import sys, threading, quorate

def work():
    threading.main_thread().join()
    worker.run()

worker = quorate.Client(sys.argv[1]).worker(sys.argv[2], concurrency=1)
worker.task("work", lambda _: worker.stop())
threading.Thread(target=work).start()
"""


def test_a_worker_runs_after_the_main_thread_has_ended(
    server: Server, client: Client, jobs: str
) -> None:
    client.create(jobs, "a")
    output("-c", AFTER_MAIN, server.endpoints, jobs)
    assert client.get(jobs, "a")["state"] == "Done"


GEVENT = """
from gevent import monkey
monkey.patch_all()
import sys, threading, quorate

together = threading.Barrier(2)

def handler(task):
    together.wait()
    worker.stop()

worker = quorate.Client(sys.argv[1]).worker(sys.argv[2], concurrency=2)
worker.task("work", handler)
worker.run()
"""


@pytest.mark.interop
def test_a_worker_runs_under_gevent(server: Server, client: Client, jobs: str) -> None:
    client.propose_all({"machine": jobs, "id": id} for id in "ab")
    output("-c", GEVENT, server.endpoints, jobs)
    assert client.count(jobs)["states"]["Done"] == 2


FORK = """
import multiprocessing, sys, time, quorate

def handler(task):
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

worker = quorate.Client(sys.argv[1]).worker(sys.argv[2], concurrency=1)
worker.task("work", handler)
worker.run()
"""


def test_a_child_of_a_handler_ends_as_usual(server: Server, client: Client, jobs: str) -> None:
    client.create(jobs, "a")
    assert output("-c", FORK, server.endpoints, jobs).split() == ["-15", "-15", "0"]


WORKER = """
import signal, sys, quorate
signal.signal(signal.SIGINT, signal.default_int_handler)

def handler(task):
    print("started")
    print("cancelled", task.cancellation.wait(100))
    raise RuntimeError("cancelled")

worker = quorate.Client(sys.argv[1]).worker(sys.argv[2], concurrency=1, stop_timeout=0.1)
worker.task("work", handler)
worker.run()
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_the_worker(server: Server, client: Client, jobs: str, number: int) -> None:
    client.create(jobs, "a")
    with python("-c", WORKER, server.endpoints, jobs) as child:
        assert read_line(child) == "started"
        child.send_signal(number)
        assert (read_line(child), child.wait()) == ("cancelled True", 0)
    assert "outcome_unknown" in str(list(client.history(jobs, "a")))


def test_the_spans_of_a_handler_join_the_trace_that_caused_its_task(
    client: Client, owner: Client | AsyncClient, jobs: str
) -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    tracer = provider.get_tracer("test")

    def work(task: Task) -> None:
        tracer.start_span(task.instance).end()

    async def work_async(task: Task) -> None:
        await asyncio.sleep(0)
        work(task)

    with tracer.start_as_current_span("request") as request:
        client.create(jobs, "traced")
    client.create(jobs, "untraced")
    worker = owner.worker(jobs, concurrency=1)
    worker.task("work", work if isinstance(owner, Client) else work_async)
    with running(worker):
        last_record(client, jobs, "traced")
        last_record(client, jobs, "untraced")
    parents = {span.name: span.parent and span.parent[:2] for span in exporter.get_finished_spans()}
    assert parents == {"request": None, "traced": request.get_span_context()[:2], "untraced": None}
