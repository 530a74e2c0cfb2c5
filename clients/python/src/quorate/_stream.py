"""Typed streams."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Generic

from typing_extensions import TypeVar

ItemT = TypeVar("ItemT", default=Any)
ItemInputT = TypeVar("ItemInputT", default=Any)
_InputT = TypeVar("_InputT", default=ItemT)


@dataclass(frozen=True)
class StreamType(Generic[ItemT, _InputT]):
    """The name of a stream, with the type of its items. `quorate codegen` writes it.

    The type parameters are an item as it is read, and as it is appended, when the fields that have
    a default may be left out.
    """

    name: str


def stream_name(stream: str | StreamType[Any, Any]) -> str:
    name = stream if isinstance(stream, str) else stream.name
    if not name:
        raise ValueError("an id or a name must not be empty")
    return name


def item_list(items: object) -> list[Any]:
    # A text or a dictionary would be appended letter by letter, or key by key.
    if isinstance(items, str | bytes | Mapping) or not isinstance(items, Iterable):
        raise TypeError("items must be a list, even if there is only one")
    return list(items)
