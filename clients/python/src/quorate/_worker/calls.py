"""The requests of a worker. Each blocks its thread until the cluster has answered."""

import math
import random
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from time import monotonic
from typing import Any

from .._blocking.transport import Transport
from .._errors import QuorateError, UnavailableError, WorkerError
from .._transport.request import Request, duration, encode, path, present, random_id
from .._transport.retry import FAILOVER_AFTER, BaseAttempt, BaseTransport, Call
from .problems import warn
from .report import Report, of_invalid_output
from .settings import Settings

#: The seconds that a long poll waits. They are few, because a paused node looks like one that has
#: no task.
_POLL_WAIT = 1.0
#: If the leader is paused, a request for cancellations has moved on to another node by about the
#: time that a new leader can cancel anything.
_CANCELLATIONS_WAIT = 0.5
#: The transient errors other than unavailability. They can clear without a change to the worker.
_PASSING = ("cost_exceeded", "invalid_response", "quota_exceeded", "request_timeout")
#: The errors that a single output or progress can cause for a whole request.
_REFUSED = ("invalid_argument", "too_large")


@dataclass(frozen=True)
class Response:
    """The answer of a node."""

    body: Any
    #: When the node made it, by `monotonic`. The durations in the body count from here.
    time: float
    #: When the request was first sent. The response is certainly no older.
    sent: float


class Exchange:
    """A request that takes effect once, however often it is sent, because it keeps its key."""

    def __init__(self, settings: Settings, route: str, body: bytes, wait: float = 0) -> None:
        headers = {**settings.headers, "Content-Type": "application/json"}
        query = {"wait": duration(wait)} if wait else {}
        self.request = Request("POST", route, query, body, headers, wait=wait)
        self.change_key()

    def change_key(self) -> None:
        self.request.headers["Idempotency-Key"] = random_id()
        self._sent = monotonic()
        #: The start of the first attempt that may have been applied.
        self.unknown_since = math.inf

    def response(self, call: Call, attempt: BaseAttempt) -> Response:
        # If this process was paused, the response has waited in the socket, and its leases are
        # older than they seem. A healthy node has responded by the time `latest`.
        latest = attempt.started + self.request.expected_silence() + FAILOVER_AFTER
        return Response(call.parse(attempt), min(monotonic(), latest), self._sent)


@dataclass(eq=False)
class Job:
    """A call that the dispatcher has to make."""

    call: Callable[[], Response]
    #: Is called under the dispatcher's lock.
    on_end: Callable[[Response | BaseException], None]
    #: The first request of `call`, if an event loop may send that instead.
    exchange: Exchange | None = None

    def run(self) -> Callable[[], None]:
        """Blocks, and then returns the function that handles the end."""
        try:
            return partial(self.on_end, self.call())
        except BaseException as error:
            return partial(self.on_end, error)


class Connections:
    """Sends the requests of a worker.

    They are retried through any outage, until `close`, and raise only permanent errors.
    """

    def __init__(self, client: BaseTransport, settings: Settings) -> None:
        # A blocking request is interrupted by closing its connection. So the worker shares none
        # with its client, and the long poll, which ends first, shares none with the other calls.
        self._transport = Transport(client.endpoints, client.certificates, client.headers)
        self._long_polls = Transport(client.endpoints, client.certificates, client.headers)
        self._settings = settings
        self.worker = settings.new_worker_id()
        self.is_stopping = threading.Event()

    def wait_for_tasks(self, machines: Mapping[str, Sequence[str]]) -> Response:
        """Waits until one of the machines has one of these tasks, or for as long as a long poll."""
        body = encode(present(worker=self.worker, machines=machines, key=self._settings.key))
        return self.send(
            self.worker, Exchange(self._settings, path("tasks", "ready"), body, _POLL_WAIT)
        )

    def end_long_polls(self) -> None:
        """Makes `poll` and `wait_for_tasks` return without waiting any longer."""
        self.is_stopping.set()
        self._long_polls.pool.close()

    def close(self) -> None:
        """Makes the calls in progress raise `RuntimeError`."""
        self._transport.pool.close()
        self._long_polls.pool.close()

    def send(self, subject: str, exchange: Exchange) -> Response:
        """`subject` begins the warnings."""
        transport = self._long_polls if exchange.request.wait == _POLL_WAIT else self._transport
        while True:
            call = Call(self._settings.call_timeout + exchange.request.wait)
            call.mark_unknown(exchange.unknown_since)
            try:
                try:
                    return exchange.response(call, transport.send(exchange.request, call))
                finally:
                    exchange.unknown_since = call.unknown_since
            except RuntimeError:
                if transport is self._transport:
                    raise
                # The long poll was ended. It may have leased tasks, which a retry returns.
                transport = self._transport
                exchange.request = replace(exchange.request, query={}, wait=0)
                continue
            except QuorateError as error:
                is_expired = error.code == "request_id_expired"
                if not (
                    isinstance(error, UnavailableError) or error.code in _PASSING or is_expired
                ):
                    raise
                # An unanswered poll may have leased tasks, which only a retry with its key returns.
                # So the key changes only if it would bring the same error again.
                if is_expired or error.body.get("outcome") == "rejected":
                    exchange.change_key()
                warn(self._settings, subject, error)
            # After an outage, the worker has only the length of a lease to reach the cluster.
            time.sleep(random.uniform(0.25, 0.5))


