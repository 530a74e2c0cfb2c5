"""Stand-ins for the warehouse, the payment provider and the carrier. Replace them with yours.

They know nothing of Quorate. Like the real ones, they take a moment, and they act only once for
each idempotency key. That key also names what to undo. Undoing what never happened does nothing.
"""

import os
import time
from collections import Counter

from .ledger import open_ledger

LATENCY_SECONDS = float(os.environ.get("SHOP_LATENCY", "1"))
INITIAL_STOCK = {"mug": 1000, "tea": 1000, "sofa": 100, "vase": 100, "lamp": 0}


class RefusedError(Exception):
    """The service has said no, and would say so again."""


def reserve_stock(order: str, skus: list[str], *, key: str) -> None:
    time.sleep(LATENCY_SECONDS)
    with open_ledger() as ledger:
        for sku, quantity in Counter(skus).items():
            ledger.record(key, order, "reserved", quantity, sku)
            taken = ledger.total("reserved", sku) - ledger.total("released", sku)
            if taken > INITIAL_STOCK.get(sku, 0):
                raise RefusedError(f"{sku} is sold out")


def release_stock(*, key: str) -> None:
    time.sleep(LATENCY_SECONDS)
    with open_ledger() as ledger:
        ledger.undo(key, "reserved", "released")


def charge_card(order: str, card: str, cents: int, *, key: str) -> None:
    time.sleep(LATENCY_SECONDS)
    if card == "tok_declined":
        raise RefusedError("the card was declined")
    with open_ledger() as ledger:
        is_new = ledger.record(key, order, "charged", cents, "cents")
    if card == "tok_slow" and is_new:
        # The money is gone, but the shop does not know yet. This is the worst time for a crash.
        time.sleep(20)


def refund_card(*, key: str) -> None:
    time.sleep(LATENCY_SECONDS)
    with open_ledger() as ledger:
        ledger.undo(key, "charged", "refunded")


def dispatch_parcel(order: str, sku: str, *, key: str) -> None:
    time.sleep(LATENCY_SECONDS)
    if sku == "vase":
        raise RefusedError("the carrier takes no glass")
    with open_ledger() as ledger:
        ledger.record(key, order, "dispatched", 1, sku)


def recall_parcel(*, key: str) -> None:
    time.sleep(LATENCY_SECONDS)
    with open_ledger() as ledger:
        ledger.undo(key, "dispatched", "recalled")
