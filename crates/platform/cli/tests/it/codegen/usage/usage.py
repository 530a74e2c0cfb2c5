"""Uses generated types. `mypy --strict` fails on each `type: ignore` that hides no error."""

import threading
from typing import get_args

import quorate
from approval import EXPENSE
from empty import MACHINE1
from lamp import FLASH_TASK, LAMP, LampUpdateEvent
from nasty import (
    CLASS_STREAM,
    CONTEXT_STREAM,
    CONTEXT_TASK,
    DEFAULT,
    INPUT_TASK,
    TASK2ND_TRY_TASK,
    DefaultContextInput,
    DefaultContextTier,
    DefaultEvent2faEvent,
    DefaultInputInput,
    DefaultInvoiceAnyEvent,
    DefaultInvoicePaidEvent,
    DefaultInvoicePaidEvent2,
    DefaultLambdaEvent,
    DefaultTask2ndTryInput,
    DefaultTask2ndTryOutput,
    DefaultWildcardEvent,
)
from quorate.outbox import Outbox
from subscription import SUBSCRIPTION, SubscriptionCardUpdatedEvent
from typing_extensions import assert_type
from wildcard import STATE, StateJobAnyEvent


def valid(client: quorate.Client) -> None:
    for number, tier in enumerate(get_args(DefaultContextTier)):
        client.create(DEFAULT, f"t{number}", context={"string": "", "json": 1, "tier": tier})
    client.create(
        DEFAULT,
        "1",
        context={
            "string": "",
            "json": None,
            "bool": None,
            "__private": 1,
            "orders": {"a": {"lines": [{"sku": "nut"}]}},
        },
    )
    context = client.get(DEFAULT, "1")["context"]
    assert assert_type(context["orders"]["a"]["lines"][0]["qty"], int) == 1
    assert assert_type(context.get("bool"), bool | None) is None
    client.propose(DEFAULT, "1", DefaultInvoicePaidEvent({"lambda": ""}))
    client.propose(DEFAULT, "1", DefaultLambdaEvent({"lambda": "", "more": 1}))
    client.propose(DEFAULT, "1", DefaultInvoicePaidEvent2({"id": "", "cents": 1}))
    client.propose(DEFAULT, "1", DefaultInvoiceAnyEvent("invoice.sent", {"id": ""}))
    client.propose(DEFAULT, "1", DefaultWildcardEvent("log.line"), {"any": 1})
    client.propose(DEFAULT, "1", DefaultEvent2faEvent())
    client.propose(DEFAULT, "1", "__proto__")
    assert [row["id"] for row in client.list(DEFAULT, state="Other")] == ["1"]

    client.create(STATE, "1")
    client.propose(STATE, "1", StateJobAnyEvent("job.done", {"id": 1}))
    client.create(MACHINE1, "1")
    client.create(EXPENSE, "1", context={"owner": "ann"})
    client.create(SUBSCRIPTION, "1", context={"email": "ann@example.com"})
    client.propose(SUBSCRIPTION, "1", SubscriptionCardUpdatedEvent({"token": "t"}))


def valid_worker(client: quorate.Client) -> None:
    worker = client.worker(DEFAULT, concurrency=1)
    inputs: list[DefaultContextInput] = []
    worker.task(CONTEXT_TASK, lambda task: inputs.append(task.input))

    @worker.task(TASK2ND_TRY_TASK)
    def send(task: quorate.Task[DefaultTask2ndTryInput]) -> DefaultTask2ndTryOutput:
        assert assert_type(task.input.items, list[int]) == [7]
        assert assert_type(task.input.flag, bool | None) is None
        return {"id": task.id}

    @worker.task(INPUT_TASK)
    def undo(task: quorate.Task[DefaultInputInput]) -> None:
        worker.stop()
        sent = task.input
        assert assert_type(sent.input["items"], list[int]) == [7]
        assert sent.outcome == "completed"
        assert sent.error is None
        assert sent.output is not None
        assert assert_type(sent.output["id"], str) == sent.id

    client.propose(DEFAULT, "1", "work")
    worker.run()
    assert assert_type(inputs[0].orders["a"]["lines"][0]["qty"], int) == inputs[0]["from"] == 1
    assert client.wait(DEFAULT, "1", states=["Self"], wait=30)["outcome"] == "reached"


