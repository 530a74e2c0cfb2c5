"""A client for a Quorate cluster, using only the standard library.

Calls fail over between nodes until they succeed or time out. Every write has an idempotency key,
so it is applied at most once. If a node is silent for a second, the call is also sent to the next
node and the first response wins. A rejection is a result, not an exception.
"""

from __future__ import annotations

import collections
import contextlib
import http.client
import json
import math
import os
import queue
import random
import socket
import ssl
import threading
import time
import urllib.parse
import uuid
from typing import Any, Iterable, Iterator, Mapping, Optional, Sequence, TypedDict

__all__ = ["Client", "Event", "Instance", "LineResult", "Outcome", "QuorateError"]


class Outcome(TypedDict, total=False):
    """The result of a write. The other fields depend on `outcome`.

    `outcome` is created, committed, ignored, rejected or deleted; it is absent in the results of `take`.
    """

    outcome: str
    machine: str
    id: str
    event: str
    to: str
    state: str
    revision: int
    version: int
    index: int
    term: int
    code: str
    etag: str
    lease: str
    detail: str
    allowed: list[str]
    context: dict[str, Any]


class LineResult(Outcome, total=False):
    """The result of one line of `propose_all`: an outcome, or an error with `code`, `detail`, `hint` and `applied` but no `outcome`."""

    hint: str
    applied: str


class Instance(TypedDict, total=False):
    """The current state of an instance."""

    machine: str
    id: str
    state: str
    revision: int
    version: int
    allowed: list[str]
    final: bool
    context: dict[str, Any]
    deadline_ms: int
    timers: list[dict[str, Any]]
    etag: str


class Event(TypedDict, total=False):
    """A change in the feed, such as a creation, transition or deletion."""

    position: str
    machine: str
    id: str
    outcome: str
    event: str
    timer: str
    to: str
    revision: int
    time_ms: int
    original_time_ms: int
    data: dict[str, Any]
    context: dict[str, Any]
    data: dict[str, Any]


class QuorateError(Exception):
    """A failed call.

    `applied` says whether any attempt took effect: "no", "unknown" or "yes".
    For an invalid definition, `errors` lists the diagnostics.
    """

    def __init__(self, code: str, detail: str, hint: str = "", applied: str = "no", errors: Sequence[Mapping[str, Any]] = ()) -> None:
        text = f"{code}: {detail}" + (f" ({hint})" if hint else "")
        super().__init__("\n".join([text, *(error["rendered"] for error in errors)]))
        self.code, self.detail, self.hint, self.applied, self.errors = code, detail, hint, applied, errors


