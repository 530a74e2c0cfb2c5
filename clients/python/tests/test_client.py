"""Settings, TLS, trace context, threads, event loops, forks and signals."""

import asyncio
import contextlib
import gc
import hashlib
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypedDict

import pytest
from opentelemetry import trace
from support import TIMEOUT, fake_node, output, python, read_line, wait_until

import quorate
from quorate import AsyncClient, Client
from quorate._transport.settings import parse_endpoints, parse_timeout
from quorate.testing import Server, find_binary


def test_settings_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", "a, [::1]:9,http://b:1/")
    urls = parse_endpoints(None, tls=True)
    assert [str(url) for url in urls] == ["https://a:7480", "https://[::1]:9", "http://b:1"]
    assert [url.port for url in parse_endpoints("https://a,http://a", tls=False)] == [443, 80]
    for text, seconds in ("500ms", 0.5), ("1m30s", 90):
        monkeypatch.setenv("QUORATE_TIMEOUT", text)
        assert parse_timeout(None) == seconds
    monkeypatch.setenv("QUORATE_TOKEN", "secret\n")
    monkeypatch.setenv("QUORATE_EXPECT_CLUSTER", "staging")
    with fake_node(200, {"roles": []}) as (address, requests), Client(address) as client:
        client.get_access()
    assert requests[0].headers["Authorization"] == "Bearer secret"
    assert requests[0].headers["Quorate-Cluster-Name"] == "staging"
    monkeypatch.setenv("QUORATE_TIMEOUT", "10")
    with pytest.raises(ValueError, match="QUORATE_TIMEOUT"):
        Client("localhost")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"endpoints": " , "}, "empty"),
        ({"endpoints": "ftp://a"}, "invalid endpoint"),
        ({"endpoints": "a:port"}, "invalid endpoint"),
        ({"endpoints": "http://a/prefix"}, "invalid endpoint"),
        ({"endpoints": "http://ann:secret@a"}, "password"),
        ({"endpoints": "ann:secret,1@a"}, "password"),
        ({"endpoints": "example.com", "token": "secret"}, "unencrypted"),
        ({"token": "a secret"}, "visible ASCII"),
        ({"expect_cluster": "a\nb"}, "invalid cluster name"),
        ({"certs": "missing"}, "cannot load"),
        ({"endpoints": "a b"}, "invalid endpoint"),
        ({"max_queued_calls": 0}, "positive"),
        ({"timeout": 0}, "positive"),
        ({"actor": "a\nb"}, "invalid actor"),
    ],
)
def test_invalid_settings_are_refused(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message) as raised:
        Client(**settings)
    assert "secret" not in str(raised.value)


def test_an_empty_id_is_refused(client: Client, queue: str) -> None:
    with pytest.raises(ValueError, match="empty"):
        client.get(queue, "")


def test_batches_and_transactions_take_typed_machines(client: Client, queue: str) -> None:
    class Text(TypedDict):
        text: str

    machine = quorate.Machine[str, str, Text, Text](queue)
    text: Text = {"text": "x"}
    with client.watch(machine) as watch:
        client.propose_all([{"machine": machine, "id": "a", "context": text}])
        id = next(change["id"] for change in watch if change["outcome"] == "created")
    client.propose(machine, id, "start")
    client.transact([{"machine": machine, "id": "a", "event": "finish", "data": text}])
    assert client.get(machine, "a")["state"] == "Done"


def test_invalid_arguments_are_refused(client: Client, queue: str) -> None:
    finish: Any = quorate.EventWithData("finish", {"text": "a"})
    with pytest.raises(TypeError, match="payload"):
        client.propose(queue, "1", finish, {"text": "b"})
    with pytest.raises(ValueError, match="key"):
        client.create(queue, key="a\nb")
    with pytest.raises(ValueError, match="JSON"):
        client.create(queue, context={"text": float("nan")})
    with pytest.raises(TypeError):
        client.propose_all(
            [{"machine": queue, "id": "a"}, {"machine": queue, "id": "b", "context": {"x": {1}}}]
        )
    assert client.count(queue)["total"] == 0