def invalid_worker(worker: quorate.AsyncWorker) -> None:
    @worker.task(TASK2ND_TRY_TASK)
    async def misspelt(task: quorate.Task[DefaultTask2ndTryInput]) -> DefaultTask2ndTryOutput:
        task.input.itmes  # type: ignore
        return {"idd": ""}  # type: ignore

    @worker.task(TASK2ND_TRY_TASK)  # type: ignore
    def no_output(task: quorate.Task[DefaultTask2ndTryInput]) -> None: ...

    @worker.task(INPUT_TASK)
    def undo(task: quorate.Task[DefaultInputInput]) -> None:
        task.input.input["itmes"]  # type: ignore
        task.input.output["id"]  # type: ignore

    worker.task(TASK2ND_TRY_TASK, misspelt)
    worker.task(CONTEXT_TASK, misspelt)  # type: ignore
    worker.task(TASK2ND_TRY_TASK, lambda _: {"id": "", "size": "m"})
    worker.task(TASK2ND_TRY_TASK, lambda _: {"id": "", "size": "xl"})  # type: ignore


def valid_streams(client: quorate.Client) -> None:
    client.append(DEFAULT, "1", CONTEXT_STREAM, [{"text": "hi"}])
    records = client.read_stream(DEFAULT, "1", CONTEXT_STREAM)
    assert [record["item"]["role"] for record in records if "item" in record] == ["user"]


def valid_regions(client: quorate.Client) -> None:
    client.create(LAMP, "1", context={"tint": "cold"})
    state = client.get(LAMP, "1")["state"]
    assert quorate.in_state(state, "On.Link.Down")
    client.propose(LAMP, "1", LampUpdateEvent({"to": "2"}), state=state)
    worker = client.worker(LAMP)
    worker.task(FLASH_TASK, lambda task: {"installed": task.input.version})
    threading.Thread(target=worker.run).start()
    client.wait(LAMP, "1", wait=30)
    worker.stop()
    assert client.get(LAMP, "1")["context"]["firmware"] == "2"


def invalid_payloads(client: quorate.Client, outbox: Outbox) -> None:
    client.propose(LAMP, "1", LampUpdateEvent({"to": 2}))  # type: ignore
    client.propose(LAMP, "1", LampUpdateEvent({"too": "2"}))  # type: ignore
    client.propose(LAMP, "1", LampUpdateEvent())  # type: ignore
    client.propose(LAMP, "1", "update")  # type: ignore
    client.propose_and_wait(LAMP, "1", "update")  # type: ignore
    outbox.propose(LAMP, "1", "update")  # type: ignore
    # The payload of another event, and the event of another machine.
    client.propose(DEFAULT, "1", DefaultLambdaEvent({"cents": 1}))  # type: ignore
    client.propose(DEFAULT, "1", "lambda", {"cents": 1})  # type: ignore
    client.propose(DEFAULT, "1", DefaultInvoiceAnyEvent("invoice.x", {"cents": 1}))  # type: ignore
    client.propose(DEFAULT, "1", LampUpdateEvent({"to": "2"}))  # type: ignore


def invalid(client: quorate.Client) -> None:
    quorate.in_state(client.get(LAMP, "1")["state"], "On.Link.Dwon")  # type: ignore
    client.create(LAMP, context={"firmware": "2"})  # type: ignore
    client.append(DEFAULT, "1", CLASS_STREAM, ["1"])  # type: ignore
    client.propose(DEFAULT, "1", "send.rejected")  # type: ignore
    client.propose(SUBSCRIPTION, "1", "cancle")  # type: ignore
    client.propose(DEFAULT, "1", "invoice.due")  # type: ignore
    client.propose(MACHINE1, "1", "any")  # type: ignore
    client.list(SUBSCRIPTION, state="Billing.Past")  # type: ignore
    client.create(SUBSCRIPTION, context={"emial": ""})  # type: ignore
    client.create(SUBSCRIPTION, context={"card": ""})  # type: ignore
    client.create(SUBSCRIPTION, context={"email": "", "failures": None})  # type: ignore
    client.create(DEFAULT, context={"string": "", "json": 1, "tier": "2nd"})  # type: ignore
    client.get(SUBSCRIPTION, "1")["context"]["emial"]  # type: ignore
    client.get(EXPENSE, "1")["context"]["items"][0]["cents"].upper()  # type: ignore


with quorate.Client() as connected:
    valid(connected)
    valid_streams(connected)
    valid_worker(connected)
    valid_regions(connected)
print("done")
