"""The real definition and the real worker, on a server whose clock the tests advance."""

from calendar import monthrange
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import product
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from quorate import Client, QuorateError
from quorate.testing import Clock

from billing import Provider, create_worker

pytestmark = pytest.mark.quorate_clock(datetime(2025, 1, 1, tzinfo=UTC))


@pytest.fixture
def provider(quorate_client: Client) -> Iterator[Provider]:
    """Deploys the definition, and runs the worker during the test."""
    definition = Path(__file__).with_name("subscription.toml")
    quorate_client.apply("subscription", definition.read_text())
    provider = Provider()
    worker = create_worker(quorate_client, provider)
    with ThreadPoolExecutor() as threads:
        running = threads.submit(worker.run)
        yield provider
        worker.stop()
        running.result()


def issued(provider: Provider, customer: str) -> list[datetime]:
    return [invoice.issued for invoice in provider.paid.values() if invoice.customer == customer]


def test_a_year(quorate_client: Client, quorate_clock: Clock, provider: Provider) -> None:
    # Half past midnight in Berlin is still the day before in UTC.
    starts = {
        f"{zone} {day}": datetime(2025, 1, day, 0, 30, tzinfo=ZoneInfo(zone))
        for day, zone in product([28, 29, 30, 31], ["Europe/Berlin", "America/New_York"])
    }
    for customer, start in starts.items():
        quorate_clock.advance_to(start)
        quorate_client.create("subscription", customer, {"cents": 900, "zone": str(start.tzinfo)})

    quorate_clock.advance_to(datetime(2026, 1, 15, tzinfo=UTC))

    for customer, start in starts.items():
        assert issued(provider, customer) == [
            start.replace(month=month, day=min(start.day, monthrange(2025, month)[1]))
            for month in range(1, 13)
        ]


def test_declined_cards(quorate_client: Client, quorate_clock: Clock, provider: Provider) -> None:
    provider.declined_customers = {"ann", "bob"}
    for customer in ("ann", "bob"):
        quorate_client.create("subscription", customer, {"cents": 900, "zone": "UTC"})
    quorate_clock.advance(timedelta(days=4))
    assert quorate_client.get("subscription", "bob")["state"] == "PastDue"

    provider.declined_customers.remove("ann")
    quorate_client.propose("subscription", "ann", "card_updated")
    quorate_clock.advance(timedelta(days=30))

    assert [f"{time:%m-%d}" for time in issued(provider, "ann")] == ["01-05", "02-01"]
    assert quorate_client.get("subscription", "bob")["state"] == "Unpaid"


def test_a_customer_who_cancels_during_an_outage_pays_once_and_keeps_the_month(
    quorate_client: Client, quorate_clock: Clock, provider: Provider
) -> None:
    provider.loses_responses = True
    quorate_client.create("subscription", "ann", {"cents": 900, "zone": "UTC"})
    quorate_clock.advance(timedelta(minutes=10))
    assert quorate_client.propose("subscription", "ann", "cancel")["outcome"] == "deferred"

    provider.loses_responses = False
    quorate_clock.advance_to(datetime(2025, 1, 31, 23, 59, 59, tzinfo=UTC))
    assert quorate_client.get("subscription", "ann")["state"] == "Ending"
    quorate_clock.advance(timedelta(seconds=1))
    assert quorate_client.get("subscription", "ann")["state"] == "Cancelled"
    assert len(provider.paid) == 1


@pytest.mark.usefixtures("provider")
def test_an_unknown_zone_is_refused_before_any_charge(quorate_client: Client) -> None:
    with pytest.raises(QuorateError, match="zone"):
        quorate_client.create("subscription", "ann", {"cents": 900, "zone": "Europe/Atlantis"})