class Client:
    """A thread-safe client for one cluster.

    Args:
        endpoints: Comma-separated node addresses. Defaults to QUORATE_ENDPOINTS or 127.0.0.1:7480.
        token: A bearer token. Defaults to QUORATE_TOKEN.
        certs: A directory with ca.crt and optionally tls.crt and tls.key; enables TLS.
            Defaults to QUORATE_CERTS.
        timeout: The timeout of each call in seconds, including retries.
    """

    def __init__(
        self,
        endpoints: Optional[str] = None,
        *,
        token: Optional[str] = None,
        certs: Optional[str] = None,
        timeout: float = 30.0,
    ) -> None:
        addresses = endpoints or os.environ.get("QUORATE_ENDPOINTS") or "127.0.0.1:7480"
        self._token = token or os.environ.get("QUORATE_TOKEN")
        certs = certs or os.environ.get("QUORATE_CERTS")
        self._tls = ssl.create_default_context(cafile=os.path.join(certs, "ca.crt") if certs else None)
        # Each endpoint is a pair: the text "host:port", and a flag that is true if the connection uses TLS.
        self._endpoints = [_endpoint(one.strip(), certs is not None) for one in addresses.split(",") if one.strip()]
        for host, encrypted in self._endpoints:
            if self._token and not encrypted and host.rsplit(":", 1)[0] not in ("localhost", "127.0.0.1", "[::1]"):
                raise ValueError(f"refusing to send the token unencrypted to {host}; use https:// and certs")
        if certs:
            if os.path.exists(os.path.join(certs, "tls.crt")):
                self._tls.load_cert_chain(os.path.join(certs, "tls.crt"), os.path.join(certs, "tls.key"))
        self._timeout = timeout
        self._first = 0
        # For each endpoint: the time until which it is the last choice, and its idle connections with the time of their last use.
        self._avoided_until = [0.0] * len(self._endpoints)
        self._idle: list[collections.deque[tuple[http.client.HTTPConnection, float]]] = [collections.deque() for _ in self._endpoints]

    def apply(self, machine: str, definition: str) -> dict[str, Any]:
        """Uploads a machine definition in TOML."""
        body = definition.encode()
        return self._call("PUT", f"/v1/machines/{_quoted(machine)}", body, headers={"Content-Type": "application/toml"})

    def create(self, machine: str, id: Optional[str] = None, context: Optional[Mapping[str, Any]] = None, *, key: Optional[str] = None) -> Outcome:
        """Creates an instance."""
        body = _without_none(id=id, context=context)
        return self._write(f"/v1/machines/{_quoted(machine)}/instances", body, key)

    def propose(
        self,
        machine: str,
        id: str,
        event: Optional[str] = None,
        data: Optional[Mapping[str, Any]] = None,
        *,
        to: Optional[str] = None,
        revision: Optional[int] = None,
        etag: Optional[str] = None,
        lease: Optional[str] = None,
        key: Optional[str] = None,
    ) -> Outcome:
        """Proposes an event, or a target state with `to`.

        With `revision` or `etag`, the proposal is rejected unless the instance still has it. With
        `lease`, it is rejected if that lease from `take` has ended.
        """
        expect = _without_none(revision=revision, etag=etag, lease=lease) or None
        body = _without_none(event=event, to=to, data=data, expect=expect)
        return self._write(f"/v1/machines/{_quoted(machine)}/instances/{_quoted(id)}/proposals", body, key)

    def propose_all(self, lines: Sequence[Mapping[str, Any]]) -> list[LineResult]:
        """Sends many creations and proposals, each {"machine", "id", "event"?, ...}.

        Returns one result per line, in order. The lines are split into requests of at most 1,000
        lines and 256 KiB, and the timeout applies to each. Lines that get a transient error or no
        response are retried, unless that could reorder the lines of an instance. Raises
        `QuorateError` only if no line received a response.
        """
        batch = [_Line(line) for line in lines]
        for part in _split(batch):
            error = self._send_batch(part)
            if error and not any(line.has_response for line in batch):
                raise _after_unknown(error) if any(line.unknown for line in part) else error
            # Later lines must not overtake a line that the caller may retry.
            if error or any(line.failed_transiently() for line in part):
                break
        return [line.final_result() for line in batch]

    def get(self, machine: str, id: str) -> Instance:
        """Reads an instance."""
        return self._call("GET", f"/v1/machines/{_quoted(machine)}/instances/{_quoted(id)}")

    def list(self, machine: str, *, state: Optional[str] = None, where: Optional[str] = None, older_than: Optional[str] = None) -> Iterator[dict[str, Any]]:
        """Yields the matching instances of a machine, fetching pages as needed."""
        query = _without_none(state=state, where=where, older_than=older_than, limit=1000)
        while True:
            page = self._call("GET", f"/v1/machines/{_quoted(machine)}/instances?{urllib.parse.urlencode(query)}")
            yield from page["instances"]
            if "cursor" not in page:
                return
            query["cursor"] = page["cursor"]

    def count(self, machine: str) -> dict[str, int]:
        """Counts the instances of a machine by state."""
        return self._call("GET", f"/v1/machines/{_quoted(machine)}/count")["states"]

    def position(self, machine: str) -> str:
        """Returns the current position of the feed. Get it before `list` and pass it to `watch`, to miss no change."""
        return self._call("GET", f"/v1/machines/{_quoted(machine)}/count").get("position", "oldest")

    def take(self, machine: str, state: str, event: str, *, max: int = 1, wait: float = 0, where: Optional[str] = None, data: Optional[Mapping[str, Any]] = None) -> Sequence[Outcome]:
        """Proposes `event` to the first `max` instances in `state` that can take it, and returns them with their leases.

        Waits up to `wait` seconds for one, and returns an empty list if there is none. Raises
        `QuorateError` if the event is rejected.
        """
        key, until, after, longest = uuid.uuid4().hex, time.monotonic() + wait, None, 0.8
        body, unknown = json.dumps(_without_none(state=state, event=event, where=where, data=data, max=max)).encode(), False
        while True:
            # Polls grow, so that an idle worker costs the cluster next to nothing.
            left, longest = min(until - time.monotonic(), longest), min(2 * longest, 20)
            left = left if left > 0 else 0
            query = _without_none(wait=f"{int(left * 1000)}ms" if left > 0.001 else None, after=after)
            path = f"/v1/machines/{_quoted(machine)}/take?{urllib.parse.urlencode(query)}"
            # All requests of the call share one key, and one commit status.
            call = _Call(self._timeout + left, unknown=unknown)
            taken = self._call("POST", path, body, headers={"Idempotency-Key": key}, call=call, wait=left)
            unknown = call.unknown
            if taken["outcome"] == "rejected":
                raise QuorateError(taken["code"], taken["detail"])
            if taken["outcome"] != "none":
                return taken["instances"]
            if left <= 0.001:
                return []
            after = taken["after"]  # type: ignore[typeddict-item]

    def watch(self, machine: Optional[str] = None, id: Optional[str] = None, *, state: Optional[str] = None, position: Optional[str] = None) -> Iterator[Event]:
        """Yields every change from now on, or after `position`, across node failures.

        `position` may also be "oldest", or a UTC time such as "2026-01-31T08:00:00Z".

        Raises `QuorateError` with the code `no_response` if no node serves the feed within the
        client's timeout, or with the server's code (`compacted`, `unauthenticated`) if the watch
        is refused. To resume, pass the `position` of the last event.
        """
        failures, failing_since = 0, None
        while True:
            attempted = time.monotonic()
            query = urllib.parse.urlencode(_without_none(machine=machine, id=id, state=state, **{"from": position}))
            connection = self._connect(self._endpoints[self._first], 15)
            try:
                connection.request("GET", f"/v1/watch?{query}", headers=self._headers({}))
                response = connection.getresponse()
                if response.status != 200:
                    problem = _problem(response.read())
                    if response.status < 500 and response.status != 429:
                        raise problem
                    raise OSError(str(problem))
                failures, failing_since, attempted = 0, None, None
                for fields in _events(response):
                    name, data = fields.get("event", "message"), fields.get("data")
                    if name == "message" and data:
                        change = json.loads(data)
                        position = change["position"]
                        yield change
                    elif name in ("position", "message"):
                        position = fields.get("id", position)
                    elif name == "end":
                        problem = _problem((data or "").encode())
                        if problem.code == "compacted":
                            raise problem
                        break
                    # Any other event comes from a newer server and is ignored.
            except (OSError, http.client.HTTPException) as error:
                failures += 1
                failing_since = failing_since or attempted or time.monotonic()
                # Without a position in the change feed, a new connection would silently skip the changes made during the outage. So raise an error
                # after one attempt at each endpoint, instead of retrying forever.
                if failures >= len(self._endpoints) and (position is None or time.monotonic() - failing_since >= self._timeout):
                    hint = f"resume from position {position}" if position else ""
                    raise QuorateError("no_response", f"the watch cannot connect to any node: {error}", hint) from None
            finally:
                connection.close()
            self._next()
            time.sleep(random.uniform(0, 0.2))

    def _write(self, path: str, body: Mapping[str, Any], key: Optional[str]) -> Any:
        return self._call("POST", path, json.dumps(body).encode(), headers={"Idempotency-Key": key or uuid.uuid4().hex})

    def _call(self, method: str, path: str, body: bytes = b"", *, headers: Optional[dict[str, str]] = None, call: Optional[_Call] = None, wait: float = 0) -> Any:
        """Sends a request that is safe to repeat, and parses the response. `wait`: the seconds for which the node may hold the request."""
        call = call or _Call(self._timeout, reads=method == "GET")
        headers = {"Content-Type": "application/json", **(headers or {})}
        response = self._send(call, method, path, body, headers, wait + len(body) / _SLOW_LINK_BYTES_PER_SECOND)
        value = _json_object(response.body)
        if value is None:
            raise call.error(_problem(response.body))
        if call.unknown and _is_unlogged_rejection(value):
            raise call.error(QuorateError(value["code"], value["detail"]))
        return value

    def _send_batch(self, part: Sequence[_Line]) -> Optional[QuorateError]:
        """Sends lines until none needs a retry. Returns the error if it gives up."""
        call = _Call(self._timeout, is_batch=True)
        while pending := [line for line in part if line.pending]:
            # Each line keeps track of its own commit status.
            call.unknown = False
            body = b"".join(line.json for line in pending)
            upload = len(body) / _SLOW_LINK_BYTES_PER_SECOND
            try:
                response = self._send(call, "POST", "/v1/proposals", body, {"Content-Type": "application/x-ndjson"}, upload)
                results, end = _parse_batch(response, len(pending))
            except QuorateError as error:
                for line in pending:
                    line.give_up(error)
                return error
            for number, line in enumerate(pending):
                line.unknown |= call.unknown
                line.has_response |= number < len(results)
                line.record(results[number] if number < len(results) else dict(end))
            if end and not _is_transient(end):
                return _error_of(end)
            if any("outcome" in result for result in results):
                call.rounds = 0
            failure = end or next((result for result in results if _is_transient(result)), None)
            if failure:
                _keep_order(part)
                self._on_failure(call, response.index, _error_of(failure))
        return None

    def _send(self, call: _Call, method: str, path: str, body: bytes, headers: dict[str, str], expected_silence: float) -> _Attempt:
        """Sends a request until a node gives a final response.

        The next attempt starts at once after a failure, after a backoff if all endpoints have failed, and beside the open attempts if they are
        silent for too long (hedging).
        """
        ended: queue.SimpleQueue[_Attempt] = queue.SimpleQueue()
        in_flight: dict[int, _Attempt] = {}
        due = 0.0
        try:
            while (now := time.monotonic()) < call.deadline:
                due = max([due, *(attempt.last_progress + _HEDGE_AFTER for attempt in in_flight.values())])
                if now >= due:
                    # A retry just before the deadline would only make the outcome unknown.
                    if len(in_flight) == len(self._endpoints) or (call.failure and call.deadline - now < 0.2):
                        due = math.inf
                    elif (index := self._choose(call, now)) is None:
                        due = now + call.end_round(in_flight)
                    else:
                        age = {"Quorate-Age-Ms": str(int((now - call.begin) * 1000))}
                        request = (method, path, body, self._headers({**headers, **age}))
                        in_flight[index] = _Attempt(index, self._connection(index), min(call.deadline - now, _IDLE_TIMEOUT + expected_silence), request, ended)
                        due = now + _HEDGE_AFTER + expected_silence
                if not in_flight and due >= call.deadline:
                    break
                try:
                    attempt = ended.get(timeout=min(due - now, call.deadline - now, _IDLE_TIMEOUT))
                except queue.Empty:
                    continue
                overtaken = [*in_flight][: [*in_flight].index(attempt.index)]
                del in_flight[attempt.index]
                if attempt.error is None:
                    self._idle[attempt.index].append((attempt.connection, time.monotonic()))
                failure, is_final = attempt.classify(call.is_batch)
                if failure and not is_final:
                    call.unknown |= failure.applied == "unknown"
                    self._on_failure(call, attempt.index, failure)
                    due = 0.0
                    continue
                call.unknown |= bool(in_flight)
                for index in overtaken:
                    self._avoided_until[index] = time.monotonic() + _AVOID_TIME
                self._avoided_until[attempt.index] = 0.0
                # Look for the leader: a follower costs one more hop.
                self._first = (attempt.index + (attempt.is_leader == "false")) % len(self._endpoints)
                if failure:
                    raise call.error(failure)
                return attempt
            call.unknown |= bool(in_flight)
            raise call.error(call.failure or QuorateError("no_response", f"no node responded within {self._timeout} s"))
        finally:
            for attempt in in_flight.values():
                attempt.cancel()

    def _choose(self, call: _Call, now: float) -> Optional[int]:
        """The next endpoint of this round, if there is one. Endpoints that failed recently come last."""
        count, first = len(self._endpoints), self._first
        left = [index % count for index in range(first, first + count) if index % count not in call.tried]
        if not left:
            return None
        index = min(left, key=lambda index: now < self._avoided_until[index])
        call.tried.add(index)
        return index

    def _on_failure(self, call: _Call, index: int, failure: QuorateError) -> None:
        call.failure = failure
        if failure.code == "overloaded":
            # Back off: the other nodes would forward the call to the same leader.
            call.tried.update(range(len(self._endpoints)))
        else:
            self._avoided_until[index] = time.monotonic() + _AVOID_TIME

    def _connection(self, index: int) -> http.client.HTTPConnection:
        with contextlib.suppress(IndexError):
            while True:
                connection, since = self._idle[index].pop()
                if time.monotonic() - since < _KEEP_ALIVE:
                    return connection
                connection.close()
        return self._connect(self._endpoints[index], _IDLE_TIMEOUT)

    def _connect(self, endpoint: tuple[str, bool], timeout: float) -> http.client.HTTPConnection:
        host, encrypted = endpoint
        if encrypted:
            return http.client.HTTPSConnection(host, timeout=timeout, context=self._tls)
        return http.client.HTTPConnection(host, timeout=timeout)

    def _headers(self, headers: dict[str, str]) -> dict[str, str]:
        return {**headers, "Authorization": f"Bearer {self._token}"} if self._token else headers

    def _next(self) -> None:
        self._first = (self._first + 1) % len(self._endpoints)


