"""Changes a few rows of a list's file, and keeps its readers from seeing half of a change.

Readers in every process hold a shared `flock`, and the writer an exclusive one. SQLite's own locks
would not cover backups, which copy the file's bytes. A killed writer leaves a rollback journal,
which the next reader applies.
"""

from __future__ import annotations

import fcntl
import os
import sqlite3
import struct
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import IO
from urllib.parse import quote

LOCK_ATTEMPTS, LOCK_PAUSE_S = 50, 0.002
_INTERIOR_PAGE, _LEAF_PAGE = 5, 13  # of a table: https://sqlite.org/fileformat2.html
_UPDATE_CHUNK = "UPDATE chunks SET body = ifnull(?, zeroblob(length(body))) WHERE number = ?"
_UPDATE_ENTRY = "UPDATE entries SET body = ifnull(?, zeroblob(length(body))) WHERE key = ?"


def _connect(path: str | Path) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(f"file:{quote(str(path))}?mode=rw&nolock=1", uri=True))


def _has_journal(path: str | Path) -> bool:
    return os.access(f"{path}-journal", os.F_OK)


def _try_exclusive(file: IO[bytes]) -> bool:
    with suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    time.sleep(LOCK_PAUSE_S)
    return False


def is_at(file: IO[bytes], path: str | Path) -> bool:
    """Whether an open file has been neither replaced nor deleted."""
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(file.fileno()), os.stat(path))  # noqa: PTH116
    return False


def roll_back(path: str | Path) -> None:
    """Undo an interrupted change. Call it before replacing or deleting a list. Raises OSError."""
    while _has_journal(path):
        try:
            with Path(path).open("rb+") as file:
                if _try_exclusive(file) and is_at(file, path):
                    _apply_journal(path)
        except FileNotFoundError:
            Path(f"{path}-journal").unlink(missing_ok=True)


def _apply_journal(path: str | Path) -> None:
    try:
        with _connect(path) as db:
            db.execute("PRAGMA user_version")
    except sqlite3.OperationalError as error:
        raise OSError(f"cannot roll back {path}: {error}") from error
    except sqlite3.DatabaseError:  # the list is corrupt, which its reader reports
        pass
    Path(f"{path}-journal").unlink(missing_ok=True)  # SQLite ignores one that was never synced


@contextmanager
def open_unchanging(path: str | Path, buffering: int = -1) -> Iterator[IO[bytes]]:
    """Open a list's file, whose bytes then stay the same. Raises OSError."""
    while True:
        with open(path, "rb", buffering) as file:  # noqa: PTH123 -- on the path of every lookup
            fcntl.flock(file, fcntl.LOCK_SH)
            if not _has_journal(path):
                yield file
                return
        roll_back(path)


def overwrite(path: Path, chunks: Mapping[int, bytes], entries: Mapping[bytes, bytes]) -> bool:
    """Replace some chunks and index entries atomically, and leave none of their old bytes.

    Returns False if the list is in use, is corrupt or cannot be written. The caller ensures that
    nothing else changes or replaces the file meanwhile.
    """
    failures = OSError, sqlite3.Error, ValueError, struct.error
    with suppress(*failures), path.open("rb+") as file:
        if any(_try_exclusive(file) for _ in range(LOCK_ATTEMPTS)):
            with _connect(path) as db:
                _clear_unused_space(db, file)  # the commit syncs it
            with _connect(path) as db, db:
                db.executescript("PRAGMA secure_delete = ON; PRAGMA synchronous = EXTRA")
                db.execute("PRAGMA fullfsync = ON")
                for update, rows in ((_UPDATE_CHUNK, chunks), (_UPDATE_ENTRY, entries)):
                    # Zeros come first, because a row that changes its size moves its neighbors.
                    db.executemany(update, [(None, key) for key in rows])
                    db.executemany(update, [(body, key) for key, body in rows.items()])
            return True
    return False


def _clear_unused_space(db: sqlite3.Connection, file: IO[bytes]) -> None:
    """Zero the copies that SQLite leaves when it moves a row, even with `secure_delete`."""
    (size,) = db.execute("PRAGMA page_size").fetchone()
    roots = db.execute("SELECT rootpage FROM sqlite_master WHERE type = 'table'")
    pending, visited = [root for (root,) in roots], set()
    while pending:
        offset = (pending.pop() - 1) * size
        page = os.pread(file.fileno(), size, offset)
        kind, free, count, content, last_child = struct.unpack_from(">BHHHxI", page)
        header = 12 if kind == _INTERIOR_PAGE else 8
        cells = struct.unpack_from(f">{count}H", page, header)
        if kind not in (_INTERIOR_PAGE, _LEAF_PAGE) or offset in visited:
            raise ValueError("corrupt b-tree")
        visited.add(offset)
        if kind == _INTERIOR_PAGE:
            pending += [last_child, *(int.from_bytes(page[at : at + 4]) for at in cells)]
        unused = [(header + 2 * count, content)]
        while free >= max(unused[-1]):
            following, length = struct.unpack_from(">HH", page, free)
            unused.append((free + 4, free + length))
            free = following
        for start, end in unused:
            if end > size or any(start <= at < end for at in cells):
                raise ValueError("corrupt page")
            if page.count(0, start, end) < end - start:
                os.pwrite(file.fileno(), bytes(end - start), offset + start)
