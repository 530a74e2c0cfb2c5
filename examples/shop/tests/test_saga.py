"""The saga from outside: requests to the API, and what the services have done as a result.

The tutorial, which test_guide.py follows, has the happy path, the approval and the crash.
"""

from collections.abc import Iterator

import psycopg
import pytest

from support import Shop, eventually


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with Shop(tmp_path_factory.mktemp("shop")) as shop:
        shop.start()
        yield shop


def test_the_page_is_served_and_lists_the_orders(shop: Shop) -> None:
    assert "<h1>The Quorate shop</h1>" in shop.http.get("/").text
    statuses = [shop.post("twice", "mug"), shop.post("twice", "mug"), shop.post("twice", "tea")]
    assert statuses == [202, 202, 422]
    assert shop.http.get("/orders").json()[0]["id"] == "twice"


def test_invalid_requests_are_refused(shop: Shop) -> None:
    assert [shop.post("a", "piano"), shop.post("a"), shop.post("a/b", "mug")] == [422, 422, 422]
    assert shop.http.get("/orders/a").status_code == 404
    assert shop.send("a", "approve") == 404
    assert shop.send("%00", "cancel") == 400


def test_a_declined_card_releases_the_stock(shop: Shop) -> None:
    shop.post("declined", "mug", card="tok_declined")
    shop.wait("declined", "Cancelled")
    assert shop.order("declined")["reason"] == "declined"
    assert shop.ledger("declined") == ["reserved 1 mug", "released 1 mug"]


def test_nothing_is_reserved_if_one_article_is_sold_out(shop: Shop) -> None:
    shop.post("sold-out", "mug", "lamp")
    shop.wait("sold-out", "Cancelled")
    assert shop.order("sold-out")["reason"] == "sold_out"
    assert shop.ledger("sold-out") == []


@pytest.mark.parametrize(("event", "reason"), [("reject", "rejected"), ("cancel", "cancelled")])
def test_an_order_in_review_can_be_ended(shop: Shop, event: str, reason: str) -> None:
    shop.post(event, "sofa")
    shop.wait(event, "Review")
    assert shop.send(event, event) == 204
    shop.wait(event, "Cancelled")
    assert shop.order(event)["reason"] == reason
    assert shop.ledger(event) == ["reserved 1 sofa", "released 1 sofa"]
    assert shop.send(event, "approve") == 409


def test_a_failed_parcel_undoes_everything_in_reverse_order(shop: Shop) -> None:
    shop.post("glass", "mug", "vase")
    shop.wait("glass", "Cancelled")
    assert shop.ledger("glass") == [
        *["reserved 1 mug", "reserved 1 vase", "charged 7500 cents", "dispatched 1 mug"],
        *["recalled 1 mug", "refunded 7500 cents", "released 1 mug", "released 1 vase"],
    ]


def test_the_row_and_the_checkout_are_created_together(new_shop: Shop, database_url: str) -> None:
    shop = new_shop
    shop.start(DATABASE_URL=database_url)
    with psycopg.connect(database_url, autocommit=True) as db:
        db.execute("ALTER TABLE quorate.outbox ADD CHECK (instance_id <> 'broken')")
        assert shop.post("broken", "mug") == 500
        statuses = [shop.post("row", "mug"), shop.post("row", "mug"), shop.post("row", "tea")]
        assert statuses == [202, 202, 422]
        assert db.execute("SELECT id FROM shop_orders").fetchall() == [("row",)]
        assert db.execute("SELECT instance_id FROM quorate.outbox").fetchall() == [("row",)]
    report = [{"customer": "ann", "state": "Completed", "orders": 1, "cents": 1500}]
    eventually(lambda: shop.http.get("/report").json(), report)
    assert shop.ledger("row") == ["reserved 1 mug", "charged 1500 cents", "dispatched 1 mug"]
