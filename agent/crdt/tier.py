"""Tiers: the level at which each member plays in a league.

One generation of a board has one space for them, outside its windows. It never expires, and erasure
and shard splits treat it like a window.

    member    slot                                  value
    member    t grouping                            (since, version, list, is_listed, tier)
    NUL       p grouping NUL window NUL version list source    (rows applied, attempt, b"")
    NUL       s incarnation grouping                (start of the newest seatable window, 0, b"")

`since` is the end of the window that decided the tier, in ms. `list` is a prefix of the hash of
that version's rows. A member that appears only in a replaced list, the `source`, gets the tier that
it played in, and loses to any row of the current list. Every region derives the same values.

An administrator's change has the start of the current window as `since`, and a minor above every
version. It therefore wins over earlier windows and their revisions, and loses to the current one.

A tier that a user inherits from a merged guest has a hash of the guest as `list`, 2 as `is_listed`,
and a `since` of 1 ms before the first window that it applies to. It therefore loses to the user's
own result of the window before.

The encodings are frozen.

The cell is also written for a member who stays in its tier. Otherwise the revision of an older
window would override the outcome of a later one.
"""

from __future__ import annotations

from agent.crdt.cell import Key, Value
from agent.crdt.group import DIVISIONS_MEMBER
from agent.crdt.slot import Kind, slot_of_name, slot_of_replica
from agent.crdt.space import NO_SHAPE, Space, encode_space

TIERS_WINDOW = "~tiers"
HASH_PREFIX_BYTES = 8
_ASSIGNED = 2**48  # plus the time in ms, which may precede 1970
_ASSIGNED_MIN = 2**47
_INHERITED = b"\2"
_NAME_AT = HASH_PREFIX_BYTES + 1


def tiers_space(board: str, generation: int) -> bytes:
    """The space of a board's tiers."""
    return encode_space(Space(board, generation, NO_SHAPE, TIERS_WINDOW))


def is_tiers_space(space: bytes) -> bool:
    """Whether a space holds tiers."""
    return space.endswith(NO_SHAPE + TIERS_WINDOW.encode())


def tier_slot(grouping: str) -> bytes:
    """The slot of a member's tier."""
    return slot_of_name(Kind.TIER, grouping)


def certified(end_ms: int, version: int, hash_: bytes, tier: str, *, is_listed: bool) -> Value:
    """The tier that a version of a window's final standings gives a member."""
    return end_ms, version, hash_[:HASH_PREFIX_BYTES] + bytes([is_listed]) + tier.encode()


def assigned(current: Value | None, start_ms: int, now_ms: int, tier: str) -> Value:
    """The tier that an administrator sets. It supersedes `current` regardless of the clock."""
    order = start_ms, _ASSIGNED + now_ms
    if current is not None and current[:2] >= order:
        order = current[0], max(current[1] + 1, order[1])
    return *order, bytes(_NAME_AT) + tier.encode()


def inherited(current: Value | None, start_ms: int, source: bytes, tier: str) -> Value:
    """The tier of a merged guest, whose hash is `source`, for the windows from `start_ms` on."""
    order = start_ms - 1, 0
    if current is not None and current[:2] >= order:
        order = current[0], current[1] + 1
    return *order, source[-HASH_PREFIX_BYTES:] + _INHERITED + tier.encode()


def is_inherited(value: Value, source: bytes = b"") -> bool:
    """Whether a tier comes from a merged guest; with `source`, from that guest."""
    return value[2][:_NAME_AT].endswith(source[-HASH_PREFIX_BYTES:] + _INHERITED)


def since_ms(value: Value) -> int:
    """The time from which a member has its tier."""
    return value[0] + is_inherited(value)


def is_assigned(minor: int) -> bool:
    """Whether an administrator set the tier with this minor."""
    return minor >= _ASSIGNED_MIN


def name_in(value: Value) -> str:
    """The name of the tier in a member's cell."""
    return value[2][_NAME_AT:].decode(errors="replace")


def progress_key(
    space: bytes, grouping: str, window: str, version: int, hash_: bytes, source: bytes
) -> Key:
    """The cell that says how many rows of the list `source` were applied for a version."""
    lists = version.to_bytes(4) + hash_[:HASH_PREFIX_BYTES] + source[:HASH_PREFIX_BYTES]
    return space, DIVISIONS_MEMBER, slot_of_name(Kind.MOVES, f"{grouping}\0{window}\0") + lists


def seating_key(space: bytes, grouping: str, inc: int) -> Key:
    """The cell that says up to which window an incarnation knows its members' tiers."""
    return space, DIVISIONS_MEMBER, slot_of_replica(Kind.SEATING, inc, grouping.encode())
