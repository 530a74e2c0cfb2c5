"""The operations, against real nodes."""

import asyncio
import contextlib
import hashlib
import json
import pickle
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from support import JOBS, QUEUE, ROOT, TIMEOUT, fake_node

import quorate
from quorate import Client
from quorate._blocking.transport import Transport
from quorate._transport.request import Request
from quorate._transport.retry import Call
from quorate.testing import Clock, Server, find_binary

#: The web console is for browsers.
CONSOLE = {"redirect_to_console", "get_console", "get_console_file", "get_console_asset"}


def test_every_operation_has_a_method_that_the_server_understands(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    sent = set()
    send = Transport.send

    def record(self: Transport, request: Request, call: Call) -> Any:
        sent.add(f"{request.method.lower()} {request.path}")
        return send(self, request, call)

    monkeypatch.setattr(Transport, "send", record)
    with Server(tls=True) as server, server.client() as client:
        for use in (use_instances, use_machines, use_tasks, use_access, use_cluster):
            use(client.with_options(timeout=TIMEOUT))
        assert client.backup(tmp_path / "backup") == (tmp_path / "backup").stat().st_size
    assert [file.name for file in tmp_path.iterdir()] == ["backup"]
    subprocess.run([find_binary(), "backup", "verify", tmp_path / "backup"], check=True)

    # Of the generated methods, one of each shape is enough.
    paths = json.loads((ROOT / "../../crates/platform/server/openapi.json").read_bytes())["paths"]
    unused = {
        operation["operationId"]
        for path, methods in paths.items()
        for method, operation in methods.items()
        if "x-method" not in operation
        and not any(re.fullmatch(f"{method} {re.sub('{.*?}', '[^/]+', path)}", s) for s in sent)
    }
    # Even a single wait uses the operation for many, and readers of streams use long polls.
    assert unused == CONSOLE | {"wait", "follow_stream"}


def use_instances(client: Client) -> None:
    assert client.apply("q", QUEUE.replace("NAME", "q"))["created"]
    with client.watch("q", state="Done") as watch:
        client.with_options(actor="bob").create("q", "a", {"text": "x"})
        client.propose("q", "a", "start")
        client.append("q", "a", "log", [7])
        assert next(client.read_stream("q", "a", "log"))["item"] == 7
        assert client.wait("q", "a", wait=0)["outcome"] == "timed_out"
        assert client.propose("q", "a", "finish", explain=True)["explain"]
        assert next(watch)["id"] == "a"
    assert client.wait("q", "a", states=["Done", "Failed"])["outcome"] == "reached"
    assert str(next(client.history("q", "a"))["actor"]).endswith(" for bob")
    assert [record["revision"] for record in client.history("q", "a", from_revision=3)] == [3]
    assert [history["id"] for history in client.list_histories("q", state="Done")] == ["a"]
    assert client.with_options(consistency="stale").get("q", "a")["final"]
    assert client.get_many("q", ["missing", "a"]) == [None, client.get("q", "a")]
    assert list(client.children("q", "a")) == []
    with pytest.raises(quorate.ConflictError):
        client.abandon("q", "a")
    assert client.delete("q", "a")["state"] == "Done"

    request = f"{client.open_session()['id']}:1"
    client.propose_all([{"machine": "q", "id": "b", "request": request}])
    assert len(client.transact([{"machine": "q", "id": "c"}])["steps"]) == 1
    assert client.propose("q", "d", to="Running", create=True, revision=0).get("created")
    assert client.delete("q", "d", force="a test")["state"] == "Running"
    assert [row["id"] for row in client.list("q", state="Queued", older_than=0)] == ["b", "c"]
    assert [row["id"] for row in client.list("q", prefix="c")] == ["c"]
    assert [row["id"] for row in client.list_histories("q", prefix="c")] == ["c"]
    assert [event["outcome"] for event in client.list_events("q", limit=1)["events"]] == ["deleted"]
    assert client.bulk("q", {"state": "Queued", "event": "start"})["changed"] == 2
    assert (
        client.count("q", where="ctx.text == $text", params={"text": ""})["states"]["Running"] == 2
    )


def test_a_bulk_job_is_started_once_and_awaited(client: Client) -> None:
    states = {"A": {"on": {"tick": "A"}}}
    client.apply("m", {"format": 1, "machine": "m", "version": 1, "initial": "A", "states": states})
    client.propose_all([{"machine": "m", "id": str(number)} for number in range(2_500)])
    tick: quorate.types.Bulk = {"all": True, "event": "tick"}
    assert client.bulk("m", {**tick, "dry_run": True})["changed"] == 2_500
    started = client.bulk("m", tick, key="once", wait=False)
    assert started["status"] == "running"
    job = client.bulk("m", tick, key="once")
    assert (job["id"], job["status"], job["changed"]) == (started["id"], "completed", 2_500)
    assert client.list_bulk_jobs("m")["jobs"] == [job]


def test_skip_undo_overrides_the_protection_of_the_undo_log(client: Client) -> None:
    states = {
        "Booking": {"invoke": {"task": "book", "undo": "cancel", "onDone": "Reserved"}},
        "Reserved": {"on": {"abort": "Undoing"}},
        "Undoing": {"compensate": True, "onDone": "Failed"},
        "Failed": {"type": "final"},
    }
    header = {"format": 1, "machine": "booking", "version": 1, "initial": "Booking"}
    client.apply("booking", {**header, "states": states})
    client.create("booking", "1")
    assert client.poll_tasks("booking", "w", ["book"])["tasks"]

    with pytest.raises(quorate.ConflictError):
        client.propose("booking", "1", to="Failed", force="a test")
    client.propose("booking", "1", to="Failed", force="a test", skip_undo=True)
    with pytest.raises(quorate.ConflictError):
        client.delete("booking", "1")
    client.delete("booking", "1", skip_undo=True)
    with pytest.raises(quorate.ConflictError):
        client.create("booking", "2", state="Reserved")
    client.create_and_wait("booking", "2", state="Reserved", created_ms=7, skip_undo=True, wait=0)
    assert client.get("booking", "2")["created_ms"] == 7


def use_machines(client: Client) -> None:
    assert client.apply("q", {**client.get_machine("q")["definition"], "version": 2})["created"]
    assert client.get_machine("q", version=1)["version"] == 1
    assert [row["instances"] for row in client.migrate("q", dry_run=True)["rows"]] == [2]
    with pytest.raises(quorate.QuorateError, match="latest"):
        client.migrate("q", version=1)
    stale = next(client.list("q"))
    assert client.migrate("q", version=2)["changed"] == 2
    with pytest.raises(quorate.ConflictError, match="etag"):
        client.delete("q", stale["id"], force="a test", etag=stale["etag"])
    assert "(create)" in client.get_statistics("q")["edges"][0]["triggers"]
    simulated = client.simulate("q", {"steps": [{"event": "start"}]}, version=1)
    assert [record["version"] for record in simulated["records"]] == [1, 1]
    client.bulk("q", {"all": True, "delete": True, "force": "a test"})
    assert client.suspend_machine("q")["machine"] == "q"
    assert client.resume_machine("q")["was_suspended"]
    assert not client.resume_machine("q")["was_suspended"]
    old = [QUEUE.replace("NAME", "q")]
    assert not client.apply_all(old, rollback=True, dry_run=True)["applied"]
    assert client.apply_all(old, rollback=True, force=True)["machines"][0]["version"] == 2
    client.delete_machine("q", force=True)
    assert [machine["machine"] for machine in client.list_machines()] == ["lifecycle"]


def use_tasks(client: Client) -> None:
    client.apply("j", JOBS.replace("NAME", "j").replace(', onError = "Failed"', ""))
    client.propose_all({"machine": "j", "id": id} for id in "abcd")
    client.update_task_queue("j", "work", paused=True, overrides={"concurrency": {"max": 9}})
    assert client.poll_tasks("j", "w", ["work"], wait=0.01)["tasks"] == []
    client.update_task_queue("j", "work", paused=False)
    assert client.list_task_queues("j")["queues"][0]["limits"] == {"concurrency": {"max": 9}}
    assert client.wait_for_tasks("w", {"j": ["work"]}, wait=10) == {"ready": ["j"]}
    a, b, c, d = client.poll_tasks("j", "w", ["work"], max=4)["tasks"]
    assert [row["worker"] for row in client.list_workers("j")["workers"]] == ["w"]

    assert client.renew_leases("j", [{"lease": a["lease"], "progress": 5}])[0]["status"] == "held"
    assert client.get_task("j", a["id"])["progress"] == 5
    client.transact([{"machine": "j", "complete": {"lease": a["lease"]}}])
    with pytest.raises(quorate.LeaseLostError):
        client.transact([{"machine": "j", "complete": {"lease": a["lease"]}}])
    with pytest.raises(quorate.NotFoundError):
        client.get_task("j", a["id"])

    client.propose("j", "b", "cancel")
    assert client.wait_for_cancellations("j", "w", wait=10) == [b["lease"]]

    for task in c, d:
        error: quorate.types.TaskError = {"code": task["instance"], "message": ""}
        client.report_tasks("j", [{"lease": task["lease"], "action": "fail", "error": error}])
    assert [row["instance"] for row in client.list_tasks("j", status="failed")] == ["c", "d"]
    use_incidents(client)


def use_incidents(client: Client) -> None:
    """Repairs the jobs "c" and "d", which have failed with their ids as their codes."""
    c, d = client.list_incidents("j", page_size=1)
    page = client.list_incidents_page("j", page_size=1)
    assert page["incidents"] == [c]
    assert client.list_incidents_page("j", cursor=page["cursor"])["incidents"] == [d]
    assert list(client.list_incidents("j", kind="task", name="work", code="d")) == [d]
    assert client.incident_summary()["machines"][0]["incidents"] == 2
    assert list(client.list_waiting("j")) == []
    assert len(client.list_events("j", incidents=True)["events"]) == 2
    with client.watch("j", incidents=True, position="oldest") as watch:
        assert next(watch)["outcome"] == "incident"
    waited = client.wait("j", "c")
    assert waited["outcome"] == "incident"
    assert waited["incidents"][0]["id"] == c["id"]
    assert client.wait("j", "c", wait=0, ignore_incidents=True)["outcome"] == "timed_out"

    assert client.retry_all_tasks("j")["changed"] == 0
    assert client.retry_incidents("j", filter={}, dry_run=True)["changed"] == 2
    with pytest.raises(quorate.QuorateError, match="either `ids` or `filter`"):
        client.retry_incidents("j", [])
    assert client.discard_incidents("j", [c["id"]])["failures"][0]["id"] == str(c["id"])
    assert client.retry_incidents("j", filter={"code": "c"})["changed"] == 1
    unknown = [d["id"] + n for n in range(1, 150)]
    resolved = client.resolve_incidents("j", [d["id"], *unknown], output={"text": "by hand"})
    assert resolved["changed"] == 1
    assert resolved["failed"] == len(unknown)
    assert client.get("j", "d")["state"] == "Done"


def use_access(client: Client) -> None:
    me = client.get_access()["name"]
    assert me
    client.add_principal(me, ["operator"])
    client.add_principal("ann", ["reader"], token_sha256=hashlib.sha256(b"secret").hexdigest())
    assert "ann" in [principal["name"] for principal in client.list_principals()["principals"]]
    client.revoke_principal("ann")

    client.create("lifecycle", "signed")
    key = Ed25519PrivateKey.generate()
    cluster = client.add_key(me, key.public_key().public_bytes_raw())["cluster"]
    text = {
        "purpose": "quorate proposal 1",
        "cluster": cluster,
        "by": me,
        "machine": "lifecycle",
        "id": "signed",
        "proposal": {"event": "start"},
        "key": "k",
        "until_ms": int(time.time() + 600) * 1000,
    }
    signed = json.dumps(text).encode()
    with pytest.raises(quorate.ForbiddenError):
        client.propose_signed(signed, bytes(64))
    assert client.propose_signed(signed, key.sign(signed))["outcome"] == "committed"
    client.revoke_key(me)


def use_cluster(client: Client) -> None:
    with pytest.raises(quorate.QuorateError, match="no test clock"):
        Clock(client).now()
    with pytest.raises(quorate.QuorateError, match="no test clock"):
        Clock(client).advance_to(datetime(2100, 1, 1, tzinfo=timezone.utc))
    assert client.livez()["ok"]
    assert client.readyz(exclude=["disk"])["ok"]
    assert client.get_config()["node"] == client.list_routes()["node"] == 1
    assert client.set_log_level("error")["level"] == "error"
    assert client.get_metrics().endswith("# EOF\n")
    assert "paths" in client.get_openapi()
    client.set_storage(feed_max_age_ms=86_400_000)
    client.verify_storage()
    assert not client.begin_upgrade(replay=True)["was_waiting"]
    assert client.quiesce_cluster()["missing"] == []
    assert client.resume_cluster()["was_paused"]
    assert client.get_storage()["settings"]["feed_max_age_ms"] == 86_400_000
    assert client.get_cluster()["leader"] == 1
    assert client.list_elections()["elections"][0]["leader"] == 1
    assert client.get_recent_metrics(after_ms=2**60)["samples"] == []
    with unused_address() as peer:
        node = client.add_member(peer, voter=False, id=2)["id"]
        with pytest.raises(quorate.QuorateError, match="refused"):
            client.promote_member(9)
        assert client.demote_member(node)["id"] == node
        assert client.remove_member(node)["id"] == node


@contextlib.contextmanager
def unused_address() -> Iterator[str]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def test_errors_have_types(client: Client, queue: str) -> None:
    etag = client.create(queue, "a")["etag"]
    with pytest.raises(quorate.AlreadyExistsError):
        client.create(queue, "a")
    with pytest.raises(quorate.NotFoundError) as missing:
        client.create("missing")
    assert isinstance(missing.value, quorate.RejectedError)
    with pytest.raises(quorate.NotFoundError):
        client.get(queue, "b")
    with pytest.raises(quorate.RejectedError) as rejected:
        client.propose(queue, "a", "finish")
    copy = pickle.loads(pickle.dumps(rejected.value))
    assert (copy.code, copy.state, copy.allowed) == ("no_transition", "Queued", ["start"])
    client.propose(queue, "a", "start")
    with pytest.raises(quorate.ConflictError):
        client.propose(queue, "a", "release", etag=etag)
    with pytest.raises(quorate.RejectedError) as rejected:
        client.transact([{"machine": queue, "id": "b"}, {"machine": queue, "id": "a"}])
    assert rejected.value.step == 1
    with pytest.raises(quorate.InvalidDefinitionError, match='did you mean "Queued"'):
        client.apply("x", QUEUE.replace("NAME", "x").replace('initial = "Q', 'initial = "QQ'))
    with (
        unused_address() as address,
        Client(address, timeout=0.1) as lonely,
        pytest.raises(quorate.UnavailableError),
    ):
        lonely.get(queue, "a")


def test_a_batch_raises_if_a_line_fails(client: Client, queue: str) -> None:
    with pytest.raises(quorate.BatchError, match="2 of 3 lines") as raised:
        client.propose_all({"machine": queue, "id": id} for id in ("a", "a", ""))
    error = raised.value
    assert [result["outcome"] for result in error.results] == ["created", "rejected", "error"]
    assert (error.code, error.applied, list(error.failures)) == ("already_exists", "yes", [1, 2])
    assert isinstance(error.failures[1], quorate.AlreadyExistsError)
    assert client.propose_all([]) == []


def test_a_repeated_key_creates_one_instance_without_an_id(client: Client, queue: str) -> None:
    assert client.create(queue, key=queue) == client.create(queue, key=queue)
    assert client.create(queue)["id"] != client.create(queue)["id"]


@pytest.mark.parametrize("id", ["a/b?c#d%2F +", "ü\u2028"])
def test_ids_may_have_any_characters(client: Client, queue: str, id: str) -> None:
    with client.watch(queue, id) as watch:
        client.create(queue, id)
        assert client.get(queue, id)["id"] == next(watch)["id"] == id


def test_lists_and_migrations_cover_all_pages(client: Client, queue: str) -> None:
    client.propose_all({"machine": queue, "id": str(id)} for id in range(1003))
    assert len({row["id"] for row in client.list(queue)}) == 1003
    client.apply(queue, QUEUE.replace("NAME", queue).replace("version = 1", "version = 2"))
    assert [row["instances"] for row in client.migrate(queue, limit=1001)["rows"]] == [1001]
    assert client.migrate(queue, where="id == $id", params={"id": "999"})["changed"] == 1


def test_a_page_resumes_only_its_own_query(client: Client, queue: str) -> None:
    for id in "bca":
        client.create(queue, id)
    first = client.list_page(queue, order_by="id desc", page_size=2)
    rest = client.list_page(queue, order_by="id desc", cursor=first["cursor"])
    assert [[row["id"] for row in page["instances"]] for page in (first, rest)] == [
        ["c", "b"],
        ["a"],
    ]
    assert rest.get("cursor") is None
    with pytest.raises(quorate.QuorateError, match="cursor"):
        client.list_page(queue, cursor=first["cursor"])


def test_parameters_are_bound_wherever_there_is_a_filter(client: Client, queue: str) -> None:
    text = "' || true || \" &ü+"
    client.create(queue, "a", {"text": text})
    client.create(queue, "b")
    created = datetime.fromtimestamp(0, timezone(timedelta(hours=2))) + timedelta(
        milliseconds=client.get(queue, "a")["created_ms"]
    )
    where = "ctx.text in $texts && created + duration($shift) == timestamp($time)"
    for shift in timedelta(0), timedelta(days=-400, milliseconds=1):
        params: quorate.Params = {"texts": (text,), "shift": shift, "time": created + shift}
        assert [row["id"] for row in client.list(queue, where=where, params=params)] == ["a"]
    assert [row["id"] for row in client.list_histories(queue, where=where, params=params)] == ["a"]
    job = client.bulk(queue, {"where": where, "params": dict(params), "event": "start"})
    assert job["changed"] == 1
    with pytest.raises(ValueError, match="time zone"):
        client.count(queue, where=where, params={**params, "time": datetime.now()})


def test_a_live_list_has_each_instance_once_and_reports_departures(
    client: Client, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for id, text in ("a1", "x"), ("a2", "x"), ("a3", "y"), ("b1", "x"):
        client.create(queue, id, {"text": text})
    send = Transport.send

    def move_after_the_first_page(self: Transport, request: Request, call: Call) -> Any:
        if request.query.get("cursor"):
            monkeypatch.undo()
            time.sleep(0.002)  # The order has a resolution of one millisecond.
            client.propose(queue, "a1", "start")
        return send(self, request, call)

    monkeypatch.setattr(Transport, "send", move_after_the_first_page)
    rows, watch = client.list_and_watch(
        queue,
        prefix="a",
        where="ctx.text == $t",
        params={"t": "x"},
        order_by="entered",
        page_size=1,
    )
    with watch:
        assert [(row["id"], row["state"]) for row in rows] == [("a2", "Queued"), ("a1", "Running")]
        for id in "a3", "b1":
            client.propose(queue, id, "start")
        client.delete(queue, "a3", force="a test", purge=True)
        client.propose(queue, "a1", "finish", {"text": "y"})
        client.delete(queue, "a2", force="a test")
        changes = [(change["id"], change.get("departed")) for change in islice(watch, 3)]
    assert changes == [("a1", None), ("a1", True), ("a2", True)]


def test_a_history_covers_all_pages(client: Client) -> None:
    id = client.create("lifecycle")["id"]
    events = ["start", "stop", "reset"] * 334
    client.propose_all({"machine": "lifecycle", "id": id, "event": event} for event in events)
    assert [record["revision"] for record in client.history("lifecycle", id)] == [*range(1, 1004)]


def test_a_write_that_is_not_idempotent_is_sent_once() -> None:
    with fake_node(502, "bad gateway") as (address, requests), Client([address] * 2) as client:
        with pytest.raises(quorate.UnavailableError) as raised:
            client.remove_member(2)
        assert (raised.value.applied, len(requests)) == ("unknown", 1)


def test_the_asyncio_client_saves_a_backup(server: Server, tmp_path: Path) -> None:
    async def main() -> None:
        async with server.async_client() as client:
            await client.backup(tmp_path / "backup")

    asyncio.run(main())
    subprocess.run([find_binary(), "backup", "verify", tmp_path / "backup"], check=True)


def test_a_failed_backup_keeps_the_previous_file(tmp_path: Path) -> None:
    file = tmp_path / "backup"
    file.write_text("previous")
    with fake_node(200, "short", length=100) as (address, _), Client(address) as client:
        with pytest.raises(quorate.UnavailableError):
            client.backup(file)
    assert [file.read_text() for file in tmp_path.iterdir()] == ["previous"]


def test_in_state_matches_whole_names_in_any_region() -> None:
    state = "On.Light.Dim,On.Link.Up"
    paths = ["On", "On.Li", "On.Link.Up", "Link.Up", state, "On.Light,Off"]
    assert [path for path in paths if quorate.in_state(state, path)] == ["On", "On.Link.Up", state]


def test_a_rejection_has_the_error_of_its_guard(client: Client) -> None:
    definition = """
        format = 1
        machine = "till"
        version = 1
        initial = "Open"
        context.cents = { type = "int", default = 0 }
        states.Open.on.pay = { guard = "ctx.cents > 0", error.code = "empty" }
    """
    client.apply("till", definition)
    client.create("till", "1")
    with pytest.raises(quorate.RejectedError) as raised:
        client.propose("till", "1", "pay")
    assert (raised.value.code, raised.value.error_code) == ("guard_failed", "empty")
