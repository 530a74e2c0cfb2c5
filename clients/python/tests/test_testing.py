"""The server for tests."""

from pathlib import Path

import pytest
from support import accepts_connections, python, read_line, wait_until

from quorate.testing import Server

PARENT = """
import signal
from quorate.testing import Server
server = Server(tls=True)
print(server.endpoints, server.certs)
signal.pause()
"""


def test_the_server_and_its_data_go_away_with_a_killed_parent() -> None:
    with python("-c", PARENT) as parent:
        endpoint, certs = read_line(parent).split(" ", 1)
        assert accepts_connections(endpoint)
        assert Path(certs).exists()
    wait_until(lambda: not accepts_connections(endpoint) and not Path(certs).exists())


def test_a_server_that_does_not_start_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(RuntimeError, match="--nodes"):
        Server(nodes=99)
    monkeypatch.setenv("QUORATE_BIN", "missing")
    with pytest.raises(FileNotFoundError, match="QUORATE_BIN"):
        Server()
