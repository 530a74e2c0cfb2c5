"""Replays an incident log, exports its history, and compares what pm4py finds with a model.

Usage: process_mining.py QUORATE LOG.csv

The log has the columns id, to and time, and the states of testing/e2e/data/incident.toml. If there is a
LOG-expected.json next to it, the counts of the replay must match it.
"""

import collections
import contextlib
import csv
import json
import pathlib
import subprocess
import sys
import tempfile
import tomllib

import pm4py

quorate = sys.argv[1]
log = pathlib.Path(sys.argv[2])
definition = pathlib.Path(__file__).parent / "../data/incident.toml"


def replay():
    """How often each step is taken, computed without Quorate."""
    states = tomllib.loads(definition.read_text())["states"]
    instances = {}
    counted = collections.Counter()
    for row in csv.DictReader(log.open()):
        state = instances.setdefault(row["id"], "New")
        if row["to"] in states[state].get("on", {}).values():
            counted[state, row["to"]] += 1
            instances[row["id"]] = row["to"]
    return counted


with tempfile.TemporaryDirectory() as directory:
    command = ["dev", "--nodes", "1", "--api-port", "0", "--data-dir", directory + "/data", "-o", "jsonl"]
    dev = subprocess.Popen([quorate, *command], stdout=subprocess.PIPE, stdin=subprocess.DEVNULL)
    try:
        endpoint = json.loads(dev.stdout.readline())[0]["api"]

        def cli(*arguments):
            return subprocess.check_output([quorate, "--endpoint", endpoint, "--timeout", "2m", *arguments])

        cli("apply", definition, "-o", "json")
        rejected = directory + "/rejected.csv"
        report = json.loads(cli("propose", "incident", "--create", "--file", log, "--rejected", rejected, "-o", "json"))
        states = json.loads(cli("list", "incident", "--count", "-o", "json"))["states"]
        history = pathlib.Path(directory, "history.csv")
        history.write_bytes(cli("export", "incident", "--history"))
    finally:
        dev.terminate()
        dev.wait()
    page = (pathlib.Path(__file__).parent / "../../../docs/guides/import-export.md").read_text()
    example = {}
    with contextlib.chdir(directory):
        section = page.split("\n## Analyze the history\n")[1]
        exec(section.split("```python\n")[1].split("```")[0], example)

counts = {"events": report["rows"], "instances": report["created"], "committed": report["committed"],
          "rejected": report["rejected"], "final_states": {state: n for state, n in states.items() if n}}
print(counts)
expected = log.with_name(log.stem + "-expected.json")
if expected.exists():
    assert counts.items() <= json.loads(expected.read_text()).items(), f"the counts differ from {expected}"

frame = example["log"]
counted = replay()
assert example["waiting_times"].keys() == counted.keys()
# As in docs/guides/import-export.md, and then as in pm4py's tutorials.
named = {"case_id_key": "id", "activity_key": "to", "timestamp_key": "time"}
formatted = pm4py.format_dataframe(frame.copy(), case_id="id", activity_key="to", timestamp_key="time")
for events, keys in [(frame, named), (formatted, {})]:
    steps, first, _ = pm4py.discover_dfg(events, **keys)
    times, _, _ = pm4py.discover_performance_dfg(events, **keys)
    assert first == {"New": report["created"]}, first
    assert steps == counted, steps
    # The history has the times of the log entries.
    elapsed = (frame["time"].max() - frame["time"].min()).total_seconds()
    assert all(0 <= it["median"] <= elapsed for it in times.values()), times

step = "Queued_AwaitingAssignment", "Accepted_InProgress"
print(f"{step[0]} -> {step[1]}: {steps[step]} transitions, median {times[step]['median']:g} s")
