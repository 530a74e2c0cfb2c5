"""Pagination."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, TypeVar

from .runtime import Returns

_T = TypeVar("_T")


class Pager(AsyncIterator[_T]):
    """Iterates over the items of all pages, and fetches each page when it is needed."""

    def __init__(
        self,
        fetch: Callable[[Any], Returns[Mapping[str, Any]]],
        items: str,
        cursor: str = "cursor",
    ) -> None:
        self._fetch = fetch
        self._items_field = items
        self._cursor_field = cursor
        self._cursor: object = None
        self._ended = False
        self._items: deque[_T] = deque()
        #: The position in the feed at which the first page was read.
        self.position: str | None = None

    async def _next_page(self) -> list[_T]:
        """Returns the next page that has items, or an empty list at the end."""
        while not self._ended:
            page = await self._fetch(self._cursor)
            if self._cursor is None:
                self.position = page.get("position")
            self._cursor = page.get(self._cursor_field)
            self._ended = self._cursor is None
            if items := page[self._items_field]:
                return list(items)
        return []

    async def __anext__(self) -> _T:
        if not self._items:
            self._items.extend(await self._next_page())
        if not self._items:
            raise StopAsyncIteration
        return self._items.popleft()
