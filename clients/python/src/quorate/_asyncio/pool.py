"""Connections to the nodes, for asyncio."""

import asyncio
import socket
import ssl
from collections.abc import Sequence
from time import monotonic
from typing import Protocol, cast

import aiohappyeyeballs

from .._errors import client_closed
from .._transport.http import CHUNK_BYTES, MAX_IDLE, MAX_IDLE_TIME
from .._transport.settings import Endpoint
from .._transport.tls import Certificates, context_for

#: The maximum number of short calls in progress, besides those that share requests.
_MAX_CALLS = 64
#: The seconds after which the next address of a host is tried as well (RFC 8305).
_HAPPY_EYEBALLS_DELAY = 0.25


class Receiver(Protocol):
    """The user of a connection."""

    def on_data(self, data: bytes | memoryview) -> None:
        """Receives the next bytes, or none at the end. They are valid only during the call."""

    def on_error(self, error: Exception) -> None:
        """The connection is broken."""


class Connection(asyncio.BufferedProtocol):
    """Carries one request at a time."""

    transport: asyncio.Transport

    def __init__(self, index: int, tls: ssl.SSLContext | None) -> None:
        self.index = index
        self.tls = tls
        self.receiver: Receiver | None = None
        self.last_used = monotonic()
        self._has_ended = False
        self._buffer = memoryview(bytearray(CHUNK_BYTES))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self.receiver:
            self.receiver.on_data(self._buffer[:nbytes])
        else:
            self.close()

    def eof_received(self) -> None:
        self.connection_lost(None)

    def connection_lost(self, error: Exception | None) -> None:
        self._has_ended = True
        if self.receiver and error:
            self.receiver.on_error(error)
        elif self.receiver:
            self.receiver.on_data(b"")

    def is_reusable(self, tls: ssl.SSLContext | None) -> bool:
        if self._has_ended or self.transport.is_closing():
            return False
        return self.tls is tls and monotonic() - self.last_used < MAX_IDLE_TIME

    def close(self) -> None:
        # An orderly close would wait for a node that may be paused.
        self.transport.abort()


class Pool:
    """The connections of a client."""

    def __init__(self, endpoints: Sequence[Endpoint], certificates: Certificates | None) -> None:
        self.endpoints = endpoints
        self._certificates = certificates
        self._closed = False
        self._reset(None)

    def _reset(self, loop: asyncio.AbstractEventLoop | None) -> None:
        self._loop = loop
        self._idle: list[list[Connection]] = [[] for _ in self.endpoints]
        #: The callers that hold a connection or are opening one.
        self.receivers: set[Receiver] = set()
        self.calls = asyncio.Semaphore(_MAX_CALLS)

    def bind(self) -> asyncio.AbstractEventLoop:
        """Forgets the connections of another event loop, such as that of the parent of a fork."""
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._reset(loop)
        return loop

    def check_open(self) -> None:
        if self._closed:
            raise client_closed()

    def take_idle(self, index: int) -> Connection | None:
        tls = context_for(self.endpoints[index], self._certificates)
        idle = self._idle[index]
        while idle:
            connection = idle.pop()
            if connection.is_reusable(tls):
                return connection
            connection.close()
        return None

    async def connect(self, index: int) -> Connection:
        endpoint = self.endpoints[index]
        tls = context_for(endpoint, self._certificates)
        _, connection = await asyncio.get_running_loop().create_connection(
            lambda: Connection(index, tls),
            sock=await _connect(endpoint.host, endpoint.port),
            ssl=tls,
            server_hostname=endpoint.host if tls else None,
        )
        if not connection.is_reusable(tls):
            connection.close()
            raise ConnectionError("the connection was closed immediately")
        return connection

    def release(self, connection: Connection, *, reuse: bool) -> None:
        connection.receiver = None
        idle = self._idle[connection.index]
        # A node may respond before it has read the whole request.
        if reuse and len(idle) < MAX_IDLE and not connection.transport.get_write_buffer_size():
            connection.last_used = monotonic()
            idle.append(connection)
        else:
            connection.close()

    async def close(self) -> None:
        self.bind()
        self._closed = True
        for receiver in tuple(self.receivers):
            receiver.on_error(ConnectionAbortedError("the connection is closed"))
        for idle in self._idle:
            while idle:
                idle.pop().close()
        # asyncio closes the sockets in the next turn.
        await asyncio.sleep(0)


async def _connect(host: str, port: int) -> socket.socket:
    """Races the addresses of a host. `create_connection` of uvloop 0.24 cannot do that."""
    addresses: Sequence[aiohappyeyeballs.AddrInfoType]
    try:
        # An IP address needs no lookup, which would wait for a thread of the loop's executor.
        flags = socket.AI_NUMERICHOST
        addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
    except socket.gaierror:
        loop = asyncio.get_running_loop()
        addresses = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return await aiohappyeyeballs.start_connection(
        addresses, happy_eyeballs_delay=_HAPPY_EYEBALLS_DELAY
    )
