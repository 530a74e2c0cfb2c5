"""Processes that a test can kill. The nodes of `quorate.testing.Server` share one process."""

import os
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

from quorate.testing import find_binary

EXAMPLE = Path(__file__).parents[1]
#: Generous, because the host may be overloaded.
TIMEOUT = 120


def environment(**variables: str) -> dict[str, str]:
    """Omits the variables that could point to the developer's own cluster."""
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("QUORATE_")}
    return inherited | {"PYTHONPATH": str(EXAMPLE)} | variables


class Process:
    """Runs a command until `stack` is closed."""

    def __init__(self, stack: ExitStack, *command: str | Path, **variables: str) -> None:
        self._command = command
        self._environment = environment(**variables)
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        self._child = subprocess.Popen(self._command, cwd=EXAMPLE, env=self._environment)

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()


def start_cluster(stack: ExitStack, directory: Path) -> tuple[str, dict[int, Process]]:
    """Returns the endpoints of three nodes, and their processes by id."""
    peers = {id: _reserve_address(stack) for id in (1, 2, 3)}
    apis = {id: _reserve_address(stack) for id in peers}
    members = ",".join(f"{id}={peers[id]}/{apis[id]}" for id in peers)
    command = [find_binary(), "server", "--log-level=error", f"--set=cluster.members={members}"]
    command.append("--set=storage.reserved_space=0")
    nodes = {
        id: Process(stack, *command, f"--id={id}", f"--data-dir={directory / str(id)}")
        for id in peers
    }
    endpoints = ",".join(apis.values())
    init = [find_binary(), "cluster", "init", f"--timeout={TIMEOUT}s"]
    subprocess.run(init, env=environment(QUORATE_ENDPOINTS=endpoints), check=True)
    return endpoints, nodes


def _reserve_address(stack: ExitStack) -> str:
    # Linux lets a node listen beside this socket, and keeps the port for it while it is down.
    reservation = stack.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reservation.getsockname()[1]}"
