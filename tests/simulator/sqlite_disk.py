"""Disk of a simulated agent with the files of the agent's own store.

The process reads and writes the files. What they must hold is in memory as well, as on any other
simulated disk: there the oracles look, and each load and each file that a process opens is compared
with it. A process dies between any two steps of what its store does: the next one finds the files
as they were at that step.
"""

from __future__ import annotations

import errno
import shutil
import sqlite3
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import fields, replace
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from agent.boards.erasures import Erasures
from agent.boards.finals.rows import FinalRow, ListHeader
from agent.boards.rules.counting import ReadSet
from agent.crdt.cell import Key, Row
from agent.crdt.fingerprint import Stored
from agent.errors import DamagedCell, StoreError
from agent.repair.recount import recount
from agent.replica.exchange import Boot, Cursor
from agent.replica.final_marks import MarkUnchanged
from agent.replica.received import SumsFix
from agent.replica.state import Outcome, State, WorkingSet
from agent.store import split
from agent.store.backup import adopt, write_backup
from agent.store.identity import Identity, LastProcess
from agent.store.lists.folder import list_files
from agent.store.lists.list_file import StoredList, unpaced
from agent.store.lists.marks import possibly_late
from agent.store.lock import DATABASE
from agent.store.schema import open_flusher, open_reader, open_writer
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from agent.store.token import Token, read_token, write_token
from tests.simulator import lists
from tests.simulator.disk import Disk, Image
from tests.simulator.faults import MakeDisk
from tests.simulator.file_steps import Files, before_each_step, files_in

IN_MEMORY = Path("/dev/shm")  # noqa: S108 -- a folder of its own is made there
BACKUP = "backup"
FROM_CELLS = {"catalog", "ring", "marks", "bans", "erased"}  # of a state
ALL = 10**6
TOLD_MAX = 1_000
DIES_AGAIN = 0.3  # the share of processes that die before they have begun
# What a commit is told to do: at which of its steps the disk fails.
FAILING = {"refuses": range(2, 3), "fails": range(2, 99), "stores and fails": range(3, 99)}


@contextmanager
def sqlite_disks() -> Iterator[MakeDisk]:
    """Makes disks with files; afterwards nothing is left of them."""
    parent = IN_MEMORY if IN_MEMORY.is_dir() else None
    with TemporaryDirectory(prefix="tallyring-", dir=parent) as folder, ExitStack() as stack:
        numbers = count()

        def make(identity: Identity, file: str) -> Disk:
            disk = SqliteDisk(identity, file, Path(folder) / str(next(numbers)))
            stack.callback(disk.close)
            return disk

        yield make