def test_certificates_are_verified_and_reloaded(tmp_path: Path) -> None:
    for args in ["init"], ["client", "stranger"]:
        subprocess.run([find_binary(), "cert", *args, "--dir", tmp_path], check=True)
    certs = tmp_path / "client-stranger"
    with Server(tls=True) as server, Client(server.endpoints, certs=certs) as client:
        assert server.certs
        impatient = client.with_options(timeout=0.2)
        with pytest.raises(quorate.UnavailableError):
            impatient.get_access()
        shutil.copy(server.certs / "ca.crt", certs)
        # The node refuses the certificate. Then the key does not match, and the old pair is kept.
        with pytest.raises(quorate.UnavailableError):
            impatient.get_access()
        shutil.copy(server.certs / "tls.crt", certs)
        with pytest.raises(quorate.UnavailableError):
            impatient.get_access()
        shutil.copy(server.certs / "tls.key", certs)
        assert client.get_access()["name"] == "dev"

        client.add_principal("dev", ["operator"])
        client.add_principal("ann", ["proposer"], token_sha256=hashlib.sha256(b"t").hexdigest())
        for name in "tls.crt", "tls.key":
            (certs / name).unlink()
        with pytest.raises(quorate.UnauthenticatedError):
            client.get_access()
        with Client(server.endpoints, certs=certs, token="t") as ann:
            ann.create("lifecycle", "a")
            # Only an operator may import.
            with pytest.raises(quorate.ForbiddenError):
                ann.create("lifecycle", state="Running")


def test_cancelling_a_tls_handshake_closes_the_connection() -> None:
    async def main(listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        async with AsyncClient(f"https://127.0.0.1:{listener.getsockname()[1]}") as client:
            call = asyncio.create_task(client.get_access())
            with (await loop.sock_accept(listener))[0] as node:
                await loop.sock_recv(node, 1)
                call.cancel()
                while await asyncio.wait_for(loop.sock_recv(node, 4096), TIMEOUT):
                    pass
            await asyncio.wait([call])

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        # The garbage collector would close it too, some time.
        gc.disable()
        try:
            asyncio.run(main(listener))
        finally:
            gc.enable()


def test_the_trace_context_of_the_calling_thread_is_passed_on() -> None:
    span = trace.NonRecordingSpan(trace.SpanContext(1, 2, False, trace.TraceFlags(1)))
    with fake_node(200, {"roles": []}) as (address, requests), Client(address) as client:
        with trace.use_span(span):
            client.get_access()
        client.get_access()
    parents = [request.headers["traceparent"] for request in requests]
    assert (parents[0], parents[-1]) == (f"00-{1:032}-{2:016}-01", None)


def test_many_tasks_share_a_few_connections(server: Server, queue: str) -> None:
    async def main() -> None:
        async with AsyncClient(server.endpoints, timeout=TIMEOUT) as client:
            calls = asyncio.gather(*(client.count(queue) for _ in range(200)))
            while not calls.done():
                assert len(client._transport.pool.receivers) <= 64
                await asyncio.wait([calls], timeout=0.005)
            assert [count["total"] for count in await calls] == [0] * 200

    asyncio.run(main())


def test_a_cancelled_watch_goes_on_without_a_gap(server: Server, queue: str) -> None:
    async def main() -> None:
        async with server.async_client() as client, await client.watch(queue) as watch:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(watch), 0.01)
            await client.create(queue, "a")
            assert (await anext(watch))["id"] == "a"

    asyncio.run(main())


def test_closing_ends_a_watch_in_another_thread(client: Client, queue: str) -> None:
    with ThreadPoolExecutor() as threads:
        with client.watch(queue) as watch:
            changes = threads.submit(list, watch)
            start = watch.position
            client.create(queue, "a")
            wait_until(lambda: watch.position != start)
        assert len(changes.result(TIMEOUT)) == 1
    client.close()
    with pytest.raises(RuntimeError):
        client.count(queue)


def test_closing_ends_a_call_in_another_thread() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        client = Client(f"127.0.0.1:{listener.getsockname()[1]}", timeout=TIMEOUT)
        call = threads.submit(client.get_access)
        with listener.accept()[0] as node:
            node.recv(1)
            client.close()
            with pytest.raises(RuntimeError, match="closed"):
                call.result(TIMEOUT)


