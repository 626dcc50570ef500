"""Lookups: read many cells, totals and groups by key, in a few statements.

Each statement returns a single row with a JSON array of its results. Python's sqlite3 releases the
interpreter lock for every row, and reacquiring it is slow while the event loop is busy. A lookup
that takes 30 µs uncontended was measured under load at 3 ms row by row, and 60 µs this way.
"""

from __future__ import annotations

import sqlite3
from binascii import unhexlify
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import nlargest
from itertools import chain
from typing import Any, TypeAlias

import msgspec

from agent.crdt.cell import MemberKey, Row, row_of
from agent.crdt.fingerprint import fingerprint_of, fits
from agent.crdt.slot import COUNTER_SLOTS_BEFORE, COUNTER_SLOTS_FROM
from agent.crdt.total import Total, total_with
from agent.errors import DamagedCell
from agent.limits import INCARNATIONS_MAX, INT64_MAX, INT64_MIN, SLOT_BYTES_MAX
from agent.store.runs import Runs

TotalColumns: TypeAlias = tuple[int | bytes, int, bool, int]
"""A total as stored: see `columns_of`."""

# The key counts for which statements exist, few enough that all stay cached. A remainder is padded
# with nonexistent keys rather than split, because each statement releases the interpreter lock.
_BLOCKS = (1, 4, 5, 8, 16, 32, 64, 128, 256)  # 5: a member with two neighbors on each side
# `BLOB + data` is a bytearray, which sqlite3 binds at once. For bytes it first searches for an
# adapter, which costs about a microsecond per value.
BLOB = bytearray()
_PADDING_KEY = (-1, 0, 0, 0)
_BLOBS = frozenset({"space", "member", "slot", "body"})  # `space` as in the table `spaces`
_rows_in = msgspec.json.Decoder(list[list[Any]]).decode


def _lookup(columns: str, table: str, on: str, *names: str, join: str = "CROSS") -> dict[int, str]:
    """Build one lookup statement for each size in `_BLOCKS`.

    `names` are the parts of a key, and `i` is its index. Blob columns must be selected as hex.
    """
    placeholders = ", ?" * len(names)
    values = {n: ", ".join(f"({i}{placeholders})" for i in range(n)) for n in _BLOCKS}
    return {
        n: f"WITH wanted(i, {', '.join(names)}) AS (VALUES {values[n]})"  # noqa: S608 -- constants
        f" SELECT json_group_array(json_array(i, {columns}))"
        f" FROM wanted {join} JOIN {table} AS t ON {on}"
        for n in _BLOCKS
    }


def _numbers(table: str, *names: str) -> str:
    """SQL for numeric columns. A blob in a corrupt file becomes NULL, because JSON has no blobs."""
    return ", ".join(f"iif({table}.{n} < x'', {table}.{n}, NULL)" for n in names)  # blobs sort last


def _total(table: str) -> str:
    """The columns of a total; its score may be digits: see `columns_of`."""
    numbers = _numbers(table, "reached_ms", "rose", "slots")
    return f"CAST({table}.score AS TEXT), {numbers}"


_VALUE = f"hex(t.slot), {_numbers('t', 'major', 'minor')}, hex(t.body)"
_CELL = f"{_VALUE}, {_numbers('t', 'inc', 'seq', 'print')}"
_OF_MEMBER = "t.space = s AND t.member = m"

