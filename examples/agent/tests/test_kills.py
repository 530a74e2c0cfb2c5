"""One conversation, during which leaders and workers are killed. `TURNS` sets its length."""

import itertools
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import quorate
from quorate.types import StreamRecord

from processes import EXAMPLE, TIMEOUT, Process, start_cluster

#: By default, the transcript has just more than the 256 KiB that a context can hold.
TURNS = int(os.environ.get("TURNS", "14"))
#: Within this many turns, the worker and the leader are each killed once.
KILL_PERIOD = min(TURNS, 50)
RECORDS_PER_READER = 7
CHAT = ("conversation", "1")


def question(turn: int) -> str:
    """10 KB in ten words, none of which occurs in another turn."""
    return " ".join(f"{turn}.{word}".ljust(1000, "x") for word in range(10))


def follow(client: quorate.Client, stream: str, records: list[StreamRecord]) -> str:
    """Reads to the end, again and again with a new reader, and returns the final state."""
    cursor = None
    while True:
        reader = client.read_stream(*CHAT, stream, after=cursor, follow=True)
        for record in itertools.islice(reader, RECORDS_PER_READER):
            records.append(record)
        if reader.end:
            return reader.end["state"]
        cursor = reader.cursor


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.005)


def attempts(tokens: list[StreamRecord]) -> list[tuple[str, str]]:
    """How each attempt has ended, and its text. Fails unless they follow each other."""
    found = []
    for attempt, records in itertools.groupby(tokens, lambda record: record["attempt"]):
        *items, end = records
        assert attempt
        assert items[0]["offset"] == attempt["first_offset"]
        found.append((str(end["ended"]), "".join(record["item"] for record in items)))
    return found


def test_readers_get_each_item_once_while_leaders_and_workers_are_killed(tmp_path: Path) -> None:
    hold = tmp_path / "hold"
    tokens: list[StreamRecord] = []
    transcript: list[StreamRecord] = []
    kills: Counter[str] = Counter()

    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        endpoints, nodes = start_cluster(stack, tmp_path)
        client = stack.enter_context(quorate.Client(endpoints, token="", certs="", timeout=TIMEOUT))
        definition = (EXAMPLE / "conversation.toml").read_text()
        # A short lease saves time. On a busy host it may also expire without a kill.
        definition = definition.replace('lease = "5s"', 'lease = "2s"')
        client.apply("conversation", definition.replace("attempts = 5", "attempts = 50"))
        client.create(*CHAT)
        worker = Process(
            stack, sys.executable, "tests/held_agent.py", hold, QUORATE_ENDPOINTS=endpoints
        )
        readers = [
            threads.submit(follow, client, "tokens", tokens),
            threads.submit(follow, client, "transcript", transcript),
        ]

        def ask(turn: int) -> None:
            client.propose(*CHAT, "message", {"text": question(turn)})

        def ask_and_hold(turn: int) -> None:
            offset = client.get(*CHAT)["streams"]["tokens"]["next_offset"]
            hold.touch()
            ask(turn)
            wait_until(lambda: len(tokens) > offset)

        def leader() -> Process:
            id = client.get_cluster().get("leader")
            return nodes[id] if id else leader()

        for turn in range(TURNS):
            killed = None
            if turn % KILL_PERIOD == KILL_PERIOD // 3:
                ask_and_hold(turn)
                worker.kill()
                hold.unlink()
                worker.start()
                kills["worker"] += 1
            elif turn % KILL_PERIOD == KILL_PERIOD * 2 // 3:
                ask_and_hold(turn)
                killed = leader()
                # The handler continues, so that the leader dies with an append in flight.
                hold.unlink()
                time.sleep(random.uniform(0.002, 0.02))
                killed.kill()
                kills["leader"] += 1
            else:
                ask(turn)
            answered = client.wait(*CHAT, states=["Open.Listening"], wait=TIMEOUT)
            assert answered["outcome"] == "reached"
            if killed:
                killed.start()

        client.propose(*CHAT, "close")
        assert [reader.result(TIMEOUT) for reader in readers] == ["Closed", "Closed"]

    questions = [question(turn) for turn in range(TURNS)]
    answers = [f"You wrote: {text}" for text in questions]
    for records in (tokens, transcript):
        assert [record["offset"] for record in records] == list(range(len(records)))
    assert [record["item"]["text"] for record in transcript[0::2]] == questions
    assert [record["item"]["text"] for record in transcript[1::2]] == answers
    assert [text for end, text in attempts(tokens) if end == "completed"] == answers
    ends = Counter(end for end, _ in attempts(tokens))
    assert ends["lease_expired"] >= kills["worker"] > 0
    assert kills["leader"] > 0
    print(f"{TURNS} turns, {len(tokens) + len(transcript)} records; kills: {kills}; ends: {ends}")
