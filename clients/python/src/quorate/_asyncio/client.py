"""The client: its settings, and the methods that return something long-lived."""

import builtins
import copy
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Literal

from typing_extensions import Self

from .. import types
from .._machine import AnyMachine, ContextT, Machine, StateT, name_of
from .._transport.request import Params, bind, path, present
from .._transport.settings import actor_header, connection_headers, parse_endpoints, parse_timeout
from .._transport.tls import Certificates
from .._typing import NoInfer
from .._worker.settings import ErrorHook, Settings
from .._worker.worker import AsyncWorker
from .base import PAGE_SIZE
from .operations import AsyncOperations
from .sharing import Sharing
from .transport import Transport
from .watch import AsyncWatch


class AsyncClient(AsyncOperations):
    """A client for a cluster. `Client` blocks, and `AsyncClient` has the same methods for asyncio.

    Share one between all threads (`Client`) or tasks (`AsyncClient`), and use it as a context
    manager to close it. A `Client` may be created, and used, before a fork.

    A call retries, with failover between nodes, until it succeeds or times out. Each write has an
    idempotency key, so it is applied at most once. A write that is cancelled, or interrupted by
    Ctrl-C, may or may not have been applied.

    Args:
        endpoints: The addresses of nodes, as a list or separated by commas. Defaults to
            QUORATE_ENDPOINTS, or 127.0.0.1:7480.
        token: A bearer token. Defaults to QUORATE_TOKEN.
        certs: A directory with `ca.crt`, and optionally `tls.crt` and `tls.key`. It enables TLS,
            and the files are reloaded when they change. Defaults to QUORATE_CERTS.
        expect_cluster: The name of the cluster. In any other cluster, calls fail with the code
            "wrong_cluster", and have no effect. Defaults to QUORATE_EXPECT_CLUSTER.
        timeout: The timeout of a call in seconds, including retries. Defaults to QUORATE_TIMEOUT,
            or 30.
        actor: The user or service behind the writes, for the history.
        max_queued_calls: The maximum number of waits in progress, and of queued writes or reads of
            an `AsyncClient`. Calls beyond it fail with the code "overloaded".

    Raises:
        ValueError: A setting is invalid.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        certs: str | os.PathLike[str] | None = None,
        expect_cluster: str | None = None,
        timeout: float | None = None,
        actor: str | None = None,
        max_queued_calls: int = 65_536,
    ) -> None:
        if max_queued_calls < 1:
            raise ValueError("`max_queued_calls` must be positive")
        certs = os.environ.get("QUORATE_CERTS") if certs is None else certs
        urls = parse_endpoints(endpoints, tls=bool(certs))
        certificates = Certificates(Path(certs)) if certs else None
        headers = connection_headers(token, expect_cluster, urls)
        self._transport = Transport(urls, certificates, headers)
        self._sharing = Sharing(self._transport, max_queued_calls)
        self._timeout = parse_timeout(timeout)
        self._headers = actor_header(actor)
        self._consistency = None

    def with_options(
        self,
        *,
        timeout: float | None = None,
        actor: str | None = None,
        consistency: Literal["linearizable", "stale"] | None = None,
    ) -> Self:
        """Returns a client with other settings. It shares the connections, so closing closes both.

        Args:
            timeout: The timeout of a call in seconds.
            actor: The user or service behind the writes.
            consistency: With "stale", reads do not contact the leader and may miss recent commits.
        """
        client = copy.copy(self)
        client._timeout = self._timeout if timeout is None else parse_timeout(timeout)
        client._headers = self._headers | actor_header(actor)
        client._consistency = consistency or self._consistency
        return client

    async def watch(
        self,
        machine: str | Machine[StateT, Any, Any, ContextT] | None = None,
        id: str | None = None,
        *,
        prefix: str | None = None,
        state: NoInfer[StateT] | None = None,
        where: str | None = None,
        params: Params | None = None,
        departures: bool = False,
        incidents: bool = False,
        context: bool = True,
        position: str | None = None,
    ) -> AsyncWatch[StateT, ContextT]:
        """Watches the change feed. It connects before it returns, so it misses no later change.

        `prefix`, `where`, `params` and `departures` need `machine`, and leave out the events about
        incidents and definitions.

        Args:
            machine: Only the changes of this machine.
            id: Only the changes of this instance.
            prefix: Only the changes of instances whose id starts with this text.
            state: Only the changes that lead into this state or its descendants.
            where: Only the changes after which this expression is true. It can read only `ctx`,
                `id` and the state.
            params: The bound parameters of `where`, as in `list`.
            departures: Whether to add each change with which an instance stops matching. It has
                `departed`, and no context.
            incidents: Only the events about incidents. It cannot be combined with `state`.
            context: Whether the changes include their contexts, which can be much larger.
            position: Start after this position, at this UTC time, or at "oldest" instead.
        """
        name = None if machine is None else name_of(machine)
        query = present(machine=name, id=id, prefix=prefix, state=state, where=where)
        query.update(
            where_params=bind(params), departures=departures or None, incidents=incidents or None
        )
        query["context"] = None if context else False
        watch: AsyncWatch[StateT, ContextT]
        watch = AsyncWatch(self._transport, query, position, self._timeout)
        return await watch._start()

    async def list_and_watch(
        self,
        machine: str | Machine[StateT, Any, Any, ContextT],
        *,
        prefix: str | None = None,
        state: NoInfer[StateT] | None = None,
        where: str | None = None,
        params: Params | None = None,
        order_by: str | None = None,
        page_size: int = PAGE_SIZE,
    ) -> tuple[
        builtins.list[types.InstanceSummary[StateT, ContextT]], AsyncWatch[StateT, ContextT]
    ]:
        """Returns the matching instances with their contexts, and a watch of them without a gap.

        The arguments are those of `list`, with the limits of `watch`. Apply the changes in order:
        remove the instance for one with `departed`, and upsert it for any other. The first changes
        may repeat what the list already shows.
        """
        filter = present(prefix=prefix, state=state, where=where)
        query = present(context=True, order_by=order_by, where_params=bind(params), **filter)
        route = path("machines", name_of(machine), "instances")
        pages = self._pages(route, "instances", page_size, **query)
        rows: dict[str, types.InstanceSummary[StateT, ContextT]] = {}
        async for row in pages:
            # An instance that has moved to a later page keeps only its later position.
            rows.pop(row["id"], None)
            rows[row["id"]] = row
        position = pages.position or "oldest"
        watch = await self.watch(
            machine, params=params, departures=True, position=position, **filter
        )
        watch._listed = set(rows)
        return list(rows.values()), watch

    def worker(
        self,
        machine: AnyMachine,
        *,
        concurrency: int = 10,
        name: str | None = None,
        key: str | None = None,
        stop_timeout: float = 30,
        on_error: ErrorHook | None = None,
    ) -> AsyncWorker:
        """Creates a worker. Register handlers with its `task`, and then call its `run`.

        It has the settings of this client, but connections of its own.

        Args:
            machine: The machine whose tasks it runs. The worker's `machine` adds further ones.
            concurrency: The maximum number of handlers that run concurrently.
            name: The prefix of the worker id, which operators see. Defaults to the name of the
                host.
            key: Only tasks whose `key` has this value.
            stop_timeout: The grace period in seconds after `stop`, before handlers are cancelled.
            on_error: Receives each non-fatal error, and its task or `None`. It is called from any
                thread, and must not block. By default, the errors go to the logger
                "quorate.worker".
        """
        settings = Settings(
            concurrency=concurrency,
            name=name,
            key=key,
            stop_timeout=stop_timeout,
            on_error=on_error,
            call_timeout=self._timeout,
            headers=self._headers,
        )
        return AsyncWorker(self._transport, settings, machine)

    async def aclose(self) -> None:
        """Closes all connections. Calls in progress and later ones raise `RuntimeError`."""
        await self._sharing.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