class Calls:
    """The requests for one machine."""

    def __init__(
        self, connections: Connections, settings: Settings, machine: str, names: Sequence[str]
    ) -> None:
        self._connections = connections
        self._settings = settings
        self._names = names
        self._machine = machine
        self._route = path("machines", machine, "tasks")
        self._worker = connections.worker
        #: What the last poll did not find, in words.
        self._unknown: list[str] = []

    def poll(self, slots: int, *, may_wait: bool) -> Response:
        """Asks for up to `slots` tasks."""
        wait = _POLL_WAIT if may_wait else 0
        try:
            response = self._send("poll", encode(self._poll_fields(slots)), wait)
        except QuorateError as error:
            if error.code == "machine_not_found":
                self.set_unknown_machine()
            elif error.code == "task_not_found":
                self.set_unknown_tasks(self._names)
            else:
                raise
            self._connections.is_stopping.wait(wait)
            return _local_response()
        self.set_unknown_tasks(response.body.get("unknown_tasks", ()))
        return response

    def prepare_report(self, reports: Sequence[Report], slots: int) -> Exchange:
        """The request that sends outcomes, and asks for up to `slots` tasks."""
        fields = self._poll_fields(slots) if slots else {}
        route = self._route + ("/poll" if slots else "/report")
        return Exchange(self._settings, route, _with_reports(fields, reports))

    def report(self, exchange: Exchange, reports: Sequence[Report]) -> Response:
        """Sends what `prepare_report` has made of `reports`."""
        try:
            return self._connections.send(self._machine, exchange)
        except QuorateError as error:
            if error.code == "machine_not_found":
                return _local_response(results=[{"result": "lease_lost"}] * len(reports))
            if error.code not in (*_REFUSED, "task_not_found"):
                raise
        # The cause is one output, or the poll. Neither may cost the other handlers their outcomes.
        return _local_response(results=[self._report_alone(one) for one in reports])

    def renew(self, leases: Sequence[str], renewals: Sequence[bytes]) -> Response:
        """Renews the leases. `renewals` has the encoding of each, with its progress."""
        try:
            return self._send("renew", b'{"leases":[%b]}' % b",".join(renewals))
        except QuorateError as error:
            if error.code not in _REFUSED:
                raise
            warn(self._settings, self._machine, error)
        # Progress that the server cannot read is dropped, because it must cost no task its lease.
        return self._send("renew", encode({"leases": [{"lease": lease} for lease in leases]}))

    def cancellations(self, known: Sequence[str]) -> Response:
        body = encode({"worker": self._worker, "known": known})
        try:
            return self._send("cancellations", body, _CANCELLATIONS_WAIT)
        except QuorateError as error:
            if error.code != "machine_not_found":
                raise
        # The next renewal ends the leases, and the next poll warns.
        time.sleep(_CANCELLATIONS_WAIT)
        return _local_response(leases=known)

    def set_unknown_machine(self) -> None:
        self._set_unknown(["does not exist"])

    def set_unknown_tasks(self, names: Iterable[str]) -> None:
        self._set_unknown([f'has no task "{name}"' for name in names])

    def _set_unknown(self, findings: list[str]) -> None:
        for finding in findings:
            if finding not in self._unknown:
                error = WorkerError(f'machine "{self._machine}" {finding}; waiting for it')
                warn(self._settings, self._machine, error)
        self._unknown = findings

    def _poll_fields(self, slots: int) -> dict[str, Any]:
        return present(worker=self._worker, tasks=self._names, max=slots, key=self._settings.key)

    def _report_alone(self, report: Report) -> Any:
        try:
            response = self._send("report", _with_reports({}, [report]))
        except QuorateError as error:
            if error.code not in _REFUSED:
                raise
            failure = of_invalid_output(report.lease, error).with_append_failed(
                report.append_failed
            )
            response = self._send("report", _with_reports({}, [failure]))
        return response.body["results"][0]

    def _send(self, operation: str, body: bytes, wait: float = 0) -> Response:
        exchange = Exchange(self._settings, f"{self._route}/{operation}", body, wait)
        return self._connections.send(self._machine, exchange)


def _local_response(**body: object) -> Response:
    now = monotonic()
    return Response(body, now, now)


def _with_reports(fields: dict[str, Any], reports: Sequence[Report]) -> bytes:
    """Encodes an object with the fields and with `reports`, which are already encoded."""
    start = encode({**fields, "reports": []}).removesuffix(b"]}")
    return start + b",".join(report.json for report in reports) + b"]}"