class _Call:
    """The state of one call. A round gives each endpoint one attempt; the client backs off only between rounds."""

    def __init__(self, timeout: float, *, reads: bool = False, is_batch: bool = False, unknown: bool = False) -> None:
        self.begin = time.monotonic()
        self.deadline = self.begin + timeout
        self.reads, self.is_batch = reads, is_batch
        #: Whether an attempt may have been applied.
        self.unknown = unknown
        self.failure: Optional[QuorateError] = None
        self.tried: set[int] = set()
        self.rounds = 0

    def end_round(self, in_flight: Mapping[int, _Attempt]) -> float:
        """Returns the backoff in seconds. A round does not wait for open attempts: otherwise a paused node would block all retries."""
        self.tried = set(in_flight)
        self.rounds += 1
        return random.uniform(0, min(0.5, 0.01 * 2 ** min(self.rounds, 6)))

    def error(self, last: QuorateError) -> QuorateError:
        """The error of the whole call, given that of its last attempt."""
        if self.reads:
            last.applied = "no"
            return last
        return _after_unknown(last) if self.unknown else last


class _Attempt:
    """One request to one endpoint. It runs on its own thread, and puts itself into `ended`."""

    def __init__(self, index: int, connection: http.client.HTTPConnection, timeout: float, request: tuple[str, str, bytes, dict[str, str]], ended: queue.SimpleQueue[_Attempt]) -> None:
        self.index, self.connection = index, connection
        self.status, self.body = 0, bytearray()
        self.is_leader: Optional[str] = None
        self.error: Optional[Exception] = None
        #: When a part of a large request was last sent, or a part of a successful response received.
        self.last_progress = -math.inf
        self._socket: Optional[socket.socket] = None
        self._cancelled = self._ended = False
        threading.Thread(target=self._run, args=(timeout, request, ended), name="quorate-attempt", daemon=True).start()

    def classify(self, is_batch: bool) -> tuple[Optional[QuorateError], bool]:
        """Returns the error of this attempt, if any, and whether the result is final."""
        if self.error and not isinstance(self.error, (OSError, http.client.HTTPException)):
            raise self.error
        if is_batch and self.status == 200:
            return None, True
        if self.error:
            address = f"{self.connection.host}:{self.connection.port}"
            return QuorateError("no_response", f"no response from {address}: {self.error!r}", applied="unknown" if self._socket else "no"), False
        if self.status < 300 or self.body.startswith(b'{"outcome"'):
            return None, True
        failure = _problem(self.body)
        return failure, not ((self.status == 429 or self.status >= 500) and _is_transient(vars(failure)))

    def cancel(self) -> None:
        self._cancelled = True
        if self._ended:
            self.connection.close()
        elif self._socket:
            with contextlib.suppress(OSError):
                # `SSLSocket.shutdown` would drop the TLS state that the other thread is using.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def _run(self, timeout: float, request: tuple[str, str, bytes, dict[str, str]], ended: queue.SimpleQueue[_Attempt]) -> None:
        try:
            self._exchange(timeout, *request)
        except Exception as error:
            self.error = error
        self._ended = True
        if self.error or self._cancelled:
            self.connection.close()
        ended.put(self)

    def _exchange(self, timeout: float, method: str, path: str, body: bytes, headers: dict[str, str]) -> None:
        if not self.connection.sock:
            self.connection.timeout = timeout
            self.connection.connect()
        self._socket = self.connection.sock
        self._socket.settimeout(timeout)
        if self._cancelled:
            return
        self.connection.request(method, path, body if len(body) <= _BLOCK_BYTES else self._blocks(body), {**headers, "Content-Length": str(len(body))})
        with self.connection.getresponse() as response:
            self.status, self.is_leader = response.status, response.getheader("Quorate-Is-Leader")
            while data := response.read1(_BLOCK_BYTES):
                self.body += data
                if self.status < 300:
                    self.last_progress = time.monotonic()
            if response.length:
                raise http.client.IncompleteRead(bytes(self.body), response.length)

    def _blocks(self, body: bytes) -> Iterator[bytes]:
        for begin in range(0, len(body), _BLOCK_BYTES):
            yield body[begin : begin + _BLOCK_BYTES]
            self.last_progress = time.monotonic()


