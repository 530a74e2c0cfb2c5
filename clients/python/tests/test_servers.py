"""The clients under application servers, which fork, patch sockets and replace the event loop."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from support import JOBS, ROOT, TIMEOUT, output, wait_until

from quorate.testing import Server

pytestmark = pytest.mark.interop

GUNICORN = "gunicorn django_site:wsgi --bind fd://{fd} --no-control-socket"
UWSGI = "pyuwsgi --module django_site:wsgi --http-socket fd://{fd} --master --need-app"
#: Each can serve two requests at a time.
SERVERS = {
    "gunicorn-sync-preload": f"{GUNICORN} --workers 2 --preload",
    "gunicorn-gthread": f"{GUNICORN} --threads 2",
    "gunicorn-gevent": f"{GUNICORN} --worker-class gevent",
    # gevent patches the standard library only after the client has been imported and used.
    "gunicorn-gevent-preload": f"{GUNICORN} --worker-class gevent --preload",
    # uWSGI forks in C, without running Python's fork hooks.
    "uwsgi-processes": f"{UWSGI} --processes 2",
    "uwsgi-threads": f"{UWSGI} --threads 2",
    "uvicorn": "uvicorn django_site:asgi --fd {fd} --lifespan off",
}


@pytest.fixture(scope="module")
def tls_server() -> Iterator[Server]:
    with Server(tls=True) as server:
        yield server


@contextlib.contextmanager
def running(
    command: str, server: Server, fds: Sequence[int] = (), **variables: str
) -> Iterator["subprocess.Popen[bytes]"]:
    """Runs a program of this environment in `apps`, and kills all of its processes at the end."""
    program, *args = command.split()
    environment = {
        **os.environ,
        "QUORATE_ENDPOINTS": server.endpoints,
        "QUORATE_CERTS": str(server.certs or ""),
        "QUORATE_TIMEOUT": f"{TIMEOUT}s",
        **variables,
    }
    with subprocess.Popen(
        [Path(sys.executable).with_name(program), *args],
        cwd=ROOT / "tests/apps",
        env=environment,
        pass_fds=fds,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("name", SERVERS)
def test_a_django_site_uses_the_client_and_its_database(tls_server: Server, name: str) -> None:
    first = uuid.uuid4().hex
    second = uuid.uuid4().hex
    with tls_server.client() as client:
        client.propose_all({"machine": "lifecycle", "id": id} for id in (first, second))

        def meet(me: str, other: str) -> Any:
            with contextlib.closing(HTTPConnection("127.0.0.1", port, TIMEOUT)) as site:
                site.request("GET", f"/meet/{me}/{other}")
                response = site.getresponse()
                assert response.status == 200
                return json.load(response)

        with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
            port = listener.getsockname()[1]
            fd = listener.fileno()
            with running(SERVERS[name].format(fd=fd), tls_server, [fd]):
                # Now requests fail immediately if the server does not start.
                listener.close()
                waiting = threads.submit(meet, first, second)
                wait_until(
                    lambda: waiting.done() or client.get("lifecycle", first)["state"] == "Running"
                )
                responses = [meet(second, first), waiting.result()]
    assert all(response["own_connection"] for response in responses)
    # The ids come from the same source as the idempotency keys.
    assert responses[0]["created"] != responses[1]["created"]


@contextlib.contextmanager
def silent_ipv6_port() -> Iterator[int]:
    """A port that ignores connection attempts, because its accept queue is full."""
    with socket.create_server(("::1", 0), family=socket.AF_INET6, backlog=0) as listener:
        port = listener.getsockname()[1]
        with socket.create_connection(("::1", port)):
            yield port


@pytest.mark.parametrize("tls", [False, True])
def test_the_async_client_works_under_uvicorn_with_its_default_loop(tls: bool) -> None:
    with (
        Server(tls=tls) as server,
        server.client() as client,
        silent_ipv6_port() as silent_port,
        socket.create_server(("127.0.0.1", 0)) as listener,
        contextlib.closing(HTTPConnection("127.0.0.1", listener.getsockname()[1], TIMEOUT)) as site,
    ):
        client.apply("jobs", JOBS.replace("NAME", "jobs"))
        fd = listener.fileno()
        with running(
            f"uvicorn async_site:app --fd {fd}",
            server,
            [fd],
            MACHINE="jobs",
            SILENT_PORT=str(silent_port),
            QUORATE_ENDPOINTS=server.endpoints.replace("127.0.0.1", "localhost"),
        ):
            listener.close()
            site.request("GET", "/")
            assert json.load(site.getresponse()) == {"loop": "uvloop", "states": ["Done"] * 20}


def test_the_processes_of_a_celery_worker_use_the_client(server: Server, queue: str) -> None:
    command = "celery --app celery_tasks worker --pool prefork --concurrency 2"
    with server.client() as client, running(command, server, MACHINE=queue) as celery:
        wait_until(lambda: celery.poll() is not None or client.count(queue)["total"] == 4)
        assert celery.poll() is None


GREENLETS = """
from gevent import monkey
monkey.patch_all()
import gevent, resource, sys, quorate

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
client = quorate.Client(sys.argv[1], timeout=120)
queue = sys.argv[2]
client.create(queue, "a")
waits = [gevent.spawn(client.wait, queue, "a", states=["Running"]) for _ in range(10_000)]
# The first one has been reading a response itself.
gevent.spawn(client.wait, queue, "a", wait=0).get()
waits.pop(0).kill()
client.propose(queue, "a", "start")
print({wait.get()["outcome"] for wait in waits})
"""


def test_ten_thousand_greenlets_wait_on_a_few_connections(server: Server, queue: str) -> None:
    assert output("-c", GREENLETS, server.endpoints, queue) == "{'reached'}\n"
