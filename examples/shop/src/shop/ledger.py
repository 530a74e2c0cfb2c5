"""The books of the stand-in services: a SQLite file that lists what has really happened."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager

SCHEMA = """
CREATE TABLE IF NOT EXISTS entries (
    key TEXT, order_id TEXT, action TEXT, quantity INTEGER, item TEXT, UNIQUE (key, action, item)
);
CREATE INDEX IF NOT EXISTS entries_by_order ON entries (order_id);
CREATE TABLE IF NOT EXISTS undone (key TEXT, action TEXT, UNIQUE (key, action));
"""


class Ledger:
    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def record(self, key: str, order: str, action: str, quantity: int, item: str) -> bool:
        """Adds an entry such as "charged 1500 cents", once for each key. Returns whether it is new.

        It does nothing after `undo`, so that a request that was delayed cannot have the last word.
        """
        cursor = self._db.execute(
            """INSERT OR IGNORE INTO entries SELECT ?, ?, ?, ?, ?
               WHERE NOT EXISTS (SELECT * FROM undone WHERE key = ? AND action = ?)""",
            [key, order, action, quantity, item, key, action],
        )
        return cursor.rowcount == 1

    def undo(self, key: str, action: str, opposite: str) -> None:
        """Adds the opposite of each entry with this key and action, once."""
        self._db.execute("INSERT OR IGNORE INTO undone VALUES (?, ?)", [key, action])
        self._db.execute(
            """INSERT OR IGNORE INTO entries SELECT key, order_id, ?, quantity, item FROM entries
               WHERE key = ? AND action = ? ORDER BY rowid""",
            [opposite, key, action],
        )

    def total(self, action: str, item: str) -> int:
        query = "SELECT total(quantity) FROM entries WHERE action = ? AND item = ?"
        return int(self._db.execute(query, [action, item]).fetchone()[0])

    def entries(self, order: str) -> list[str]:
        query = "SELECT action, quantity, item FROM entries WHERE order_id = ? ORDER BY rowid"
        return [" ".join(map(str, row)) for row in self._db.execute(query, [order])]


@contextmanager
def open_ledger() -> Iterator[Ledger]:
    """Opens the ledger for one transaction, which an exception rolls back."""
    path = os.environ.get("SHOP_LEDGER", "ledger.db")
    with closing(sqlite3.connect(path, timeout=20)) as db, db:
        # A stand-in must survive a crash of the shop, but need not survive a power failure.
        db.execute("PRAGMA synchronous = OFF")
        db.executescript(SCHEMA)
        yield Ledger(db)
