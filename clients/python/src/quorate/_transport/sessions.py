"""Request ids for a client that writes a lot: "The rules for sessions" in clients/README.md."""

import os
import threading
import time
from typing import NamedTuple

from .request import JSON_HEADERS, Request, encode, random_id

#: A client uses a session while it makes at least this many writes a second.
_MIN_WRITES = 2000
#: The cluster evicts the replies of a session that has twice as many unacknowledged writes.
_MAX_UNACKNOWLEDGED = 131_072
#: The seconds for which a write may wait for a new session.
OPEN_TIMEOUT = 1.0


class Numbered(NamedTuple):
    """The number of one write in a session."""

    session: "Session"
    sequence: int
    #: The value of `Quorate-Request`.
    request: str

    def end(self, code: object = None) -> None:
        """Must be called once, when the write is never sent again. `code` is that of its error."""
        self.session.end(self.sequence, code)


class Session:
    """Numbers the writes of one process."""

    def __init__(self) -> None:
        self._id = random_id()
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._is_usable = True
        self._last = 0
        self._acknowledged = 0
        #: The writes after `_acknowledged` that have ended.
        self._ended: set[int] = set()

    def opening(self) -> Request:
        return Request("POST", "/v1/sessions", {}, encode({"id": self._id}), JSON_HEADERS)

    def is_usable(self) -> bool:
        # The child of a fork would repeat the numbers of its parent.
        return self._is_usable and self._pid == os.getpid()

    def next(self) -> Numbered:
        with self._lock:
            self._last += 1
            if self._last - self._acknowledged >= _MAX_UNACKNOWLEDGED:
                self._is_usable = False
            return Numbered(self, self._last, f"{self._id}:{self._last}:{self._acknowledged}")

    def end(self, sequence: int, code: object) -> None:
        with self._lock:
            if code == "session_unknown":
                self._is_usable = False
            self._ended.add(sequence)
            while self._acknowledged + 1 in self._ended:
                self._acknowledged += 1
                self._ended.remove(self._acknowledged)


class Sessions:
    """Decides when to use a session. Threads may miscount the writes, which is harmless."""

    def __init__(self) -> None:
        #: The caller sets this once it has opened the session.
        self.session: Session | None = None
        #: On the wall clock, which also shows that a suspended process has been idle.
        self._second = 0
        self._writes = 0

    def count(self, writes: int) -> bool:
        """Counts new writes, and returns whether the caller should open a session."""
        if (second := int(time.time())) != self._second:
            if second != self._second + 1 or self._writes < _MIN_WRITES:
                self.session = None
            self._second = second
            self._writes = 0
        if (session := self.session) and not session.is_usable():
            self.session = None
        self._writes += writes
        return not self.session and self._writes - writes < _MIN_WRITES <= self._writes

    def next(self) -> Numbered | None:
        """Numbers a write that was just counted, unless it should have a random key."""
        return session.next() if (session := self.session) else None
