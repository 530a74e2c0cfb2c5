"""Typed machines."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias, final

from typing_extensions import TypeVar

from ._task import TaskType

# The defaults apply when a machine is given by its name.
StateT = TypeVar("StateT", bound=str, default=str)
EventT = TypeVar("EventT", bound=str, default=str)
PayloadT = TypeVar("PayloadT", bound=Mapping[str, Any], default=Mapping[str, Any])
InputT = TypeVar("InputT", bound=Mapping[str, Any], default=Mapping[str, Any])
ContextT = TypeVar("ContextT", bound=Mapping[str, Any], default=dict[str, Any])
_T = TypeVar("_T")


@dataclass(frozen=True)
class Machine(Generic[StateT, EventT, PayloadT, InputT, ContextT]):
    """The name of a machine, with types for the type checker. `quorate codegen` generates one.

    The type parameters are its states, its events, the union of its payloads, the context of a new
    instance, and the context of a stored instance.
    """

    name: str
    tasks: tuple[TaskType, ...] = ()


@final
class _Unused(Generic[_T]):
    """A type without values."""


# Like TypeScript's `NoInfer`: the argument is checked against the machine's type. mypy infers type
# variables from the arguments whose type mentions a callable only after all others. Without that,
# it infers `dict[str, str]` from a literal, which then contradicts the machine's `TypedDict`.
NoInfer: TypeAlias = _T | _Unused[Callable[[], _T]]

AnyMachine: TypeAlias = str | Machine[Any, Any, Any, Any, Any]


def name_of(machine: AnyMachine) -> str:
    return machine if isinstance(machine, str) else machine.name
