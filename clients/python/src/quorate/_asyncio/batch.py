"""Sends many writes or reads of one caller, and retries single ones."""

import contextlib
import math
from collections.abc import Mapping, Sequence
from typing import Any

from .._errors import QuorateError, after_unknown, error_of, is_temporary
from .._transport.batch import (
    MAX_BATCH,
    NDJSON_HEADERS,
    BatchCall,
    Line,
    batch_size,
    keep_order,
    parse_results,
    split,
)
from .._transport.request import Request
from .._transport.retry import Call
from .._transport.sessions import OPEN_TIMEOUT, Session
from .._transport.sharing import UNPROCESSED, parse_reads, reads_request
from .transport import Transport


async def open_session(transport: Transport) -> None:
    """After an error, the writes keep their keys, and the client retries in a second."""
    session = Session()
    with contextlib.suppress(QuorateError):
        await transport.send(session.opening(), Call(OPEN_TIMEOUT))
        transport.sessions.session = session


async def send_lines(
    transport: Transport, lines: Sequence[Line], headers: Mapping[str, str], timeout: float
) -> None:
    """Gives each line a result. Raises only if no line got a response."""
    for part in split(lines):
        unidentified = [line for line in part if line.needs_id]
        if transport.sessions.count(len(unidentified)):
            await open_session(transport)
        for line in unidentified:
            line.identify(transport.sessions.next())
        try:
            error = await _send_part(transport, part, headers, timeout)
        finally:
            for line in part:
                if line.numbered:
                    line.numbered.end(line.last and line.last.get("code"))
        if error and not any(line.has_response for line in lines):
            raise after_unknown(error) if any(line.unknown for line in part) else error
        # Later lines must not overtake a line that the caller may retry.
        if error or any(line.failed_temporarily() for line in part):
            break


async def _send_part(
    transport: Transport, part: Sequence[Line], headers: Mapping[str, str], timeout: float
) -> QuorateError | None:
    """Sends lines until none needs a retry. Returns the error if it gives up."""
    call = BatchCall(part, timeout)
    headers = {**headers, **NDJSON_HEADERS}
    request = Request("POST", "/v1/proposals", headers=headers, response="batch")
    while pending := call.pending():
        # Each line keeps track of its own commit status.
        call.unknown_since = math.inf
        try:
            attempt = await transport.send(request, call)
            results, end = parse_results(attempt, len(pending))
        except QuorateError as error:
            for line in pending:
                line.give_up(error)
            return error
        for number, line in enumerate(pending):
            line.mark_unknown(call.unknown_since)
            line.has_response |= number < len(results)
            line.record(results[number] if number < len(results) else end, attempt)
        if end and not is_temporary(end):
            return error_of(end)
        if any("code" not in result for result in results):
            call.rounds = 0
        if failure := end or next((result for result in results if is_temporary(result)), {}):
            keep_order(part)
            transport.on_failure(call, attempt, error_of(failure))
    return None


async def send_reads(
    transport: Transport, items: Sequence[bytes], consistency: str | None, timeout: float
) -> list[Any]:
    """Returns the instance for each item, or `None`. The timeout starts again after progress."""
    instances: list[Any] = [None] * len(items)
    pending = list(range(len(items)))
    max_count = MAX_BATCH
    call = Call(timeout)
    while part := pending[: batch_size(items[index] for index in pending[:max_count])]:
        request = reads_request([items[index] for index in part], consistency)
        try:
            attempt = await transport.send(request, call)
        except QuorateError:
            if call.last_status != 413 or len(part) == 1:
                raise
            max_count = len(part) // 2
            continue
        again = []
        failure = None
        for index, answer in zip(part, parse_reads(attempt, len(part)), strict=True):
            if answer is UNPROCESSED:
                again.append(index)
            elif "code" not in answer:
                instances[index] = answer
            elif is_temporary(answer):
                again.append(index)
                failure = error_of(answer)
            elif answer["code"] != "instance_not_found":
                raise call.error(request, error_of(answer))
        pending[: len(part)] = again
        if len(again) < len(part):
            call = Call(timeout)
        if failure:
            transport.on_failure(call, attempt, failure)
    return instances
