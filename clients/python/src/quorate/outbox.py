"""Changes an instance in the same PostgreSQL transaction as your own tables.

These classes insert a row into the outbox, through your connection. Once you commit, the connector
`quorate-postgres` applies it exactly once:

    with connection.transaction():
        connection.execute("UPDATE invoices SET paid = true WHERE id = %s", [42])
        Outbox(connection).propose("order", "42", "pay", {"amount": 30})
"""

from collections.abc import Mapping
from typing import Any

from ._machine import AnyMachine, EventT, InputT, Machine, name_of, split_event
from ._transport.request import encode
from ._typing import NoInfer

__all__ = ["AsyncOutbox", "Outbox"]


class _Base:
    def __init__(self, connection: Any, *, schema: str = "quorate") -> None:
        """`schema` is that of the connector. Nothing here commits, or closes the connection."""
        self._connection = connection
        quoted = schema.replace('"', '""').replace("%", "%%")
        self._insert = (
            f'INSERT INTO "{quoted}".outbox (machine, instance_id, event, data, context) '
            "VALUES (%s, %s, %s, %s::json, %s::json) RETURNING id"
        )


def _values(
    machine: AnyMachine, id: str, event: object, data: object, context: object
) -> list[object]:
    event, data = split_event(event, data)
    texts = [None if value is None else encode(value).decode() for value in (data, context)]
    return [name_of(machine), id, event, *texts]


def _initial_context(create: bool, context: object) -> object:
    """The connector treats the context of a proposal as the request to create the instance."""
    if context is not None and not create:
        raise ValueError("`context` needs `create=True`")
    return (context or {}) if create else None


def _id_of(row: Any) -> int:
    return int(row["id"] if isinstance(row, Mapping) else row[0])


class Outbox(_Base):
    """The outbox, through a connection of psycopg or Django.

    The methods return the id of the row, whose `status` and `outcome` the connector sets later.
    They raise the errors of the connection.
    """

    def create(
        self,
        machine: str | Machine[Any, Any, InputT, Any],
        id: str,
        context: NoInfer[InputT] | None = None,
    ) -> int:
        """Creates an instance."""
        return self._add(_values(machine, id, None, None, context))

    def propose(
        self,
        machine: str | Machine[Any, EventT, InputT, Any],
        id: str,
        event: NoInfer[EventT],
        data: Mapping[str, Any] | None = None,
        *,
        create: bool = False,
        context: NoInfer[InputT] | None = None,
    ) -> int:
        """Proposes an event. With `create`, a missing instance is first created, with `context`."""
        return self._add(_values(machine, id, event, data, _initial_context(create, context)))

    def _add(self, values: list[object]) -> int:
        with self._connection.cursor() as cursor:
            cursor.execute(self._insert, values)
            return _id_of(cursor.fetchone())


class AsyncOutbox(_Base):
    """Like `Outbox`, through an `AsyncConnection` of psycopg."""

    async def create(
        self,
        machine: str | Machine[Any, Any, InputT, Any],
        id: str,
        context: NoInfer[InputT] | None = None,
    ) -> int:
        """Creates an instance."""
        return await self._add(_values(machine, id, None, None, context))

    async def propose(
        self,
        machine: str | Machine[Any, EventT, InputT, Any],
        id: str,
        event: NoInfer[EventT],
        data: Mapping[str, Any] | None = None,
        *,
        create: bool = False,
        context: NoInfer[InputT] | None = None,
    ) -> int:
        """Proposes an event. With `create`, a missing instance is first created, with `context`."""
        return await self._add(_values(machine, id, event, data, _initial_context(create, context)))

    async def _add(self, values: list[object]) -> int:
        async with self._connection.cursor() as cursor:
            await cursor.execute(self._insert, values)
            return _id_of(await cursor.fetchone())
