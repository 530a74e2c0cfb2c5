"""The command `shop`, which runs everything on your machine: a cluster, the API and the workers.

This file is only for development. In production, you apply the definitions when you deploy, and run
`uvicorn shop.api:app` and the workers as services of their own.
"""

import argparse
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

import quorate
import uvicorn

ROOT = Path(__file__).parents[2]
DATA = ROOT / "data"
# A child comes before the machine that invokes it.
DEFINITIONS = [ROOT / "machines/parcel.toml", ROOT / "machines/checkout.toml"]


def main() -> None:
    parser = argparse.ArgumentParser(description="Run the example shop.")
    parser.add_argument("--port", type=int, default=8000, help="the shop's port (default: 8000)")
    parser.add_argument(
        "--cluster-port", type=int, default=7480, help="the cluster's port (default: 7480)"
    )
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with suppress(KeyboardInterrupt), ExitStack() as stack:
            start(stack, args.port, args.cluster_port)
    except quorate.QuorateError as error:
        sys.exit(f"error: {error}")


def start(stack: ExitStack, port: int, cluster_port: int) -> None:
    # The CLI checks the files against each other, and points at the line of each mistake.
    run("quorate", "check", *DEFINITIONS)
    try:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", port)))
    except OSError as error:
        sys.exit(f"error: cannot use port {port}: {error.strerror}\nhint: pass another --port")

    DATA.mkdir(exist_ok=True)
    endpoints, console = find_cluster(cluster_port) or start_cluster(stack, cluster_port)
    os.environ["QUORATE_ENDPOINTS"] = endpoints
    with quorate.Client() as client:
        # Order ids are unique only within a cluster, so each cluster gets a ledger of its own.
        os.environ["SHOP_LEDGER"] = str(DATA / f"ledger-{client.get_cluster()['cluster']}.db")
        versions = [f"{path.stem} version {apply(client, path)}" for path in DEFINITIONS]
    if os.environ.get("DATABASE_URL"):
        print("DATABASE_URL is set, so orders go through PostgreSQL.")
        run("quorate-postgres", "init")
        stack.enter_context(background("quorate-postgres", "run", "--machine=checkout"))

    banner = (
        f"Shop:     http://127.0.0.1:{listener.getsockname()[1]}\n"
        f"Console:  {console}\n"
        f"Cluster:  {endpoints}\n"
        f"Machines: {', '.join(versions)}\n"
        f"Process:  {os.getpid()} (press Ctrl-C to stop)"
    )
    serve(listener, banner)


def find_cluster(port: int) -> tuple[str, str] | None:
    """Returns the endpoints and the console of a cluster that is already running."""
    configured = os.environ.get("QUORATE_ENDPOINTS")
    endpoints = configured or f"http://127.0.0.1:{port}"
    if not configured:
        try:
            socket.create_connection(("127.0.0.1", port)).close()
        except OSError:
            return None
    try:
        with quorate.Client(endpoints, timeout=5) as client:
            client.get_cluster()
    except quorate.QuorateError as error:
        hint = "start it, or unset QUORATE_ENDPOINTS" if configured else "pass a --cluster-port"
        sys.exit(f"error: no Quorate cluster answers at {endpoints}: {error.detail}\nhint: {hint}")
    node = endpoints.split(",")[0].rstrip("/")
    return endpoints, f"{node if '://' in node else f'http://{node}'}/ui/"


def start_cluster(stack: ExitStack, port: int) -> tuple[str, str]:
    """Starts one node, which keeps its data between runs. Returns its endpoint and its console."""
    options = ["--nodes=1", f"--api-port={port}", f"--data-dir={DATA / 'cluster'}"]
    output = stack.enter_context(background("quorate", "dev", "--output=jsonl", *options))
    line = output.readline()
    if not line:
        sys.exit("error: the cluster did not start\nhint: if a port is taken, pass --cluster-port")
    [node] = json.loads(line)
    return node["api"], node["console"]


def apply(client: quorate.Client, path: Path) -> int:
    """Applies a definition, and returns its version.

    Versions are immutable, so an edited file becomes the next version, whatever number it has.
    Orders that are under way are not migrated: they finish with the steps they started with.
    """
    definition = tomllib.loads(path.read_text())
    machine = definition["machine"]
    with suppress(quorate.NotFoundError):
        definition["version"] = max(definition["version"], client.get_machine(machine)["version"])
    try:
        return client.apply(machine, definition)["version"]
    except quorate.ConflictError:
        definition["version"] += 1
        return client.apply(machine, definition)["version"]


def serve(listener: socket.socket, banner: str) -> None:
    """Runs the API and the workers until Ctrl-C, or until one of them fails."""
    # These modules read the environment when they are loaded.
    from . import api, workers

    for machine in ("checkout", "parcel"):
        for queue in workers.client.list_task_queues(machine)["queues"]:
            if not hasattr(workers, queue["task"]):
                print(f"warning: workers.py has no handler for the task {queue['task']!r}")

    server = uvicorn.Server(uvicorn.Config(api.app, log_level="warning"))

    def work() -> None:
        try:
            workers.checkout.run()
        finally:
            server.should_exit = True

    with ThreadPoolExecutor() as pool:
        working = pool.submit(work)
        try:
            print(banner, flush=True)
            server.run([listener])
        finally:
            workers.checkout.stop()
    working.result()


def run(program: str, *arguments: str | Path) -> None:
    """Runs a program that reports its own errors, and exits if it fails."""
    if not shutil.which(program):
        sys.exit(f"error: `{program}` is not in PATH\nhint: see docs/guides/installation.md")
    if code := subprocess.call([program, *arguments], stdout=subprocess.DEVNULL):
        sys.exit(code)


@contextmanager
def background(*command: str) -> Iterator[IO[bytes]]:
    """Runs a program until the block ends, and yields its output."""
    # The shell stops the program when our end of its stdin closes, which happens even on `kill -9`.
    # In a session of its own, the program does not see Ctrl-C, so it outlasts the workers.
    script = '"$@" & exec >&-; read _; kill $! 2>/dev/null; wait'
    with subprocess.Popen(
        ["sh", "-c", script, "sh", *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as process:
        assert process.stdout
        try:
            yield process.stdout
        finally:
            process.communicate()
