"""Runs a copy of the shop as in production, where each part is deployed on its own."""

import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx
from quorate.testing import Server

from support import TIMEOUT_SECONDS, Shop


class Production:
    def __init__(self, shop: Shop, stack: ExitStack) -> None:
        self.endpoints = stack.enter_context(Server()).endpoints
        self._directory = shop.directory
        self._stack = stack
        self._env = shop.env | {
            "QUORATE_ENDPOINTS": self.endpoints,
            "QUORATE_TIMEOUT": f"{TIMEOUT_SECONDS}s",
            "SHOP_LATENCY": "0.01",
            # Within another repository, `git apply` would skip all files.
            "GIT_CEILING_DIRECTORIES": str(shop.root),
        }
        self._http = shop.http
        self._worker: subprocess.Popen[bytes] | None = None
        # An old worker must outlast the held calls, or each would wait for its lease to end.
        path = shop.directory / "src/shop/workers.py"
        path.write_text(path.read_text().replace("stop_timeout=3", "stop_timeout=600"))

    def run(self, *command: str | Path) -> None:
        subprocess.run(command, cwd=self._directory, env=self._env, check=True)

    def deploy_definitions(self) -> None:
        self.run("quorate", "apply", "machines/checkout.toml", "machines/parcel.toml")

    def deploy_workers(self) -> None:
        """Starts a new worker, and then asks the old one to stop."""
        old = self._worker
        self._worker = self._start("tests/held_worker.py")
        assert self._worker.stdout
        assert self._worker.stdout.readline() == b"ready\n"
        if old:
            assert old.poll() is None, "the worker has exited by itself"
            old.terminate()

    def deploy_api(self) -> None:
        """Starts a new API, and sends all requests there once it responds."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            fd = listener.fileno()
            self._start("-m", "uvicorn", "shop.api:app", f"--fd={fd}", "--no-access-log", fds=(fd,))
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self._http.get(f"{url}/catalog").raise_for_status()
        self._http.base_url = httpx.URL(url)

    def hold(self, order: str, function: str) -> Path:
        """Keeps a call to a service from returning, until the returned file is removed."""
        path = self._directory / f"holds/{order}.{function}"
        path.parent.mkdir(exist_ok=True)
        path.touch()
        return path

    def _start(self, *arguments: str, fds: tuple[int, ...] = ()) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self._directory,
            env=self._env,
            stdout=subprocess.PIPE,
            pass_fds=fds,
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process
