"""A throw-away server for tests. The pytest fixtures in `quorate.pytest_plugin` use it."""

import contextlib
import importlib.metadata
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from typing_extensions import Self

from . import AsyncClient, Client

__all__ = ["Server", "find_binary"]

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


class Server:
    """Starts a cluster on free ports, and returns once it has a leader.

    It stops, and its data is deleted, on `stop` or when this process ends in any way:

        with Server() as server, server.client() as client:
            client.create("lifecycle", "1")

    Args:
        nodes: The number of nodes.
        tls: Whether to use TLS with client certificates.

    Raises:
        FileNotFoundError: `find_binary` finds no server.
        RuntimeError: The server does not start.
    """

    def __init__(self, nodes: int = 1, *, tls: bool = False) -> None:
        command = [find_binary(), "dev", "--api-port=0", "--quiet", f"--nodes={nodes}"]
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
        return Client(self.endpoints, token="", certs=self.certs or "", timeout=30)

    def async_client(self) -> AsyncClient:
        """A new asyncio client for this server. It ignores the environment."""
        return AsyncClient(self.endpoints, token="", certs=self.certs or "", timeout=30)

    def stop(self) -> None:
        """Stops the server, and deletes its data."""
        if self._process.returncode is None:
            self._process.communicate(b"\n")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
