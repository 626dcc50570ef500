"""The outbox: a bounded queue of entries in an SQLite file that processes share, or in memory.

A machine's workers share one file. With a file each, an unlike could be sent before its like, and
after a restart with fewer workers some files would have no owner.
"""

from __future__ import annotations

import json
import logging
import re
import sqlite3
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from enum import StrEnum
from pathlib import Path
from weakref import WeakSet

from tallyring._host import process
from tallyring._outbox.file_lock import SenderLock, is_busy
from tallyring.entry import Entry
from tallyring.errors import OutboxFull, Refused, Rejection, TallyringError, refusal
from tallyring.keys import take_unsent

ENTRIES_MAX = 100_000
LOCKED_S = 10.0  # the longest wait for other processes' transactions

_log = logging.getLogger("tallyring")
_NUMBER = re.compile(r"[-_.]?\d+")

# Clients up to 0.5.0 stored integer IDs, and NaN, which is not JSON.
_NAME = [
    f"CAST(json_extract({{0}}, '$.{field}') AS TEXT)" for field in ("actor", "member", "board")
]
_HAS_ACTOR = "CASE WHEN json_valid(entry) THEN json_extract(entry, '$.actor') IS NOT NULL END"
_SCHEMA = f"""
PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;
CREATE TABLE IF NOT EXISTS entries (number INTEGER PRIMARY KEY AUTOINCREMENT, entry TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS marks (number INTEGER PRIMARY KEY, mark TEXT NOT NULL);
CREATE TRIGGER IF NOT EXISTS unmark AFTER DELETE ON entries
    BEGIN DELETE FROM marks WHERE number = old.number; END;
CREATE TABLE IF NOT EXISTS rejected (
    number INTEGER PRIMARY KEY, entry TEXT NOT NULL, problem TEXT NOT NULL, status INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS actors ON entries ({", ".join(_NAME).format("entry")}) WHERE {_HAS_ACTOR}
"""  # noqa: S608
_SAME_NAME = " AND ".join(f"{each.format('entry')} = {each.format(':entry')}" for each in _NAME)


class Mark(StrEnum):
    """Whether a region may have stored an entry; see marks.py. No mark is the same as SENT."""

    UNSENT = "unsent"  # certainly not
    SENT = "sent"  # possibly, with its key
    KEYLESS = "keyless"  # possibly, without its key, so it must never be sent again


class Inaccessible(TallyringError):
    """The file cannot be opened, for example in a read-only folder. Each later use tries again."""


