"""Fixtures, which pytest loads when this package is installed."""

from collections.abc import Iterator
from datetime import datetime

import pytest

from . import Client
from .testing import Clock, Server


def pytest_configure(config: pytest.Config) -> None:
    """Registers the marker."""
    marker = "quorate_clock(start): give quorate_server a test clock that starts at this datetime"
    config.addinivalue_line("markers", marker)


def _test_clock(request: pytest.FixtureRequest) -> datetime | bool:
    def start_of(start: datetime | bool = True) -> datetime | bool:
        return start

    if marker := request.node.get_closest_marker("quorate_clock"):
        return start_of(*marker.args, **marker.kwargs)
    return "quorate_clock" in request.fixturenames


@pytest.fixture
def quorate_server(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Server]:
    """An empty one-node cluster. During the test, `Client()` and subprocesses connect to it."""
    with Server(test_clock=_test_clock(request)) as server:
        monkeypatch.setenv("QUORATE_ENDPOINTS", server.endpoints)
        for name in ("QUORATE_TOKEN", "QUORATE_CERTS", "QUORATE_EXPECT_CLUSTER", "QUORATE_CONTEXT"):
            monkeypatch.delenv(name, raising=False)
        yield server


@pytest.fixture
def quorate_client(quorate_server: Server) -> Iterator[Client]:
    """A blocking client for `quorate_server`."""
    with quorate_server.client() as client:
        yield client


@pytest.fixture
def quorate_clock(quorate_client: Client) -> Clock:
    """Gives `quorate_server` a clock that is frozen until the test advances it.

    It starts at the present, or at the time in `@pytest.mark.quorate_clock(start)`.
    """
    return Clock(quorate_client)
