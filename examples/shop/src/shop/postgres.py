"""The shop beside PostgreSQL. It is used only if DATABASE_URL is set, and needs `quorate-postgres`.

To stay short, each request opens its own connection. A busy shop would use `psycopg_pool`.
"""

import os

from fastapi import APIRouter, HTTPException
from psycopg import AsyncConnection, errors
from psycopg.rows import class_row, dict_row
from pydantic import BaseModel
from quorate.outbox import AsyncOutbox

from .models import Cart

DATABASE_URL = os.environ.get("DATABASE_URL", "")

router = APIRouter()


async def create_table() -> None:
    async with await AsyncConnection.connect(DATABASE_URL) as db:
        await db.execute(
            """CREATE TABLE IF NOT EXISTS shop_orders (
                   id text PRIMARY KEY,
                   customer text NOT NULL,
                   card text NOT NULL,
                   skus text[] NOT NULL
               )"""
        )


async def start_checkout(id: str, cart: Cart) -> Cart:
    """Creates the order unless it exists. Returns the cart that it was created with."""
    # The block is one transaction: either both rows are committed, or neither is.
    async with await AsyncConnection.connect(DATABASE_URL, row_factory=dict_row) as db:
        inserted = await db.execute(
            "INSERT INTO shop_orders VALUES (%s, %s, %s, %s) ON CONFLICT DO NOTHING",
            [id, cart.customer, cart.card, cart.skus],
        )
        if inserted.rowcount == 1:
            await AsyncOutbox(db).create("checkout", id, cart.context())
            return cart
        existing = await db.execute("SELECT * FROM shop_orders WHERE id = %s", [id])
        [row] = await existing.fetchall()
        return Cart.model_construct(**row)


class ReportRow(BaseModel):
    customer: str
    state: str
    orders: int
    cents: int


REPORT = """
    SELECT orders.customer, checkouts.state, count(*) AS orders, sum(checkouts.cents) AS cents
    FROM shop_orders AS orders JOIN quorate.checkout_instances AS checkouts USING (id)
    GROUP BY 1, 2 ORDER BY 1, 2
"""


@router.get("/report")
async def report() -> list[ReportRow]:
    """Joins the shop's own table with the mirror, which lags behind the cluster by a moment."""
    async with await AsyncConnection.connect(DATABASE_URL, row_factory=class_row(ReportRow)) as db:
        try:
            return await (await db.execute(REPORT)).fetchall()
        except errors.UndefinedTable as error:
            raise HTTPException(503, "the mirror is not loaded yet") from error