class Outbox:
    """Queued entries, oldest first. Its methods block, and any thread may call them.

    Entries are durable when `put` returns. Any number of processes can add to one file, and the one
    that has claimed it sends, so the entries keep their order. Rejected entries are stored apart
    from the queue, and do not count toward its limit.

    Raises:
        TallyringError: the file is locked or not an outbox.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path and path.absolute()
        self.is_file = path is not None
        self._database: sqlite3.Connection | None = None
        self._checked = {self._path}
        self._sender = SenderLock(Path(f"{self._path}-lock")) if path else None
        if path is not None:
            with _files.lock:
                _files.outboxes.add(self)
        with suppress(Inaccessible):  # reads and direct writes do not need the file
            self.open()

    def open(self) -> None:
        """Open the file, unless it is open. Raises Inaccessible, like the other methods."""
        with self._connected():
            pass

    def __len__(self) -> int:
        """Return the number of queued entries."""
        with self._connected() as database:
            return _count(database)

    def put(self, entries: Sequence[Entry]) -> None:
        """Append entries atomically.

        Raises:
            OutboxFull: more than ENTRIES_MAX would be queued.
            TallyringError: the file cannot be written; its disk may be full.
        """
        rows = [(json.dumps(entry.document()),) for entry in entries]
        with self._connected("written") as database:
            database.execute("BEGIN IMMEDIATE")
            first, last = _bounds(database)
            room = ENTRIES_MAX - len(rows)
            if last - first >= room and (size := _count(database)) > room:  # counting is slow
                raise OutboxFull(f"outbox is full: {size} entries, limit {ENTRIES_MAX}")
            database.executemany("INSERT INTO entries (entry) VALUES (?)", rows)
            numbered = enumerate(entries, _bounds(database)[1] - len(rows) + 1)
            unsent = [number for number, entry in numbered if take_unsent(entry.key)]
            _mark(database, unsent, Mark.UNSENT)

    def after(self, number: int, limit: int) -> list[tuple[int, Entry]]:
        """The next entries after a sequence number, with their numbers."""
        query = "SELECT number, entry FROM entries WHERE number > ? ORDER BY number LIMIT ?"
        with self._connected() as database:
            rows = database.execute(query, (number, limit)).fetchall()
        return [(number, _decoded(text)) for number, text in rows]

    def marks(self, numbers: Sequence[int]) -> dict[int, Mark]:
        """The marks of the entries from the first to the last of these ascending numbers."""
        query = "SELECT number, mark FROM marks WHERE number BETWEEN ? AND ?"
        with self._connected() as database:
            rows = database.execute(query, (numbers[0], numbers[-1]))
            return {number: Mark(mark) for number, mark in rows}

    def mark(self, numbers: Sequence[int], mark: Mark) -> None:
        """Durably replace the marks of entries."""
        with self._connected("written") as database:
            _mark(database, numbers, mark)

    def reject(self, errors: Mapping[int, Refused]) -> None:
        """Move entries from the queue to the rejected ones. Memory keeps only the newest."""
        move = "INSERT INTO rejected SELECT number, entry, ?, ? FROM entries WHERE number = ?"
        rows = [(json.dumps(each.document), each.status, number) for number, each in errors.items()]
        with self._connected("written") as database:
            database.executemany(move, rows)
            database.executemany("DELETE FROM entries WHERE number = ?", zip(errors))
            if not self.is_file:
                oldest = "SELECT number FROM rejected ORDER BY number DESC LIMIT -1 OFFSET ?"
                database.execute(f"DELETE FROM rejected WHERE number IN ({oldest})", [ENTRIES_MAX])  # noqa: S608

    def rejected(self, *, discard: bool) -> list[Rejection]:
        """The rejected entries, oldest first. With `discard`, they are also removed."""
        query = "SELECT number, entry, problem, status FROM rejected ORDER BY number"
        with self._connected("written" if discard else "read") as database:
            rows = database.execute(query).fetchall()
            if discard and rows:
                numbers = [(number,) for number, *_ in rows]
                database.executemany("DELETE FROM rejected WHERE number = ?", numbers)
        return [
            Rejection(_decoded(entry), refusal(json.loads(problem), status))
            for _, entry, problem, status in rows
        ]

    def last_number(self) -> int:
        """The newest entry's sequence number, or 0 if the outbox is empty."""
        with self._connected() as database:
            return _bounds(database)[1]

    def numbers(self, limit: int, like: Entry | None = None) -> set[int]:
        """The first sequence numbers; with `like`, of entries with its board, member and actor."""
        where = f"WHERE {_HAS_ACTOR} AND {_SAME_NAME}" if like else ""
        query = f"SELECT number FROM entries {where} ORDER BY number LIMIT :limit"  # noqa: S608
        values = {"limit": limit, "entry": like and json.dumps(like.document())}
        with self._connected() as database:
            return {number for (number,) in database.execute(query, values)}

    def remove(self, numbers: Sequence[int]) -> None:
        """Remove entries that were accepted or passed to `on_refused`."""
        with self._connected("written") as database:
            database.executemany("DELETE FROM entries WHERE number = ?", zip(numbers))

    def take(self) -> list[tuple[int, Entry]]:
        """Remove and return all entries, with their numbers."""
        rows = self.after(0, ENTRIES_MAX)
        self.remove([number for number, _ in rows])
        return rows

    def claim(self) -> bool:
        """Become the sender, unless there is one. Repeated calls replace one that is frozen."""
        with self._connected() as database:
            if self._sender is None or self._sender.acquire():
                return True
            if self._sender.is_frozen():
                database.execute("BEGIN IMMEDIATE")  # one process evicts at a time
                self._sender.evict()
            return False

    def renew(self) -> bool:
        """Return whether this is still the sender, which must call this every second."""
        with _files.lock:
            return self._sender is None or self._sender.renew()

    def release(self) -> None:
        """Let another process send."""
        with _files.lock:
            if self._sender is not None:
                self._sender.release()

    def close(self) -> None:
        """Close the file."""
        with _files.lock:
            self._disconnect()
        self.release()

    def report_abandoned(self) -> None:
        """Warn once about each unused outbox with entries whose name differs only by numbers.

        Up to 0.6.0 each worker needed its own. They are not sent, as they may be another ring's.
        """
        assert self._path is not None
        name = _NUMBER.sub("", self._path.name)
        for path in {*self._path.parent.iterdir()} - self._checked:
            if _NUMBER.sub("", path.name) != name:
                continue
            with suppress(sqlite3.Error):  # if it is in use, the next call checks again
                if count := _count_unused(path):
                    hint = "to send them, flush a client with that outbox"
                    _log.warning("%s has %s queued entries and no sender; %s", path, count, hint)
                self._checked.add(path)

    def _disconnect(self) -> None:
        if self._database is not None:
            self._database.close()
            self._database = None

    @contextmanager
    def _connected(self, purpose: str = "read") -> Iterator[sqlite3.Connection]:
        with _files.lock:
            self._database = self._database or _connect(self._path)
            try:
                with self._database:
                    yield self._database
            except sqlite3.Error as error:
                raise TallyringError(f"the outbox cannot be {purpose}: {error}") from error


