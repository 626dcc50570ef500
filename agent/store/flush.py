"""Flush: brings commits from the journal into the tables, in key order, as one transaction.

The tables are always one whole earlier state: cells, vector, cursors and numbers of one commit.
Nothing but the newest value of a cell is written, however often it changed. A flush that was cut
short changed nothing, and one that is repeated passes over what is there already; so recovery after
a crash is a flush, too.

    python -m agent.store.flush FILE     beside an agent, which writes it a line for each flush
"""

from __future__ import annotations

import gc
import json
import os
import sqlite3
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain
from pathlib import Path

from msgspec.structs import astuple

from agent.boards.bans import board_in
from agent.crdt.space import board_prefix
from agent.errors import StoreError
from agent.replica.exchange import NO_BOOT, Boot
from agent.store.cell_writer import CellWriter
from agent.store.journal import Changes, Numbers, Segment, opened, segments
from agent.store.lock import file_ids
from agent.store.lookup import above
from agent.store.memtable import Memtable
from agent.store.runs import drop, sweep
from agent.store.schema import force_sync, open_flusher, open_reader
from agent.store.writeback import SyncFailed, synced_gradually

# Each flush deletes this many rows of dropped runs, and four more for each cell that it adds. A
# cell leaves at most two rows, so deletion outpaces writes at any load.
SWEEP_ROWS = 20_000
REPLAY_BYTES_MAX = 16 * 2**20  # a replay may run in a busy agent, for a snapshot
DURABLE, SYNC_FAILED = b"durable\n", b"sync failed\n"


class Merged:
    """The combined effect of several commits; `memtables` has their cells, oldest first."""

    def __init__(self, memtables: Sequence[Memtable] = ()) -> None:
        self.memtables = memtables or [Memtable()]
        self.lifted: set[tuple[bytes, str]] = set()
        self.vv: dict[int, int] = {}
        self.seen: dict[int, int] = {}
        self.fences: dict[int, tuple[int, int]] = {}
        self.cursors: dict[int, tuple[str, int] | None] = {}
        self.number = 0
        self.numbers: Numbers | None = None

    def add(self, changes: Changes) -> None:
        """Take over the next commit."""
        memtable = self.memtables[-1]
        totals = {(space, member): total for space, member, total in changes.totals}
        memtable.drop(changes.dropped)
        memtable.put(
            changes.number, changes.lsn, changes.rows, totals, changes.deleted, (), changes.counters
        )
        memtable.late.update(changes.late)
        self.lifted.update(changes.lifted)
        self.vv.update(changes.vv)
        self.seen.update(changes.seen)
        self.fences.update(changes.fences)
        for log in changes.forgotten:
            self.cursors[log] = None
        for log, reading in changes.cursors.items():
            self.cursors.pop(log, None)  # they stand in the order in which they moved
            self.cursors[log] = reading
        self.number, self.numbers = changes.number, changes.numbers


def flush(
    db: sqlite3.Connection,
    commits: Iterable[Changes],
    boot: Boot | None = None,
    bytes_max: int = sys.maxsize,
) -> None:
    """Write commits into the tables; those that are there already are passed over.

    Args:
        boot: of the agent's process that made them, where this may be another one: then nothing is
            written once the next agent has begun, whose commits have numbers of their own.
        bytes_max: how much is merged in memory before it is written, in the same transaction.

    Raises:
        StoreError: a commit is missing: those before it were written. Or another process has begun.
        sqlite3.Error: nothing was changed.
    """
    merged, missing = Merged(), ""
    with db:
        db.execute("BEGIN IMMEDIATE")
        number, *begun = db.execute("SELECT commits, boot, nonce FROM state").fetchone()
        if boot is not None and boot != Boot(*begun):
            raise StoreError("another process has opened this database")
        for changes in commits:
            if changes.number <= number:
                force_sync(db)  # a flush process may have died before it synced this commit
                continue
            number += 1
            if changes.number > number:
                missing = f"commit {number} is missing: the journal continues at {changes.number}"
                break
            merged.add(changes)
            if merged.memtables[-1].size > bytes_max:
                write(db, merged, changes.numbers)
                merged = Merged()
        if merged.numbers is not None:
            write(db, merged, merged.numbers)
    if missing:
        raise StoreError(missing)


def write(db: sqlite3.Connection, merged: Merged, numbers: Numbers) -> None:
    """Write the newest of everything into the tables, within a transaction."""
    for memtable in merged.memtables:
        for space in memtable.dropped:
            drop(db, space)
        (cells,) = db.execute("SELECT cells FROM state").fetchone()
        sweep(db, SWEEP_ROWS + 4 * max(0, numbers.cells - cells))  # first, to reuse the pages
        CellWriter(db).write(memtable, numbers.lsn)
    db.executemany("REPLACE INTO vv VALUES (?, ?)", merged.vv.items())
    db.executemany("REPLACE INTO seen VALUES (?, ?)", merged.seen.items())
    fences = [(inc, *boot) for inc, boot in merged.fences.items()]
    db.executemany("REPLACE INTO fences VALUES (?, ?, ?)", fences)
    for log, reading in merged.cursors.items():
        if reading is None:
            db.execute("DELETE FROM cursors WHERE log = ?", (log,))
        else:
            db.execute("REPLACE INTO cursors VALUES (?, ?, ?)", (log, *reading))
    # The copies of those finals whose live standings have changed, or show members again.
    late = [(space,) for memtable in merged.memtables for space in memtable.late]
    db.executemany("UPDATE finals SET late = 1 WHERE space = ?", late)
    _note_lifted(db, merged.lifted)
    db.execute(
        "UPDATE state SET inc = ?, log = ?, seq = ?, lsn = ?, hlc = ?, burnt = ?,"
        " complete = ?, facts = ?, cells = ?, commits = ?",
        (*astuple(numbers), merged.number),
    )


