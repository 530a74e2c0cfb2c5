"""Shared requests and waits, as far as the conformance tests cannot see them."""

import asyncio
import contextlib
import json
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from opentelemetry import trace
from support import TIMEOUT, output, wait_until

import quorate
from quorate import AsyncClient, Client
from quorate._transport.http import encode_request
from quorate._transport.waits import Lanes, Wait, WaitRequest
from quorate.testing import Server


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The HTTP requests of all clients."""
    messages = []

    def record(*args: Any) -> bytes:
        message = encode_request(*args)
        messages.append(message)
        return message

    monkeypatch.setattr("quorate._transport.retry.encode_request", record)
    return messages


def gather(server: Server, calls: Callable[[AsyncClient], list[Awaitable[Any]]]) -> list[Any]:
    """Makes calls concurrently, and returns their results or exceptions."""

    async def main() -> list[Any]:
        async with AsyncClient(server.endpoints, timeout=TIMEOUT) as client:
            return await asyncio.gather(*calls(client), return_exceptions=True)

    return asyncio.run(main())


def test_each_call_has_its_own_trace(server: Server, queue: str, sent: list[bytes]) -> None:
    async def call(client: AsyncClient, number: int) -> None:
        context = trace.SpanContext(number, 2, False, trace.TraceFlags(1))
        with trace.use_span(trace.NonRecordingSpan(context)):
            id = str(number)
            await asyncio.gather(
                client.create(queue, id),
                client.get(queue, id),
                client.wait(queue, id, wait=0),
                return_exceptions=True,
            )

    gather(server, lambda client: [call(client, number) for number in range(1, 6)])
    for kind in "proposals", "reads", "waits":
        message = next(it for it in sent if it.startswith(f"POST /v1/{kind}".encode()))
        head, _, body = message.partition(b"\r\n\r\n")
        assert b"traceparent" not in head
        lines = [json.loads(line) for line in body.splitlines()]
        items = lines[0].get(kind, lines)
        assert len(items) >= 4
        for item in items:
            assert item["trace"] == {"traceparent": f"00-{int(item['id']):032}-{2:016}-01"}


def test_an_invalid_call_fails_by_itself(server: Server, client: Client, queue: str) -> None:
    results = gather(
        server,
        lambda client: [
            client.create(queue, "first"),
            client.create(queue, "a", {"text": object()}),
            client.create(queue, "b", {"text": "\ud800"}),
            client.propose(queue, "", "start"),
            # As lines of a batch, these two would create instances.
            client.create(queue, ""),
            client.propose(queue, "c"),
            client.create(queue, key='"\\'),
            client.create(queue, "last"),
        ],
    )
    assert list(map(type, results[1:4])) == [TypeError, UnicodeEncodeError, ValueError]
    assert [error.applied for error in results[4:6]] == ["no", "no"]
    assert results[6] == client.create(queue, key='"\\')
    assert client.count(queue)["total"] == 3


def test_a_read_never_joins_the_writes(server: Server, client: Client, queue: str) -> None:
    invalid: Any = "writes"
    *_, error = gather(
        server,
        lambda it: [
            it.create(queue, "a"),
            it.create(queue, "b"),
            it.with_options(consistency=invalid).get(queue, "c"),
        ],
    )
    assert client.count(queue)["total"] == 2
    assert error.code == "invalid_argument"


def test_a_write_goes_alone_if_only_its_line_is_too_large(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    padding = b" " * (2 << 20)
    monkeypatch.setattr(
        "quorate._transport.sharing.with_age", lambda line, _: b"%b%b}\n" % (line[:-1], padding)
    )
    results = gather(server, lambda it: [it.create(queue, id) for id in "abc"])
    assert [result["id"] for result in results] == ["a", "b", "c"]


def test_the_bytes_in_the_queue_are_bounded(
    server: Server, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate._asyncio.call_queue.MAX_QUEUED_BYTES", 2500)
    context = {"text": "x" * 1000}
    *created, error = gather(server, lambda it: [it.create(queue, id, context) for id in "abc"])
    assert [result["id"] for result in created] == ["a", "b"]
    assert (error.code, error.applied) == ("overloaded", "no")


def test_closing_ends_queued_calls_and_waits(sent: list[bytes]) -> None:
    async def main(port: int) -> None:
        async with AsyncClient(f"127.0.0.1:{port}", timeout=TIMEOUT) as client:
            calls: list[asyncio.Task[Any]] = []
            for _ in range(10):
                calls.append(asyncio.create_task(client.create("m")))
                calls.append(asyncio.create_task(client.wait("m", "a")))
                await asyncio.sleep(0.001)
        for call in calls:
            with pytest.raises(RuntimeError, match="closed"):
                await call
        assert len(sent) < len(calls)

    with socket.create_server(("127.0.0.1", 0)) as silent:
        asyncio.run(main(silent.getsockname()[1]))


def test_closing_ends_the_waits_of_threads(client: Client, queue: str, sent: list[bytes]) -> None:
    client.create(queue, "a")
    with ThreadPoolExecutor(4) as threads:
        waits = [threads.submit(lambda: client.wait(queue, "a")) for _ in range(4)]
        wait_until(lambda: len(sent) > 3)
        client.close()
        assert {str(wait.exception(TIMEOUT)) for wait in waits} == {"the client is closed"}


def test_the_error_of_a_wait_has_the_outcome_of_its_write(client: Client, queue: str) -> None:
    with pytest.raises(quorate.QuorateError) as raised:
        client.create_and_wait(queue, states=["Missing"], key="of-the-failed-wait")
    assert raised.value.applied == "yes"
    assert raised.value.write == client.create(queue, key="of-the-failed-wait")


def test_an_invalid_limit_prevents_the_write(client: Client, queue: str) -> None:
    invalid: Any = "5s"
    with pytest.raises(TypeError):
        client.create_and_wait(queue, wait=invalid)
    with pytest.raises(TypeError):
        client.propose_and_wait(queue, "a", "start", create=True, wait=invalid)
    assert client.count(queue)["total"] == 0


def open_wait(lanes: Lanes) -> tuple[Wait, WaitRequest]:
    wait = Wait("m", "a", b"{}", position=None, limit=None, timeout=2)
    wait.wake = lambda: None
    lanes.add(wait)
    (request,) = lanes.open_requests()
    request.begin(lambda: None)
    return wait, request


def test_a_wait_enters_a_second_lane_only_with_a_position() -> None:
    lanes = Lanes(2, contextlib.nullcontext())
    first, long = open_wait(lanes)
    _, short = open_wait(lanes)
    lanes.remove(first)
    lanes.end(long)
    assert lanes.open_requests() == []
    lanes.on_data(short, b'{"position":"p"}\n')
    (long,) = lanes.open_requests()
    assert b'"from":"p"' in long.request.body


def test_a_wait_has_its_whole_timeout_after_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0
    monkeypatch.setattr("quorate._transport.waits.monotonic", lambda: now)
    lanes = Lanes(1, contextlib.nullcontext())
    wait, request = open_wait(lanes)
    lanes.on_data(request, b'{"position":"p"}\n')
    now = 4
    lanes.on_data(request, b'{"index":0,"error":{"code":"not_ready","applied":"no"}}\n')
    assert lanes.next_deadline(wait) == 6


FORK = """
import os, sys, threading, quorate
client = quorate.Client(sys.argv[1], timeout=120, max_queued_calls=1)
queue = sys.argv[2]
client.create(queue, "a")
is_waiting = threading.Event()
# The watch takes the idle connection, so the wait has to open one.
watch = client.watch(queue)
sys.addaudithook(lambda event, _: event == "socket.connect" and is_waiting.set())
thread = threading.Thread(target=lambda: print(client.wait(queue, "a")["state"]))
thread.start()
is_waiting.wait()
if os.fork() == 0:
    try:
        print(client.propose_and_wait(queue, "a", "start", states=["Running"])["state"])
    finally:
        os._exit(0)
os.wait()
client.propose(queue, "a", "finish")
"""


def test_the_child_of_a_fork_inherits_no_waits(server: Server, queue: str) -> None:
    assert output("-c", FORK, server.endpoints, queue) == "Running\nDone\n"
