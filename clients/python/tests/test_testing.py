"""The server for tests."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from support import TIMEOUT, accepts_connections, python, read_line, wait_until

from quorate import Client, Task
from quorate.testing import Clock, Server

PARENT = """
import signal
from quorate.testing import Server
server = Server(tls=True)
print(server.endpoints, server.certs)
signal.pause()
"""

SLOW = """
format = 1
machine = "slow"
version = 1
initial = "Working"
tasks.work.retry.attempts = 1
states.Working.invoke = { task = "work", onDone = "Done" }
states.Done.type = "final"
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


def test_a_handler_holds_up_the_clock_or_keeps_its_lease_while_a_year_passes(
    quorate_client: Client, quorate_clock: Clock
) -> None:
    start = quorate_clock.now()
    quorate_client.apply("slow", SLOW)
    quorate_client.create("slow", "1")
    worker = quorate_client.worker("slow")
    meeting = threading.Barrier(2, timeout=TIMEOUT)

    @worker.task
    def work(_: Task) -> None:
        meeting.wait()
        meeting.wait()

    with ThreadPoolExecutor() as threads:
        threads.submit(worker.run)
        try:
            meeting.wait()
            with pytest.raises(TimeoutError, match="finish the task `work` of `slow`"):
                quorate_clock.advance(1, timeout=0)
            quorate_clock.advance(timedelta(days=365), wait_for_tasks=False)
            meeting.wait()
            quorate_clock.advance(0)
        finally:
            worker.stop()
    assert quorate_client.get("slow", "1")["state"] == "Done"
    assert quorate_clock.now() == start + timedelta(days=365)
    with pytest.raises(ValueError, match="no time zone"):
        quorate_clock.advance_to(datetime(2100, 1, 1))
    with pytest.raises(TypeError, match="expected a datetime"):
        quorate_clock.advance_to(start.date())  # type: ignore[arg-type]
