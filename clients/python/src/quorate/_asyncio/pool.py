"""Connections to the nodes, for asyncio."""

import asyncio
import ssl
from collections.abc import Mapping, Sequence
from typing import Any

import httpx

from .._transport.request import Request
from .._transport.tls import Certificates, default_context

#: What a broken connection raises. httpx does not wrap TLS errors after the handshake.
NETWORK_ERRORS = (httpx.RequestError, OSError)
#: Seconds for which an idle connection is reused. This is less than the idle timeout of a node.
_LIMITS = httpx.Limits(keepalive_expiry=20)
#: The most short calls in progress, and the most idle connections to a node.
MAX_CALLS = 64


class Connection:
    """An httpx transport that carries one request at a time.

    For each request, the pool of httpcore 1.0 does work that is quadratic in its connections. A
    transport for each connection avoids that, and can be closed by itself.
    """

    def __init__(self, index: int, url: httpx.URL, tls: ssl.SSLContext) -> None:
        self.index = index
        self.url = url
        self.tls = tls
        self._transport = httpx.AsyncHTTPTransport(verify=tls, limits=_LIMITS)

    async def send(
        self, request: Request, headers: Mapping[str, str], idle_timeout: float
    ) -> httpx.Response:
        """Returns the response once its head has arrived."""
        extensions: dict[str, Any] = {
            "target": request.target(),
            "timeout": dict.fromkeys(("connect", "read", "write"), idle_timeout),
        }
        if self.url.scheme == "https":
            extensions["trace"] = self._on_trace
        return await self._transport.handle_async_request(
            httpx.Request(
                request.method,
                self.url,
                headers=headers,
                content=request.body,
                extensions=extensions,
            )
        )

    async def _on_trace(self, event: str, info: Mapping[str, Any]) -> None:
        # httpcore 1.0.9 leaves the socket open if its task is cancelled during the TLS handshake.
        if event == "connection.connect_tcp.complete":
            self._socket = info["return_value"]
        elif event == "connection.start_tls.failed":
            await self._socket.aclose()

    async def close(self) -> None:
        await self._transport.aclose()


class Pool:
    """The connections of a client."""

    def __init__(self, endpoints: Sequence[httpx.URL], certificates: Certificates | None) -> None:
        self.endpoints = endpoints
        self._certificates = certificates
        self.closed = False
        self._reset(None)

    def _reset(self, loop: asyncio.AbstractEventLoop | None) -> None:
        self._loop = loop
        self._idle: list[list[Connection]] = [[] for _ in self.endpoints]
        self._busy: set[Connection] = set()
        self.calls = asyncio.Semaphore(MAX_CALLS)

    def bind(self) -> None:
        """Forgets the connections of another event loop, such as that of the parent of a fork."""
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._reset(loop)

    def check_open(self) -> None:
        if self.closed:
            raise RuntimeError("the client is closed")

    async def acquire(self, index: int) -> Connection:
        self.check_open()
        url = self.endpoints[index]
        idle = self._idle[index]
        tls = self._certificates.context() if self._certificates else default_context(url.scheme)
        while idle and idle[-1].tls is not tls:
            await idle.pop().close()
        connection = idle.pop() if idle else Connection(index, url, tls)
        self._busy.add(connection)
        return connection

    async def release(self, connection: Connection, *, reuse: bool) -> None:
        self._busy.discard(connection)
        idle = self._idle[connection.index]
        if reuse and not self.closed and len(idle) < MAX_CALLS:
            idle.append(connection)
        else:
            await connection.close()

    async def close(self) -> None:
        self.bind()
        self.closed = True
        for connection in [*self._busy, *(one for idle in self._idle for one in idle)]:
            await self.release(connection, reuse=False)
