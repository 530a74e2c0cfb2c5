"""Turns what a handler returns or raises into a report for the cluster."""

import contextlib
import math
import traceback
from dataclasses import dataclass
from typing import Literal

from .._task import PermanentError, Release, TaskError, TaskInput
from .._transport.request import encode, present

#: The server truncates texts too. This limit only keeps the request small.
_MAX_TEXT_CHARS = 16_000
_MAX_DELAY_MS = 2**53

_Action = Literal["complete", "fail", "release"]


@dataclass(frozen=True)
class Report:
    """A `Report` of the API. Each is encoded by itself, so a bad output cannot spoil a batch."""

    lease: str
    action: _Action
    json: bytes
    append_failed: bool = False

    def with_append_failed(self, has_failed: bool) -> "Report":
        """Adds whether an append has failed, which is known only after the output is encoded."""
        if not has_failed or self.action == "release":
            return self
        return Report(self.lease, self.action, self.json[:-1] + b',"append_failed":true}', True)


def of_output(lease: str, output: object) -> Report:
    if output is None:
        return Report(lease, "complete", b'{"lease":%b,"action":"complete"}' % encode(lease))
    if isinstance(output, TaskInput):
        output = vars(output)
    try:
        return _report(lease, "complete", output=output)
    except Exception as error:
        return of_invalid_output(lease, error)


def of_invalid_output(lease: str, error: Exception) -> Report:
    """The work is done, so it must not be repeated. The server never retries after this code.

    If the task declares no output, the server completes it.
    """
    details = {"code": "output_invalid", "message": f"cannot send the output: {message(error)}"}
    return _report(lease, "fail", error=details, permanent=True)


def of_exception(lease: str, error: BaseException) -> Report:
    if isinstance(error, Release):
        return _report(lease, "release", delay_ms=_milliseconds(error.delay))
    # Python puts the innermost call last, so the end of a long stack matters most.
    stack = "".join(traceback.format_exception(error))[-_MAX_TEXT_CHARS:]
    # The class tells two bugs apart in the causes of incidents.
    details = {"code": type(error).__name__, "message": message(error), "stack": _clean(stack)}
    if not isinstance(error, TaskError):
        return _report(lease, "fail", error=details)
    # The code `output_invalid` would tell the cluster that the work is done.
    code = "handler_output_invalid" if error.code == "output_invalid" else error.code
    return _report(
        lease,
        "fail",
        error=details | {"code": _clean(code)},
        permanent=isinstance(error, PermanentError),
        delay_ms=_milliseconds(error.delay),
    )


def message(error: BaseException) -> str:
    text = ""
    with contextlib.suppress(Exception):  # `__str__` can fail.
        text = str(error)
    return _clean(text or type(error).__name__)


def _report(lease: str, action: _Action, **fields: object) -> Report:
    return Report(lease, action, encode(present(lease=lease, action=action, **fields)))


def _clean(text: str) -> str:
    # A text can have surrogates, for example from a file name, and UTF-8 cannot encode them.
    return text[:_MAX_TEXT_CHARS].encode(errors="replace").decode()


def _milliseconds(seconds: float | None) -> int | None:
    # A delay that was computed from a time in the past is negative.
    return None if seconds is None else math.ceil(min(max(seconds * 1000, 0), _MAX_DELAY_MS))
