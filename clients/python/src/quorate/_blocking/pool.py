"""Blocking connections to the nodes.

They use `http.client` rather than httpx, because they need the socket: to give each read only the
time that is left of the call, and to interrupt a read from another thread.
"""

import contextlib
import http.client
import os
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from time import monotonic
from typing import TypeAlias

import httpx

from .._transport.request import Request
from .._transport.tls import Certificates, default_context

#: What a broken connection raises.
NETWORK_ERRORS = (OSError, http.client.HTTPException)
#: Seconds for which an idle connection is reused. This is less than the idle timeout of a node.
_MAX_IDLE_TIME = 20.0
#: The most idle connections to a node.
_MAX_IDLE = 64
_CHUNK_BYTES = 64 << 10

#: Returns the seconds that the next operation on a socket may take, or raises `TimeoutError`.
Timeout: TypeAlias = Callable[[], float]


class Connection:
    """Carries one request at a time. Any thread may close it."""

    def __init__(self, index: int, url: httpx.URL, tls: ssl.SSLContext | None) -> None:
        self.index = index
        self._tls = tls
        self._host = url.raw_host.decode()
        # httpx leaves out the default port of the scheme.
        self._port = url.port or (443 if tls else 80)
        self._http = http.client.HTTPConnection(self._host, self._port)
        self._http.auto_open = False
        self._socket: socket.socket | None = None
        self._response: http.client.HTTPResponse | None = None
        # `os.register_at_fork` would miss the forks of servers that are written in C, like uWSGI.
        self._pid = os.getpid()
        self._last_used = monotonic()
        self._in_use = threading.Lock()
        self._closed = False

    def connect(self, timeout: Timeout) -> None:
        """Opens the connection, unless it is open."""
        if self._socket:
            return
        with self._using():
            self._socket = self._http.sock = _connect(self._host, self._port, timeout)
            if self._tls:
                self._socket.settimeout(timeout())
                secure = self._tls.wrap_socket(self._socket, server_hostname=self._host)
                self._socket = self._http.sock = secure

    def send(
        self, request: Request, headers: Mapping[str, str], timeout: Timeout
    ) -> http.client.HTTPResponse:
        """Returns the response once its head has arrived."""
        assert self._socket
        if request.body:
            headers = {**headers, "Content-Length": str(len(request.body))}
        with self._using():
            # A node may refuse a request, and close the connection, before it has read all of it.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                self._socket.settimeout(timeout())
                self._http.request(request.method, request.target().decode(), headers=headers)
                for start in range(0, len(request.body), _CHUNK_BYTES):
                    self._socket.settimeout(timeout())
                    self._socket.sendall(request.body[start : start + _CHUNK_BYTES])
            self._socket.settimeout(timeout())
            self._response = self._http.getresponse()
            return self._response

    def read(self, timeout: Timeout) -> bytes:
        """Returns the next part of the response, or nothing at its end."""
        assert self._socket
        assert self._response
        with self._using():
            if self._response.isclosed() or self._response.length == 0:
                self._response.close()
                return b""
            self._socket.settimeout(timeout())
            chunk = self._response.read1(_CHUNK_BYTES)
            # `read1` does not report a body that is shorter than its `Content-Length`.
            if not chunk and self._response.length:
                raise ConnectionError("the connection was closed within the response")
            return chunk

    def is_reusable(self, tls: ssl.SSLContext | None) -> bool:
        """Whether this idle connection can carry a request of this process with these settings."""
        if self._pid != os.getpid() or self._tls is not tls or self._http.sock is None:
            return False
        if monotonic() - self._last_used > _MAX_IDLE_TIME:
            return False
        # There is something to read only if the node has closed the connection.
        try:
            self._http.sock.settimeout(0)
            self._http.sock.recv(1)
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
                if self._response:
                    self._response.close()
                self._http.close()
            finally:
                self._in_use.release()

    @contextlib.contextmanager
    def _using(self) -> Iterator[None]:
        try:
            with self._in_use:
                if self._closed:
                    raise ConnectionAbortedError("the connection is closed")
                yield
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

    def __init__(self, endpoints: Sequence[httpx.URL], certificates: Certificates | None) -> None:
        self.endpoints = endpoints
        self._certificates = certificates
        self._idle: list[deque[Connection]] = [deque() for _ in endpoints]
        #: The idle connections, and those in use.
        self._all: set[Connection] = set()
        self._closed = False

    def check_open(self) -> None:
        if self._closed:
            raise RuntimeError("the client is closed")

    def acquire(self, index: int) -> Connection:
        url = self.endpoints[index]
        tls = None
        if url.scheme == "https":
            tls = self._certificates.context() if self._certificates else default_context("https")
        while connection := self._pop_idle(index):
            if connection.is_reusable(tls):
                return connection
            self.release(connection, reuse=False)
        connection = Connection(index, url, tls)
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
        if reuse and len(idle) < _MAX_IDLE:
            idle.append(connection)
        else:
            self._all.discard(connection)
            connection.close()

    def close(self) -> None:
        self._closed = True
        for connection in self._all.copy():
            self.release(connection, reuse=False)
