"""The HTTP API and the web page. They keep no state: each order is an instance of `checkout`.

There is no sign-in. A real shop must check who may see, cancel and approve an order.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Literal

import quorate
from fastapi import Depends, FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse, PlainTextResponse

from . import postgres
from .ledger import open_ledger
from .models import CATALOG, Article, Cart, Order, OrderSummary, Receipt, Step


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, quorate.AsyncClient]]:
    if postgres.DATABASE_URL:
        await postgres.create_table()
    async with quorate.AsyncClient(timeout=10) as client:
        yield {"client": client}


async def get_client(request: Request) -> quorate.AsyncClient:
    client: quorate.AsyncClient = request.state.client
    return client


Client = Annotated[quorate.AsyncClient, Depends(get_client)]
IdempotencyKey = Annotated[str, Header(pattern=r"^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$")]

app = FastAPI(title="Shop", lifespan=lifespan)
app.frontend("/", directory=Path(__file__).parent / "static")
if postgres.DATABASE_URL:
    app.include_router(postgres.router)


@app.exception_handler(quorate.QuorateError)
async def on_quorate_error(request: Request, error: quorate.QuorateError) -> JSONResponse:
    match error:
        case quorate.NotFoundError():
            status = 404
        case quorate.RejectedError():
            status = 409
        case quorate.QuorateError(code="invalid_argument"):
            status = 400
        case quorate.UnavailableError():
            status = 503
        case _:
            raise error
    return JSONResponse({"detail": error.detail}, status)


@app.get("/catalog")
async def get_catalog() -> dict[str, Article]:
    return CATALOG


@app.post("/orders", status_code=202)
async def place_order(cart: Cart, idempotency_key: IdempotencyKey, client: Client) -> Receipt:
    """Starts a checkout. The key becomes the order's id, so a repeated request orders nothing."""
    if postgres.DATABASE_URL:
        ordered = await postgres.start_checkout(idempotency_key, cart)
    else:
        ordered = await start_checkout(client, idempotency_key, cart)
    if ordered != cart:
        raise HTTPException(422, "this Idempotency-Key was used for another order")
    return Receipt(id=idempotency_key)


async def start_checkout(client: quorate.AsyncClient, id: str, cart: Cart) -> Cart:
    """Creates the order unless it exists. Returns the cart that it was created with."""
    try:
        await client.create("checkout", id, cart.context())
    except quorate.AlreadyExistsError:
        existing = await client.get("checkout", id)
        return Cart.model_construct(**existing["context"])
    return cart


@app.post("/orders/{id}/{event}", status_code=204)
async def decide(id: str, event: Literal["approve", "reject", "cancel"], client: Client) -> None:
    """Approves, rejects or cancels an order. The machine knows whether that is still possible."""
    await client.propose("checkout", id, event)


@app.get("/orders")
async def list_orders(client: Client) -> list[OrderSummary]:
    """The 20 orders that have moved most recently."""
    page = await client.list_page("checkout", order_by="entered desc", context=True, page_size=20)
    return [
        OrderSummary(id=order["id"], state=order["state"], **order["context"])
        for order in page["instances"]
    ]


@app.get("/orders/{id}")
async def get_order(id: str, client: Client) -> Order:
    order = await client.get("checkout", id)
    steps = [
        Step.model_validate({"state": record.get("to"), "time_ms": record["time_ms"]})
        async for record in client.history("checkout", id)
        if record["outcome"] not in ("rejected", "incident")
        and record.get("from") != record.get("to")
        and record["revision"] <= order["revision"]
    ]
    return Order(
        id=id,
        state=order["state"],
        final=order["final"],
        allowed=order["allowed"],
        steps=steps,
        **order["context"],
    )


@app.get("/orders/{id}/ledger", response_class=PlainTextResponse)
def get_ledger(id: str) -> str:
    """What the warehouse, the payment provider and the carrier have done for this order."""
    with open_ledger() as ledger:
        return "".join(f"{entry}\n" for entry in ledger.entries(id))
