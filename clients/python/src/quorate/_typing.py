"""Help for type checkers."""

from collections.abc import Callable
from typing import Generic, TypeAlias, TypeVar, final

_T = TypeVar("_T")


@final
class _Unused(Generic[_T]):
    """A type without values."""


# Like TypeScript's `NoInfer`: the argument is checked against the machine's type. mypy infers type
# variables from the arguments whose type mentions a callable only after all others. Without that,
# it infers `dict[str, str]` from a literal, which then contradicts the machine's `TypedDict`.
NoInfer: TypeAlias = _T | _Unused[Callable[[], _T]]
