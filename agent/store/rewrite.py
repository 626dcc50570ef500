"""Rewrite: rebuilds the database with VACUUM, so that no file keeps anything that was deleted.

`secure_delete` overwrites deleted rows, but not the copies that SQLite leaves when it moves rows
within a page. VACUUM writes the used pages to a temporary file, then to the write-ahead log, and a
checkpoint writes them to the database. Each is one transaction, so an interruption loses nothing.

For a large database, an agent runs this module as a low-priority child process. It writes out and
frees those three copies in slices, because the journal's sync would wait behind a whole one.
"""

from __future__ import annotations

import json
import os
import sqlite3
import subprocess
import sys
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Literal, NoReturn, TypeAlias

from agent.child_process import CODE_CHANGED, exit_reason, has_older_parent
from agent.store.backup_format import Progress, no_progress
from agent.store.gradual_files import STEP_BYTES, pace_own_writes, paced_step, shrink_gradually
from agent.store.lock import file_ids
from agent.store.log_blocks import purge_log
from agent.store.runs import sweep
from agent.store.schema import checkpoint, force_sync, open_flusher, open_reader
from agent.store.writeback import SyncFailed, checked_sync, synced_gradually, write_out

Task: TypeAlias = Literal["rewrite", "truncate"]
"""A rewrite ends by truncating the write-ahead log, which is repeated if a reader prevented it."""

LARGE_BYTES = 64 * 2**20  # a smaller database is rewritten in about a second
# The process is killed if it takes longer than this, plus the time for its size at this rate.
TIMEOUT_S, BYTES_PER_S_MIN = 300.0, 2**20
PROGRESS_STEPS = 2_000  # of SQLite's virtual machine, between checks of the temporary file

_responding = threading.Lock()  # two threads can exit


def used_bytes(db: sqlite3.Connection) -> int:
    """The size of the database without its free pages."""
    query = (
        "SELECT (page_count - freelist_count) * page_size"
        " FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
    )
    return int(db.execute(query).fetchone()[0])


def delete_leftovers(db: sqlite3.Connection, progress: Progress = no_progress) -> None:
    """Delete the rows of dropped runs and the stale log entries, which VACUUM would copy."""
    with db:
        db.execute("BEGIN IMMEDIATE")
        sweep(db)
        purge_log(db, progress)


def result_of(process: subprocess.Popen[bytes], size_bytes: int) -> bool:
    """Wait for a rewrite process to exit; returns whether it has emptied the write-ahead log.

    Raises:
        sqlite3.Error: it failed, was killed, or timed out.
        SyncFailed: the agent must exit without closing SQLite.
    """
    assert process.stdout is not None
    timeout_s = TIMEOUT_S + size_bytes / BYTES_PER_S_MIN
    with process:
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            raise sqlite3.OperationalError(f"timed out after {timeout_s:.0f} s") from None
        response = json.loads(process.stdout.read() or "{}")
    if "sync_failed" in response:
        raise SyncFailed(response["sync_failed"])
    if "is_empty" in response:
        return bool(response["is_empty"])
    error = sqlite3.OperationalError(
        response.get("error") or exit_reason(__name__, process.returncode)
    )
    error.sqlite_errorcode = response.get("code", 0)
    raise error


class _TemporaryFile:
    """Writes out VACUUM's temporary file as it grows. Does nothing outside Linux.

    That file has no name. A second descriptor keeps its blocks from being
    freed all at once when SQLite closes it.
    """

    def __init__(self) -> None:
        self.file: int | None = None
        self._error: OSError | None = None
        self._written_bytes = 0
        self._other_files = _open_files()

    def vacuum(self, db: sqlite3.Connection) -> None:
        """Run VACUUM. Raises OSError or sqlite3.Error if nothing was changed."""
        db.set_progress_handler(self._write_out, PROGRESS_STEPS)
        try:
            db.execute("VACUUM")
        except sqlite3.Error as error:
            raise self._error or error from None
        finally:
            db.set_progress_handler(None, 0)

    def _write_out(self) -> bool:
        """A progress handler; returns whether to abort, because the disk has lost pages."""
        if self.file is None:
            for file in _open_files() - self._other_files:
                if not os.fstat(file).st_nlink:
                    self.file = os.dup(file)
        elif (size := os.fstat(self.file).st_size) >= self._written_bytes + STEP_BYTES:
            try:
                write_out(self.file, self._written_bytes)
            except OSError as error:
                self._error = error
            self._written_bytes = size
        return self._error is not None


def _open_files() -> set[int]:
    return {int(link.name) for link in Path("/proc/self/fd").glob("*") if link.is_file()}


def _truncate_gradually(db: sqlite3.Connection, wal_file: int) -> bool:
    """Empty the write-ahead log; returns False if a reader still needs it.

    SQLite applies the size limit at the first commit after it has restarted the log.
    """
    with checked_sync():
        for size in range(os.fstat(wal_file).st_size - STEP_BYTES, 0, -STEP_BYTES):
            if not checkpoint(db, "RESTART"):
                return False
            with paced_step():
                db.execute(f"PRAGMA journal_size_limit = {size}")
                force_sync(db)
        return checkpoint(db, "TRUNCATE")


def _run(db: sqlite3.Connection, reader: sqlite3.Connection, files: list[int], task: str) -> bool:
    gradually, temporary = (
        partial(synced_gradually, db, reader, files[0], files[1]),
        _TemporaryFile(),
    )
    with gradually():  # without a transaction, this checkpoints what a reader had held back
        if task == "rewrite":
            delete_leftovers(db)
    if task == "rewrite":
        with gradually():
            temporary.vacuum(db)
    if temporary.file is not None:
        shrink_gradually(temporary.file)
    return _truncate_gradually(db, files[1])


def _check_files(database: Path, ids: str) -> None:
    if file_ids(database) != ids:
        raise OSError("the agent's files were removed or replaced")


def _exit_with_agent() -> NoReturn:
    """The agent's next start waits for this process, and then repeats the rewrite."""
    os.read(sys.stdin.fileno(), 1)
    _exit(error="the agent has exited")


def _exit(**response: object) -> NoReturn:
    """Respond to `result_of`. SQLite is never closed, which `SyncFailed` would forbid."""
    with _responding, suppress(BrokenPipeError):  # the agent was killed
        os.write(sys.stdout.fileno(), json.dumps(response).encode())
        os._exit(0)
    os._exit(1)


def main(database: Path, ids: str, task: str) -> NoReturn:
    """Perform a task, print its result and exit.

    Args:
        ids: identifies the files that the agent has open; see file_ids.
    """
    try:
        _check_files(database, ids)
        paths = database, Path(f"{database}-wal")
        pace_own_writes(*paths)  # SQLite has no hook while it copies into these files
        files = [os.open(path, os.O_RDONLY) for path in paths]
        db, reader = open_flusher(database), open_reader(database)
        for connection in (db, reader):
            connection.execute("SELECT commits FROM state").fetchone()
        _check_files(database, ids)
        threading.Thread(target=_exit_with_agent, daemon=True).start()
        _exit(is_empty=_run(db, reader, files, task))
    except SyncFailed as error:
        _exit(sync_failed=str(error))
    except (OSError, sqlite3.Error) as error:
        _exit(error=str(error), code=getattr(error, "sqlite_errorcode", 0))


if __name__ == "__main__":
    if has_older_parent():
        _exit(error=CODE_CHANGED)
    main(Path(sys.argv[1]), sys.argv[2], sys.argv[3])
