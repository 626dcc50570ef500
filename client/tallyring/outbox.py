"""The outbox: a bounded queue of entries in an SQLite file, or in memory."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from threading import Lock

from tallyring.entry import Entry
from tallyring.errors import OutboxFull, TallyringError

ENTRIES_MAX = 100_000
LOCKED_S = 1.0  # for which another process may still be ending


class Outbox:
    """Entries that wait to be sent, oldest first. Its methods block, and any thread may call them.

    What `put` has taken is on the disk when it returns. A file belongs to one process at a time.

    Raises:
        TallyringError: the file is locked, unreadable or not an outbox.
    """

    def __init__(self, path: Path | None) -> None:
        self._lock = Lock()
        try:
            with ExitStack() as on_error:
                self._file = sqlite3.connect(
                    path or ":memory:", timeout=LOCKED_S, check_same_thread=False
                )
                on_error.callback(self._file.close)
                if path is not None and not _is_outbox(self._file, path):
                    raise TallyringError(
                        f"{path} is not an outbox of the Python client and was left unchanged"
                    )
                self._file.executescript(
                    "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;"
                    "CREATE TABLE IF NOT EXISTS entries"
                    " (number INTEGER PRIMARY KEY AUTOINCREMENT, entry TEXT NOT NULL)"
                )
                self._size: int = self._file.execute("SELECT count(*) FROM entries").fetchone()[0]
                on_error.pop_all()
        except sqlite3.Error as error:
            locked = error.sqlite_errorcode == sqlite3.SQLITE_BUSY
            hint = "; each process needs its own outbox" if locked else ""
            raise TallyringError(f"cannot open outbox {path}: {error}{hint}") from error

    def __len__(self) -> int:
        """How many entries wait."""
        return self._size

    def put(self, entries: Sequence[Entry]) -> None:
        """Add entries at the end, all or none.

        Raises:
            OutboxFull: more than ENTRIES_MAX would wait.
            TallyringError: the file cannot be written; its disk may be full.
        """
        rows = [(json.dumps(entry.document()),) for entry in entries]
        with self._lock:
            if self._size + len(entries) > ENTRIES_MAX:
                raise OutboxFull(f"outbox is full: {self._size} entries, limit {ENTRIES_MAX}")
            try:
                with self._file:
                    self._file.executemany("INSERT INTO entries (entry) VALUES (?)", rows)
            except sqlite3.Error as error:
                raise TallyringError(f"the outbox cannot be written: {error}") from error
            self._size += len(entries)

    def after(self, number: int, limit: int) -> list[tuple[int, Entry]]:
        """The next entries behind a number, with theirs."""
        query = "SELECT number, entry FROM entries WHERE number > ? ORDER BY number LIMIT ?"
        with self._lock:
            rows = self._file.execute(query, (number, limit)).fetchall()
        # Clients up to 0.5.0 stored entries without these fields.
        missing = {"board": None, "member": None}
        return [(number, Entry(**missing | json.loads(text))) for number, text in rows]

    def remove(self, numbers: Sequence[int]) -> None:
        """Remove entries that were counted, or handed back."""
        with self._lock:
            with self._file:
                rows = [(number,) for number in numbers]
                removed = self._file.executemany("DELETE FROM entries WHERE number = ?", rows)
            self._size -= removed.rowcount

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._file.close()


def _is_outbox(database: sqlite3.Connection, path: Path) -> bool:
    """Lock the file and check, without writing, that it is an outbox or empty."""
    try:
        database.execute("PRAGMA locking_mode = EXCLUSIVE")
        columns = [row[1] for row in database.execute("PRAGMA table_info(entries)")]
        has_schema = database.execute("SELECT 1 FROM sqlite_master").fetchall()
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_NOTADB:
            return False
        raise
    if has_schema:
        return columns == ["number", "entry"]
    return not path.exists() or path.stat().st_size != 1  # SQLite reads one byte as an empty file
