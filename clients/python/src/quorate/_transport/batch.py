"""Batches: splitting them, checking a response, and choosing the lines to retry."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from time import monotonic
from typing import Any

from .._errors import QuorateError, after_unknown, error_of, is_temporary, no_response, problem
from .request import Request, decode_all, encode, random_id
from .retry import BaseAttempt, Call
from .sessions import Numbered

NDJSON_HEADERS = {"Content-Type": "application/x-ndjson"}
#: The maximum number of lines, reads, waits, tasks, reports or renewals in one request.
MAX_BATCH = 1000
#: This size is within the default limit of nginx, and uploads in time on a slow link.
MAX_REQUEST_BYTES = 256 << 10
#: The bytes reserved for what is added to an item: a separator, and an age.
_ITEM_OVERHEAD = 24
#: Ends a line until it has its request id, which is no longer than this.
_NO_ID = b',"request":"%b"}' % (b"0" * 72)


def batch_size(items: Iterable[bytes], max_bytes: int = MAX_REQUEST_BYTES) -> int:
    """How many of the items fit into one request. The first always does."""
    count = 0
    size = 0
    for item in items:
        size += len(item) + _ITEM_OVERHEAD
        if count == MAX_BATCH or (count and size > max_bytes):
            break
        count += 1
    return count


def with_age(line: bytes, since: float) -> bytes:
    """Ends a line, and adds its age unless `since` is infinity."""
    if since == math.inf:
        return line + b"\n"
    # Only lines with the same age can share a log entry, so it is rounded up to seconds.
    return b'%b,"age_ms":%d}\n' % (line[:-1], math.ceil(monotonic() - since) * 1000)


class Line:
    """One line of a batch. It keeps its idempotency key if it is sent again."""

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self.needs_id = fields.get("key") is None and fields.get("request") is None
        self.numbered: Numbered | None = None
        if self.needs_id and ("key" in fields or "request" in fields):
            fields = {name: it for name, it in fields.items() if name not in ("key", "request")}
        #: The start of the first attempt that may have been applied.
        self.unknown_since = math.inf
        if "age_ms" in fields:
            fields = dict(fields)
            if age_ms := fields.pop("age_ms"):
                self.unknown_since = monotonic() - age_ms / 1000
        self.json = encode(fields)[:-1] + _NO_ID if self.needs_id else encode(fields)
        self.instance = (str(fields.get("machine")), str(fields.get("id")))
        self.pending = True
        self.has_response = False
        self.last: Mapping[str, Any] | None = None

    def identify(self, numbered: Numbered | None) -> None:
        """Adds a request id. The later a number is assigned, the more it can acknowledge."""
        field = f'"request":"{numbered.request}"' if numbered else f'"key":"{random_id()}"'
        self.json = b"%b,%b}" % (self.json.removesuffix(_NO_ID), field.encode())
        self.numbered = numbered

    @property
    def unknown(self) -> bool:
        return self.unknown_since < math.inf

    def mark_unknown(self, started: float) -> None:
        self.unknown_since = min(self.unknown_since, started)

    def record(self, result: Mapping[str, Any], attempt: BaseAttempt) -> None:
        if result.get("applied") == "unknown":
            self.mark_unknown(attempt.started)
        self.last = result
        self.pending = self.failed_temporarily()

    def give_up(self, error: QuorateError) -> None:
        if error.applied != "no":
            self.mark_unknown(monotonic())
        if self.last is None or not is_temporary(error.body):
            self.last = error.body

    def failed_temporarily(self) -> bool:
        return self.last is not None and is_temporary(self.last)

    def result(self) -> Any:
        if self.last is None:
            detail = "this line was not sent, because earlier lines have no outcome"
            result = problem("not_ready", detail, "send it again after them").body
        elif self.unknown and "code" in self.last:
            result = after_unknown(error_of(self.last)).body
        else:
            result = self.last
        return {"outcome": "error", **result}


class BatchCall(Call):
    """The attempts for some lines. Each has those that are pending, with their present ages."""

    def __init__(self, lines: Sequence[Line], timeout: float) -> None:
        super().__init__(timeout)
        self._lines = lines

    def pending(self) -> list[Line]:
        return [line for line in self._lines if line.pending]

    def prepare(self, request: Request) -> Request:
        start = self.age_start()
        lines = [with_age(line.json, min(line.unknown_since, start)) for line in self.pending()]
        return replace(request, body=b"".join(lines))


def split(lines: Sequence[Line]) -> Iterator[Sequence[Line]]:
    """Groups consecutive lines into requests. A line above the size limit is sent by itself."""
    start = 0
    while count := batch_size(line.json for line in lines[start : start + MAX_BATCH]):
        yield lines[start : start + count]
        start += count


def parse_results(
    attempt: BaseAttempt, sent: int
) -> tuple[list[dict[str, Any]], Mapping[str, Any]]:
    """Returns the results of the first lines, and the error of the others, if there are any.

    Raises if a line number or the end line is wrong, because then no result can be trusted to
    belong to its line.
    """
    results: list[dict[str, Any]] = []
    # The text after the last line break is truncated.
    texts = attempt.response.body.split(b"\n")[:-1]
    for text, value in zip(texts, decode_all(texts), strict=True):
        is_result = "outcome" in value or "code" in value
        if is_result and value.pop("line", None) == len(results) + 1 <= sent:
            results.append(value)
        elif value.get("responses") == len(results) and (
            len(results) == sent or value.get("error")
        ):
            end: Mapping[str, Any] = value.get("error") or {}
            break
        else:
            detail = f"unexpected line after {len(results)} of {sent}: {bytes(text[:200])!r}"
            raise problem("invalid_response", detail, applied="unknown")
    else:
        end = no_response(f"truncated response: {attempt.error or 'no end line'}", "unknown").body
    return results, end if len(results) < sent else {}


def keep_order(lines: Sequence[Line]) -> None:
    """Cancels the retries that could reorder the lines of an instance."""
    decided_later = set()
    given_up = set()
    for line in reversed(lines):
        line.pending &= line.instance not in decided_later
        if line.last and line.last.get("outcome", "error") != "error":
            decided_later.add(line.instance)
    for line in lines:
        line.pending &= line.instance not in given_up
        if not line.pending and line.failed_temporarily():
            given_up.add(line.instance)