@contextlib.contextmanager
def raw_node(serve: Callable[[socket.socket], object]) -> Iterator[str]:
    """Yields the address of an endpoint that passes each connection to `serve` and closes it."""

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    serve(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=accept)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def http_response(status: int, body: bytes) -> bytes:
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


def test_the_timeout_ends_a_response_that_trickles_in() -> None:
    def serve(connection: socket.socket) -> None:
        connection.recv(4096)
        body = b'{"roles": []}' + b" " * 1000
        connection.sendall(http_response(200, body)[:-1000])
        for _ in range(1000):
            time.sleep(0.02)
            connection.sendall(b" ")

    with raw_node(serve) as address, Client(address, timeout=0.2) as client:
        with pytest.raises(quorate.UnavailableError, match="timed out"):
            client.get_access()


def test_a_connection_is_reused_until_the_node_closes_it() -> None:
    closed = threading.Event()

    def serve(connection: socket.socket) -> None:
        for number in 1, 2:
            connection.recv(4096)
            connection.sendall(http_response(200, b'{"id": %d}' % number))
        connection.close()
        closed.set()

    with raw_node(serve) as address, Client(address, timeout=TIMEOUT) as client:
        # This write is not retried, so it would fail on a closed connection.
        assert [client.remove_member(9)["id"] for _ in range(2)] == [1, 2]
        assert closed.wait(TIMEOUT)
        assert client.remove_member(9)["id"] == 1


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (b"HTTP/1.1 103 X\r\n\r\n" + http_response(200, b'{"id":1}'), None),
        (b'HTTP/1.0 200 X\r\n\r\n{"id":1}', None),
        (http_response(200, b'{"id":1}') + http_response(200, b'{"id":2}'), None),
        (http_response(200, b'{"id":1} ')[:-1], "closed before the end"),
        (b'HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n8\r\n{"id":1}\r\n', "closed before"),
        (b"HTTP/1.1 200 X\r\nA: " + b"a" * 70_000, "too large"),
        (b"SSH-2.0\r\n", "invalid HTTP"),
    ],
    ids=["informational", "no length", "two", "cut", "cut chunks", "endless head", "not HTTP"],
)
def test_only_a_whole_response_is_accepted(response: bytes, error: str | None) -> None:
    def serve(connection: socket.socket) -> None:
        connection.recv(4096)
        connection.sendall(response)

    async def with_asyncio() -> Any:
        async with AsyncClient(address) as client:
            return await client.remove_member(9)

    with raw_node(serve) as address, Client(address) as client:
        calls: list[Callable[[], Any]] = [
            lambda: client.remove_member(9),
            lambda: asyncio.run(with_asyncio()),
        ]
        for call in calls:
            if error:
                with pytest.raises(quorate.UnavailableError, match=error):
                    call()
            else:
                assert call()["id"] == 1


def test_a_stream_that_exceeds_the_buffer_arrives_whole(tmp_path: Path) -> None:
    body = bytes(range(256)) * (32 << 10)

    def serve(connection: socket.socket) -> None:
        connection.recv(4096)
        connection.sendall(http_response(200, body))

    async def main() -> None:
        async with AsyncClient(address) as client:
            await client.backup(tmp_path / "backup")

    with raw_node(serve) as address:
        asyncio.run(main())
    assert (tmp_path / "backup").read_bytes() == body


def test_a_refusal_is_read_even_if_the_request_could_not_be_sent_in_full() -> None:
    def serve(connection: socket.socket) -> None:
        connection.recv(1)
        connection.sendall(http_response(413, b'{"code": "too_large", "applied": "no"}'))

    with raw_node(serve) as address, Client(address) as client:
        with pytest.raises(quorate.QuorateError, match="too_large"):
            client.apply("large", " " * (16 << 20))


def test_many_threads_share_a_client(client: Client, queue: str) -> None:
    def create_and_read(id: str) -> list[str]:
        return [client.create(queue, id)["id"], client.get(queue, id)["id"]]

    ids = [str(number) for number in range(100)]
    with ThreadPoolExecutor(16) as threads:
        assert list(threads.map(create_and_read, ids)) == [[id, id] for id in ids]


NO_THREADS = """
import sys, threading, quorate
del threading.Thread.start
client = quorate.Client(sys.argv[1])
queue = sys.argv[2]
watch = client.watch(queue)
client.create_and_wait(queue, "a", wait=0.05)
client.propose_and_wait(queue, "a", "start", states=["Running"])
print(next(watch)["id"])
"""


