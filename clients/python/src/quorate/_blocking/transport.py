"""Sends requests in the calling thread, to one node at a time."""

from collections.abc import Sequence
from time import monotonic

from .._transport.request import Request
from .._transport.retry import IDLE_TIMEOUT, BaseAttempt, BaseTransport, Call
from .._transport.settings import Endpoint
from .._transport.tls import Certificates
from .pool import Pool
from .runtime import Lock, sleep


class Attempt(BaseAttempt):
    """One request to one endpoint."""

    def __init__(self, pool: Pool, index: int, request: Request) -> None:
        super().__init__(index, pool.endpoints[index], request)
        self._pool = pool
        self._connection = pool.acquire(index)
        #: Acquired, and never released, by the thread that returns the connection to the pool.
        self._released = Lock()

    def run(self, message: bytes, idle_timeout: float, deadline: float) -> None:
        def timeout() -> float:
            left = deadline - monotonic()
            if left <= 0:
                raise TimeoutError("timed out")
            return min(left, idle_timeout + self.request.expected_silence())

        try:
            self._connection.connect(timeout)
            self._is_unsent = False
            self._connection.send(message, timeout)
            while not self.has_result():
                self.response.feed(self._connection.receive(timeout()))
        except OSError as error:
            self.error = error
        except BaseException:
            self.close()
            raise
        if self.error or self.response.is_complete:
            self.close()

    def read(self, timeout: float | None = None) -> bytes:
        """The next part of a streamed response, or nothing at its end. The caller must `close`."""
        timeout = timeout or IDLE_TIMEOUT + self.request.expected_silence()
        try:
            while not self.response.body and not self.response.is_complete:
                self.response.feed(self._connection.receive(timeout))
        except OSError as error:
            raise self._broken(error) from error
        return self.response.take_body()

    def close(self) -> None:
        """Ends the attempt, even while another thread reads its response."""
        if self._released.acquire(blocking=False):
            self._pool.release(self._connection, reuse=self.response.keeps_alive)


class Transport(BaseTransport):
    """Sends requests to a cluster."""

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        certificates: Certificates | None,
        headers: dict[str, str],
    ) -> None:
        super().__init__(endpoints, certificates, headers)
        self.pool = Pool(endpoints, certificates)

    def send(self, request: Request, call: Call) -> Attempt:
        """Sends a request until a node gives a final response, and returns a successful one."""
        while True:
            self.pool.check_open()
            start = max(monotonic(), call.not_before)
            while (index := self._choose(call)) is None:
                start = max(start, monotonic() + call.end_round())
            if call.is_too_late(start):
                raise call.timeout_error(request)
            sleep(start - monotonic())
            idle_timeout = self._idle_timeout(request, call)
            sent, message = self._prepare(index, request, call)
            attempt = Attempt(self.pool, index, sent)
            attempt.run(message, idle_timeout, call.deadline)
            if isinstance(attempt.error, TimeoutError):
                call.silent_attempts += 1
            if self._is_final(call, attempt):
                call.check(attempt)
                return attempt

    def _idle_timeout(self, request: Request, call: Call) -> float:
        # Giving up early is of use only if the request can then go to another node.
        if len(self.endpoints) == 1 or not request.idempotent:
            return IDLE_TIMEOUT
        # The limit grows, so that a frozen node costs little, but a slow request still completes.
        if call.silent_attempts < 2:
            return min(self.failover_after * (4 if call.silent_attempts else 1), IDLE_TIMEOUT)
        return IDLE_TIMEOUT
