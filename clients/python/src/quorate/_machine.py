"""Typed machines."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias

from typing_extensions import TypeVar

from ._task import TaskType

# The defaults apply when a machine is given by its name.
StateT = TypeVar("StateT", bound=str, default=str)
EventT = TypeVar("EventT", bound=str, default=str)
PayloadT = TypeVar("PayloadT", bound=Mapping[str, Any], default=Mapping[str, Any])
InputT = TypeVar("InputT", bound=Mapping[str, Any], default=Mapping[str, Any])
ContextT = TypeVar("ContextT", bound=Mapping[str, Any], default=dict[str, Any])


@dataclass(frozen=True)
class Machine(Generic[StateT, EventT, PayloadT, InputT, ContextT]):
    """The name of a machine, with types for the type checker. `quorate codegen` generates one.

    The type parameters are its states, its events, the union of its payloads, the context of a new
    instance, and the context of a stored instance.
    """

    name: str
    tasks: tuple[TaskType, ...] = ()


AnyMachine: TypeAlias = str | Machine[Any, Any, Any, Any, Any]


def name_of(machine: AnyMachine) -> str:
    return machine if isinstance(machine, str) else machine.name
