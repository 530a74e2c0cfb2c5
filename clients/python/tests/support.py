import asyncio
import contextlib
import contextvars
import json
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import quorate

ROOT = Path(__file__).resolve().parent.parent
#: Generous, because the host may be overloaded.
TIMEOUT = 120

QUEUE = """
format = 1
machine = "NAME"
version = 1
initial = "Queued"
context.text = { type = "string", default = "" }
streams.log.items = "int"
events.finish.payload.text = { type = "string", default = "" }
[states.Queued]
on.start = "Running"
[states.Running]
timeout = "10m"
onTimeout = "Queued"
on.finish = { target = "Done", assign.text = "event.text" }
on.fail = "Failed"
on.release = "Queued"
[states.Done]
type = "final"
[states.Failed]
type = "final"
"""

JOBS = """
format = 1
machine = "NAME"
version = 1
initial = "Pending"
[tasks.work]
output.text = { type = "string", default = "" }
retry.attempts = 1
lease = "10m"
timeout = "10m"
[states]
Pending = { invoke = { task = "work", onDone = "Done", onError = "Failed" }, on.cancel = "Failed" }
Done.type = "final"
Failed.type = "final"
"""


@contextlib.contextmanager
def running(worker: quorate.Worker | quorate.AsyncWorker) -> Iterator[None]:
    """Runs a worker in another thread, and then stops it."""

    def run() -> None:
        if isinstance(worker, quorate.Worker):
            worker.run()
        else:
            asyncio.run(worker.run())

    with ThreadPoolExecutor() as threads:
        ended = threads.submit(contextvars.copy_context().run, run)
        try:
            yield
        finally:
            worker.stop()
            ended.result(TIMEOUT)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def accepts_connections(endpoint: str) -> bool:
    host, _, port = endpoint.rpartition("/")[2].rpartition(":")
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port))) == 0


@contextlib.contextmanager
def python(*args: str | Path) -> Iterator["subprocess.Popen[str]"]:
    """Runs a Python process, and kills it if it takes too long or the test fails."""
    with subprocess.Popen(
        [sys.executable, "-u", *args], stdout=subprocess.PIPE, text=True
    ) as child:
        timer = threading.Timer(TIMEOUT, child.kill)
        timer.start()
        try:
            yield child
        finally:
            timer.cancel()
            child.kill()


def read_line(child: "subprocess.Popen[str]") -> str:
    assert child.stdout
    return child.stdout.readline().strip()


def output(*args: str | Path) -> str:
    with python(*args) as child:
        text = child.communicate()[0]
    assert child.returncode == 0, text
    return text


@contextlib.contextmanager
def fake_node(
    status: int, body: object, length: int | None = None
) -> Iterator[tuple[str, list[BaseHTTPRequestHandler]]]:
    """Yields the address of an endpoint with a fixed response, and the requests that it gets."""
    requests: list[BaseHTTPRequestHandler] = []

    class Handler(BaseHTTPRequestHandler):
        def respond(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            requests.append(self)
            self.send_response(status)
            if length:
                self.send_header("Content-Length", str(length))
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        do_GET = do_POST = do_DELETE = respond  # noqa: N815

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as node:
        threading.Thread(target=node.serve_forever, args=(0.01,)).start()
        try:
            yield f"127.0.0.1:{node.server_port}", requests
        finally:
            node.shutdown()
