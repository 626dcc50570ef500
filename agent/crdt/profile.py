"""Profile: a member's display name and data, as one last-writer-wins cell.

    (~profiles, member, L) -> (hybrid time, 0, msgpack of [name, data])

A deletion has an empty body, so at equal times it loses to any profile. The concurrent
outcomes are in docs/reference/concurrent-updates.md.
The encoding is frozen: tests/unit/test_profiles.py.

If the name and the data were separate cells, a read could see the new name with the old data.
"""

from __future__ import annotations

from typing import Any

import msgpack
import msgspec

from agent.crdt import body, hybrid_clock
from agent.crdt.cell import Key, Value
from agent.crdt.slot import Kind, slot_of_one
from agent.crdt.space import PROFILES_SPACE
from agent.limits import DATA_BYTES_MAX

PROFILE_SLOT = slot_of_one(Kind.LATEST)
DELETED = b""
MERGED_AWAY: Value = (hybrid_clock.LATEST, 1, DELETED)
"""The deletion of a merged guest's profile. It wins over every write, even a later one."""
_PAIR, _NIL = b"\x92", b"\xc0"  # msgpack


class Profile(msgspec.Struct, gc=False):
    """A member's display name, and up to 1 KiB of JSON such as an avatar URL."""

    name: str
    data: Any


class _Body(msgspec.Struct, array_like=True, gc=False):
    """Further elements, which a newer version may add, are ignored."""

    name: str
    data: Any = None


_decode_body = msgspec.msgpack.Decoder(_Body).decode


def profile_key(member: bytes) -> Key:
    """The cell of a member's profile."""
    return (PROFILES_SPACE, member, PROFILE_SLOT)


def pack(name: str, data: Any) -> bytes:
    """Encode a profile with a valid name. Raises Malformed or TooLarge for the field `data`."""
    packed_name: bytes = msgpack.packb(name)
    return _PAIR + packed_name + (body.pack(data, "data", DATA_BYTES_MAX) or _NIL)


def with_data_of(current: bytes, packed: bytes) -> bytes:
    """Return `packed`, adding the data of the `current` profile if it has none of its own."""
    try:
        new, old = _decode_body(packed), _decode_body(current)
    except (msgspec.MsgspecError, TypeError, ValueError, RecursionError):  # deleted or unreadable
        return packed
    return pack(new.name, old.data) if new.data is None else packed


def as_json(packed: bytes) -> bytes | None:
    """The `Profile` in a cell's body as JSON; None if it is deleted or unreadable."""
    try:
        content = _decode_body(packed)
        return msgspec.json.encode(Profile(content.name, content.data))
    except (msgspec.MsgspecError, TypeError, ValueError, RecursionError):
        return None


def written(current: Value | None, packed: bytes, at_ms: int | None, now_ms: int) -> Value:
    """The value of a write. Without `at_ms`, it supersedes `current` regardless of the clock."""
    if at_ms is not None:
        return (hybrid_clock.of_ms(at_ms), 0, packed)
    time = hybrid_clock.tick(0 if current is None else current[0], now_ms)
    return (min(time, hybrid_clock.LATEST), 0, packed)
