"""Sends batches, and retries single lines."""

from collections.abc import Mapping, Sequence
from time import monotonic

from .._errors import QuorateError, after_unknown, error_of, is_temporary
from .._transport.batch import Line, keep_order, parse_results, split
from .._transport.request import Request
from .._transport.retry import Call
from .transport import Transport


async def send_lines(
    transport: Transport, lines: Sequence[Line], headers: Mapping[str, str], timeout: float
) -> None:
    """Gives each line a result. Raises only if no line got a response."""
    for part in split(lines):
        error = await _send_part(transport, part, headers, timeout)
        if error and not any(line.has_response for line in lines):
            raise after_unknown(error) if any(line.unknown for line in part) else error
        # Later lines must not overtake a line that the caller may retry.
        if error or any(line.failed_temporarily() for line in part):
            break


async def _send_part(
    transport: Transport, part: Sequence[Line], headers: Mapping[str, str], timeout: float
) -> QuorateError | None:
    """Sends lines until none needs a retry. Returns the error if it gives up."""
    now = monotonic()
    call = Call(timeout)
    for line in part:
        line.first_sent = line.first_sent or now
        call.begin = min(call.begin, line.first_sent)
    while pending := [line for line in part if line.pending]:
        # Each line keeps track of its own commit status.
        call.unknown = False
        request = Request(
            "POST",
            "/v1/proposals",
            body=b"".join(line.json for line in pending),
            headers={**headers, "Content-Type": "application/x-ndjson"},
            response="batch",
        )
        try:
            attempt = await transport.send(request, call)
            results, end = parse_results(attempt, len(pending))
        except QuorateError as error:
            for line in pending:
                line.give_up(error)
            return error
        for number, line in enumerate(pending):
            line.unknown |= call.unknown
            line.has_response |= number < len(results)
            line.record(results[number] if number < len(results) else end)
        if end and not is_temporary(end):
            return error_of(end)
        if any("code" not in result for result in results):
            call.rounds = 0
        if failure := end or next((result for result in results if is_temporary(result)), {}):
            keep_order(part)
            transport.on_failure(call, attempt, error_of(failure))
    return None