class _Line:
    """The state of one line of `propose_all`."""

    def __init__(self, line: Mapping[str, Any]) -> None:
        has_id = line.get("key") is not None or line.get("request") is not None
        self.json = json.dumps({**line} if has_id else {**line, "key": uuid.uuid4().hex}).encode() + b"\n"
        self.instance = (str(line.get("machine")), str(line.get("id")))
        self.pending, self.unknown, self.has_response = True, False, False
        self.result: Optional[dict[str, Any]] = None

    def record(self, result: dict[str, Any]) -> None:
        if self.unknown and _is_unlogged_rejection(result):
            result = _fields(QuorateError(result["code"], result["detail"]))
        self.unknown |= result.get("applied") == "unknown"
        self.result = result
        self.pending = self.failed_transiently()

    def give_up(self, error: QuorateError) -> None:
        self.unknown |= error.applied != "no"
        if self.result is None or not _is_transient(vars(error)):
            self.result = _fields(error)

    def failed_transiently(self) -> bool:
        return self.result is not None and _is_transient(self.result)

    def final_result(self) -> Any:
        if self.result is None:
            return _fields(QuorateError("not_ready", "this line was not sent, because earlier lines have no outcome", "send it again after them"))
        if self.unknown and self.result.get("applied") == "no":
            return _fields(_after_unknown(_error_of(self.result)))
        return self.result


