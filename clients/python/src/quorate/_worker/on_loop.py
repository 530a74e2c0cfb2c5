"""Sends the reports of coroutines from their event loop, which saves two switches of threads.

Any handler can block that loop, and the response may have new leases that need renewing. So a
thread repeats the request, with its key, unless the loop promptly gets a successful response.
"""

import asyncio
import threading
from collections.abc import Callable
from time import monotonic

from .._asyncio.transport import Transport
from .._transport.retry import FAILOVER_AFTER, BaseTransport, Call
from .calls import Exchange, Job, Response

#: The seconds after which a thread takes a request over.
_PATIENCE = 0.25


class OnLoop:
    """The requests on an event loop. The dispatcher's lock guards which jobs it has."""

    def __init__(self, client: BaseTransport) -> None:
        self.loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._transport = Transport(client.endpoints, client.certificates, client.headers)
        #: With the time at which a thread takes each over.
        self._jobs: dict[Job, float] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def is_current(self) -> bool:
        """Whether the caller runs on the loop."""
        return threading.get_ident() == self._thread

    def start(self, job: Job, on_end: Callable[[Job, Response | None], None]) -> None:
        """Sends the first request of a job. `on_end` receives no response if that fails."""

        async def send(exchange: Exchange) -> None:
            call = Call(FAILOVER_AFTER)
            try:
                response = exchange.response(
                    call, await self._transport.send(exchange.request, call)
                )
            except Exception:
                response = None
            on_end(job, response)

        assert job.exchange
        job.exchange.unknown_since = now = monotonic()
        self._jobs[job] = now + _PATIENCE
        # An eager task factory would start it here, under the dispatcher's lock.
        task = asyncio.Task(send(job.exchange))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def take(self, job: Job) -> bool:
        """Removes a job. Returns false if a thread has already taken it over."""
        return self._jobs.pop(job, None) is not None

    def take_overdue(self, now: float) -> list[Job]:
        return [job for job, due in list(self._jobs.items()) if due <= now and self.take(job)]

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await self._transport.pool.close()
