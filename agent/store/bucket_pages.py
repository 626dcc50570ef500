"""Reads the same range of members from several spaces, for ranges and sliding windows.

A range of 30 days has 30 cells per member, and reading them row by row takes about 3 µs each. Most
are *plain*: ordinary counter slots or registers, of which only two numbers matter. SQLite returns
those as three strings per space, without holding the interpreter lock meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import compress, islice, takewhile
from typing import NamedTuple

import msgspec

from agent.crdt.cell import Value
from agent.crdt.fingerprint import is_value
from agent.crdt.slot import Kind
from agent.store.snapshot import SqliteSnapshot

END = b"\xff" * 1_024  # above every member
LOOKUP_CELLS = 8  # looking up one member costs about as much as scanning this many cells

PLAIN_MAJORS = {
    None: "CASE WHEN body <> x'' THEN 'null' WHEN slot < x'2c' THEN major"
    " WHEN slot < x'2e' THEN -major ELSE 'null' END",
    Kind.BEST: "iif(slot = x'4d', major, 'null')",
    Kind.LATEST: "iif(slot = x'4c', major, 'null')",
}
"""By a rule's register, or None for counters: SQL for a plain cell's number, and else `null`."""
_GROUP_KINDS = ", ".join(
    f"x'{kind:x}'" for kind in (Kind.GROUP, Kind.SEAT, Kind.DIVISION, Kind.RECENT_KEYS)
)
_numbers = msgspec.json.Decoder(tuple[list[int | None], list[int]]).decode


class BucketPage(NamedTuple):
    """The cells of some members in one space.

    members, values: one element per cell, for the members that have only plain ones.
    others: the intact cells of the other members.
    """

    members: Sequence[bytes]
    values: Iterable[tuple[int, int]]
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


def whole_page(snapshot: SqliteSnapshot, space: bytes, after: bytes, last: bytes) -> BucketPage:
    """The members in (after, last], with all of their cells."""
    others: dict[bytes, list[tuple[bytes, Value]]] = {}
    for member, slot, value in snapshot.cells_between(space, after, last):
        if is_value(value):
            others.setdefault(member, []).append((slot, value))
    return BucketPage((), (), others)


def plain_page(
    snapshot: SqliteSnapshot, space: bytes, after: bytes, last: bytes, major: str, has_groups: bool
) -> BucketPage:
    """As `whole_page`, but faster for members with only plain cells; see PLAIN_MAJORS."""
    condition = f"AND substr(slot, 1, 1) NOT IN ({_GROUP_KINDS})" if has_groups else ""
    names, numbers = snapshot.connection.execute(
        "SELECT CAST(group_concat(member, x'ff') AS BLOB),"  # noqa: S608 -- constants
        f" CAST('[[' || group_concat({major}) || '],[' || group_concat(minor) || ']]' AS BLOB)"
        f" FROM cells WHERE space = ? AND member > ? AND member <= ? {condition}",
        (snapshot.runs.first(space), after, last),
    ).fetchone()
    members = names.split(b"\xff") if names else []
    try:
        majors, minors = _numbers(numbers or b"[[],[]]")
    except msgspec.DecodeError:  # a corrupt cell
        return whole_page(snapshot, space, after, last)
    others = {*takewhile(last.__ge__, snapshot.view.members(space, after + b"\0"))}
    if None in majors:
        others.update(name for name, each in zip(members, majors, strict=False) if each is None)
    if not len(members) == len(majors) == len(minors) or LOOKUP_CELLS * len(others) > len(members):
        return whole_page(snapshot, space, after, last)
    values: Iterable[tuple[int, int]] = zip(majors, minors, strict=True)  # type: ignore[arg-type]
    if others:
        is_plain = [name not in others for name in members]
        members, values = [*compress(members, is_plain)], compress(values, is_plain)
    cells = {
        name: [cell for cell in snapshot.slots_of(space, name) if is_value(cell[1])]
        for name in others
    }
    return BucketPage(members, values, cells)