def test_calls_watches_and_lone_waits_start_no_thread(server: Server, queue: str) -> None:
    assert output("-c", NO_THREADS, server.endpoints, queue) == "a\n"


AFTER_MAIN = """
import atexit, sys, threading

def create(id):
    if id == "thread":
        threading.main_thread().join()
    import quorate
    with quorate.Client(sys.argv[1]) as client:
        print(client.create(sys.argv[2], id)["id"])

threading.Thread(target=create, args=["thread"]).start()
atexit.register(create, "atexit")
"""


def test_calls_work_after_the_main_thread_has_ended(server: Server, queue: str) -> None:
    # asyncio would need a new thread to resolve a name.
    endpoint = server.endpoints.replace("127.0.0.1", "localhost")
    assert "localhost" in endpoint
    assert output("-c", AFTER_MAIN, endpoint, queue) == "thread\natexit\n"


def test_a_blocking_client_works_within_an_event_loop(client: Client, queue: str) -> None:
    async def notebook_cell() -> int:
        return client.count(queue)["total"]

    assert asyncio.run(notebook_cell()) == 0


FORK = """
import gc, os, sys, quorate
client = quorate.Client(sys.argv[1])
queue = sys.argv[2]
watch = client.watch(queue)
client.create(queue, "before")
if (child := os.fork()) == 0:
    client.create(queue, "child")
    watch.close()
    client.close()
    gc.collect()
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
client.create(queue, "after")
print(*(next(watch)["id"] for _ in range(3)))
"""


def test_a_client_works_on_both_sides_of_a_fork(server: Server, queue: str) -> None:
    assert output("-c", FORK, server.endpoints, queue) == "before child after\n"


PROCESSES = """
import multiprocessing, os, sys, quorate

connected = set()
sys.addaudithook(lambda event, _: event == "socket.connect" and connected.add(os.getpid()))
client = quorate.Client(sys.argv[1])
client.get_access()

def create():
    # A key or a random id that another child has used would be rejected.
    client.create(sys.argv[2], str(os.getpid()))
    client.create(sys.argv[2])
    assert os.getpid() in connected

if __name__ == "__main__":
    children = [multiprocessing.get_context(sys.argv[3]).Process(target=create) for _ in range(2)]
    for child in children:
        child.start()
    for child in children:
        child.join()
    connected.clear()
    print([child.exitcode for child in children], client.count(sys.argv[2])["total"], connected)
"""


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_each_process_has_its_own_connections_and_keys(
    server: Server, queue: str, method: str, tmp_path: Path
) -> None:
    script = tmp_path / "processes.py"
    script.write_text(PROCESSES)
    # The parent's connection is still open at the end.
    assert output(script, server.endpoints, queue, method) == "[0, 0] 4 set()\n"


CTRL_C = """
import signal, sys, quorate
signal.signal(signal.SIGINT, signal.default_int_handler)
client = quorate.Client(sys.argv[1])
queue = sys.argv[2]
watch = client.watch(queue)
try:
    print("waiting")
    next(watch)
except KeyboardInterrupt:
    client.create(queue, "a")
    print(next(watch)["id"])
"""


def test_ctrl_c_interrupts_a_call_and_leaves_the_client_usable(server: Server, queue: str) -> None:
    with python("-c", CTRL_C, server.endpoints, queue) as child:
        assert read_line(child) == "waiting"
        child.send_signal(signal.SIGINT)
        assert (read_line(child), child.wait()) == ("a", 0)


def test_a_transaction_that_completes_a_task_waits_for_its_instance() -> None:
    body = {"outcome": "rejected", "step": 0, "code": "machine_suspended", "detail": ""}
    step: quorate.types.Mutation = {"machine": "m", "complete": {"lease": "l"}}
    with (
        fake_node(409, body) as (address, requests),
        Client(address) as client,
        ThreadPoolExecutor(1) as threads,
    ):
        call = threads.submit(client.transact, [step], key="mine")
        wait_until(lambda: len(requests) >= 2)
        body["code"] = "lease_lost"
        assert isinstance(call.exception(), quorate.LeaseLostError)
