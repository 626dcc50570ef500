"""The hashes of all names in an agent's lists, so that most erasures need to open no list.

The set only grows, and a match only means that the lists must be searched. It is derived: a list
that it does not cover, after a restore or if the file was corrupt, is searched regardless.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import chain, islice
from pathlib import Path

import msgspec

from agent.store.lists.index import name_hash
from agent.store.lists.list_file import Paced
from agent.store.schema import is_corruption

BUCKETS_PER_STEP = 8
STEPS_PER_COMMIT = 256
_SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS names (hash INTEGER PRIMARY KEY);
CREATE TABLE IF NOT EXISTS lists (file TEXT PRIMARY KEY) WITHOUT ROWID;
"""


class ListedMembers:
    """The set in one SQLite file. Any thread may use it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._db: sqlite3.Connection | None = None
        self._is_closed = False
        self.covered: set[str] = set()
        if path.exists():
            with suppress(sqlite3.Error), self._connection() as db:
                self.covered = {file for (file,) in db.execute("SELECT file FROM lists")}

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            if self._is_closed:
                raise sqlite3.OperationalError("the store is closed")
            try:
                if self._db is None:
                    self._db = sqlite3.connect(self._path, check_same_thread=False)
                    self._db.executescript(_SCHEMA)
                yield self._db
            except sqlite3.Error as error:
                self._disconnect()
                self.covered = set() if is_corruption(error) else {*self.covered}
                for suffix in ("-wal", "-shm", "") if is_corruption(error) else ():
                    self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
                raise

    def cover(self, file: str, buckets: Iterable[list[int]], pace: Paced) -> None:
        """Add the hashes of a list. Raises sqlite3.Error, and the list then stays uncovered."""
        remaining, steps, covered = iter(buckets), 0, self.covered
        while step := list(islice(remaining, BUCKETS_PER_STEP)):
            with self._connection() as db:
                # One statement, because each releases the interpreter lock and then waits for it.
                hashes = msgspec.json.encode([*chain.from_iterable(step)]).decode()
                db.execute("INSERT OR IGNORE INTO names SELECT value FROM json_each(?)", (hashes,))
                if (steps := steps + 1) % STEPS_PER_COMMIT == 0:
                    db.commit()
            pace()
        with self._connection() as db:
            if covered is self.covered:  # otherwise an error has discarded earlier steps
                db.execute("INSERT OR IGNORE INTO lists VALUES (?)", (file,))
                db.commit()
                covered.add(file)

    def forget(self, files: Iterable[str]) -> None:
        """Stop covering some lists. Their hashes stay, because other lists may share them."""
        if covered := self.covered.intersection(files):
            with suppress(sqlite3.Error), self._connection() as db:
                self.covered.difference_update(covered)
                db.executemany("DELETE FROM lists WHERE file = ?", [(file,) for file in covered])
                db.commit()

    def among(self, names: Collection[bytes]) -> list[bytes]:
        """The given names that may be in a covered list."""
        if not self.covered:
            return []
        query = "SELECT 1 FROM names WHERE hash = ?"
        try:
            with self._connection() as db, closing(db.cursor()) as cursor:
                return [
                    name for name in names if cursor.execute(query, (name_hash(name),)).fetchone()
                ]
        except sqlite3.Error:
            return [*names]

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._is_closed = True
            self._disconnect()

    def _disconnect(self) -> None:
        if self._db is not None:
            self._db.close()
            self._db = None
