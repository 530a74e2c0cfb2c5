"""Deploys the releases in releases/ one after another, while customers keep ordering.

SHOP_ORDERS is the least number of orders after each step of a deployment. `-s` shows the totals.
"""

import itertools
import os
import sqlite3
import threading
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import quorate

from production import Production
from shop.ledger import Ledger
from shop.models import CATALOG
from support import TIMEOUT_SECONDS, Shop, eventually

ORDERS_PER_STEP = int(os.environ.get("SHOP_ORDERS", "2"))
# A small run orders slowly, which leaves the CPU to the processes that it starts.
PAUSE_SECONDS = 0.1 / ORDERS_PER_STEP
RELEASES = Path(__file__).parent / "releases"
MAX_UNPAID_ORDERS = 4


class Cart(NamedTuple):
    skus: list[str]
    card: str = "tok_visa"


CARTS = [Cart(["sofa"]), Cart(["mug", "tea"]), Cart(["tea"], "tok_declined"), Cart(["vase"])]


class Load:
    """Keeps ordering, no faster than the shop takes the payments, and records the feed."""

    def __init__(self, shop: Shop, client: quorate.Client, stack: ExitStack) -> None:
        self.shop = shop
        self.carts: dict[str, Cart] = {}
        #: The events of each order and parcel.
        self.events: dict[str, list[Any]] = defaultdict(list)
        self._approved: set[str] = set()
        self._stopped = threading.Event()
        pool = stack.enter_context(ThreadPoolExecutor())
        self._watch = stack.enter_context(client.watch(position="oldest"))
        stack.callback(self._stopped.set)
        self._watching = pool.submit(self._record)
        self._ordering = pool.submit(self._keep_ordering)

    def _record(self) -> None:
        for event in self._watch:
            assert event["outcome"] not in ("incident", "rejected"), event
            self.events[event.get("id") or ""].append(event)

    def _keep_ordering(self) -> None:
        carts = enumerate(itertools.cycle(CARTS))
        unpaid: list[str] = []
        while not self._stopped.wait(PAUSE_SECONDS):
            unpaid = [id for id in unpaid if self.state(id) in (None, "Reserving", "Charging")]
            if len(unpaid) < MAX_UNPAID_ORDERS:
                number, cart = next(carts)
                unpaid.append(self.order(f"order-{number}", cart))

    def order(self, id: str, cart: Cart) -> str:
        assert self.shop.post(id, *cart.skus, card=cart.card) == 202
        self.carts[id] = cart
        return id

    def state(self, id: str) -> str | None:
        return self.events[id][-1]["to"] if self.events[id] else None

    def wait_until(self, condition: Callable[[], bool]) -> None:
        def check() -> bool:
            for thread in (self._watching, self._ordering):
                if thread.done():
                    thread.result()
            return condition()

        eventually(check, True)

    def wait_for_orders(self) -> None:
        target = len(self.carts) + ORDERS_PER_STEP
        self.wait_until(lambda: len(self.carts) >= target)

    def wait_for_end(self, id: str) -> None:
        self.wait_until(lambda: self.state(id) in ("Completed", "Cancelled"))

    def approve_sofas(self) -> None:
        """Approves the regular orders that are in review."""
        for id in list(self.carts):
            if id.startswith("order-") and self.state(id) == "Review" and id not in self._approved:
                self._approved.add(id)
                assert self.shop.send(id, "approve") == 204

    def finish(self) -> None:
        self._stopped.set()
        self._ordering.result()
        self.wait_until(lambda: all(self.state(id) not in (None, "Reserving") for id in self.carts))
        self.approve_sofas()
        for id in self.carts:
            self.wait_for_end(id)

    def migrations(self, id: str) -> list[tuple[str, int]]:
        """The states in which an instance was migrated, each with the new version."""
        return [(it["to"], it["version"]) for it in self.events[id] if it["outcome"] == "migrated"]

    def version_leaving(self, id: str, state: str) -> int:
        [version] = [
            event["version"]
            for event in self.events[id]
            if event["outcome"] == "committed" and event["from"] == state
        ]
        return int(version)


