"""Checks the names that a worker uses against the definition of its machine."""

from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches
from typing import Any

from .. import types
from .._errors import problem


class Chart:
    """The states of a machine, and the events that each handles."""

    def __init__(self, machine: types.MachineDefinition) -> None:
        self._name = machine["machine"]
        #: By the path of a state. The top level has the empty path.
        self._handlers = dict(_walk("", machine["definition"]))

    def events(self, state: str = "") -> set[str]:
        """The events and wildcards of a state, its ancestors and its descendants."""
        return {
            event
            for path, events in self._handlers.items()
            if _contains(path, state) or _contains(state, path)
            for event in events
        }

    def check_state(self, state: str) -> None:
        if not state or state not in self._handlers:
            self._refuse(f'machine "{self._name}" has no state', state, self._handlers)

    def check_event(self, event: str, state: str = "") -> None:
        events = self.events(state)
        prefixes = (key[:-1].removesuffix(".") for key in events if key.endswith("*"))
        if event not in events and not any(_contains(prefix, event) for prefix in prefixes):
            subject = f'state "{state}" of machine' if state else "machine"
            self._refuse(f'{subject} "{self._name}" has no event', event, events)

    def _refuse(self, text: str, name: str, names: Collection[str]) -> None:
        similar = get_close_matches(name, names, n=1)
        hint = f'did you mean "{similar[0]}"?' if similar else ""
        raise problem("invalid_argument", f'{text} "{name}"', hint)


def _walk(path: str, state: Mapping[str, Any]) -> Iterator[tuple[str, Collection[str]]]:
    yield path, state.get("on", ())
    for name, child in state.get("states", {}).items():
        yield from _walk(f"{path}.{name}" if path else name, child)


def _contains(outer: str, inner: str) -> bool:
    return not outer or f"{inner}.".startswith(f"{outer}.")