def _split(lines: Sequence[_Line]) -> Iterator[list[_Line]]:
    """Groups consecutive lines into requests. A line that exceeds the size limit is sent by itself."""
    part: list[_Line] = []
    size = 0
    for line in lines:
        if part and (len(part) == _MAX_BATCH_LEN or size + len(line.json) > _MAX_BATCH_BYTES):
            yield part
            part, size = [], 0
        part.append(line)
        size += len(line.json)
    if part:
        yield part


def _events(response: Iterable[bytes]) -> Iterator[dict[str, str]]:
    """Yields the fields of each complete server-sent event."""
    fields: dict[str, str] = {}
    for line in response:
        if not line.endswith(b"\n"):
            return
        if text := line.decode().rstrip("\r\n"):
            name, _, value = text.partition(":")
            fields[name] = value.lstrip(" ")
        else:
            yield fields
            fields = {}


def _keep_order(lines: Sequence[_Line]) -> None:
    """Cancels the retries that could reorder the lines of an instance."""
    decided_later, given_up = set(), set()
    for line in reversed(lines):
        line.pending &= line.instance not in decided_later
        if line.result and "outcome" in line.result:
            decided_later.add(line.instance)
    for line in lines:
        line.pending &= line.instance not in given_up
        if not line.pending and line.failed_transiently():
            given_up.add(line.instance)


