"""Describes members' entries in a group index, so that Redis can be compared with SQLite."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from agent.boards.catalog import BoardWindow
from agent.projection.projected import Projected
from agent.ranks.client import RankClient
from agent.ranks.family_index import is_family_key
from agent.ranks.group_index import (
    ID_BYTES,
    NO_ID,
    NO_SCORE,
    SORT_KEY_BYTES,
    composite_in,
    group_name,
    index_keys,
)
from agent.ranks.scripts import Script

STRAYS = Script("group_strays.lua")
FAMILY_STRAYS = Script("family_index.lua", "family_strays.lua")
STRAYS_PAGE = 500  # elements per script call


def expected_groups(board_window: BoardWindow, member: Projected) -> str | None:
    """The description that `indexed_groups` should give a member."""
    groups = member.groups or {}
    groupings = board_window.definition.groups or ()
    names = [group_name(each.name, groups.get(each.slot, b"")) for each in groupings]
    if not groupings or not (member.composite or any(names)):
        return None
    return _describe(names, None if member.composite is None else int(member.composite))


async def indexed_groups(
    client: RankClient, set_key: str, members: Collection[bytes]
) -> list[str | None]:
    """Describe each member's entry; None if it has none. The commands are not atomic."""
    index, states_key = index_keys(set_key)
    states = await client.command("HMGET", states_key, *members)
    ids = [*{id_ for state in states for id_ in _ids_in(state or b"")}]
    names: dict[bytes, bytes] = {}
    if ids:
        records = await client.command("HMGET", states_key, *[b"\0i" + id_ for id_ in ids])
        known = [(record or b"").partition(b":")[2] for record in records]
        reverse = await client.command("HMGET", states_key, *[b"\0n" + name for name in known])
        listed = await client.command("ZMSCORE", index, *[NO_ID + name for name in known])
        names = {
            id_: name
            for id_, name, other, score in zip(ids, known, reverse, listed, strict=True)
            if other == id_ and score is not None
        }
    elements = [
        id_ + state[:SORT_KEY_BYTES] + member
        for member, state in zip(members, states, strict=True)
        if state and not state.startswith(NO_SCORE)
        for id_ in _ids_in(state)
    ]
    scores = await client.command("ZMSCORE", index, *elements) if elements else []
    missing = {each for each, score in zip(elements, scores, strict=True) if score is None}

    def describe(member: bytes, state: bytes) -> str:
        key = state[:SORT_KEY_BYTES]
        ranked = [id_ for id_ in _ids_in(state) if id_ + key + member not in missing]
        composite = None if key == NO_SCORE else composite_in(key)
        return _describe([names.get(id_, b"?") for id_ in ranked], composite)

    pairs = zip(members, states, strict=True)
    return [None if state is None else describe(member, state) for member, state in pairs]


async def count_strays(client: RankClient, set_key: str, start: int) -> tuple[int, int]:
    """Check one page of an index or a family's set for elements that no member accounts for.

    Returns their number and the size of the index. The page is the first one if the index
    is small; otherwise `start` wraps around.
    """
    script, keys = (
        (FAMILY_STRAYS, [set_key]) if is_family_key(set_key) else (STRAYS, index_keys(set_key))
    )
    strays, size = await script.call(client, keys, [start, STRAYS_PAGE])
    return strays, size


def _ids_in(state: bytes) -> list[bytes]:
    ids = (state[at : at + ID_BYTES] for at in range(SORT_KEY_BYTES, len(state), ID_BYTES))
    return [id_ for id_ in ids if id_ != NO_ID]


def _describe(names: Iterable[bytes], composite: int | None) -> str:
    groups = [name.decode(errors="backslashreplace") for name in names if name]
    return f"groups {groups} " + ("without a score" if composite is None else f"at {composite}")
