"""A client of a Quorate cluster. It needs only the standard library.

A call is repeated on other nodes until it has an answer, or until its time is over. Each write has an idempotency key, so the cluster applies it once, however
often it is sent. A rejection is an answer and no error.
"""

from __future__ import annotations

import http.client
import json
import os
import random
import ssl
import threading
import time
import urllib.parse
import uuid
from typing import Any, Iterator, Mapping, Optional, Sequence, TypedDict

__all__ = ["Client", "Event", "Instance", "Outcome", "QuorateError"]


class Outcome(TypedDict, total=False):
    """The answer to a write. `outcome` is created, committed, ignored, rejected, taken, none or deleted; the other fields depend on it."""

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
    detail: str
    allowed: list[str]
    context: dict[str, Any]


class Instance(TypedDict, total=False):
    """An instance as it is now."""

    machine: str
    id: str
    state: str
    revision: int
    version: int
    allowed: list[str]
    final: bool
    context: dict[str, Any]
    deadline_ms: int


class Event(TypedDict, total=False):
    """A change: the creation, a transition or the deletion of an instance."""

    position: str
    machine: str
    id: str
    outcome: str
    event: str
    to: str
    revision: int
    time_ms: int
    data: dict[str, Any]


class QuorateError(Exception):
    """A call that has no result. `fate` says whether it was applied: not_accepted, unknown or applied. `faults` has the mistakes in a definition."""

    def __init__(self, code: str, detail: str, hint: str = "", fate: str = "not_accepted", faults: Sequence[Mapping[str, Any]] = ()) -> None:
        text = f"{code}: {detail}" + (f" ({hint})" if hint else "")
        super().__init__("\n".join([text, *(fault["rendered"] for fault in faults)]))
        self.code, self.detail, self.hint, self.fate, self.faults = code, detail, hint, fate, faults