class _Files:
    """Closes this process's outbox files before a fork, which SQLite connections do not survive."""

    def __init__(self) -> None:
        self.lock, self.outboxes = process.new_lock(), WeakSet[Outbox]()
        process.reset_after_fork(self)
        process.pause_for_fork(self)

    @contextmanager
    def _paused(self) -> Iterator[None]:
        with self.lock:
            for outbox in self.outboxes:
                outbox._disconnect()
            yield

    def _after_fork(self) -> None:
        self.lock = process.new_lock()
        for outbox in self.outboxes:
            outbox.close()  # the parent keeps its claim


_files = _Files()


def _connect(path: Path | None) -> sqlite3.Connection:
    deadline = time.monotonic() + LOCKED_S
    while True:
        try:
            with ExitStack() as on_error:
                database = sqlite3.connect(
                    path or ":memory:", timeout=LOCKED_S, check_same_thread=False
                )
                on_error.callback(database.close)
                if path is not None and not _is_outbox(database, path):
                    raise TallyringError(
                        f"{path} is not an outbox of the Python client and was left unchanged"
                    )
                database.executescript(_SCHEMA)
                on_error.pop_all()
                return database
        except sqlite3.Error as error:
            if not is_busy(error):
                raise Inaccessible(f"cannot open outbox {path}: {error}") from error
            # SQLite does not wait if several processes enable WAL at once.
            if time.monotonic() > deadline:
                raise TallyringError(f"cannot open outbox {path}: {error}") from error
            process.unpatched("time", "sleep")(0.01)


def _decoded(text: str) -> Entry:
    missing = {"board": None, "member": None}  # clients up to 0.5.0 stored entries without these
    return Entry(**missing | json.loads(text))


def _mark(database: sqlite3.Connection, numbers: Sequence[int], mark: Mark) -> None:
    query = "INSERT OR REPLACE INTO marks SELECT number, ? FROM entries WHERE number = ?"
    database.executemany(query, [(mark.value, number) for number in numbers])


def _count(database: sqlite3.Connection) -> int:
    return int(database.execute("SELECT count(*) FROM entries").fetchone()[0])


def _count_unused(path: Path) -> int:
    """Count another outbox's entries. Raises sqlite3.Error while any client has it open."""
    uri = f"{path.as_uri()}?mode=rw"
    with _files.lock, closing(sqlite3.connect(uri, timeout=0, uri=True)) as database:
        database.execute("PRAGMA locking_mode = EXCLUSIVE")
        return _count(database) if _is_outbox(database, path) else 0


def _bounds(database: sqlite3.Connection) -> tuple[int, int]:
    query = "SELECT (SELECT min(number) FROM entries), (SELECT max(number) FROM entries)"
    first, last = database.execute(query).fetchone()
    return first or 0, last or 0


def _is_outbox(database: sqlite3.Connection, path: Path) -> bool:
    """Check, without writing, that the file is an outbox or empty."""
    try:
        has_schema = database.execute("SELECT 1 FROM sqlite_master").fetchall()
        columns = [row[1] for row in database.execute("PRAGMA table_info(entries)")]
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_NOTADB:
            return False
        raise
    if has_schema:
        return columns == ["number", "entry"]
    return not path.exists() or path.stat().st_size != 1  # SQLite reads one byte as an empty file
