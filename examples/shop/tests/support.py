"""Runs a copy of the shop with the documented command, on free ports."""

import fcntl
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import httpx

REPOSITORY = Path(__file__).parents[3]
COMMAND = "uv run --directory examples/shop shop"
TIMEOUT_SECONDS = 60


def eventually(read: Callable[[], object], expected: object) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (value := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.05)
    assert value == expected


class Shop:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.directory = root / "examples/shop"
        ignore = shutil.ignore_patterns(".*", "__pycache__", "data")
        shutil.copytree(REPOSITORY / "examples/shop", self.directory, ignore=ignore)
        (root / "clients").symlink_to(REPOSITORY / "clients")
        # Nothing may lead the copy to the cluster or the database of its caller.
        foreign = ("QUORATE_", "DATABASE_URL", "VIRTUAL_ENV")
        self.env = {name: text for name, text in os.environ.items() if not name.startswith(foreign)}
        self.env["SHOP_LATENCY"] = "0.05"
        # The copy uses the packages of the tests, which saves installing and compiling them again.
        self.env["UV_PROJECT_ENVIRONMENT"] = sys.prefix
        self.env["UV_NO_SYNC"] = "true"
        self.env["PYTHONPATH"] = str(self.directory / "src")
        # The server closes connections that are idle or have had an error, so do not reuse any.
        limits = httpx.Limits(max_keepalive_connections=0)
        self.http = httpx.Client(timeout=TIMEOUT_SECONDS, limits=limits, trust_env=False)
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.http.close()
        if self._process:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            print(self.output())

    def output(self) -> str:
        return (self.root / "output").read_text()

    def _launch(self, *arguments: str, **env: str) -> subprocess.Popen[bytes]:
        with (self.root / "output").open("w") as output:
            self._process = subprocess.Popen(
                [*COMMAND.split(), "--port=0", "--cluster-port=0", *arguments],
                cwd=self.root,
                env=self.env | env,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        return self._process

    def start(self, *arguments: str, **env: str) -> None:
        process = self._launch(*arguments, **env)
        eventually(lambda: "Ctrl-C" in self.output() or process.poll() is not None, True)
        assert process.poll() is None, self.output()
        self.banner = dict(re.findall(r"^(\w+): +(.*)", self.output(), re.MULTILINE))
        self.http.base_url = httpx.URL(self.banner["Shop"])
        self.http.get("/catalog").raise_for_status()

    def fail_to_start(self, *arguments: str, **env: str) -> str:
        assert self._launch(*arguments, **env).wait(TIMEOUT_SECONDS) != 0
        assert "Traceback" not in self.output()
        return self.output()

    def stop(self) -> None:
        """Presses Ctrl-C, if the shop is running."""
        if self._process:
            assert self._signal(signal.SIGINT) == 0, self.output()
            assert "Traceback" not in self.output()

    def kill(self) -> None:
        self._signal(signal.SIGKILL)
        # The cluster follows a moment later, and only then releases its directory.
        eventually(self.cluster_has_ended, True)

    def _signal(self, number: int) -> int:
        assert self._process
        os.kill(int(self.banner["Process"].split()[0]), number)
        code = self._process.wait(TIMEOUT_SECONDS)
        self._process = None
        return code

    def cluster_has_ended(self) -> bool:
        with (self.directory / "data/cluster/LOCK").open() as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True

    def post(self, id: str, *skus: str, card: str = "tok_visa") -> int:
        cart = {"customer": "ann", "card": card, "skus": skus}
        return self.http.post("/orders", json=cart, headers={"Idempotency-Key": id}).status_code

    def send(self, id: str, event: str) -> int:
        return self.http.post(f"/orders/{id}/{event}").status_code

    def order(self, id: str) -> Any:
        return self.http.get(f"/orders/{id}").json()

    def wait(self, id: str, state: str) -> None:
        eventually(lambda: self.order(id).get("state"), state)

    def ledger(self, id: str) -> list[str]:
        return self.http.get(f"/orders/{id}/ledger").text.splitlines()
