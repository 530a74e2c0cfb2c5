"""Fixtures, which pytest loads when this package is installed."""

from collections.abc import Iterator

import pytest

from . import Client
from .testing import Server


@pytest.fixture
def quorate_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """An empty one-node cluster. During the test, `Client()` and subprocesses connect to it."""
    with Server() as server:
        monkeypatch.setenv("QUORATE_ENDPOINTS", server.endpoints)
        for name in ("QUORATE_TOKEN", "QUORATE_CERTS"):
            monkeypatch.delenv(name, raising=False)
        yield server


@pytest.fixture
def quorate_client(quorate_server: Server) -> Iterator[Client]:
    """A blocking client for `quorate_server`."""
    with quorate_server.client() as client:
        yield client
