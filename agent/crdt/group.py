"""Groups: which group of a grouping a member belongs to in one window.

The cells are stored with the member's score, so closing, expiry, erasure and shard splits treat
them like the score.

    member    slot                               value
    member    Q grouping                         (hybrid time, 0, group); the latest wins
    member    U grouping                         (minus the time in ms, 0, division); the first wins
    NUL       Y incarnation grouping NUL tier    (number of the open division, seats taken, b"")

An empty group means that the member has left. An imported group has the earliest possible time,
and the time of its import as the minor, so it loses to every entry and replaces earlier imports.
The group of a past row has the minor 1. An import replaces it and keeps its major, so that a later
entry still wins. An undo empties it with the minor 2, and any group that is named next replaces it.
A locked group has the latest possible time, and a minor that falls with the time of its write.
Once the lock is off, later groups have that major too, and a higher minor that rises with time. A
seat that replaces another has a positive major, which counts the replacements. A seat that is given
after its window was certified is *provisional*: it has the least major, so it loses to all others,
and its minor counts the replacements. A merged guest's seat is *released*: its division is empty,
and its minor is 1, so it wins over a concurrent replacement. An undo releases it with the minor 2.

Only its own incarnation fills a division, whose name contains that incarnation. Divisions
therefore never exceed their size, without any coordination. A tier that is not divided has the one
group TIER/all. The encodings are frozen.
"""

from __future__ import annotations

import re

from agent.crdt import hybrid_clock
from agent.crdt.cell import Value
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import Kind, slot_of_replica
from agent.limits import CLOCK_MS_MAX, TIME_MS_MIN

GROUP_KINDS = frozenset({Kind.GROUP, Kind.SEAT})
"""The kinds of a member's cells whose body is its group."""
DIVISIONS_MEMBER = SKETCH_MEMBER
"""The pseudo-member of the open divisions, which is not a valid member name."""

_IMPORTED = hybrid_clock.of_ms(TIME_MS_MIN)
_PAST_ROW = 1
_UNDONE = 2
_PROVISIONAL = -CLOCK_MS_MAX
_UNDIVIDED = "/all"
_DIVISION = re.compile(r".+/(all|[0-9a-f]{1,16}-[1-9][0-9]*)", re.DOTALL)


def named(current: Value | None, group: bytes, at_ms: int | None, now_ms: int) -> Value | None:
    """The value after an entry named a group; None if `current` wins.

    A repeated group is written too: its time must beat a concurrent or delayed entry that names
    another one. An entry without an explicit time supersedes the value that it has seen.
    """
    if current is not None and current[0] == hybrid_clock.LATEST:  # it was locked
        minor = CLOCK_MS_MAX + (now_ms if at_ms is None else max(0, at_ms))
        value = current[0], max(minor, current[1] + 1) if at_ms is None else minor, group
        return value if value > current else None
    if at_ms is not None:
        value = (at_ms << hybrid_clock.COUNTER_BITS, 0, group)
        if current is not None and is_unassigned(current):
            return max(value, (current[0] + 1, 0, group))
        return value if current is None or value > current else None
    time = (now_ms << hybrid_clock.COUNTER_BITS) + 1
    if current is None or current[0] < time:
        return time, 0, group
    return current[0] + 1, 0, group


def locked(current: Value | None, group: bytes, now_ms: int) -> Value | None:
    """The value of a member's first group in a locked grouping; None if it has one already."""
    if not group or (current is not None and current[2]):
        return None
    above = current[1] + 1 if current and current[0] == hybrid_clock.LATEST else 0
    return hybrid_clock.LATEST, max(above, CLOCK_MS_MAX - now_ms), group


def imported(current: Value | None, group: bytes, now_ms: int) -> Value | None:
    """The value after an import named a group; None if an entry has named one."""
    if current is None:
        return _IMPORTED, now_ms, group
    if not current[1] or current[0] == hybrid_clock.LATEST:
        return None
    return current[0], max(now_ms, current[1] + 1), group


def of_past_row(current: Value | None, value: Value) -> Value:
    """What to store instead of a `named` value, if a past row has named the group.

    An imported group stays, unless the row is dated after its import.
    """
    if value[0] == hybrid_clock.LATEST:
        return value
    is_imported = current is not None and current[1] > _PAST_ROW
    if current is not None and is_imported and hybrid_clock.ms_of(value[0]) <= current[1]:
        return value[0], *current[1:]
    return value[0], _PAST_ROW, value[2]


def is_of_past_row(value: Value) -> bool:
    """Whether a past row has named a group."""
    return value[1] == _PAST_ROW and value[0] != hybrid_clock.LATEST


def undone(current: Value) -> Value:
    """The value after the past row that named a group, or locked it, was undone."""
    return current[0], max(_UNDONE, current[1] + 1), b""


def undone_seat(current: Value) -> Value:
    """The value after the past rows that seated a member were undone."""
    return released_seat(current)[0], _UNDONE, b""


def is_unassigned(value: Value | None) -> bool:
    """Whether a member never had a group or a seat, or only one that was undone."""
    return value is None or (value[1] == _UNDONE and not value[2])


def seat(division: bytes, now_ms: int, replaced: Value | None = None) -> Value:
    """The value of a new seat."""
    return -now_ms if replaced is None else max(0, replaced[0]) + 1, 0, division


def released_seat(replaced: Value | None) -> Value:
    """The value of a seat that its member has given up. Unlike a vacant one, it does not count."""
    return (max(0, replaced[0]) if replaced else 0) + 1, 1, b""


def group_in(value: Value | None) -> bytes:
    """The group or division in a member's cell; empty if it has none, or has left it."""
    return b"" if value is None else value[2]


def provisional_seat(division: bytes, replaced: Value | None) -> Value:
    """The value of a new seat in a certified window."""
    return _PROVISIONAL, 0 if replaced is None else replaced[1] + 1, division


def erased_seat(division: bytes) -> Value:
    """The value of a seat whose member was erased. It is stored under a pseudonym."""
    return 0, 0, division


def is_provisional(value: Value) -> bool:
    """Whether a seat was given after its window was certified."""
    return value[0] == _PROVISIONAL


def open_division_slot(inc: int, grouping: str, tier: bytes) -> bytes:
    """The slot of the division that an incarnation is filling."""
    return slot_of_replica(Kind.DIVISION, inc, grouping.encode() + b"\0" + tier)


def with_seat_taken(current: Value | None, size: int) -> Value:
    """The open division after one more seat was taken; a full one is followed by the next."""
    if current is None:
        return 1, 1, b""
    number, taken, _ = current
    return (number, taken + 1, b"") if taken < size else (number + 1, 1, b"")


def division_name(tier: bytes, inc: int, number: int) -> bytes:
    """The group of a division's members, such as `bronze/5a3c9e0011f2a7b-17`."""
    return b"%s/%x-%d" % (tier, inc, number)


def seating_order(seat: Value) -> tuple[bytes, int, int]:
    """A key that sorts one incarnation's seats in a tier in the order in which they were given."""
    name, _, number = seat[2].rpartition(b"-")
    return name, int(number), abs(seat[0])


def undivided(tier: str) -> str:
    """The group of all members of a tier."""
    return tier + _UNDIVIDED


def is_undivided(division: str) -> bool:
    """Whether a division is a whole tier."""
    return division.endswith(_UNDIVIDED)


def tier_of_division(division: str) -> str:
    """The tier in a division's name."""
    return division.rpartition("/")[0]


def is_division(group: str) -> bool:
    """Whether a group has the form of a division's name."""
    return _DIVISION.fullmatch(group) is not None
