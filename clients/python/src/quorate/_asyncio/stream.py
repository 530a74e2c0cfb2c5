"""Reads a stream page by page."""

from collections import deque
from collections.abc import AsyncIterator, Callable

from .. import types
from .._stream import ItemT
from .runtime import Lock, Returns


class AsyncStreamReader(AsyncIterator[types.StreamRecord[ItemT]]):
    """Yields each record of a stream once and in order. It does not need to be closed.

    Iteration raises the errors of `read_stream_page`. After an `UnavailableError` or a
    cancellation, you can continue iterating without missing a record.
    """

    def __init__(
        self,
        fetch: Callable[[str | None], Returns[types.StreamPage[ItemT]]],
        after: str | None,
        follow: bool,
    ) -> None:
        self._fetch = fetch
        self._follow = follow
        self._page_cursor = after
        self._page_end: types.StreamEnd | None = None
        self._is_last_page = False
        self._records: deque[types.StreamRecord[ItemT]] = deque()
        self._reading = Lock()

    @property
    def cursor(self) -> str | None:
        """Pass this as `after` to resume at the next record. It is set once a page is read."""
        if not self._page_cursor or not self._records:
            return self._page_cursor
        # A cursor ends with the offset of the next record.
        return f"{self._page_cursor.rpartition('-')[0]}-{self._records[0]['offset']}"

    @property
    def end(self) -> types.StreamEnd | None:
        """Why the stream has ended, once all its records are read. `None` while it is open."""
        return None if self._records else self._page_end

    async def __anext__(self) -> types.StreamRecord[ItemT]:
        async with self._reading:
            while not self._records:
                if self._is_last_page:
                    raise StopAsyncIteration
                page = await self._fetch(self._page_cursor)
                self._records.extend(page["records"])
                self._page_cursor = page["cursor"]
                self._page_end = page.get("end")
                self._is_last_page = bool(self._page_end) or not (self._follow or page["more"])
            return self._records.popleft()
