"""Batches: splitting them, checking a response, and choosing the lines to retry."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .._errors import QuorateError, after_unknown, error_of, is_temporary, no_response, problem
from .request import decode, encode, random_id
from .retry import BaseAttempt

_MAX_LINES = 1000
#: This size passes the default limit of nginx, and uploads in time on a slow link.
_MAX_BYTES = 256 << 10


class Line:
    """One line of a batch. It keeps its idempotency key if it is sent again."""

    def __init__(self, fields: Mapping[str, Any]) -> None:
        if fields.get("key") is None and fields.get("request") is None:
            fields = {**fields, "key": random_id()}
        self.json = encode(fields) + b"\n"
        self.instance = (str(fields.get("machine")), str(fields.get("id")))
        self.first_sent: float | None = None
        self.pending = True
        self.unknown = False
        self.has_response = False
        self.last: Mapping[str, Any] | None = None

    def record(self, result: Mapping[str, Any]) -> None:
        self.unknown |= result.get("applied") == "unknown"
        self.last = result
        self.pending = self.failed_temporarily()

    def give_up(self, error: QuorateError) -> None:
        self.unknown |= error.applied != "no"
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


def split(lines: Sequence[Line]) -> Iterator[list[Line]]:
    """Groups consecutive lines into requests. A line above the size limit is sent by itself."""
    part: list[Line] = []
    size = 0
    for line in lines:
        if part and (len(part) == _MAX_LINES or size + len(line.json) > _MAX_BYTES):
            yield part
            part = []
            size = 0
        part.append(line)
        size += len(line.json)
    if part:
        yield part


def parse_results(
    attempt: BaseAttempt, sent: int
) -> tuple[list[dict[str, Any]], Mapping[str, Any]]:
    """Returns the results of the first lines, and the error of the others, if there are any.

    Raises if a line number or the end line is wrong, because then no result can be trusted to
    belong to its line.
    """
    results: list[dict[str, Any]] = []
    end = no_response(f"truncated response: {attempt.error or 'no end line'}", "unknown").body
    # The text after the last line break is truncated.
    for text in attempt.body.split(b"\n")[:-1]:
        value = decode(text)
        is_result = "outcome" in value or "code" in value
        if is_result and value.pop("line", None) == len(results) + 1 <= sent:
            results.append(value)
        elif value.get("responses") == len(results) and (
            len(results) == sent or value.get("error")
        ):
            end = value.get("error") or {}
            break
        else:
            detail = f"unexpected line after {len(results)} of {sent}: {bytes(text[:200])!r}"
            raise problem("invalid_response", detail, applied="unknown")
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