CELLS = _lookup(_CELL, "cells", f"{_OF_MEMBER} AND t.slot = l", "s", "m", "l")
MARKS = _lookup(
    _numbers("t", "print", "lsn"), "cells", f"{_OF_MEMBER} AND t.slot = l", "s", "m", "l"
)
TOTALS = _lookup(_total("t"), "totals", _OF_MEMBER, "s", "m")
_WITH_TOTAL = (
    f"{_OF_MEMBER} AND t.slot >= x'{COUNTER_SLOTS_FROM.hex()}'"
    f" AND t.slot < x'{COUNTER_SLOTS_BEFORE.hex()}'"
    " LEFT JOIN totals AS o ON o.space = s AND o.member = m"
)
_MEMBER_TOTAL = f"iif(o.space IS NULL, NULL, json_array({_total('o')}))"
COUNTERS = _lookup(f"{_CELL}, {_MEMBER_TOTAL}", "cells", _WITH_TOTAL, "s", "m")
"""The counter slots of members, each with the member's row in `totals`, if it has one."""
SCORES = _lookup(
    f"unicode(t.slot), {_numbers('t', 'major', 'minor')}, {_MEMBER_TOTAL}",
    "cells",
    _WITH_TOTAL,
    "s",
    "m",
)
"""The same with only what a total needs: the slot's kind, major and minor."""
OWN_COUNTERS = _lookup(
    f"{_VALUE}, {_numbers('t', 'print')}, {_MEMBER_TOTAL}",
    "cells",
    f"{_WITH_TOTAL} WHERE t.space IS NOT NULL OR o.space IS NOT NULL",
    "s",
    "m",
    join="LEFT",
)
"""The same without stamps. A member that has only a total gets a row with an empty slot."""
OWN_COUNTERS_AND_CELL = _lookup(
    f"{_VALUE}, {_numbers('t', 'print')}, {_MEMBER_TOTAL},"
    f" {_numbers('c', 'major', 'minor')}, hex(c.body), {_numbers('c', 'inc', 'seq', 'print')}",
    "cells",
    f"{_WITH_TOTAL} LEFT JOIN cells AS c ON c.space = s AND c.member = m AND c.slot = l"
    " WHERE t.space IS NOT NULL OR o.space IS NOT NULL",
    "s",
    "m",
    "l",
    join="LEFT",
)
"""The same, followed by the value, stamp and fingerprint of the member's cell in one more slot."""
GROUPS = _lookup(_CELL, "cells", f"{_OF_MEMBER} AND t.slot >= l AND t.slot < b", "s", "m", "l", "b")
"""A member's cells in a short, half-open range of slots: see `above`."""
RUNS_OF = _lookup("t.id", "spaces", "t.space = s", "s")
"""The runs of spaces."""
RUNS_WITH = _lookup(
    "t.id, hex(t.space)",
    "spaces",
    "t.space >= p AND t.space < b"
    " AND EXISTS (SELECT 1 FROM cells WHERE space = t.id AND member = m)",
    "p",
    "b",
    "m",
)
"""The runs in a half-open range of spaces in which a member has a cell."""
SLOTS_IN_RUNS = _lookup(
    "t.id, hex(t.space), hex(c.slot)",
    "spaces",
    "true CROSS JOIN cells AS c ON c.space = t.id AND c.member = m AND c.slot >= l AND c.slot < b",
    "m",
    "l",
    "b",
)
"""A member's slots in a half-open range, in all runs."""
_LOGGED = (
    f"{_numbers('t', 'major', 'minor')}, iif(t.body >= x'', hex(t.body), NULL),"
    f" {_numbers('t', 'inc', 'seq')}"
)
# A cell with an impossible lsn is corrupt, not newer than its entry.
_IS_NEWER = "t.lsn BETWEEN n + 1 AND (SELECT lsn FROM state)"
_IS_CURRENT = f"{_OF_MEMBER} AND t.slot = l AND NOT {_IS_NEWER}"
LOGGED = _lookup(f"{_LOGGED}, {_numbers('t', 'print')}", "cells", _IS_CURRENT, "s", "m", "l", "n")
"""The values, stamps and fingerprints of cells, unless they have changed since an lsn."""
LOGGED_WITH_TOTAL = _lookup(
    f"{_LOGGED}, {_MEMBER_TOTAL}",
    "cells",
    f"{_IS_CURRENT} LEFT JOIN totals AS o ON o.space = s AND o.member = m",
    "s",
    "m",
    "l",
    "n",
)
"""The same, with the member's row in `totals` in place of the fingerprint."""

PUT_TOTAL = "REPLACE INTO totals VALUES (?, ?, ?, ?, ?, ?, ?)"


def columns_of(total: TotalColumns) -> TotalColumns:
    """A total as the journal and the tables store it.

    A score beyond 64 bits, which only faulty agents cause, is stored as decimal digits. The sum
    thus stays exact, and is correct again once the faulty value is removed.
    """
    score = total[0]
    if isinstance(score, bytes) or INT64_MIN <= score <= INT64_MAX:
        return total
    return (b"%d" % score, *total[1:])


def total_in(score: int | bytes | str, reached_ms: int, rose: int, slots: int) -> Total:
    """The total in a row of `totals`."""
    return total_with((score if type(score) is int else int(score), reached_ms, bool(rose), slots))