class SqliteDisk(Disk):
    """A disk with files in `folder`."""

    def __init__(self, identity: Identity, file: str, folder: Path) -> None:
        folder.mkdir()
        self._folder, self._path = folder, folder / DATABASE
        self._files: Files = {}  # as they were read last; empty when tables may have changed
        self._reads, self._opened = ExitStack(), ExitStack()
        self._is_open = False
        super().__init__(identity, file)

    # --- processes -------------------------------------------------------------------------

    def _open(self) -> None:
        self._store = SqliteStore(self._path, self.identity)
        self._opened.callback(self._store.close)
        self._reader = open_reader(self._path)
        self._opened.callback(self._reader.close)
        self._is_open = True

    def open(self, chance: int) -> None:
        """Open the files as the next process does, which may die meanwhile."""
        super().open(chance)
        self.close()
        r = Random(chance)
        while r.random() < DIES_AGAIN:
            self._put_files(self._at_some_step(r, self._open))
        self._open()
        self._compare()

    def begin(self, *arguments: Any, **named: Any) -> Boot:
        """See SqliteStore.begin."""
        boot = super().begin(*arguments, **named)
        assert self._writing().begin(*arguments, **named) == boot
        return boot

    def died(self, chance: int) -> None:
        """End the process at any step of a flush, a vacuum or nothing."""
        r = Random(chance)
        how = r.choice(("", "seal", "flush", "vacuum"))
        db = self._store._db
        self._put_files(self._at_some_step(r, lambda: self._write_tables(how), db))

    def end(self) -> None:
        """A clean end."""
        self._writing().end()
        self.close()
        super().end()

    def close(self) -> None:
        """Close the files."""
        self._reads.close()
        self._opened.close()
        self._files, self._is_open = {}, False

    def _at_some_step(
        self, chance: Random, act: Callable[[], object], *opened: sqlite3.Connection
    ) -> Files:
        """The files as they are at any step of something, or after it."""
        steps, files = count(1), files_in(self._folder)

        def step() -> None:
            nonlocal files
            if chance.randrange(next(steps)) == 0:
                files = files_in(self._folder)

        with before_each_step(step, *opened):
            act()
        step()
        return files

    # --- files -----------------------------------------------------------------------------

    def _put_files(self, files: Files) -> None:
        """Put files in the place of these."""
        self.close()
        shutil.rmtree(self._folder)
        self._folder.mkdir()
        for name, data in files.items():
            (self._folder / name).parent.mkdir(exist_ok=True)
            (self._folder / name).write_bytes(data)

    def image(self) -> Image:
        """All that is on this disk."""
        if not self._files:
            self._files = files_in(self._folder)
        elif self._store._journal is not None:  # else nothing was committed since
            path = self._store._journal.segment.path
            self._files = {**self._files, path.name: path.read_bytes()}
        return replace(super().image(), files=self._files)

    def put(self, image: Image) -> None:
        """Put an image in the place of all that is on this disk."""
        super().put(image)
        self._put_files(image.files)

    def backup(self, *, with_lists: bool = True) -> Image:
        """A backup, as an agent's file."""
        path = self._folder / BACKUP
        write_backup(self._path, path, taken_ms=0, with_lists=with_lists)
        data = path.read_bytes()
        path.unlink()
        return replace(super().backup(with_lists=with_lists), files={BACKUP: data})

    def restore(self, backup: Image, identity: Identity, former_ring: str = "") -> None:
        """Make the file of a backup, in the place of this one."""
        files = self.image().files
        super().restore(replace(backup, files={**files, **backup.files}), identity)
        path = self._folder / BACKUP
        moved_to = adopt(
            path, self._path, lambda _newest: identity, former_ring=former_ring
        ).moved_to
        path.unlink()
        if moved_to is not None:
            moved_to.unlink()

    def keep_shard(self, parent: Cursor, shard: int, shards: int) -> None:
        """Keep one shard's part of a restored backup; the next `open` compares the result."""
        super().keep_shard(parent, shard, shards)
        with closing(open_writer(self._path)) as db:
            split.keep_shard(db, parent, shard, shards)
        self._files = {}

    def note(self, token: Token) -> None:
        """Write the identity token."""
        super().note(token)
        write_token(self._folder, token)
        self._files = {}

    # --- the store -------------------------------------------------------------------------

    def _writing(self) -> SqliteStore:
        """The store, for whatever writes tables."""
        self._reads.close()
        self._files = {}
        return self._store

    @property
    def life(self) -> LastProcess:
        """The last process that wrote to the store."""
        return self._writing().life

    def state(self) -> State:
        """The durable state; between two processes, that of the model."""
        return self._store.state() if self._is_open else super().state()

    def load(self, reads: ReadSet) -> WorkingSet:
        """Read cells, totals and groups; None for those never written."""
        loaded, expected = _result(self._store.load, reads), _result(super().load, reads)
        if _known(loaded) != _known(expected):
            self.problems.append(f"{loaded} is loaded, not {expected}"[:TOLD_MAX])
        if isinstance(loaded, WorkingSet):
            return loaded
        raise DamagedCell(loaded)

    def snapshot(self) -> SqliteSnapshot:
        """One consistent state, until the next is taken or the tables are written."""
        self._reads.close()
        snapshot = self._reads.enter_context(self._store.snapshot(self._reader))
        snapshot.stamps = self._stamps  # the store's own spans are longer than a simulated log
        return snapshot

    def commit(self, before: State, outcome: Outcome) -> None:
        """Make an outcome durable, or fail as told."""
        steps, failing = count(1), FAILING.get(self.fails, range(0))

        def step() -> None:
            if next(steps) in failing:
                raise OSError(errno.EIO, "the disk fails")

        try:
            super().commit(before, outcome)
        except (sqlite3.Error, StoreError):
            with before_each_step(step), suppress(OSError, StoreError):
                self._store.commit(before, outcome)
            raise
        self._store.commit(before, outcome)

    def drop_spaces(self, spaces: Sequence[bytes]) -> int:
        """Remove whole spaces."""
        if not self._store.view.spaces().isdisjoint(spaces):
            self.write_tables("flush")
        cells = super().drop_spaces(spaces)
        assert self._writing().drop_spaces(spaces) == cells
        return cells

    def repair(self, rows: Sequence[Row], fix: SumsFix | None = None) -> int:
        """Put rows in the place of damaged cells."""
        changed = super().repair(rows, fix)
        assert self._writing().repair(rows, fix) == changed
        return changed

    def mark_unchanged(self, mark: MarkUnchanged) -> bool:
        """Record that the live standings are those of a list."""
        return super().mark_unchanged(mark) and self._writing().mark_unchanged(mark)

    def add_list(self, held: StoredList, database: bytes) -> None:
        """Store a list."""
        super().add_list(held, database)
        content, erased = lists.content_of(database), self._state.erased
        self._writing().lists.add(
            held.space, *content, lambda: erased, unpaced, members=held.members, expected=held.hash
        )

    def keep_lists(self, space: bytes, hashes: Collection[bytes]) -> None:
        """Delete a window's other lists."""
        super().keep_lists(space, hashes)
        self._writing().lists.keep_only(space, hashes)

    def purge_lists(self, erased: Erasures) -> int:
        """Remove erased names from all lists, by name where all names are still known."""
        names = [each.name for each in erased.unfinished() if each.name]
        known = names if len(names) == len(erased) else None
        for _ in self._writing().lists.erasing(erased, known, unpaced):
            pass
        return super().purge_lists(erased)

    def write_tables(self, how: str) -> None:
        """Do what events.Flush says."""
        super().write_tables(how)
        self._write_tables(how)

    def _write_tables(self, how: str) -> None:
        store = self._writing()
        match how:
            case "seal":
                with store._committing:
                    store._seal()
            case "flush":
                store.flush()
            case "vacuum":
                store.vacuum()

    def decay(self, key: Key) -> None:
        """Change a cell in place."""
        super().decay(key)
        self._writing().flush()
        with closing(open_flusher(self._path)) as db:
            db.execute(
                "UPDATE cells SET major = ? WHERE space IN (SELECT id FROM spaces WHERE space = ?)"
                " AND member = ? AND slot = ?",
                (self._rows[key].major, *key),
            )

    # --- comparing the files with the model ------------------------------------------------

    def _compare(self) -> None:
        """Compare all that the files hold with what they must hold."""
        state, expected, snapshot = self._store.state(), self._state, self.snapshot()
        names = {field.name for field in fields(State) if field.compare} - FROM_CELLS
        folder, late = (
            self._store.lists,
            {each for each in self.lists if each[:2] not in self.unchanged},
        )
        held = {
            **{name: getattr(state, name) for name in names},
            "cursors": [*state.cursors.items()],
            "boards": [*state.catalog],
            "agents": state.ring.agents,
            "cells": {
                cell.row.key: cell
                for space in snapshot.spaces()
                for cell in snapshot.stored_after(space, (b"", b""), None, ALL)
            },
            "lists": {each: self._content_of(each) for each in self.lists},
            "list files": list_files(folder.folder),
            "token": read_token(self._folder),
            # More may count as late: what was not flushed when a list was marked.
            "late": {*possibly_late(snapshot, late)},
            "wrong sums": not self.damaged and bool(recount(snapshot)),
        }
        wanted = {
            **{name: getattr(expected, name) for name in names},
            "cursors": [*expected.cursors.items()],
            "boards": [*expected.catalog],
            "agents": expected.ring.agents,
            "cells": {
                key: Stored(row, self._prints[key], self._lsns[key])
                for key, row in self._rows.items()
            },
            "lists": {each: lists.content_of(data) for each, data in self.lists.items()},
            "list files": sorted(map(folder.path, self.lists)),
            "token": self.token,
            "late": late,
            "wrong sums": False,
        }
        for name, value in sorted(wanted.items()):
            if held[name] != value:
                told = f"the files hold other {name}: {held[name]}, not {value}"
                self.problems.append(told[:TOLD_MAX])

    def _content_of(self, held: StoredList) -> tuple[ListHeader, list[FinalRow]]:
        with self._store.lists.open(held) as reader:
            return reader.summary.header, [*reader.rows()]


def _known(result: WorkingSet | Key) -> WorkingSet | Key:
    """A result without the cells that do not exist: of a group the store may name deleted ones."""
    if not isinstance(result, WorkingSet):
        return result
    cells = {key: row for key, row in result.cells.items() if row is not None}
    return msgspec.structs.replace(result, cells=cells)


def _result(load: Callable[..., WorkingSet], *keys: Any) -> WorkingSet | Key:
    """What is loaded, or the cell that is found damaged."""
    try:
        return load(*keys)
    except DamagedCell as damaged:
        return damaged.key