def _parse_batch(response: _Attempt, sent: int) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Returns the results of the first lines, and the error of the other lines (empty if there are none).

    Raises if a line number or the end line is wrong, because then no result can be trusted to belong to its line.
    """
    results: list[dict[str, Any]] = []
    end = _fields(QuorateError("no_response", f"truncated response: {response.error or 'missing end line'}", applied="unknown"))
    # The text after the last line break is truncated.
    for text in response.body.split(b"\n")[:-1]:
        value = _json_object(text) or {}
        if value.pop("line", None) == len(results) + 1 <= sent:
            results.append(value)
        elif value.get("responses") == len(results) and (len(results) == sent or "error" in value):
            end = value.get("error", {})
            break
        else:
            raise QuorateError("invalid_response", f"unexpected line after {len(results)} of {sent} results: {bytes(text[:200])!r}", applied="unknown")
    return results, end if len(results) < sent else {}


#: Seconds of silence after which a request is also sent to the next endpoint.
_HEDGE_AFTER = 1.0
#: The upload rate that is assumed when a large request seems silent.
_SLOW_LINK_BYTES_PER_SECOND = 256 << 10
#: Seconds of silence after which an attempt fails. A node reports its own timeout after 10 s.
_IDLE_TIMEOUT = 12.0
#: Seconds for which an endpoint that failed is the last choice.
_AVOID_TIME = 5.0
#: Seconds for which an idle connection is reused. This is less than the idle timeout of a node.
_KEEP_ALIVE = 20.0
_MAX_BATCH_LEN = 1000
#: A node reads a batch in full before it responds, because some proxies drop request bytes once the
#: response has begun. This size passes nginx's default limit and uploads in time on a slow link.
_MAX_BATCH_BYTES = 256 << 10
_BLOCK_BYTES = 16 << 10
#: Problems after which another node, or a later attempt, may succeed.
_TRANSIENT = {"overloaded", "no_leader", "disk_full", "stopping", "not_ready", "removed", "timed_out", "internal"}


def _is_transient(problem: Mapping[str, Any]) -> bool:
    return problem.get("applied") in ("no", "unknown") and (problem.get("code") in _TRANSIENT or problem.get("code") == "no_response")


def _is_unlogged_rejection(outcome: Mapping[str, Any]) -> bool:
    """A rejection without a log index is about one attempt only, and says nothing about earlier ones."""
    return outcome.get("outcome") == "rejected" and "index" not in outcome


def _after_unknown(error: QuorateError) -> QuorateError:
    """The error to report if an earlier attempt may have been applied."""
    if error.applied != "no":
        return error
    detail = f"an earlier attempt may have been applied (last error: {error.detail})"
    return QuorateError(error.code, detail, "read the state, or retry with the same key", "unknown", error.errors)


def _fields(error: QuorateError) -> dict[str, Any]:
    return {"code": error.code, "detail": error.detail, "hint": error.hint, "applied": error.applied}


def _json_object(text: bytes) -> Optional[dict[str, Any]]:
    try:
        value = json.loads(text)
    except ValueError:
        return None
    return value if isinstance(value, dict) else None


def _problem(text: bytes) -> QuorateError:
    return _error_of(_json_object(text) or {})


def _error_of(problem: Mapping[str, Any]) -> QuorateError:
    try:
        return QuorateError(problem["code"], problem["detail"], problem["hint"], problem["applied"], problem.get("errors", ()))
    except (KeyError, TypeError):
        return QuorateError("no_response", "the response is not from a Quorate node", applied="unknown")


def _endpoint(text: str, encrypted: bool) -> tuple[str, bool]:
    scheme, _, host = text.rstrip("/").rpartition("://")
    if scheme not in ("", "http", "https"):
        raise ValueError(f"only http:// and https:// are supported: {text}")
    has_port = ":" in host.rsplit("]", 1)[-1]
    return host if has_port else f"{host}:7480", scheme == "https" if scheme else encrypted


def _quoted(text: str) -> str:
    return urllib.parse.quote(text, safe="")


def _without_none(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}