def release(
    production: Production, load: Load, version: int, steps: list[Callable[[], None]]
) -> None:
    """Deploys a version and migrates to it, with old orders open in each kind of state."""
    shop = load.shop
    holds = [
        production.hold(f"charging-{version}", "charge_card"),
        production.hold(f"shipping-{version}", "dispatch_parcel"),
    ]
    charging = load.order(f"charging-{version}", Cart(["mug"]))
    shipping = load.order(f"shipping-{version}", Cart(["mug"]))
    # The card is declined only if the migration keeps its value.
    in_review = load.order(f"review-{version}", Cart(["sofa"], "tok_declined"))
    unmigrated = load.order(f"unmigrated-{version}", Cart(["sofa"]))
    load.wait_until(lambda: load.state(in_review) == load.state(unmigrated) == "Review")
    load.wait_until(lambda: "charged 1500 cents" in shop.ledger(charging))
    load.wait_until(lambda: "dispatched 1 mug" in shop.ledger(shipping))

    [patch] = RELEASES.glob(f"{version}-*.diff")
    production.run("git", "apply", patch)
    for step in steps:
        step()
        load.wait_for_orders()

    # This order finishes on the old version, with the new workers and the newest parcel.
    assert shop.send(unmigrated, "approve") == 204
    load.wait_for_end(unmigrated)
    assert load.version_leaving(unmigrated, "Shipping") == version - 1

    large = ["--where=ctx.cents > $cents", "--param=cents:=50000"]
    production.run("quorate", "migrate", "checkout", *large, "--limit=2")
    with ThreadPoolExecutor() as pool:
        # The sofas that have piled up in review now race with the migration.
        approving = pool.submit(load.approve_sofas)
        production.run("quorate", "migrate", "checkout")
        production.run("quorate", "migrate", "parcel")
    approving.result()
    for hold in holds:
        hold.unlink()
    assert shop.send(in_review, "approve") == 204
    load.wait_for_orders()
    for id, state in [(charging, "Charging"), (shipping, "Shipping"), (in_review, "Review")]:
        load.wait_for_end(id)
        assert load.migrations(id) == [(state, version)]


def expected_entries(load: Load, id: str) -> list[str]:
    skus, card = load.carts[id]
    cents = sum(CATALOG[sku].cents for sku in skus)
    entries = [f"reserved 1 {sku}" for sku in skus]
    released = [f"released 1 {sku}" for sku in skus]
    if card == "tok_declined":
        return entries + released
    entries.append(f"charged {cents} cents")
    if load.version_leaving(id, "Charging") >= 2:
        entries.append(f"invoiced {cents} cents")
    for index in range(len(skus)):
        created = load.events[f"{id}.{index}"][0]
        if created["version"] == 2:
            # A migration does not change the input of a run that is open.
            parent = next(event for event in load.events[id] if event["to"] == "Shipping")
            entries.append("labeled 1 ann" if parent["version"] == 4 else "labeled 1 resident")
    if skus == ["vase"]:
        return [*entries, f"refunded {cents} cents", *released]
    return entries + [f"dispatched 1 {sku}" for sku in skus]


@pytest.mark.parametrize("first", ["workers", "definitions"])
def test_three_releases_cause_no_incident_and_no_wrong_entry(new_shop: Shop, first: str) -> None:
    with ExitStack() as stack:
        production = Production(new_shop, stack)
        steps: list[Callable[[], None]] = [production.deploy_workers, production.deploy_definitions]
        if first == "definitions":
            steps.reverse()
        for step in steps:
            step()
        production.deploy_api()
        client = stack.enter_context(quorate.Client(production.endpoints, timeout=TIMEOUT_SECONDS))
        load = Load(new_shop, client, stack)

        release(production, load, 2, steps)
        release(production, load, 3, [*steps, production.deploy_api])
        release(production, load, 4, steps)
        load.finish()

    assert load.migrations("shipping-4.0") == [("Dispatching", 2)]
    # The key of a dispatch is its parcel, so only the feed would show a second task.
    ended = [task for event in load.events["shipping-4.0"] for task in event.get("tasks", [])]
    assert [(task["task"], task["outcome"]) for task in ended] == [("dispatch", "completed")]
    # The ledger has an entry for each key, so work that was repeated under a new id shows twice.
    with closing(sqlite3.connect(new_shop.directory / "ledger.db")) as db:
        ledger = {id: sorted(Ledger(db).entries(id)) for id in load.carts}
        [total] = db.execute("SELECT count(*) FROM entries").fetchone()
    assert ledger == {id: sorted(expected_entries(load, id)) for id in load.carts}
    assert total == sum(map(len, ledger.values()))
    assert "labeled 1 resident" in ledger["unmigrated-4"]
    assert "labeled 1 ann" in ledger["charging-4"]

    states = [state for id in load.carts for state, _ in load.migrations(id)]
    in_flight = sum(state not in ("Completed", "Cancelled") for state in states)
    print(f"{first} first: {len(ledger)} orders, {total} entries, {in_flight} migrated in flight")
