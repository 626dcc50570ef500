"""Runs: the key ranges of the `cells` table, with their sums, and their bulk deletion.

A row of `spaces` is one run, and its id is the first column of its cells' key. Most spaces have one
run. Idempotency records arrive in random key order, so a large flush gives them a new run, which is
an append to the table. All other cells, and all totals, are in the first run of their space. No
cell is in two runs, and ids are never reused.

Dropping a space only moves its ids to `garbage` and subtracts their sums. `sweep` deletes the
unreachable rows later.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Container, Iterable, Iterator, Sequence
from functools import reduce
from operator import xor
from typing import NamedTuple

import msgspec

from agent.store.key_index import RECORD
from agent.store.log_blocks import update_log

_SUMMED_CELLS = 20_000  # per statement
_SWEPT_CELLS = 200_000  # per statement, whose lsns are held in memory
_integers = msgspec.json.Decoder(list[int]).decode


class Sums(NamedTuple):
    """The XOR of some cells' fingerprints and their counts, or a change of these."""

    fingerprint: int = 0
    cells: int = 0
    records: int = 0

    def plus(self, other: Sequence[int]) -> Sums:
        """The sums of both."""
        return Sums(self[0] ^ other[0], self[1] + other[1], self[2] + other[2])

    def minus(self, other: Sequence[int]) -> Sums:
        """The change that turns `other` into these sums."""
        return Sums(self[0] ^ other[0], self[1] - other[1], self[2] - other[2])


class Runs(dict[bytes, list[int]]):
    """The runs of each space in ascending order, read on first use, without the `dropped` ones."""

    def __init__(self, db: sqlite3.Connection, dropped: Container[int] = ()) -> None:
        super().__init__()
        self.db = db
        self.dropped = dropped

    def __missing__(self, space: bytes) -> list[int]:
        query = "SELECT json_group_array(id) FROM spaces WHERE space = ?"
        ids = _integers(self.db.execute(query, (space,)).fetchone()[0])
        runs = self[space] = sorted(run for run in ids if run not in self.dropped)
        return runs

    def first(self, space: bytes) -> int | None:
        """The run with a space's totals and with all cells but records."""
        return next(iter(self[space]), None)

    def holding(self, space: bytes, prefix: bytes) -> list[int]:
        """The runs that may hold slots with a prefix."""
        return self[space] if not prefix or prefix[0] == RECORD else self[space][:1]

    def add(self, space: bytes) -> int:
        """Start a new run."""
        runs = self[space]
        run = self.db.execute("INSERT INTO spaces (space) VALUES (?)", (space,)).lastrowid
        assert run is not None
        runs.append(run)
        return run


def stored_sums(db: sqlite3.Connection, runs: Iterable[int]) -> Sums:
    """The sums that are stored for these runs, together."""
    query = "SELECT print, cells, records FROM spaces WHERE id = ?"
    return reduce(Sums.plus, (row for run in runs for row in db.execute(query, (run,))), Sums())


def record_counts(db: sqlite3.Connection) -> Iterator[tuple[bytes, int]]:
    """The spaces that have records, and how many."""
    return db.execute(
        "SELECT CAST(space AS BLOB), CAST(total(records) AS INTEGER) FROM spaces"
        " WHERE records > 0 GROUP BY space"
    )


def counted_sums(db: sqlite3.Connection, run: int) -> Sums:
    """The sums of a run, computed from the fingerprints stored in its cells."""
    cells = "FROM cells WHERE space = ? AND (member, slot) >= (?, ?) ORDER BY member, slot"
    sums = Sums()
    start: Sequence[object] | None = (float("-inf"), 0)  # a corrupt key may be of any type
    while start is not None:
        fingerprints, count, records = db.execute(
            "SELECT json_group_array(iif(typeof(print) = 'integer', print, 0)), count(*),"  # noqa: S608 -- constants
            f" total(substr(slot, 1, 1) = x'46') FROM (SELECT print, slot {cells} LIMIT ?)",
            (run, *start, _SUMMED_CELLS),
        ).fetchone()
        sums = sums.plus((reduce(xor, _integers(fingerprints), 0), count, int(records)))
        following = f"SELECT member, slot {cells} LIMIT 1 OFFSET ?"
        start = db.execute(following, (run, *start, _SUMMED_CELLS)).fetchone()
    return sums


