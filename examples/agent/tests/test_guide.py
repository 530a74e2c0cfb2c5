import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from quorate.testing import Server, find_binary

from processes import EXAMPLE, TIMEOUT, Process, environment


def test_the_commands_of_the_guide_print_what_it_says(quorate_server: Server) -> None:
    guide = (EXAMPLE / "../../docs/guides/agent.md").read_text()
    blocks = re.findall(r"(?s)```(\w+)\n(.*?)```", guide)
    start, follow, talk = (code for kind, code in blocks if kind == "sh")
    (expected,) = (code for kind, code in blocks if kind == "text")
    setup, _, worker = start.strip().rpartition("\n")
    path = f"{Path(find_binary()).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    variables = {"PATH": path, "QUORATE_ENDPOINTS": quorate_server.endpoints}

    def run(script: str) -> str:
        env = environment(**variables)
        return subprocess.check_output(
            ["sh", "-ec", script], cwd=EXAMPLE, env=env, timeout=TIMEOUT, text=True
        )

    run(setup)
    with ExitStack() as stack:
        Process(stack, *worker.split(), **variables)
        run(talk)
    assert run(follow) == expected
