"""Changes or reads random orders, for `quorate-bench clients`.

A lone caller uses a blocking client, and concurrent callers use asyncio.
"""

import asyncio
import json
from random import randrange

import asyncpg
import psycopg
from psycopg.rows import dict_row
from rounds import job, serve, serve_async

import quorate


def with_client() -> None:
    """Measures Quorate's blocking client."""

    def propose() -> None:
        result = client.propose("order", str(randrange(job.orders)), "advance", job.data)
        assert result["outcome"] == "committed"

    def get() -> None:
        number = randrange(job.orders)
        order = client.get("order", str(number))
        assert order["context"]["total"] == number

    with quorate.Client(job.address) as client:
        serve(propose if job.operation == "propose" else get)


async def with_async_client() -> None:
    """Measures Quorate's asyncio client."""

    async def propose() -> None:
        result = await client.propose("order", str(randrange(job.orders)), "advance", job.data)
        assert result["outcome"] == "committed"

    async def get() -> None:
        number = randrange(job.orders)
        order = await client.get("order", str(number))
        assert order["context"]["total"] == number

    async with quorate.AsyncClient(job.address) as client:
        await serve_async(propose if job.operation == "propose" else get)


def with_psycopg() -> None:
    """Measures one connection. With autocommit, a call is a single round trip."""

    def propose() -> None:
        values = (randrange(job.orders), json.dumps(job.data))
        assert cursor.execute(job.statement, values, prepare=True).fetchone()

    def get() -> None:
        number = randrange(job.orders)
        order = cursor.execute(job.statement, (number,), prepare=True).fetchone()
        assert order["total"] == number

    with psycopg.connect(job.address, autocommit=True) as connection:
        cursor = psycopg.RawCursor(connection, row_factory=dict_row)
        serve(propose if job.operation == "propose" else get)


async def with_asyncpg() -> None:
    """Measures a pool of connections, which prepare their statements by themselves."""

    async def propose() -> None:
        assert await pool.fetchrow(job.statement, randrange(job.orders), json.dumps(job.data))

    async def get() -> None:
        number = randrange(job.orders)
        order = await pool.fetchrow(job.statement, number)
        assert order["total"] == number

    async def skip_reset(_: asyncpg.Connection) -> None:
        """By default, the pool spends a second round trip on resetting the session."""

    async with asyncpg.create_pool(
        job.address, min_size=job.pool_size, max_size=job.pool_size, reset=skip_reset
    ) as pool:
        await serve_async(propose if job.operation == "propose" else get)


match job.library:
    case "psycopg":
        with_psycopg()
    case "asyncpg":
        asyncio.run(with_asyncpg())
    case _ if job.callers == 1:
        with_client()
    case _:
        asyncio.run(with_async_client())