def add_sums(db: sqlite3.Connection, run: int, change: Sequence[int]) -> None:
    """Change the sums of a run and of the whole store, unless the run was dropped."""
    # SQLite has no XOR operator.
    if db.execute(
        "UPDATE spaces SET print = ~(print & ?1) & (print | ?1), cells = cells + ?2,"
        " records = records + ?3 WHERE id = ?4",
        (*change, run),
    ).rowcount:
        add_to_root(db, change)


def add_to_root(db: sqlite3.Connection, change: Sequence[int]) -> None:
    """Change the sums of the whole store."""
    db.execute(
        "UPDATE state SET root = ~(root & ?1) & (root | ?1), cells = cells + ?2,"
        " facts = facts + ?3",
        tuple(change),
    )


def drop(db: sqlite3.Connection, space: bytes) -> None:
    """Make all cells of a space unreachable, without reading them."""
    add_to_root(db, Sums().minus(stored_sums(db, Runs(db)[space])))
    _unlist(db, space)


def forget_empty(db: sqlite3.Connection, spaces: Iterable[bytes]) -> None:
    """Remove those of these spaces that have no cells left."""
    in_space = "space IN (SELECT id FROM spaces WHERE space = ?)"
    for space in spaces:
        if not db.execute(f"SELECT 1 FROM cells WHERE {in_space} LIMIT 1", (space,)).fetchone():  # noqa: S608 -- constants
            db.execute(f"DELETE FROM totals WHERE {in_space}", (space,))  # noqa: S608 -- constants
            _unlist(db, space)


def _unlist(db: sqlite3.Connection, space: bytes) -> None:
    for statement in (
        "INSERT INTO garbage SELECT id FROM spaces WHERE space = ?",
        "DELETE FROM run_keys WHERE run IN (SELECT id FROM spaces WHERE space = ?)",
        "DELETE FROM spaces WHERE space = ?",
    ):
        db.execute(statement, (space,))


def garbage(db: sqlite3.Connection) -> set[int]:
    """The dropped runs whose rows are not all deleted yet."""
    query = "SELECT json_group_array(run) FROM garbage WHERE run NOT IN (SELECT id FROM spaces)"
    return set(_integers(db.execute(query).fetchone()[0]))


def sweep(db: sqlite3.Connection, rows_max: int = 2**62) -> None:
    """Delete up to `rows_max` rows of dropped runs, oldest run first."""
    for run in sorted(garbage(db)):
        rows_max -= _delete_first(db, "totals", "member", run, rows_max)
        while rows_max:
            count = min(rows_max, _SWEPT_CELLS)
            (lsns,) = db.execute(
                "SELECT json_group_array(iif(typeof(lsn) = 'integer', lsn, 0))"
                " FROM (SELECT lsn FROM cells WHERE space = ? ORDER BY member, slot LIMIT ?)",
                (run, count),
            ).fetchone()
            rows_max -= (deleted := _delete_first(db, "cells", "member, slot", run, count))
            update_log(db, (), _integers(lsns))
            if deleted < count:
                break
        if not rows_max:
            return
        db.execute("DELETE FROM garbage WHERE run = ?", (run,))


def _delete_first(db: sqlite3.Connection, table: str, key: str, run: int, count: int) -> int:
    """Delete up to `count` rows of a run, in key order; returns how many."""
    rows = f"FROM {table} WHERE space = ?1"
    last = f"SELECT {key} {rows} ORDER BY {key} LIMIT 1 OFFSET ?2"
    return (
        db.execute(f"DELETE {rows} AND ({key}) <= ({last})", (run, count - 1)).rowcount
        or db.execute(f"DELETE {rows}", (run,)).rowcount
    )
