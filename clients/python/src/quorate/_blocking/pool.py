"""Blocking connections to the nodes."""

import contextlib
import os
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Sequence
from time import monotonic
from typing import Any, TypeAlias, TypeVar

from .._errors import client_closed
from .._transport.http import CHUNK_BYTES, MAX_IDLE, MAX_IDLE_TIME
from .._transport.settings import Endpoint
from .._transport.tls import Certificates, context_for

_T = TypeVar("_T")

#: Returns the seconds that the next operation on a socket may take, or raises `TimeoutError`.
Timeout: TypeAlias = Callable[[], float]


class Connection:
    """Carries one request at a time. Any thread may close it."""

    def __init__(self, index: int, endpoint: Endpoint, tls: ssl.SSLContext | None) -> None:
        self.index = index
        self._tls = tls
        self._endpoint = endpoint
        self._socket: socket.socket | None = None
        # `os.register_at_fork` would miss the forks of servers that are written in C, like uWSGI.
        self._pid = os.getpid()
        self._last_used = monotonic()
        self._in_use = threading.Lock()
        self._closed = False

    def connect(self, timeout: Timeout) -> None:
        """Opens the connection, unless it is open."""
        if not self._socket:
            self._use(self._open, timeout)

    def _open(self, timeout: Timeout) -> None:
        self._socket = _connect(self._endpoint.host, self._endpoint.port, timeout)
        if self._tls:
            self._socket.settimeout(timeout())
            self._socket = self._tls.wrap_socket(self._socket, server_hostname=self._endpoint.host)

    def send(self, message: bytes, timeout: Timeout) -> None:
        assert self._socket
        # A node may refuse a request, and close the connection, before it has read all of it.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            for start in range(0, len(message), CHUNK_BYTES):
                self._use(self._socket.sendall, message[start : start + CHUNK_BYTES], timeout())

    def receive(self, seconds: float) -> bytes:
        """Returns the next bytes, or nothing if the node has closed the connection."""
        assert self._socket
        data = self._use(self._socket.recv, CHUNK_BYTES, seconds)
        if not data and self._closed:
            raise ConnectionAbortedError("the connection is closed")
        return data

    def is_reusable(self, tls: ssl.SSLContext | None) -> bool:
        """Whether this idle connection can carry a request of this process with these settings."""
        if self._pid != os.getpid() or self._tls is not tls or self._socket is None:
            return False
        if monotonic() - self._last_used > MAX_IDLE_TIME:
            return False
        # There is something to read only if the node has closed the connection.
        try:
            self._socket.settimeout(0)
            self._socket.recv(1)
        except OSError as error:
            return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
        return False

    def close(self) -> None:
        self._closed = True
        # A shutdown wakes a thread that is reading. It affects every process that has the socket,
        # so the child of a fork must only close its own descriptor.
        if self._socket and self._pid == os.getpid():
            with contextlib.suppress(OSError):
                # The method of `SSLSocket` would also discard TLS state that the reader is using.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
        # If another thread has the lock, it closes the connection when its operation has failed.
        if self._in_use.acquire(blocking=False):
            try:
                if self._socket:
                    self._socket.close()
            finally:
                self._in_use.release()

    def _use(self, operation: Callable[[Any], _T], argument: object, seconds: float = 0) -> _T:
        """Runs an operation on the socket, during which no other thread frees its descriptor."""
        try:
            with self._in_use:
                if self._closed:
                    raise ConnectionAbortedError("the connection is closed")
                # Setting a timeout is a system call.
                if self._socket and self._socket.gettimeout() != seconds:
                    self._socket.settimeout(seconds)
                return operation(argument)
        finally:
            self._last_used = monotonic()
            if self._closed:
                self.close()


def _connect(host: str, port: int, timeout: Timeout) -> socket.socket:
    # `socket.create_connection` alone would give each address of the host the whole timeout.
    failure = OSError(f"{host} has no address")
    for *_, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        try:
            connected = socket.create_connection((str(address[0]), port), timeout())
        except OSError as error:
            failure = error
        else:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connected
    raise failure


class Pool:
    """The connections of a client.

    It relies on the atomic operations of `deque` and `set` instead of a lock, which a fork or a
    signal handler could find held.
    """

    def __init__(self, endpoints: Sequence[Endpoint], certificates: Certificates | None) -> None:
        self.endpoints = endpoints
        self._certificates = certificates
        self._idle: list[deque[Connection]] = [deque() for _ in endpoints]
        #: The idle connections, and those in use.
        self._all: set[Connection] = set()
        self._closed = False

    def check_open(self) -> None:
        if self._closed:
            raise client_closed()

    def acquire(self, index: int) -> Connection:
        endpoint = self.endpoints[index]
        tls = context_for(endpoint, self._certificates)
        while connection := self._pop_idle(index):
            if connection.is_reusable(tls):
                return connection
            self.release(connection, reuse=False)
        connection = Connection(index, endpoint, tls)
        self._all.add(connection)
        # This check comes last, so that a concurrent `close` cannot miss the connection.
        self.check_open()
        return connection

    def _pop_idle(self, index: int) -> Connection | None:
        try:
            return self._idle[index].pop()
        except IndexError:
            return None

    def release(self, connection: Connection, *, reuse: bool) -> None:
        idle = self._idle[connection.index]
        if reuse and len(idle) < MAX_IDLE:
            idle.append(connection)
        else:
            self._all.discard(connection)
            connection.close()

    def close(self) -> None:
        self._closed = True
        for connection in self._all.copy():
            self.release(connection, reuse=False)
