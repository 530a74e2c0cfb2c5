"""The saga of examples/machines/checkout.toml, from both workers."""

import asyncio
import threading
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import pytest
from support import ROOT, TIMEOUT, running, wait_until

import quorate
from quorate import Client, Task
from quorate.testing import Server

DEFINITION = (
    (ROOT / "../../examples/machines/checkout.toml")
    .read_text()
    .replace('"24h"', '"100ms"')
    .replace('delay = "1s"', 'delay = "10ms"')
)


class CardDeclinedError(Exception):
    pass


class Shop:
    """The systems outside Quorate. The name of a card says how the payment provider treats it."""

    def __init__(self) -> None:
        #: For each order, the tasks that have done their work.
        self.effects: dict[str, list[str]] = defaultdict(list)
        #: For each card, the idempotency keys of the requests to charge it.
        self.keys: dict[str, list[str]] = defaultdict(list)
        self.heard_cancellation = threading.Event()
        self.provider_responds = threading.Event()

    def record(self, task: Task) -> None:
        self.effects[task.instance].append(task.name)

    def pay(self, card: str, cents: int, idempotency_key: str) -> str:
        self.keys[card].append(idempotency_key)
        if card == "declined":
            raise CardDeclinedError("insufficient funds")
        if card == "flaky" and len(self.keys[card]) < 3:
            raise ConnectionError("the provider is down")
        return f"charge-of-{cents}"

    def charge(self, task: Task) -> dict[str, str]:
        try:
            id = self.pay(task.input.card, task.input.cents, idempotency_key=task.id)
        except CardDeclinedError as error:
            raise quorate.PermanentError("declined") from error
        if task.input.card == "slow" and task.cancellation.wait(TIMEOUT):
            self.heard_cancellation.set()
            self.provider_responds.wait(TIMEOUT)
        self.record(task)
        return {"id": id}

    async def charge_async(self, task: Task) -> dict[str, str]:
        payment = asyncio.create_task(asyncio.to_thread(self.charge, task))
        if task.input.card == "slow":
            await task.until_cancelled()
        return await payment


@pytest.fixture(scope="module", params=["blocking", "asyncio"])
def shop(request: pytest.FixtureRequest, server: Server) -> Iterator[Shop]:
    shop = Shop()
    with server.client() as client:
        client.apply("shipment", (ROOT / "../../examples/machines/shipment.toml").read_text())
        client.apply("checkout", DEFINITION)
        worker: quorate.Worker | quorate.AsyncWorker
        if request.param == "blocking":
            worker = client.worker("checkout", concurrency=20)
            worker.task(shop.charge)
        else:
            worker = server.async_client().worker("checkout", concurrency=20)
            worker.task("charge", shop.charge_async)
        for name in "reserve", "refund", "release":
            worker.task(name, shop.record)
        with running(worker):
            yield shop


def order(client: Client, card: str, cents: int = 900) -> str:
    return client.create("checkout", context={"card": card, "cents": cents, "skus": ["tea"]})["id"]


def reach(client: Client, id: str, state: str) -> None:
    assert client.wait("checkout", id, states=[state], wait=TIMEOUT)["outcome"] == "reached"


def events(client: Client, id: str) -> dict[str, Any]:
    """The data of each event that the order has had."""
    records = client.history("checkout", id)
    return {it["event"]: it.get("data") for it in records if it["outcome"] == "committed"}


def test_an_order_is_reserved_charged_and_shipped(client: Client, shop: Shop) -> None:
    id = order(client, "good")
    reach(client, id, "Shipping")
    shipper = client.worker("shipment")
    shipper.task("dispatch", lambda _: None)
    with running(shipper):
        reach(client, id, "Done")
    assert [child["status"] for child in client.children("checkout", id)] == ["completed"]
    with pytest.raises(quorate.ConflictError, match="not a child"):
        client.abandon("checkout", id)
    assert client.get("checkout", id)["context"]["charge_id"] == "charge-of-900"
    assert shop.effects[id] == ["reserve", "charge"]


def test_a_flaky_provider_gets_the_same_key_in_each_attempt(client: Client, shop: Shop) -> None:
    id = order(client, "flaky")
    reach(client, id, "Shipping")
    assert shop.keys["flaky"] == shop.keys["flaky"][:1] * 3
    assert client.get("checkout", id)["revision"] == 3


def test_a_declined_card_is_neither_retried_nor_refunded(client: Client, shop: Shop) -> None:
    id = order(client, "declined")
    reach(client, id, "Failed")
    assert len(shop.keys["declined"]) == 1
    assert shop.effects[id] == ["reserve", "release"]
    error = events(client, id)["(error charge)"]["error"]
    assert error == {"code": "declined", "message": "insufficient funds"}


def test_a_missed_approval_releases_the_goods(client: Client, shop: Shop) -> None:
    id = order(client, "good", cents=90_000)
    reach(client, id, "Failed")
    assert shop.effects[id] == ["reserve", "release"]


def test_the_refund_waits_for_a_charge_that_was_cancelled(client: Client, shop: Shop) -> None:
    id = order(client, "slow")
    wait_until(lambda: shop.keys["slow"])
    client.propose("checkout", id, "cancel")
    # This is sooner than the first renewal, which would also bring the news.
    assert shop.heard_cancellation.wait(8)
    # Meanwhile the worker gets through another order, so it would have run the refund too.
    reach(client, order(client, "good"), "Shipping")
    assert client.get("checkout", id)["state"] == "Cancelling"

    shop.provider_responds.set()
    reach(client, id, "Failed")
    assert shop.effects[id] == ["reserve", "charge", "refund", "release"]
    (stopped,) = events(client, id)["invoke.stopped"]["tasks"]
    assert stopped["outcome"] == "completed"
    assert stopped["output"] == {"id": "charge-of-900"}
