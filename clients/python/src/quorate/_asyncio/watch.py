"""The change feed."""

import os
import random
from collections import deque
from collections.abc import Mapping
from typing import Any, Generic

from typing_extensions import Self

from .. import types
from .._errors import QuorateError, error_of, no_response, problem
from .._machine import ContextT, StateT
from .._transport.request import Request, decode
from .._transport.retry import Call
from .runtime import Lock, sleep
from .transport import Attempt, Transport

_MAX_EVENT_BYTES = 64 << 20
#: After any other error, the next node decides whether the watch may continue.
_FINAL = ("compacted", "invalid_response")


class _Stream:
    """The server-sent events of one response."""

    def __init__(self, attempt: Attempt) -> None:
        self.attempt = attempt
        self._lines: deque[bytes] = deque()
        self._rest = b""

    async def next(self) -> tuple[bytes, dict[str, Any]]:
        """Returns the name and the data of the next event."""
        name = b"message"
        data = b""
        while (line := await self._line()) or not data:
            field, _, value = line.partition(b":")
            if field == b"event" or not line:
                name = value.strip() or b"message"
            elif field == b"data":
                data += value
            _check_size(data)
        return name, decode(data)

    async def _line(self) -> bytes:
        while not self._lines:
            chunk = await self.attempt.read()
            if not chunk:
                raise no_response("the node closed the feed")
            *lines, self._rest = (self._rest + chunk).split(b"\n")
            _check_size(self._rest)
            self._lines.extend(lines)
        return self._lines.popleft().rstrip(b"\r")


def _check_size(text: bytes) -> None:
    if len(text) > _MAX_EVENT_BYTES:
        raise problem("invalid_response", "an event of the feed is too large")


class AsyncWatch(Generic[StateT, ContextT]):
    """Yields each change once and in order, and fails over to another node if necessary.

    Iteration raises `UnavailableError` if no node has served the feed for the client's timeout, and
    `CompactedError` if the changes that come next are no longer retained. After the former, or
    after a cancellation or Ctrl-C, you can continue iterating without missing a change.
    """

    def __init__(
        self, transport: Transport, query: Mapping[str, Any], position: str | None, timeout: float
    ) -> None:
        self._transport = transport
        self._query = query
        self._timeout = timeout
        self._position = position
        self._stream: _Stream | None = None
        #: The ids in a live list. Other departures may name another tenant's instance.
        self._listed: set[str] | None = None
        self._closed = False
        self._reading = Lock()
        self._pid = os.getpid()

    @property
    def position(self) -> str:
        """The position in the feed. A new watch from this position resumes at the next change."""
        assert self._position is not None
        return self._position

    async def _start(self) -> Self:
        if self._position is None:
            # Without the first heartbeat, a reconnection would skip changes.
            await self._next(until_position=True)
        else:
            await self._connect(Call(self._timeout))
        return self

    async def _connect(self, call: Call) -> _Stream:
        query = {**self._query, "from": self._position}
        request = Request("GET", "/v1/watch", query, response="stream")
        self._stream = _Stream(await self._transport.send(request, call))
        return self._stream

    def _disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.attempt.close()

    async def _next(self, *, until_position: bool = False) -> Any:
        outage: Call | None = None
        while not self._closed:
            stream = self._stream or await self._connect(outage := outage or Call(self._timeout))
            if self._closed:
                break
            try:
                name, data = await stream.next()
                if name == b"end":
                    raise error_of(data)
                # Any other event comes from a newer server.
                if name in (b"message", b"position") and "position" in data:
                    outage = None
                    self._position = data["position"]
                    if until_position or (name == b"message" and self._track(data)):
                        return data
            except BaseException as error:
                self._disconnect()
                if not isinstance(error, QuorateError) or error.code in _FINAL:
                    raise
                outage = outage or Call(self._timeout)
                self._transport.on_failure(outage, stream.attempt, error)
                # The watches of a node that stops should not all reconnect at the same time.
                await sleep(random.uniform(0, 0.1))
        self._disconnect()
        raise StopAsyncIteration

    def _track(self, change: dict[str, Any]) -> bool:
        """Applies a change to the ids of a live list, and returns whether it concerns that list."""
        if self._listed is None:
            return True
        if not change.get("departed"):
            self._listed.add(change["id"])
            return True
        was_listed = change["id"] in self._listed
        self._listed.discard(change["id"])
        return was_listed

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> types.Event[StateT, ContextT]:
        if self._pid != os.getpid():
            raise RuntimeError("a watch cannot be used after a fork; start one from its `position`")
        async with self._reading:
            change: types.Event[StateT, ContextT] = await self._next()
        return change

    async def aclose(self) -> None:
        """Closes the connection, and ends the iteration, even if it is waiting for a change."""
        self._closed = True
        self._disconnect()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