def _note_lifted(db: sqlite3.Connection, lifted: Iterable[tuple[bytes, str]]) -> None:
    """Mark the copies of those finals whose live standings show members again.

    Args:
        lifted: (member, scope). Every window of the scope's board is marked.
    """
    for member, scope in lifted:
        prefix = board_prefix(board_in(scope))
        db.execute(
            "UPDATE finals SET late = 1 WHERE space >= ? AND space < ? AND EXISTS (SELECT 1"
            " FROM cells AS c JOIN spaces AS s ON s.id = c.space"
            " WHERE s.space = finals.space AND c.member = ?)",
            (prefix, above(prefix), member),
        )


def replay(db: sqlite3.Connection, found: Sequence[Segment]) -> str:
    """Bring the commits of a journal into the tables of its database.

    Segments of another process than the last one in the database are passed over. Returns what is
    wrong: why commits that were answered may be missing; empty if none are.

    Raises:
        sqlite3.Error: nothing was changed.
    """
    boot, nonce, clean, commits = db.execute(
        "SELECT boot, nonce, clean, commits FROM state"
    ).fetchone()
    mine = [segment for segment in found if segment.boot == (boot, nonce)]
    troubles = []
    if not mine and not clean and boot and commits:
        troubles.append("the journal of the last process is missing")
    troubles += [
        f"{segment.path}: its header is corrupt"
        for segment in found
        if segment.boot == NO_BOOT and not segment.is_empty
    ]

    def whole() -> Iterator[Changes]:
        """The commits up to a damaged one."""
        try:
            yield from chain.from_iterable(segment.changes() for segment in mine)
        except (StoreError, OSError) as error:
            troubles.append(str(error))

    try:
        flush(db, whole(), bytes_max=REPLAY_BYTES_MAX)
    except StoreError as error:
        troubles.append(str(error))
    (commits,) = db.execute("SELECT commits FROM state").fetchone()
    if not troubles and any(segment.first > commits + 1 for segment in mine):
        troubles.append(f"the commits after {commits} are missing")
    return "; ".join(troubles)


def recover(db: sqlite3.Connection, database: Path) -> tuple[str, list[Segment]]:
    """Bring what the last process left in its journal into the tables.

    Returns what is wrong, as `replay` does, and that journal: it is to be kept until the next
    process has one of its own.

    Raises:
        StoreError: the journal can't be read.
        sqlite3.Error: nothing was changed.
    """
    found = segments(database)
    boot = db.execute("SELECT boot, nonce FROM state").fetchone()
    trouble = replay(db, found)
    end_journal([segment for segment in found if segment.boot != boot], is_needed=True)
    return trouble, [segment for segment in found if segment.boot == boot]


def end_journal(journal: Iterable[Segment], *, is_needed: bool) -> None:
    """Remove a journal, or rename it for an operator if it is needed."""
    for segment in journal:
        if is_needed and not segment.is_empty:
            segment.set_aside()
        else:
            segment.remove()


def main(database: Path, ids: str) -> int:
    """Flush the segments named on standard input, a line a flush.

    The response to each is DURABLE, SYNC_FAILED, or an empty line after any other failure.

    Args:
        ids: of the files that the agent has open; see file_ids.
    """
    gc.disable()  # rows have no cycles, and are very many
    if file_ids(database) != ids:  # they were removed or replaced: these are not the agent's
        return 1
    files = [os.open(name, os.O_RDONLY) for name in (database, f"{database}-wal")]  # until exit
    with closing(open_flusher(database)) as db, closing(open_reader(database)) as reader:
        reader.execute("SELECT commits FROM state").fetchone()
        db.execute("SELECT commits FROM state").fetchone()
        if file_ids(database) != ids:
            return 1
        for line in sys.stdin:
            told = [opened(Path(name)) for name in json.loads(line)]
            commits = (changes for segment in told for changes in segment.changes())
            response = b"\n"
            try:
                with synced_gradually(db, reader, *files):
                    flush(db, commits, told[0].boot)
                response = DURABLE
                db.execute("PRAGMA shrink_memory")
            except (sqlite3.Error, StoreError):
                pass  # the agent checks the tables and retries
            except SyncFailed:
                with suppress(OSError):
                    os.write(sys.stdout.fileno(), SYNC_FAILED)
                os._exit(1)
            for segment in told:
                os.close(segment.file)
            with suppress(BrokenPipeError):  # the agent was killed
                os.write(sys.stdout.fileno(), response)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2]))
