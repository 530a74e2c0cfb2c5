"""Sends the results and heartbeats of a worker."""

import contextlib
from collections.abc import Mapping
from typing import Any

from .._errors import QuorateError
from .._transport.batch import Line
from .batch import send_lines
from .transport import Transport


class Outbox:
    """Sends each line by itself, in the thread of its job."""

    def __init__(self, transport: Transport, headers: Mapping[str, str], timeout: float) -> None:
        self._transport = transport
        self._headers = headers
        self._timeout = timeout

    def send(self, line: Line, timeout: float) -> Any:
        """Returns the result of the line within `timeout` seconds. It may be a temporary error."""
        line.pending = True
        # The line has the error as its result.
        with contextlib.suppress(QuorateError):
            send_lines(self._transport, [line], self._headers, min(timeout, self._timeout))
        return line.result()

    def close(self) -> None:
        """Does nothing, because nothing is sent in the background."""
