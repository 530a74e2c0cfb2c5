"""The calls that can share a request: how each is sent alone, and how together with others."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

from .._errors import problem
from .batch import NDJSON_HEADERS, parse_results, with_age
from .request import (
    JSON_HEADERS,
    Request,
    decode,
    encode,
    id_text,
    json_string,
    path,
    trace_context,
)
from .retry import BaseAttempt

#: The answer to a read that exceeded the size limit of the response.
UNPROCESSED: Mapping[str, Any] = {"unprocessed": True}


class Shareable(ABC):
    """A call, with all that it needs from its caller."""

    #: Calls share requests if they have the same value here.
    queue: str

    @abstractmethod
    def alone(self) -> Request:
        """The ordinary request for this call."""

    @abstractmethod
    def item(self) -> bytes:
        """The JSON object for this call in a shared request."""

    @abstractmethod
    def together(self, items: Sequence[tuple[bytes, float]]) -> Request:
        """The request for items of this queue, each with the time from which its age counts."""

    @abstractmethod
    def answers(self, attempt: BaseAttempt, count: int) -> Sequence[Mapping[str, Any]]:
        """For each item, the body of the response that it would have received alone.

        Raises:
            QuorateError: The response does not match the request.
        """


class Write(Shareable):
    """A proposal to the instance `id`, an append to its `stream`, or without `id` a creation."""

    queue = "writes"
    #: Its idempotency key, or else its number in a session. The sender sets one of them.
    key = ""
    request = ""

    def __init__(
        self,
        machine: str,
        id: str | None,
        body: Mapping[str, Any],
        headers: Mapping[str, str],
        stream: str | None = None,
    ) -> None:
        self._machine = machine
        self._id = id
        self._stream = stream
        self._body = encode(body)
        self._needs_id = id is None and "id" not in body
        self._headers = headers
        self._trace = trace_context()

    def alone(self) -> Request:
        action = ("proposals",) if self._stream is None else ("streams", self._stream)
        below = () if self._id is None else (self._id, *action)
        route = path("machines", self._machine, "instances", *below)
        name = "Idempotency-Key" if self.key else "Quorate-Request"
        headers = {**self._headers, **JSON_HEADERS, name: self.key or self.request}
        return Request("POST", route, {}, self._body, headers, trace=self._trace)

    def item(self) -> bytes:
        fields = item_fields(self._machine, self._id, self._trace)
        fields += f',"key":{json_string(self.key)}' if self.key else f',"request":"{self.request}"'
        if self._stream is not None:
            fields += f',"stream":{json_string(self._stream)}'
        if self._needs_id:
            fields += ',"generate_id":true'
        if actor := self._headers.get("Quorate-Actor"):
            fields += f',"actor":{json_string(actor)}'
        return add_fields(self._body, fields)

    def together(self, items: Sequence[tuple[bytes, float]]) -> Request:
        body = b"".join([with_age(item, since) for item, since in items])
        return Request(
            "POST", "/v1/proposals", {}, body, NDJSON_HEADERS, response="batch", trace={}
        )

    def answers(self, attempt: BaseAttempt, count: int) -> Sequence[Mapping[str, Any]]:
        results, end = parse_results(attempt, count)
        return [*results, *[end] * (count - len(results))]


class Read(Shareable):
    """A read of one instance."""

    def __init__(self, machine: str, id: str, consistency: str | None) -> None:
        self.queue = f"{consistency} reads"
        self._consistency = consistency
        self._machine = machine
        self._id = id_text(id)
        self._trace = trace_context()

    def alone(self) -> Request:
        route = path("machines", self._machine, "instances", self._id)
        return Request("GET", route, {"consistency": self._consistency}, trace=self._trace)

    def item(self) -> bytes:
        return read_item(self._machine, self._id, self._trace)

    def together(self, items: Sequence[tuple[bytes, float]]) -> Request:
        request = reads_request([item for item, _ in items], self._consistency)
        request.trace = {}
        return request

    def answers(self, attempt: BaseAttempt, count: int) -> Sequence[Mapping[str, Any]]:
        return parse_reads(attempt, count)


def item_fields(machine: str, id: str | None, trace: Mapping[str, str]) -> str:
    """The JSON members that tell of an item what the path and the headers tell of a request."""
    if machine == "" or id == "":
        raise ValueError("an id or a name must not be empty")
    fields = f'"machine":{json_string(machine)}'
    if id is not None:
        fields += f',"id":{json_string(id)}'
    if trace:
        fields += f',"trace":{encode(trace).decode()}'
    return fields


def add_fields(json: bytes, fields: str) -> bytes:
    """Adds members to an encoded object."""
    return b"{%b%b%b" % (fields.encode(), b"" if json == b"{}" else b",", json[1:])


def read_item(machine: str, id: str, trace: Mapping[str, str]) -> bytes:
    return b"{%b}" % item_fields(machine, id, trace).encode()


def reads_request(items: Sequence[bytes], consistency: str | None) -> Request:
    body = b'{"reads":[%b]}' % b",".join(items)
    query = {"consistency": consistency}
    return Request("POST", "/v1/reads", query, body, JSON_HEADERS, is_read=True)


def parse_reads(attempt: BaseAttempt, count: int) -> list[Mapping[str, Any]]:
    """Returns an instance, a problem or `UNPROCESSED` for each read."""
    results = decode(attempt.response.body).get("results")
    if isinstance(results, list) and len(results) == count:
        answers = [_read_answer(result) for result in results]
        # The first read is always processed, so repeating the others comes to an end.
        if all(answers) and answers[0] is not UNPROCESSED:
            return answers
    raise problem("invalid_response", f"expected the results of {count} reads")


def _read_answer(result: object) -> Mapping[str, Any]:
    if not isinstance(result, dict):
        return {}
    if result.get("unprocessed"):
        return UNPROCESSED
    return result.get("instance") or result.get("error") or {}
