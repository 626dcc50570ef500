"""Reads profiles from a snapshot, as JSON. Deleted profiles and erased members have none."""

from __future__ import annotations

from collections.abc import Sequence

from agent.crdt.fingerprint import is_value
from agent.crdt.profile import PROFILE_SLOT, as_json, profile_key
from agent.crdt.space import PROFILES_SPACE
from agent.store.snapshot import SqliteSnapshot


def has_profiles(snapshot: SqliteSnapshot) -> bool:
    """Whether this shard has any cell among the profiles, even a deletion or a merge's record."""
    return bool(snapshot.spaces_of(PROFILES_SPACE))


def read_profiles(snapshot: SqliteSnapshot, members: Sequence[bytes]) -> list[bytes | None]:
    """The profile of each member."""
    keys, is_erased = [*map(profile_key, members)], snapshot.state.erased.closed
    values = snapshot.values_of(keys)
    return [
        as_json(values[key][2]) if key in values and not is_erased(key[1]) else None for key in keys
    ]


def profiles_after(
    snapshot: SqliteSnapshot, after: bytes, limit: int
) -> tuple[dict[bytes, bytes], bytes | None]:
    """The profiles among the next `limit` members by name, and the last of those members.

    That is None when no members follow `after`.
    """
    members, erased = snapshot.members_after(PROFILES_SPACE, after, limit), snapshot.state.erased
    profiles = {
        member: text
        for member, cells in members
        for slot, value in cells
        if slot == PROFILE_SLOT and is_value(value) and not erased.closed(member)
        if (text := as_json(value[2])) is not None
    }
    return profiles, members[-1][0] if members else None
