import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from support import Shop, eventually


@pytest.fixture
def new_shop(tmp_path: Path) -> Iterator[Shop]:
    """An unchanged copy of the shop, which is not started yet."""
    with Shop(tmp_path) as shop:
        yield shop


@pytest.fixture
def database_url(tmp_path: Path) -> Iterator[str]:
    """An empty PostgreSQL server."""
    # PostgreSQL refuses to run as root. In a user namespace, it has another id.
    user = ["unshare", "--map-user=1000", "--map-group=1000"] if os.geteuid() == 0 else []
    data = tmp_path / "postgres"
    options = ["--username=postgres", "--auth=trust", "--no-locale", "--encoding=UTF8", "--no-sync"]
    subprocess.run([*user, "initdb", *options, data], check=True)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = str(listener.getsockname()[1])
    url = f"postgres://postgres@127.0.0.1:{port}/postgres"

    def accepts_connections() -> bool:
        try:
            psycopg.connect(url).close()
        except psycopg.OperationalError:
            return False
        return True

    command = [*user, "postgres", "-D", str(data), "-h", "127.0.0.1", "-p", port, "-k", ""]
    with subprocess.Popen(command) as server:
        try:
            eventually(accepts_connections, True)
            yield url
        finally:
            # Unlike SIGTERM, SIGINT does not wait for the clients to disconnect.
            server.send_signal(signal.SIGINT)