_ABOVE_ALL = b"\xff" * (SLOT_BYTES_MAX + 1)


def above(prefix: bytes) -> bytes:
    """An upper bound for all spaces, members and slots that begin with a prefix."""
    return prefix + _ABOVE_ALL


def look_up(
    db: sqlite3.Connection, statements: dict[int, str], keys: Sequence[tuple[object, ...]]
) -> Iterator[tuple[int, list[Any]]]:
    """(index of the key, row) for each row that these statements find.

    A key starts with its run or space. A row starts with the key's position in its block.
    """
    for start in range(0, len(keys), _BLOCKS[-1]):
        part = keys[start : start + _BLOCKS[-1]]
        block = _BLOCKS[bisect_left(_BLOCKS, len(part))]
        values = [*chain.from_iterable(part), *_PADDING_KEY[: len(part[0])] * (block - len(part))]
        (rows,) = db.execute(statements[block], values).fetchone()
        for row in _rows_in(rows):
            yield start + row[0], row


def prefetch_runs(runs: Runs, spaces: Iterable[bytes]) -> None:
    """Read the runs of many spaces at once. On first use, each would take its own statement."""
    missing: dict[bytes, list[int]] = {space: [] for space in spaces if space not in runs}
    names = [*missing]
    for at, (_, run) in look_up(runs.db, RUNS_OF, [(BLOB + space,) for space in names]):
        if run not in runs.dropped:
            missing[names[at]].append(run)
    runs.update((space, sorted(ids)) for space, ids in missing.items())


def look_up_members(
    runs: Runs, statements: dict[int, str], members: Iterable[MemberKey]
) -> list[tuple[MemberKey, list[Any]]]:
    """(member, row) for each row that TOTALS or SCORES find."""
    stored = [member for member in members if runs[member[0]]]
    keys = [(runs[space][0], BLOB + name) for space, name in stored]
    return [(stored[at], row) for at, row in look_up(runs.db, statements, keys)]


def fetch_all(
    db: sqlite3.Connection, columns: str, source: str, values: Sequence[object] = ()
) -> list[Any]:
    """The rows of `SELECT columns source`, which are integers and blobs, in one step."""
    query = f"SELECT {columns} {source}"
    names = columns.split(", ")
    encoded = ", ".join(
        f"json_group_array(CASE typeof({name}) "
        + (f"WHEN 'blob' THEN hex({name})" if name in _BLOBS else f"WHEN 'integer' THEN {name}")
        + " END)"
        for name in names
    )
    texts = db.execute(f"SELECT {encoded} FROM ({query})", values).fetchone()  # noqa: S608 -- constants
    if any("null" in text for text in texts):  # a value of another type
        return db.execute(query, values).fetchall()
    decoded = [
        map(unhexlify, column) if name in _BLOBS else column
        for name, column in zip(names, map(msgspec.json.decode, texts), strict=True)
    ]
    return list(zip(*decoded, strict=True))


def cell_in(space: bytes, member: bytes, columns: Sequence[Any]) -> Row:
    """The cell in a row of CELLS or GROUPS, checked.

    Raises:
        DamagedCell: the cell does not match its fingerprint.
    """
    _, digits, major, minor, text, inc, seq, fingerprint = columns
    slot, body = unhexlify(digits), unhexlify(text)
    if not (
        type(major) is type(minor) is int
        and fingerprint_of(space, member, slot, major, minor, body) == fingerprint
    ):
        raise DamagedCell((space, member, slot))
    return row_of((space, member, slot, major, minor, body, inc, seq))


def checked(row: Row, mark: int) -> Row:
    """Return the row after verifying it against its stored fingerprint, `mark`.

    Raises:
        DamagedCell: they do not match.
    """
    if not fits(row, mark):
        raise DamagedCell(row.key)
    return row


def truncated_vector(vv: Mapping[int, int], own: int) -> Mapping[int, int]:
    """Limit a version vector to INCARNATIONS_MAX entries: `own` and those with the highest seq.

    Omitting entries is safe: it only causes some rows to be sent again.
    """
    if len(vv) <= INCARNATIONS_MAX:
        return vv
    return dict(nlargest(INCARNATIONS_MAX, vv.items(), key=lambda item: (item[0] == own, item[1])))
