"""Reads the same members from several spaces, for ranges and sliding windows.

A range of 30 days has 30 cells per member, which is slow to read row by row. Most are *plain*:
ordinary counter slots or registers, of which only two numbers matter. SQLite returns those as one
row per space, without holding the interpreter lock meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice, takewhile
from typing import Any, NamedTuple

import msgspec

from agent.crdt.cell import Value
from agent.crdt.fingerprint import is_value
from agent.crdt.slot import Kind
from agent.store.snapshot import SqliteSnapshot

END = b"\xff" * 1_024  # above every member
LOOKUP_CELLS = 8  # looking up one member costs about as much as scanning this many cells

# Text is twice as fast as a blob. If a name contains it, its page is read row by row.
_SEPARATOR = "\x1f"
# A corrupt blob of digits would read as a number. Blobs sort after all other values.
_NUMBERS = "major < x'' AND minor < x''"
_PLAIN_MAJORS = {
    None: f"CASE WHEN NOT (body = x'' AND {_NUMBERS}) THEN 'null' WHEN slot < x'2c' THEN major"
    " WHEN slot < x'2e' THEN -major ELSE 'null' END",
    Kind.BEST: f"iif(slot = x'4d' AND body >= x'' AND {_NUMBERS}, major, 'null')",
    Kind.LATEST: f"iif(slot = x'4c' AND body >= x'' AND {_NUMBERS}, major, 'null')",
}
"""By a rule's register, or None for counters: SQL for a plain cell's number, and else `null`."""
_GROUP_KINDS = ", ".join(
    f"x'{kind:x}'" for kind in (Kind.GROUP, Kind.SEAT, Kind.DIVISION, Kind.RECENT_KEYS)
)
_numbers = msgspec.json.Decoder(tuple[list[int | None], list[int]]).decode


class Selection(NamedTuple):
    """The members in (after, last], or only those with these `names`."""

    after: bytes = b""
    last: bytes = END
    names: Sequence[bytes] = ()


class BucketPage(NamedTuple):
    """The cells of some members in one space.

    plain: each cell's member, major and minor, for the members that have only plain ones. The
        major of a decrement is negative.
    plain_count: an upper bound on their number.
    others: the intact cells of the other members.
    """

    plain: Iterable[tuple[bytes, int, int]]
    plain_count: int
    others: dict[bytes, list[tuple[bytes, Value]]]


def page_end(snapshot: SqliteSnapshot, spaces: Iterable[bytes], after: bytes, cells: int) -> bytes:
    """The member up to which no space has much more than `cells` cells, or END."""
    runs, ends = list[int](), [END]
    for space in spaces:
        runs += snapshot.runs[space][:1]
        ends += islice(snapshot.view.members(space, after + b"\0"), cells, cells + 1)
    (stored,) = snapshot.connection.execute(
        "SELECT min((SELECT member FROM cells WHERE space = value AND member > ?"
        " ORDER BY member LIMIT 1 OFFSET ?)) FROM json_each(?)",
        (after, cells, str(runs)),
    ).fetchone()
    return min(stored or END, *ends)


def whole_page(snapshot: SqliteSnapshot, space: bytes, selection: Selection) -> BucketPage:
    """The selected members with all of their cells."""
    others: dict[bytes, list[tuple[bytes, Value]]] = {}
    cells: Iterable[tuple[bytes, bytes, Value]]
    if selection.names:
        cells = ((name, *it) for name in selection.names for it in snapshot.slots_of(space, name))
    else:
        cells = snapshot.cells_between(space, selection.after, selection.last)
    for member, slot, value in cells:
        if is_value(value):
            others.setdefault(member, []).append((slot, value))
    return BucketPage((), 0, others)


def plain_page(
    snapshot: SqliteSnapshot,
    space: bytes,
    selection: Selection,
    register: Kind | None,
    *,
    has_groups: bool,
) -> BucketPage:
    """As `whole_page`, but faster. `register` is that of the rule, or None if it has counters."""
    after, last, names = selection
    if names:
        condition = f"member IN ({', '.join('?' * len(names))})"
        others = {name for name in names if snapshot.view.slots(space, name)}
    else:
        condition = "member > ? AND member <= ?"
        others = {*takewhile(last.__ge__, snapshot.view.members(space, after + b"\0"))}
    if has_groups:
        condition += f" AND substr(slot, 1, 1) NOT IN ({_GROUP_KINDS})"
    packed_members, numbers = snapshot.connection.execute(
        f"SELECT CAST(group_concat(member, '{_SEPARATOR}') AS BLOB),"  # noqa: S608 -- constants
        f" CAST('[[' || group_concat({_PLAIN_MAJORS[register]}) || '],['"
        f" || group_concat(minor) || ']]' AS BLOB) FROM cells WHERE space = ? AND {condition}",
        (snapshot.runs.first(space), *(names or (after, last))),
    ).fetchone()
    members = packed_members.split(_SEPARATOR.encode()) if packed_members else []
    try:
        majors, minors = _numbers(numbers or b"[[],[]]")
    except msgspec.DecodeError:  # a corrupt cell
        return whole_page(snapshot, space, selection)
    if None in majors:
        others.update(name for name, each in zip(members, majors, strict=False) if each is None)
    is_intact = len(members) == len(majors) == len(minors)
    if not is_intact or (not names and LOOKUP_CELLS * len(others) > len(members)):
        return whole_page(snapshot, space, selection)
    plain: Iterable[Any] = zip(members, majors, minors, strict=True)
    if not others:
        return BucketPage(plain, len(members), {})
    cells = whole_page(snapshot, space, Selection(names=[*others])).others
    return BucketPage((cell for cell in plain if cell[0] not in others), len(members), cells)
