"""HTTP/1.1 messages. httptools, the binding of Node's llhttp, parses the responses."""

from collections.abc import Mapping

import httptools

from .request import Request
from .settings import Endpoint

#: Seconds for which an idle connection is reused. This is less than the idle timeout of a node.
MAX_IDLE_TIME = 20.0
#: The most idle connections to a node.
MAX_IDLE = 64
#: The maximum number of bytes in one read from a socket.
CHUNK_BYTES = 64 << 10
_MAX_HEAD_BYTES = 64 << 10


def encode_request(endpoint: Endpoint, request: Request, headers: Mapping[str, str]) -> bytes:
    """Raises `ValueError` if a header has a line break."""
    lines = [
        f"{request.method} {request.target()} HTTP/1.1",
        f"Host: {endpoint.authority}",
        "Accept-Encoding: identity",
        *map(": ".join, headers.items()),
    ]
    if request.method != "GET":
        lines.append(f"Content-Length: {len(request.body)}")
    text = "".join(lines)
    if "\r" in text or "\n" in text:
        raise ValueError("a header must not have a line break")
    return b"%b\r\n\r\n%b" % ("\r\n".join(lines).encode(), request.body)


class Response:
    """What has been received of a response. The methods `on_*` are the parser's callbacks."""

    def __init__(self) -> None:
        #: It is 0 until the head is complete.
        self.status = 0
        #: The names are in lower case.
        self.headers: dict[bytes, bytes] = {}
        self.body = bytearray()
        self.is_complete = False
        #: Whether the connection can now carry another request.
        self.keeps_alive = False
        self._head_bytes = 0
        self._parser = httptools.HttpResponseParser(self)

    def feed(self, data: bytes | memoryview) -> None:
        """Parses the next bytes of an incomplete response, or none if the connection has ended.

        Raises:
            ConnectionError: The response is invalid, or has been cut short.
        """
        if not data:
            has_length = b"content-length" in self.headers or b"transfer-encoding" in self.headers
            if has_length or not self.status:
                raise ConnectionError("the connection was closed before the end of the response")
            self.is_complete = True
            return
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.keeps_alive = False
            if not self.is_complete:
                raise ConnectionError(f"invalid HTTP response: {error}") from error
        if self.is_complete:
            # The parser refers to this object, and a cycle would keep the body in memory.
            del self._parser
        elif not self.status:
            self._head_bytes += len(data)
            if self._head_bytes > _MAX_HEAD_BYTES:
                raise ConnectionError("the head of the response is too large")

    def take_body(self) -> bytes:
        """Removes and returns the part of the body that has arrived."""
        chunk = bytes(self.body)
        self.body.clear()
        return chunk

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ConnectionError("a second response to one request")
        self.headers.clear()

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        # An informational response is followed by the real one.
        if (status := self._parser.get_status_code()) >= 200:
            self.status = status

    def on_body(self, chunk: bytes) -> None:
        self.body += chunk

    def on_message_complete(self) -> None:
        if self.status:
            self.is_complete = True
            self.keeps_alive = self._parser.should_keep_alive()
