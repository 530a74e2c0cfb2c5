"""`Client`, and the blocking forms of watches and workers."""

import builtins
import copy
import os
from collections.abc import Callable, Sequence
from typing import Any, Generic, Literal

from typing_extensions import Self

from .. import types
from .._asyncio.client import AsyncClient
from .._asyncio.watch import AsyncWatch
from .._machine import ContextT, EventT, Machine, NoInfer, StateT
from .._worker.job import ErrorHook, Job, Result
from .._worker.worker import AsyncWorker
from .loop import run
from .operations import Operations
from .signals import on_first_signal


class Watch(Generic[StateT, ContextT]):
    """Yields each change once and in order, and moves to another node when its own fails.

    Iteration raises `UnavailableError` if no node has served the feed for the client's timeout, and
    `CompactedError` if the changes that come next are no longer retained. After the former, you can
    go on iterating without missing a change.
    """

    def __init__(self, watch: AsyncWatch[StateT, ContextT]) -> None:
        self._watch, self._position, self._pid = watch, watch.position, os.getpid()
        self._interrupted = False

    @property
    def position(self) -> str:
        """Where the watch is. A new watch from this position goes on with the next change."""
        return self._position

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> types.Event[StateT, ContextT]:
        if self._pid != os.getpid():
            raise RuntimeError("a watch cannot be used after a fork; start one from its `position`")
        # A change that arrived together with a Ctrl-C has not reached the caller.
        rewind, self._interrupted = self._interrupted, True
        try:
            change = run(self._next(rewind))
        except Exception:
            self._position, self._interrupted = self._watch.position, False
            raise
        self._position, self._interrupted = self._watch.position, False
        if change is None:
            raise StopIteration
        return change

    async def _next(self, rewind: bool) -> types.Event[StateT, ContextT] | None:
        if rewind:
            await self._watch._seek(self._position)
        return await anext(self._watch, None)

    def close(self) -> None:
        """Closes the connection, and ends the iteration, even in another thread."""
        if self._pid == os.getpid():
            run(self._watch.aclose())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Worker:
    """Works on the jobs of a queue. `Client.worker` creates one, and it runs once."""

    def __init__(self, worker: AsyncWorker) -> None:
        self._worker = worker

    def run(self) -> None:
        """Works until `stop` is called, and then until the jobs in progress have ended.

        In the main thread, the first SIGINT or SIGTERM calls `stop`, unless the program has its own
        handler for it. A second one has its usual effect. Outages do not end the worker.

        Raises:
            QuorateError: A permanent error, such as an unknown event or a revoked token.
        """
        with on_first_signal(self.stop):
            run(self._worker.run())

    def stop(self) -> None:
        """Tells `run` to take no more jobs and to return. It does not wait.

        It may be called from any thread, and from a signal handler.
        """
        self._worker.stop()


class Client(Operations):
    """A blocking client. Share one between all threads. It may be created before a fork.

    A call fails over between nodes until it succeeds or times out. Each write has an idempotency
    key, so it is applied at most once. A write that Ctrl-C cancels may or may not be applied.

    Args:
        endpoints: The addresses of nodes, as a list or separated by commas. Defaults to
            QUORATE_ENDPOINTS, or 127.0.0.1:7480.
        token: A bearer token. Defaults to QUORATE_TOKEN.
        certs: A directory with `ca.crt`, and optionally `tls.crt` and `tls.key`. It enables TLS,
            and the files are reloaded when they change. Defaults to QUORATE_CERTS.
        timeout: The most seconds for a call, including retries. Defaults to QUORATE_TIMEOUT, or 30.
        actor: The user or service behind the writes, for the history.

    Raises:
        ValueError: A setting is invalid.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        certs: str | os.PathLike[str] | None = None,
        timeout: float | None = None,
        actor: str | None = None,
    ) -> None:
        self._client = AsyncClient(
            endpoints, token=token, certs=certs, timeout=timeout, actor=actor
        )

    def with_options(
        self,
        *,
        timeout: float | None = None,
        actor: str | None = None,
        consistency: Literal["linearizable", "stale"] | None = None,
    ) -> Self:
        """Returns a client with other settings. See `AsyncClient.with_options`."""
        client = copy.copy(self)
        client._client = self._client.with_options(
            timeout=timeout, actor=actor, consistency=consistency
        )
        return client

    def watch(
        self,
        machine: str | Machine[StateT, Any, Any, Any, ContextT] | None = None,
        id: str | None = None,
        *,
        state: NoInfer[StateT] | None = None,
        position: str | None = None,
    ) -> Watch[StateT, ContextT]:
        """Watches the feed, and is connected when it returns. See `AsyncClient.watch`."""
        return Watch(run(self._client.watch(machine, id, state=state, position=position)))

    def list_and_watch(
        self, machine: str | Machine[StateT, Any, Any, Any, ContextT]
    ) -> tuple[builtins.list[types.InstanceSummary[StateT, ContextT]], Watch[StateT, ContextT]]:
        """Returns all instances with their contexts, and a watch that goes on without a gap.

        The watch may repeat changes that the list already shows. Apply all of them in order,
        as upserts, or compare revisions. See "List, then watch" in docs/http.md.
        """
        instances, watch = run(self._client.list_and_watch(machine))
        return instances, Watch(watch)

    def worker(
        self,
        machine: str | Machine[StateT, EventT, Any, Any, ContextT],
        *,
        state: NoInfer[StateT],
        start: NoInfer[EventT],
        done: NoInfer[EventT],
        error: NoInfer[EventT] | None = None,
        handler: Callable[[Job[ContextT]], Result],
        concurrency: int = 1,
        where: str | None = None,
        heartbeat: NoInfer[EventT] | Literal[False] | None = None,
        release: NoInfer[EventT] | None = None,
        grace: float = 30,
        on_error: ErrorHook | None = None,
    ) -> Worker:
        """Creates a worker whose handler runs in threads. See `AsyncClient.worker`."""
        worker = self._client.worker(
            machine,
            state=state,
            start=start,
            done=done,
            error=error,
            handler=handler,
            concurrency=concurrency,
            where=where,
            heartbeat=heartbeat,
            release=release,
            grace=grace,
            on_error=on_error,
        )
        return Worker(worker)

    def close(self) -> None:
        """Closes all connections. Calls in progress and later ones raise `RuntimeError`."""
        run(self._client.aclose())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