class Client:
    """A client of one cluster. Several threads may use it.

    endpoints: addresses of nodes, by default those in QUORATE_ENDPOINTS, or 127.0.0.1:7480.
    token: by default QUORATE_TOKEN. certs: a folder with ca.crt, and perhaps tls.crt and tls.key; then connections are encrypted.
    timeout: seconds for each call with all its attempts.
    """

    def __init__(
        self,
        endpoints: Optional[str] = None,
        *,
        token: Optional[str] = None,
        certs: Optional[str] = None,
        timeout: float = 30.0,
    ) -> None:
        named = endpoints or os.environ.get("QUORATE_ENDPOINTS") or "127.0.0.1:7480"
        self._token = token or os.environ.get("QUORATE_TOKEN")
        certs = certs or os.environ.get("QUORATE_CERTS")
        self._tls = ssl.create_default_context(cafile=os.path.join(certs, "ca.crt") if certs else None)
        # Each endpoint is a pair: the text "host:port", and a flag that is true if the connection uses TLS.
        self._endpoints = [_endpoint(one.strip(), certs is not None) for one in named.split(",") if one.strip()]
        for host, encrypted in self._endpoints:
            if self._token and not encrypted and host.rsplit(":", 1)[0] not in ("localhost", "127.0.0.1", "[::1]"):
                raise ValueError(f"others could read the token on the way to {host}: use https://, and certs")
        if certs:
            if os.path.exists(os.path.join(certs, "tls.crt")):
                self._tls.load_cert_chain(os.path.join(certs, "tls.crt"), os.path.join(certs, "tls.key"))
        self._timeout = timeout
        self._first = 0
        self._open = threading.local()

    def apply(self, machine: str, definition: str) -> dict[str, Any]:
        """Applies a definition in TOML."""
        body = definition.encode()
        return self._call("PUT", f"/v1/machines/{_quoted(machine)}", body, media_type="application/toml", repeatable=True)

    def create(self, machine: str, id: Optional[str] = None, context: Optional[Mapping[str, Any]] = None, *, key: Optional[str] = None) -> Outcome:
        """Creates an instance."""
        body = _given(id=id, context=context)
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
        key: Optional[str] = None,
    ) -> Outcome:
        """Proposes an event, or a target state. With `revision` it is rejected if the instance has changed in the meantime."""
        expect = None if revision is None else {"revision": revision}
        body = _given(event=event, to=to, data=data, expect=expect)
        return self._write(f"/v1/machines/{_quoted(machine)}/instances/{_quoted(id)}/proposals", body, key)

    def propose_all(self, lines: Sequence[Mapping[str, Any]]) -> list[Outcome]:
        """Many creations and proposals in one request: {"machine", "id", "event"?, ...}. Each has its own answer, in the same order."""
        answers: list[Outcome] = []
        for begin in range(0, len(lines), 1000):
            keyed = [{"key": uuid.uuid4().hex, **line} for line in lines[begin : begin + 1000]]
            body = "".join(json.dumps(line) + "\n" for line in keyed).encode()
            text = self._send("POST", "/v1/proposals", body, "application/x-ndjson", True, {})
            answers += [json.loads(line) for line in text.splitlines()]
        return answers

    def get(self, machine: str, id: str) -> Instance:
        """One instance."""
        return self._call("GET", f"/v1/machines/{_quoted(machine)}/instances/{_quoted(id)}")

    def list(self, machine: str, *, state: Optional[str] = None, where: Optional[str] = None, older_than: Optional[str] = None) -> Iterator[dict[str, Any]]:
        """The instances of a machine, page by page."""
        query = _given(state=state, where=where, older_than=older_than, limit=1000)
        while True:
            page = self._call("GET", f"/v1/machines/{_quoted(machine)}/instances?{urllib.parse.urlencode(query)}")
            yield from page["instances"]
            if "cursor" not in page:
                return
            query["cursor"] = page["cursor"]

    def count(self, machine: str) -> dict[str, int]:
        """The number of instances in each state."""
        return self._call("GET", f"/v1/machines/{_quoted(machine)}/count")["states"]

    def take(self, machine: str, state: str, event: str, *, wait: float = 0, where: Optional[str] = None, data: Optional[Mapping[str, Any]] = None) -> Optional[Outcome]:
        """Moves the instance that has been in a state for the longest time. Waits for one, at most `wait` seconds."""
        key, until, after = uuid.uuid4().hex, time.monotonic() + wait, None
        body = _given(state=state, event=event, where=where, data=data)
        while True:
            left = min(until - time.monotonic(), 1.0)
            query = _given(wait=f"{int(left * 1000)}ms" if left > 0.001 else None, after=after)
            path = f"/v1/machines/{_quoted(machine)}/take?{urllib.parse.urlencode(query)}"
            taken = self._write(path, body, key)
            if taken["outcome"] == "rejected":
                raise QuorateError(taken["code"], taken["detail"])
            if taken["outcome"] != "none":
                return taken
            if left <= 0.001:
                return None
            after = taken["after"]  # type: ignore[typeddict-item]

    def watch(self, machine: Optional[str] = None, id: Optional[str] = None, *, state: Optional[str] = None, position: Optional[str] = None) -> Iterator[Event]:
        """All changes from now on, or after a position. If a node fails, this goes on with another one, and misses nothing."""
        failures = 0
        while True:
            query = urllib.parse.urlencode(_given(machine=machine, id=id, state=state, **{"from": position}))
            connection = self._connect(self._endpoints[self._first], 15)
            try:
                connection.request("GET", f"/v1/watch?{query}", headers=self._headers({}))
                answer = connection.getresponse()
                if answer.status != 200:
                    problem = _problem(answer.read())
                    if answer.status < 500:
                        raise problem
                    raise OSError(str(problem))
                data, passed = None, position
                for line in answer:
                    name, _, value = line.decode().rstrip("\n").partition(": ")
                    if name == "data":
                        data = json.loads(value)
                    elif name == "id" and data is None:
                        passed = value
                    elif name == "":
                        if data is None:
                            position = passed
                        elif "position" in data:
                            position = data["position"]
                            yield data
                        elif data["code"] == "compacted":
                            raise _problem(json.dumps(data).encode())
                        else:
                            break
                        data = None
            except (OSError, http.client.HTTPException) as error:
                failures += 1
                # Without a position in the change feed, a new connection would silently skip the changes made during the outage. So raise an error
                # after one attempt at each endpoint, instead of retrying forever.
                if position is None and failures >= len(self._endpoints):
                    raise QuorateError("no_answer", f"no node gives the feed: {error}") from None
            finally:
                connection.close()
            self._next()
            time.sleep(random.uniform(0, 0.2))

    def _write(self, path: str, body: Mapping[str, Any], key: Optional[str]) -> Any:
        return self._call("POST", path, json.dumps(body).encode(), repeatable=True, headers={"Idempotency-Key": key or uuid.uuid4().hex})

    def _call(self, method: str, path: str, body: bytes = b"", *, media_type: str = "application/json", repeatable: bool = False, headers: Optional[dict[str, str]] = None) -> Any:
        return json.loads(self._send(method, path, body, media_type, repeatable or method == "GET", headers or {}))

    def _send(self, method: str, path: str, body: bytes, media_type: str, repeatable: bool, headers: dict[str, str]) -> str:
        begin, failures, fate = time.monotonic(), 0, "not_accepted"
        while True:
            left = self._timeout - (time.monotonic() - begin)
            age = {"Quorate-Age-Ms": str(int((time.monotonic() - begin) * 1000)), "Content-Type": media_type}
            try:
                status, leads, text = self._ask(method, path, body, self._headers({**headers, **age}), min(left, 12))
                if leads == "false":
                    self._next()
                if status < 400 or text.startswith(b'{"outcome"'):
                    return text.decode()
                failure = _problem(text)
                if failure.fate == "applied" or failure.code not in _TRANSIENT:
                    raise failure
            except _NoConnection as error:
                failure = QuorateError("no_answer", str(error))
            except (OSError, http.client.HTTPException) as error:
                failure = QuorateError("no_answer", f"the answer is missing: {error}", fate="not_accepted" if method == "GET" else "unknown")
            fate = "unknown" if "unknown" in (fate, failure.fate) else fate
            failure.fate = fate
            if fate == "unknown" and not repeatable:
                raise failure
            self._next()
            failures += 1
            pause = random.uniform(0, min(2.0, 0.02 * 2 ** min(failures, 7)))
            if time.monotonic() - begin + pause >= self._timeout:
                raise failure
            time.sleep(pause)

    def _ask(self, method: str, path: str, body: bytes, headers: dict[str, str], timeout: float) -> tuple[int, Optional[str], bytes]:
        endpoint = self._endpoints[self._first]
        kept: Optional[tuple[tuple[str, bool], http.client.HTTPConnection]] = getattr(self._open, "connection", None)
        self._open.connection = None
        connection = kept[1] if kept and kept[0] == endpoint else self._connect(endpoint, timeout)
        try:
            if not connection.sock:
                connection.connect()
        except OSError as error:
            raise _NoConnection(f"no connection to {endpoint[0]}: {error}") from None
        connection.sock.settimeout(timeout)
        try:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            text = answer.read()
        except BaseException:
            connection.close()
            raise
        self._open.connection = (endpoint, connection)
        return answer.status, answer.getheader("Quorate-Leads"), text

    def _connect(self, endpoint: tuple[str, bool], timeout: float) -> http.client.HTTPConnection:
        host, encrypted = endpoint
        if encrypted:
            return http.client.HTTPSConnection(host, timeout=timeout, context=self._tls)
        return http.client.HTTPConnection(host, timeout=timeout)

    def _headers(self, headers: dict[str, str]) -> dict[str, str]:
        return {**headers, "Authorization": f"Bearer {self._token}"} if self._token else headers

    def _next(self) -> None:
        self._first = (self._first + 1) % len(self._endpoints)


class _NoConnection(Exception):
    """Nothing was sent."""


#: Problems after which another node, or a later attempt, may succeed.
_TRANSIENT = {"overloaded", "no_leader", "disk_full", "stopping", "not_ready", "removed", "timed_out", "internal"}


def _problem(text: bytes) -> QuorateError:
    try:
        problem = json.loads(text)
        return QuorateError(problem["code"], problem["detail"], problem["hint"], problem["fate"], problem.get("faults", ()))
    except (ValueError, KeyError, TypeError):
        return QuorateError("no_answer", "this is no answer of Quorate", fate="unknown")


def _endpoint(text: str, encrypted: bool) -> tuple[str, bool]:
    scheme, _, host = text.rstrip("/").rpartition("://")
    if scheme not in ("", "http", "https"):
        raise ValueError(f"only http:// and https:// are known: {text}")
    has_port = ":" in host.rsplit("]", 1)[-1]
    return host if has_port else f"{host}:7480", scheme == "https" if scheme else encrypted


def _quoted(text: str) -> str:
    return urllib.parse.quote(text, safe="")


def _given(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}
