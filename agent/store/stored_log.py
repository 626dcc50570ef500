"""Reads the flushed part of the log: the entries of log_blocks.py, each with its cell."""

from __future__ import annotations

from binascii import unhexlify
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, TypeAlias

from agent.crdt.cell import Row, row_of
from agent.store.log_blocks import Entry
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
    while part := [*islice(remaining, LOOKED_UP_AT_ONCE)]:
        keys = [(run, BLOB + member, BLOB + slot, lsn) for lsn, run, member, slot in part]
        cells = dict(look_up(runs.db, statements, keys))
        for index, (lsn, run, member, slot) in enumerate(part):
            if index not in cells or (space := spaces[run]) is None:
                yield lsn, None, None
                continue
            _, major, minor, digits, inc, seq, last = cells[index]
            body: Any = None if digits is None else unhexlify(digits)
            yield lsn, row_of((space, member, slot, major, minor, body, inc, seq)), last
