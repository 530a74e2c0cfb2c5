"""Runs and type-checks the examples and the README."""

import re
import shutil
from pathlib import Path
from typing import Any

import pytest
from support import ROOT, output, python, read_line

import quorate

EXAMPLES = ROOT / "examples"
BLOCKS = re.findall(r"(?s)```(\w+)\n(.*?)```", (ROOT / "README.md").read_text(encoding="utf-8"))


@pytest.mark.usefixtures("environment")
def test_the_example_worker_finishes_a_job(client: quorate.Client) -> None:
    assert len((EXAMPLES / "worker.py").read_text().splitlines()) <= 15
    client.apply("jobs", (EXAMPLES / "jobs.toml").read_text())
    with python(EXAMPLES / "worker.py") as worker:
        assert output(EXAMPLES / "producer.py") == "Done\n"
        assert read_line(worker) == "HELLO"
        worker.terminate()
        assert worker.wait() == 0


def test_the_readme_prints_what_it_says(
    quorate_client: quorate.Client, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The Python blocks form one program. Its output is the text blocks."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(EXAMPLES, tmp_path, dirs_exist_ok=True)
    Path("readme.py").write_text("\n".join(code for kind, code in BLOCKS if kind == "python"))
    assert output("readme.py") == "".join(text for kind, text in BLOCKS if kind == "text")
    (test,) = (code for _, code in BLOCKS if "def test_" in code)
    names: dict[str, Any] = {}
    exec(test, names)
    names["test_a_new_job_can_start"](quorate_client)


MISTAKES = """
from typing import Any
from typing_extensions import assert_type
import quorate
from jobs import JOBS, PROCESS_TASK, JobsContext, JobsProcessInput, JobsState

def handle(task: quorate.Task[JobsProcessInput]) -> None:
    task.input.customer  # wrong

async def main(client: quorate.Client, other: quorate.AsyncClient) -> None:
    client.propose(JOBS, "1", "cancel")
    client.propose(JOBS, "1", "cancle")  # wrong
    await other.propose(JOBS, "1", "cancle")  # wrong
    client.create(JOBS, context={"priority": 1})  # wrong
    client.list(JOBS, state="Queue")  # wrong
    client.wait(JOBS, "1", states=["Done", "Deed"])  # wrong
    client.worker(JOBS).task(PROCESS_TASK, handle)
    other.worker(JOBS).task(PROCESS_TASK, lambda task: task.input.paylod)  # wrong
    assert_type(client.get(JOBS, "1")["state"], JobsState)
    assert_type(client.get(JOBS, "1")["context"], JobsContext)
    assert_type(client.list_page(JOBS)["instances"][0]["state"], JobsState)
    for change in client.watch(JOBS):
        change["event"]  # wrong
        if change["outcome"] == "committed":
            assert_type(change["context"], JobsContext)
    for result in client.propose_all([], check=False):
        if result["outcome"] == "error":
            assert_type(result["applied"], quorate.types.WasApplied)

    notes = quorate.StreamType[JobsContext]("notes")
    client.append(JOBS, "1", notes, [{"payload": "a"}])
    client.append(JOBS, "1", notes, [{"paylod": "a"}])  # wrong
    quorate.Task(input=None).append(notes, [{"payload": "a"}])
    quorate.Task(input=None).append(notes, [1])  # wrong
    assert_type(next(client.read_stream(JOBS, "1", notes))["item"], JobsContext)

    client.propose("untyped", "1", "anything", {"any": 1})
    client.worker("untyped").task("any", handle)
    assert_type(client.get("untyped", "1")["context"], dict[str, Any])
"""


def test_mypy_accepts_the_readme_and_finds_misspelt_names(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    readme = tmp_path / "readme.py"
    mistakes = tmp_path / "mistakes.py"
    readme.write_text("\n".join(code for kind, code in BLOCKS if kind == "python"))
    mistakes.write_text(MISTAKES)
    monkeypatch.chdir(ROOT)
    with python("-m", "mypy", "examples/jobs.py", readme, mistakes) as mypy:
        report = mypy.communicate()[0]
    wrong = [n for n, line in enumerate(MISTAKES.splitlines(), 1) if line.endswith("# wrong")]
    found = set(re.findall(r"(\w+\.py:\d+): error", report))
    assert found == {f"mistakes.py:{number}" for number in wrong}, report


@pytest.mark.usefixtures("environment")
def test_the_worker_on_the_front_page_starts_the_compensation(
    client: quorate.Client, tmp_path: Path
) -> None:
    page = (ROOT / "../../README.md").read_text(encoding="utf-8")
    blocks = dict(re.findall(r"(?s)```(\w+)\n(.*?)```", page))
    client.apply("trip", blocks["toml"])
    client.create("trip", "42")
    script = tmp_path / "worker.py"
    other_step = 'worker.task("book_flight", lambda task: None)\nworker.run()'
    script.write_text(blocks["python"].replace("worker.run()", other_step))
    with python(script) as worker:
        result = client.wait("trip", "42", states=["Undoing"], wait=120)
        worker.terminate()
    assert result["outcome"] == "reached"
