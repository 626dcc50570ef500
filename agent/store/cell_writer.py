"""Cell writer: writes the cells and totals of a memtable into their runs, in key order."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Sequence
from functools import reduce
from itertools import chain
from operator import xor

from agent.crdt.fingerprint import fingerprint_of
from agent.store.key_index import (
    RECORD,
    common_hashes,
    key_hash,
    key_prefix,
    read_hashes,
    write_hashes,
)
from agent.store.log_blocks import Entry, update_log
from agent.store.lookup import BLOB, MARKS, PUT_TOTAL, look_up
from agent.store.memtable import Memtable, SpaceChanges, Version
from agent.store.runs import Runs, Sums, add_sums, forget_empty, stored_sums

BLOCK = 256  # members unpacked, and cells written, at a time: few enough to stay in the CPU cache
# Small flushes extend the newest run up to this size, so that a bucket has few runs to merge.
OPEN_RUN_RECORDS_MAX = 16_384

# The two functions report the old fingerprint and lsn, which saves a second search for each cell.
_UPSERT = (
    "INSERT INTO cells VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
    " ON CONFLICT (space, member, slot) DO UPDATE SET major = excluded.major,"
    " minor = excluded.minor, body = excluded.body, inc = excluded.inc, seq = excluded.seq,"
    " lsn = excluded.lsn, print = excluded.print"
    " WHERE replaced(iif(typeof(print) = 'integer', print, 0)) IS NULL"
    " AND superseded(iif(typeof(lsn) = 'integer', lsn, 0)) IS NULL"
)


class CellWriter:
    """Writes within the caller's transaction, and maintains the log, sums and key hashes."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._runs = Runs(db)
        self._replaced: list[int] = []
        self._logged: list[Entry] = []
        self._stale_lsns: list[int] = []
        db.create_function("replaced", 1, self._replaced.append)
        db.create_function("superseded", 1, self._stale_lsns.append)

    def write(self, memtable: Memtable, lsn: int) -> None:
        """Write the newest version of every cell and total; `lsn` is that of the last change."""
        for space, changes in sorted(memtable.spaces.items()):
            self._write_space(space, changes, lsn, has_deletions=space in memtable.emptied)
        update_log(self._db, self._logged, self._stale_lsns)
        self._logged.clear()
        self._stale_lsns.clear()  # the connection keeps this list alive
        forget_empty(self._db, memtable.spaces)

    def _write_space(
        self, space: bytes, changes: SpaceChanges, lsn: int, *, has_deletions: bool
    ) -> None:
        run = self._runs.first(space) or self._runs.add(space)
        members = sorted(changes.names)
        records: list[Version] = []
        for start in range(0, len(members), BLOCK):
            cells, totals = changes.newest(members[start : start + BLOCK])
            if changes.record_suffixes:
                records += [cell for cell in cells if cell.slot[0] == RECORD]
                cells = [cell for cell in cells if cell.slot[0] != RECORD]
            self._write_cells(space, run, cells)
            kept, deleted = [], []
            for total in totals:
                if isinstance(total.columns, tuple) and total.columns[3] > 1:
                    kept.append((run, BLOB + total.member, *total.columns, lsn))
                elif has_deletions:  # a single counter slot is its own total
                    deleted.append((run, total.member))
            self._db.executemany(PUT_TOTAL, kept)
            self._db.executemany("DELETE FROM totals WHERE space = ? AND member = ?", deleted)
        if records:
            self._write_records(space, records)

    def _write_records(self, space: bytes, records: Sequence[Version]) -> None:
        """Update existing records in their runs, and append the new ones."""
        db = self._db
        hashes = [key_hash(record.member, key_prefix(record.slot)) for record in records]
        unique_hashes, candidates = set(hashes), defaultdict[int, list[int]](list)
        for run in self._runs[space]:
            for hashed in common_hashes(read_hashes(db, run), unique_hashes):
                candidates[hashed].append(run)
        probes = [
            (run, record.member, record.slot)
            for record, hashed in zip(records, hashes, strict=True)
            if hashed in candidates
            for run in candidates[hashed]
        ]
        stored_runs = {probes[at][1:]: probes[at][0] for at, _ in look_up(db, MARKS, probes)}
        by_run, new, new_hashes = defaultdict[int, list[Version]](list), [], []
        for record, hashed in zip(records, hashes, strict=True):
            if hashed in candidates and (
                stored_run := stored_runs.get((record.member, record.slot))
            ):
                by_run[stored_run].append(record)
            elif record.lsn > 0:
                new.append(record)
                new_hashes.append(hashed)
        if new:
            run = self._runs[space][-1]
            size = stored_sums(db, [run]).records
            if size and size + len(new) > OPEN_RUN_RECORDS_MAX:
                run = self._runs.add(space)
            write_hashes(db, run, chain(read_hashes(db, run), new_hashes))
            by_run[run] += new
        for run, cells in by_run.items():
            self._write_cells(space, run, cells)

    def _write_cells(self, space: bytes, run: int, cells: Sequence[Version]) -> None:
        """Write or delete cells of one run: either only records, or none."""
        db, old_fingerprints, logged = self._db, self._replaced, self._logged
        for start in range(0, len(cells), BLOCK):
            written, deleted, flips = [], [], 0
            for cell in cells[start : start + BLOCK]:
                member, slot, body = cell.member, cell.slot, cell.body
                if cell.lsn < 0:
                    deleted.append((run, member, slot))
                    continue
                major, minor = cell.major, cell.minor
                fingerprint = fingerprint_of(space, member, slot, major, minor, body)
                flips ^= fingerprint
                written.append((
                    run, BLOB + member, BLOB + slot, major, minor, BLOB + body if body else BLOB,
                    cell.inc, cell.seq, cell.lsn, fingerprint,
                ))  # fmt: skip
                logged.append((cell.lsn, run, member, slot))
            old_fingerprints.clear()
            for _, (_, fingerprint, lsn) in look_up(db, MARKS, deleted):
                old_fingerprints.append(fingerprint if type(fingerprint) is int else 0)
                self._stale_lsns.append(lsn if type(lsn) is int else 0)
            db.executemany("DELETE FROM cells WHERE space = ? AND member = ? AND slot = ?", deleted)
            db.executemany(_UPSERT, written)
            added = len(written) - len(old_fingerprints)
            records = added if cells[0].slot[0] == RECORD else 0
            add_sums(db, run, Sums(reduce(xor, old_fingerprints, flips), added, records))
