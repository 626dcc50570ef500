"""Loads the agents' own (internal) spaces from the tables.

Bans and erasures can have tens of millions of cells, so SQLite filters them and Python sees few.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from agent.boards.bans import Bans
from agent.boards.erasures import HASH_BYTES, Erasures
from agent.boards.possible import BOUNDS, is_possible
from agent.crdt.cell import Key, Row, row_of
from agent.crdt.fingerprint import fits, is_row
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE, ERASED_SPACE, PROFILES_SPACE
from agent.store.runs import Runs

_CELLS = "SELECT member, slot, major, minor, body, inc, seq, print FROM cells WHERE space = ?"
_IS_ACTIVE_BAN = "major & 1 AND NOT instr(slot, x'00')"
_IS_FINISHED = (
    f"slot = x'{Kind.ERASURE:02x}' AND major = 2 AND length(member) = {HASH_BYTES}"
    " AND minor BETWEEN {} AND {}".format(*BOUNDS[Kind.ERASURE][1])
)
_NEXT_MEMBER = "SELECT min(member) FROM cells WHERE space = ? AND member >= ?"
_TOMBSTONES = f"""
SELECT group_concat(hex(substr(member, 3)), '') FILTER (WHERE is_finished),
       group_concat(hex(member)) FILTER (WHERE NOT is_finished)
FROM (SELECT member, max({_IS_FINISHED}) AS is_finished FROM cells
      WHERE space = ? AND member >= ? AND member < ? GROUP BY member)
"""  # noqa: S608 -- constants
_ABOVE_IDS = b"\xff" * (HASH_BYTES + 1)


def intact_rows(
    db: sqlite3.Connection, space: bytes, condition: str = "1", *values: object
) -> Iterator[Row]:
    """The rows that meet an SQL condition, in key order, without corrupt and impossible ones."""
    return filter(is_possible, _checked_rows(db, space, condition, *values))


def _checked_rows(
    db: sqlite3.Connection, space: bytes, condition: str, *values: object
) -> Iterator[Row]:
    query = f"{_CELLS} AND ({condition}) ORDER BY member, slot"
    for *cell, fingerprint in db.execute(query, (Runs(db).first(space), *values)):
        row = row_of((space, *cell))
        if is_row(row) and fits(row, fingerprint):
            yield row


def load_bans(db: sqlite3.Connection) -> Bans:
    """The active bans."""
    return Bans.loaded(intact_rows(db, BANS_SPACE, _IS_ACTIVE_BAN))


def load_erasures(db: sqlite3.Connection) -> Erasures:
    """All erasures.

    The fingerprints of finished ones are left to the scrubber: only their hashes are used, and a
    corrupt hash blocks no name.
    """
    run, start = Runs(db).first(ERASED_SPACE), b""
    finished: list[tuple[int, bytes]] = []
    others: list[bytes] = []
    while (first := db.execute(_NEXT_MEMBER, (run, start)).fetchone()[0]) is not None:
        index = int.from_bytes(first[:2].ljust(2, b"\0"))
        start = (index + 1).to_bytes(2) if index < 0xFFFF else _ABOVE_IDS
        if first >= start:
            break
        tails, members = db.execute(_TOMBSTONES, (run, first, start)).fetchone()
        finished.append((index, bytes.fromhex(tails or "")))
        others += map(bytes.fromhex, members.split(",") if members else ())
    rows = (row for member in others for row in intact_rows(db, ERASED_SPACE, "member = ?", member))
    return Erasures(finished).with_rows(rows)


def impossible_in(db: sqlite3.Connection, space: bytes) -> list[Key]:
    """The intact cells of an own space that hold impossible values."""
    if space == PROFILES_SPACE:  # large, and written only by versions that check its bounds
        return []
    # In these two spaces, a value of these kinds is possible whenever it is within its bounds.
    kinds = (Kind.ACK, Kind.ERASURE, Kind.FLAG) if space in (BANS_SPACE, ERASED_SPACE) else ()
    within = [
        f"slot >= x'{kind:02x}' AND slot < x'{kind + 1:02x}'"
        " AND major BETWEEN {} AND {} AND minor BETWEEN {} AND {}".format(*major, *minor)
        for kind in kinds
        for major, minor in [BOUNDS[kind]]
    ]
    rows = _checked_rows(db, space, f"NOT ({' OR '.join(within) or 0})")
    return [row.key for row in rows if not is_possible(row)]
