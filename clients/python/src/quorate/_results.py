"""The results that the client puts together from those of the HTTP API."""

from typing import Generic, TypeAlias

from typing_extensions import TypeVar

from . import types
from ._machine import ContextT, StateT

Proposed: TypeAlias = (
    types.ProposalResponseCommitted | types.ProposalResponseIgnored | types.ProposalResponseDeferred
)
Written: TypeAlias = types.OutcomeCreated | Proposed
WriteT = TypeVar("WriteT", default=Written)


class _Reached(types.WaitOutcomeReached[StateT, ContextT], Generic[StateT, ContextT, WriteT]):
    write: WriteT


class _Ended(types.WaitOutcomeEnded[StateT, ContextT], Generic[StateT, ContextT, WriteT]):
    write: WriteT


class _Incident(types.WaitOutcomeIncident[StateT, ContextT], Generic[StateT, ContextT, WriteT]):
    write: WriteT


class _Deleted(types.WaitOutcomeDeleted, Generic[WriteT]):
    write: WriteT


class _TimedOut(types.WaitOutcomeTimedOut, Generic[WriteT]):
    write: WriteT


#: A `types.WaitOutcome` that also has `write`, the outcome of the write before the wait.
WriteAndWaitOutcome: TypeAlias = (
    _Reached[StateT, ContextT, WriteT]
    | _Ended[StateT, ContextT, WriteT]
    | _Incident[StateT, ContextT, WriteT]
    | _Deleted[WriteT]
    | _TimedOut[WriteT]
)
