"""Typed machines."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias

from typing_extensions import TypeVar

from ._task import TaskType
from ._typing import NoInfer


@dataclass(frozen=True)
class EventWithData:
    """An event and its payload. `quorate codegen` derives a class for each event that has one."""

    name: str
    data: Mapping[str, Any] | None


# The defaults apply when a machine is given by its name.
StateT = TypeVar("StateT", bound=str, default=str)
EventT = TypeVar("EventT", bound=str | EventWithData, default=str)
InputT = TypeVar("InputT", bound=Mapping[str, Any], default=Mapping[str, Any])
ContextT = TypeVar("ContextT", bound=Mapping[str, Any], default=dict[str, Any])


@dataclass(frozen=True)
class Machine(Generic[StateT, EventT, InputT, ContextT]):
    """The name of a machine, with types for the type checker. `quorate codegen` generates one.

    The type parameters are its states, its events, the context of a new instance, and the context
    of a stored instance.
    """

    name: str
    tasks: tuple[TaskType, ...] = ()


AnyMachine: TypeAlias = str | Machine[Any, Any, Any, Any]


def name_of(machine: AnyMachine) -> str:
    return machine if isinstance(machine, str) else machine.name


def split_event(event: object, data: object) -> tuple[object, object]:
    """Returns the name and the payload of the event of a proposal."""
    if not isinstance(event, EventWithData):
        return event, data
    if data is not None:
        raise TypeError(f"the event {event.name!r} has its payload, so `data` must be left out")
    return event.name, event.data


def in_state(state: StateT, path: NoInfer[StateT]) -> bool:
    """Whether the state with the full path `path` is active in `state`, the state of an instance.

    Unlike `==`, this also matches parents, and the states in parallel regions.

    >>> in_state("On.Light.Dim,On.Link.Up", "On.Link")
    True
    """
    leaves = [f"{leaf}." for leaf in state.split(",")]
    return all(any(leaf.startswith(f"{one}.") for leaf in leaves) for one in str(path).split(","))
