"""The exceptions of the client."""

from collections.abc import Mapping
from typing import Any

from . import types
from ._results import Written


class QuorateError(Exception):
    """A failed call.

    Attributes:
        code: What went wrong, such as "no_transition". A newer server may send new codes.
        detail: A human-readable reason.
        hint: What to do about it. It may be empty.
        applied: Whether any attempt of the call took effect: "no", "unknown" or "yes".
        body: All fields of the server's response.
        write: If only the wait of `create_and_wait` or `propose_and_wait` has failed, the outcome
            of the write. Otherwise `None`.
    """

    def __init__(self, body: Mapping[str, Any]) -> None:
        super().__init__(body)
        self.body = body
        self.code: str = body["code"]
        self.detail: str = body.get("detail", "")
        self.hint: str = body.get("hint", "")
        self.applied: types.WasApplied = body.get("applied", "no")
        self.write: Written | None = body.get("write")

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}" + (f" ({self.hint})" if self.hint else "")


class WorkerError(Exception):
    """A problem that the worker has detected, such as a lost lease. `on_error` receives it."""


class RejectedError(QuorateError):
    """The state machine rejected the command, which changed nothing."""

    @property
    def error_code(self) -> str | None:
        """The `error` that a false guard declares. `detail` is then a message for the end user."""
        return self.body.get("error_code")

    @property
    def state(self) -> str | None:
        """The state of the instance, if there is one."""
        return self.body.get("state")

    @property
    def allowed(self) -> list[str]:
        """The events that the state allows, if the rejection lists them."""
        return self.body.get("allowed") or []

    @property
    def step(self) -> int | None:
        """The rejected step of a transaction, counted from 0."""
        return self.body.get("step")


class LeaseLostError(RejectedError):
    """The lease has ended, and the task may belong to another worker."""


class ConflictError(QuorateError):
    """A precondition has failed, or an id, a key or a version is already in use."""


class AlreadyExistsError(ConflictError, RejectedError):
    """An instance with this id exists."""


class NotFoundError(QuorateError):
    """The machine, the instance, the stream or the task does not exist."""


class UnauthenticatedError(QuorateError):
    """The client has neither a certificate nor a valid token."""


class ForbiddenError(QuorateError):
    """The caller lacks a role, or a signature is invalid."""


class CompactedError(QuorateError):
    """The data or the cursor is no longer retained, or is from before a restore."""


class UnavailableError(QuorateError):
    """No node completed the call within the timeout. Check `applied` before you repeat a write."""


class InvalidDefinitionError(QuorateError):
    """A machine definition has errors."""

    @property
    def errors(self) -> list[types.DefinitionError]:
        """The errors, each with its line and column."""
        return self.body.get("errors") or []

    def __str__(self) -> str:
        return "\n".join([super().__str__(), *(error["rendered"] for error in self.errors)])


class BatchError(QuorateError):
    """Some lines of a batch were rejected or failed. The others were applied.

    `code` is that of the first such line. `applied` is "unknown" if it is for any line, and
    otherwise "yes" if any line took effect.
    """

    @property
    def results(self) -> list[types.LineResult]:
        """The result of each line, in order."""
        return self.body.get("results") or []

    @property
    def failures(self) -> dict[int, QuorateError]:
        """The errors, by the index of their line."""
        lines = enumerate(self.results)
        return {index: error_of(result) for index, result in lines if is_failure(result)}


# These codes are rejections in writes and plain errors elsewhere; one `except` catches both.
class _RejectedConflictError(ConflictError, RejectedError):
    pass


class _RejectedNotFoundError(NotFoundError, RejectedError):
    pass


class _RejectedForbiddenError(ForbiddenError, RejectedError):
    pass


# After these codes another node, or a later attempt, may succeed.
_TEMPORARY = (
    "disk_full",
    "instance_busy",
    "internal",
    "no_leader",
    "no_response",
    "not_ready",
    "overloaded",
    "removed",
    "stopping",
    "timed_out",
)
_REJECTIONS: dict[str, type[QuorateError]] = {
    "already_exists": AlreadyExistsError,
    "conflict": _RejectedConflictError,
    "forbidden": _RejectedForbiddenError,
    "idempotency_conflict": _RejectedConflictError,
    "instance_not_found": _RejectedNotFoundError,
    "lease_lost": LeaseLostError,
    "machine_not_found": _RejectedNotFoundError,
    "stream_not_found": _RejectedNotFoundError,
    "task_not_found": _RejectedNotFoundError,
}
_PROBLEMS: dict[str, type[QuorateError]] = {
    "compacted": CompactedError,
    "forbidden": ForbiddenError,
    "idempotency_conflict": ConflictError,
    "instance_not_found": NotFoundError,
    "invalid_definition": InvalidDefinitionError,
    "machine_not_found": NotFoundError,
    "stream_not_found": NotFoundError,
    "task_not_found": NotFoundError,
    "unauthenticated": UnauthenticatedError,
    "version_conflict": ConflictError,
}


def is_failure(result: Mapping[str, Any]) -> bool:
    """Whether the result of a batch line is an error or a rejection."""
    return result.get("outcome") in (None, "error", "rejected")


def is_temporary(body: Mapping[str, Any]) -> bool:
    return body.get("applied") in ("no", "unknown") and body.get("code") in _TEMPORARY


def error_of(body: Mapping[str, Any]) -> QuorateError:
    """The exception for a problem or a rejection."""
    if not isinstance(body.get("code"), str):
        return no_response("the response is not from a Quorate node", "unknown")
    if body.get("outcome") == "rejected":
        return _REJECTIONS.get(body["code"], RejectedError)(body)
    if "applied" not in body:
        return no_response("the response is not from a Quorate node", "unknown")
    if is_temporary(body):
        return UnavailableError(body)
    return _PROBLEMS.get(body["code"], QuorateError)(body)


def problem(code: str, detail: str, hint: str = "", applied: str = "no") -> QuorateError:
    """An error that the client itself reports."""
    return error_of({"code": code, "detail": detail, "hint": hint, "applied": applied})


def no_response(detail: str, applied: str = "no") -> QuorateError:
    return problem("no_response", detail, applied=applied)


def queue_full(what: str) -> QuorateError:
    detail = f"the client has too many {what} in its queue"
    return problem("overloaded", detail, "make fewer at a time, or raise `max_queued_calls`")


def client_closed() -> RuntimeError:
    return RuntimeError("the client is closed")


def after_unknown(error: QuorateError) -> QuorateError:
    """The error to report if an earlier attempt may have been applied."""
    # A rejection with an `index` is stored, and so is the response to every attempt with that key.
    if error.applied != "no" or error.body.get("index") is not None:
        return error
    body = {name: value for name, value in error.body.items() if name != "outcome"}
    detail = f"an earlier attempt may have been applied (last error: {error.detail})"
    hint = "read the state, or retry with the same key"
    return error_of({**body, "detail": detail, "hint": hint, "applied": "unknown"})
