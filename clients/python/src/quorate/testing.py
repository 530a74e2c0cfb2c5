"""A throw-away server for tests. The pytest fixtures in `quorate.pytest_plugin` use it."""

import contextlib
import importlib.metadata
import os
import shutil
import subprocess
import sys
import tempfile
from datetime import datetime, timedelta, timezone
from pathlib import Path
from time import monotonic

from typing_extensions import Self

from . import AsyncClient, Client

__all__ = ["Clock", "Server", "find_binary"]
from ._transport.request import in_utc

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_MILLISECOND = timedelta(milliseconds=1)

# Runs the server until a byte or the end arrives on stdin, so that it ends even if the tests are
# killed. It closes its copy of stdout, so that the tests notice a server that fails to start.
_SUPERVISOR = """
import os, shutil, subprocess, sys
try:
    with subprocess.Popen(sys.argv[2:], stdin=subprocess.DEVNULL) as server:
        os.close(1)
        os.read(0, 1)
        server.terminate()
finally:
    shutil.rmtree(sys.argv[1], ignore_errors=True)
"""


def find_binary() -> str:
    """The program `quorate`: from QUORATE_BIN, the package `quorate-server`, or PATH.

    Raises:
        FileNotFoundError: There is none.
    """
    name = os.environ.get("QUORATE_BIN")
    if not name:
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            files = importlib.metadata.files("quorate-server") or ()
            name = next((str(file.locate()) for file in files if file.name == "quorate"), None)
    if found := shutil.which(name or "quorate"):
        return os.path.abspath(found)
    raise FileNotFoundError(
        f"cannot find the program {name or 'quorate'}: "
        "set QUORATE_BIN, install the package quorate-server, or add it to PATH"
    )


class Clock:
    """The clock of `Server(test_clock=...)`, or of `quorate dev --test-clock`.

    It is frozen until it is advanced. Leases and the `timeout` of tasks stay on real time.

        with Server(test_clock=True) as server, server.client() as client:
            Clock(client).advance(timedelta(days=30))

    The methods block. If handlers run on the test's event loop, use `asyncio.to_thread`. On a
    server without a test clock, they raise a `QuorateError` with the code `refused`.
    """

    def __init__(self, client: Client) -> None:
        self._client = client

    def now(self) -> datetime:
        """The time that machines see, in UTC."""
        status = self._client._call("GET", "/v1/test-clock")
        return _EPOCH + timedelta(milliseconds=status["time_ms"])

    def advance(
        self, duration: timedelta | float, *, wait_for_tasks: bool = True, timeout: float = 60
    ) -> None:
        """Moves the clock forward by a `timedelta` or a number of seconds, as `advance_to` does."""
        if not isinstance(duration, timedelta):
            duration = timedelta(seconds=duration)
        self.advance_to(self.now() + duration, wait_for_tasks=wait_for_tasks, timeout=timeout)

    def advance_to(
        self, time: datetime, *, wait_for_tasks: bool = True, timeout: float = 60
    ) -> None:
        """Moves the clock forward to `time`, rounded down to milliseconds.

        Each timer on the way fires at its own time, and workers finish what is due before the
        clock moves on and the call returns.

        Args:
            time: The time to reach, with a time zone.
            wait_for_tasks: Whether the clock stops while a task is running or could start. Turn
                that off to test a handler that is slow, or a worker that is missing.
            timeout: The real-time limit in seconds for the work that is due at any one instant.

        Raises:
            TimeoutError: Some work blocks the clock. The message names it.
            ValueError: `time` has no time zone.
            QuorateError: Fails with `invalid_argument` if `time` is in the past.
        """
        to_ms = (in_utc(time) - _EPOCH) // _MILLISECOND
        body = {"to_ms": to_ms, "wait_for_tasks": wait_for_tasks}
        last_ms = None
        moved = monotonic()
        while True:
            status = self._client._call("POST", "/v1/test-clock/advance", body=body)
            work = status.get("waiting_for")
            if not work and status["time_ms"] >= to_ms:
                return
            if status["time_ms"] != last_ms:
                last_ms = status["time_ms"]
                moved = monotonic()
            elif work and monotonic() - moved >= timeout:
                raise TimeoutError(f"at {self.now()}, the test clock is still waiting for {work}")


class Server:
    """Starts a cluster on free ports, and returns once it has a leader.

    It stops, and its data is deleted, on `stop` or when this process ends in any way:

        with Server() as server, server.client() as client:
            client.create("lifecycle", "1")

    Args:
        nodes: The number of nodes.
        tls: Whether to use TLS with client certificates.
        test_clock: Gives it a `Clock` that starts at this time, or with `True` at the present.

    Raises:
        FileNotFoundError: `find_binary` finds no server.
        RuntimeError: The server does not start.
    """

    def __init__(
        self, nodes: int = 1, *, tls: bool = False, test_clock: datetime | bool = False
    ) -> None:
        command = [find_binary(), "dev", "--api-port=0", "--quiet", f"--nodes={nodes}"]
        if test_clock:
            start = "now" if test_clock is True else in_utc(test_clock).isoformat()
            command.append(f"--test-clock={start}")
        directory = Path(tempfile.mkdtemp(prefix="quorate-"))
        command += [f"--data-dir={directory / 'data'}", *(["--tls"] if tls else [])]
        log = directory / "log"
        with log.open("wb") as stderr:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _SUPERVISOR, directory, *command],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                # A signal to the process group of the tests must not skip the cleanup.
                start_new_session=True,
            )
        try:
            assert self._process.stdout
            name, _, endpoints = self._process.stdout.readline().decode().strip().partition("=")
            if name != "QUORATE_ENDPOINTS":
                output = log.read_text(errors="replace") if log.exists() else ""
                raise RuntimeError(f"{command[0]} did not start: {output}")
        except BaseException:
            self.stop()
            raise
        #: The addresses of the nodes, as for QUORATE_ENDPOINTS.
        self.endpoints: str = endpoints
        #: With `tls`, the directory with an operator's certificates, as for QUORATE_CERTS.
        self.certs: Path | None = directory / "data/certs/client-dev" if tls else None

    def client(self) -> Client:
        """A new client for this server. It ignores the environment."""
        return Client(
            self.endpoints, token="", certs=self.certs or "", expect_cluster="", timeout=30
        )

    def async_client(self) -> AsyncClient:
        """A new asyncio client for this server. It ignores the environment."""
        return AsyncClient(
            self.endpoints, token="", certs=self.certs or "", expect_cluster="", timeout=30
        )

    def stop(self) -> None:
        """Stops the server, and deletes its data."""
        if self._process.returncode is None:
            self._process.communicate(b"\n")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
