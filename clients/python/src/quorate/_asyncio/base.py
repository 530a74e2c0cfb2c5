"""What the generated and the hand-written methods share."""

from collections.abc import Mapping
from typing import Any

from .._errors import QuorateError
from .._transport.request import JSON_HEADERS, Request, encode, key_or_random
from .._transport.retry import Call
from .._transport.sharing import Write
from .batch import open_session
from .pager import Pager
from .sharing import Sharing
from .transport import Transport

PAGE_SIZE = 1000


class AsyncBase:
    """Sends requests with the options of a client."""

    _transport: Transport
    _sharing: Sharing
    _timeout: float
    _headers: dict[str, str]
    _consistency: str | None

    async def _json(self, request: Request) -> Any:
        call = Call(self._timeout + request.wait)
        attempt = await self._transport.send(request, call)
        return call.parse(attempt)

    async def _text(self, request: Request) -> str:
        return (await self._transport.send(request, Call(self._timeout))).response.body.decode()

    async def _read(self, route: str, **query: Any) -> Any:
        return await self._call("GET", route, query={**query, "consistency": self._consistency})

    def _pages(self, route: str, items: str, limit: int = PAGE_SIZE, **query: Any) -> Pager[Any]:
        return Pager(lambda cursor: self._read(route, **query, limit=limit, cursor=cursor), items)

    async def _write(
        self, method: str, route: str, body: object = None, key: str | None = None, **query: Any
    ) -> Any:
        return await self._call(method, route, query=query, body=body, key=key_or_random(key))

    async def _share(self, write: Write, key: str | None) -> Any:
        """Makes a write that may share its request with others."""
        sessions = self._transport.sessions
        if key is None and sessions.count(1):
            await open_session(self._transport)
        if key is not None or not (numbered := sessions.next()):
            write.key = key_or_random(key)
            return await self._sharing.send(write, self._timeout)
        write.request = numbered.request
        code = None
        try:
            return await self._sharing.send(write, self._timeout)
        except QuorateError as error:
            code = error.code
            raise
        finally:
            numbered.end(code)

    async def _call(
        self,
        method: str,
        route: str,
        *,
        query: Mapping[str, Any] | None = None,
        body: object = None,
        key: str | None = None,
        idempotent: bool = True,
        wait: float = 0,
        text: bool = False,
    ) -> Any:
        """Sends a `Request`, and returns the JSON of the response, or its `text`."""
        headers = {} if method == "GET" else JSON_HEADERS
        if key is not None:
            headers = {**self._headers, **headers, "Idempotency-Key": key}
        content = b"" if body is None else encode(body)
        request = Request(method, route, query or {}, content, headers, wait, idempotent)
        return await self._text(request) if text else await self._json(request)
