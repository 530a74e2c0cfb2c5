import itertools
from collections.abc import Iterator

import pytest
from support import JOBS, QUEUE, TIMEOUT

import quorate
from quorate.testing import Server

_numbers = itertools.count()


@pytest.fixture(scope="session")
def server() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def client(server: Server) -> Iterator[quorate.Client]:
    with server.client() as client:
        yield client.with_options(timeout=TIMEOUT)


@pytest.fixture
def queue(client: quorate.Client) -> str:
    """The name of a machine that no other test uses."""
    name = f"queue{next(_numbers)}"
    client.apply(name, QUEUE.replace("NAME", name))
    return name


@pytest.fixture
def jobs(client: quorate.Client) -> str:
    """The name of a machine with the task `work`, which no other test uses."""
    name = f"jobs{next(_numbers)}"
    client.apply(name, JOBS.replace("NAME", name))
    return name


@pytest.fixture(params=["blocking", "asyncio"])
def owner(request: pytest.FixtureRequest, server: Server) -> quorate.Client | quorate.AsyncClient:
    """Each kind of client, to create a worker with."""
    return server.client() if request.param == "blocking" else server.async_client()


@pytest.fixture
def environment(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", server.endpoints)
