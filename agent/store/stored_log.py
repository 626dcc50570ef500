"""Reads the flushed part of the log: the entries of log_blocks.py, each with its cell."""

from __future__ import annotations

from binascii import unhexlify
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, TypeAlias

from agent.crdt.cell import Row, row_of
from agent.store.log_blocks import Entry, scan_for
from agent.store.lookup import BLOB, LOGGED, LOGGED_WITH_TOTAL, look_up
from agent.store.runs import Runs

LOOKED_UP_AT_ONCE = 256

Logged: TypeAlias = tuple[int, Row | None, Any]
"""An lsn, its cell, and the cell's fingerprint or total. The cell is None if the entry is stale."""


class _Spaces(dict[int, bytes | None]):
    """The space of each run, read on first use; None for a dropped run."""

    def __init__(self, runs: Runs) -> None:
        super().__init__()
        self._runs = runs

    def __missing__(self, run: int) -> bytes | None:
        row = self._runs.db.execute("SELECT space FROM spaces WHERE id = ?", (run,)).fetchone()
        self[run] = None if row is None or run in self._runs.dropped else row[0]
        return self[run]


def logged_cells(
    runs: Runs, entries: Iterable[Entry], *, with_totals: bool = False
) -> Iterator[Logged]:
    """Look up the cell of each entry, without checking it: a corrupt part is None.

    Args:
        with_totals: yield the columns of the member's row in `totals`, or None if it has none, in
            place of the fingerprint.
    """
    spaces, remaining = _Spaces(runs), iter(entries)
    statements = LOGGED_WITH_TOTAL if with_totals else LOGGED

    def cells_of(part: Sequence[Entry]) -> dict[int, Logged]:
        keys = [(run, BLOB + member, BLOB + slot, lsn) for lsn, run, member, slot in part]
        cells: dict[int, Logged] = {}
        for index, (_, major, minor, digits, inc, seq, last) in look_up(runs.db, statements, keys):
            lsn, run, member, slot = part[index]
            if (space := spaces[run]) is not None:
                body: Any = None if digits is None else unhexlify(digits)
                cells[lsn] = lsn, row_of((space, member, slot, major, minor, body, inc, seq)), last
        return cells

    while part := [*islice(remaining, LOOKED_UP_AT_ONCE)]:
        cells = cells_of(part)
        # Only corruption leaves an unmarked entry without its cell. If the cell's key is corrupt,
        # skipping it would let a peer claim a write that it never received.
        if lost := [lsn for lsn, run, _, _ in part if lsn not in cells and spaces[run] is not None]:
            cells |= cells_of(scan_for(runs.db, lost))
        yield from (cells.get(entry[0]) or (entry[0], None, None) for entry in part)
