"""The long polls of `take`."""

from collections.abc import Mapping
from time import monotonic
from typing import Any

from .._transport.request import Request, duration, encode, key_or_random, path
from .._transport.retry import Call
from .transport import Transport


class Poll:
    """A series of requests for the same jobs. They share one key and one commit status."""

    def __init__(
        self,
        transport: Transport,
        machine: str,
        body: Mapping[str, Any],
        headers: Mapping[str, str],
        key: str | None = None,
    ) -> None:
        self._transport, self._path = transport, path("machines", machine, "take")
        self._body = encode(body)
        self._headers = {
            **headers,
            "Content-Type": "application/json",
            "Idempotency-Key": key_or_random(key),
        }
        self._after: int | None = None
        self._unknown = False
        #: When the request that has no response yet was first sent.
        self.unanswered_since: float | None = None

    async def next(self, wait: float, timeout: float) -> list[Any]:
        """Waits up to `wait` seconds for jobs. After an error, the next call is a retry."""
        query = {"wait": duration(wait), "after": self._after}
        request = Request("POST", self._path, query, self._body, self._headers, wait=wait)
        self.unanswered_since = self.unanswered_since or monotonic()
        call = Call(timeout + wait, begin=self.unanswered_since)
        call.unknown = self._unknown
        try:
            attempt = await self._transport.send(request, call)
            response = call.parse(request, attempt.body)
        finally:
            self._unknown = call.unknown
        self.unanswered_since, self._after = None, response.get("after")
        return list(response.get("instances", ()))
