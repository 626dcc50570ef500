"""The layout of a window's group index in Redis: two keys, however many groups there are. Frozen.

`<set>:groups` is a sorted set whose scores are all 0, so its elements are in byte order:

    ID | sort key | member    a ranked member of a group
    0000 | name               the directory of groups, such as `country:DE`
    0000                      keeps the key in existence

`<set>:members` is a hash:

    member          sort key | ID per grouping, without trailing zero IDs
    NUL n name      the group's ID
    NUL i ID        the number of members that refer to it, a colon, and its name
    NUL             the last ID that was assigned

An ID has 4 bytes and is local to one shard's index. A sort key has 8: the composite score in the
window's declared encoding plus 2**63, or zero if the member is banned or has no score. A group
is therefore a contiguous range with the order of the window's own sorted set.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, TypeAlias

from agent.boards.catalog import BoardWindow
from agent.boards.groupings import Grouping
from agent.limits import GROUPINGS_MAX

GROUPS = "groups"
"""The meta field with the `layout_of` a window's index, or REBUILDING."""
REBUILDING = "-"
INDEX_SUFFIXES = (":groups", ":members")
ID_BYTES, SORT_KEY_BYTES = 4, 8
NO_ID, NO_SCORE = bytes(ID_BYTES), bytes(SORT_KEY_BYTES)
UPDATES_MAX = 150  # per step: each adds up to 26 arguments to one command; see STEP_ARGUMENTS_MAX
_OFFSET = 2**63

_Part: TypeAlias = bytes | Literal[False]
IndexGroups: TypeAlias = Sequence[_Part] | Literal[False]
IndexUpdate: TypeAlias = tuple[bytes, _Part, IndexGroups]
"""A member, its sort key, and its group's name per grouping. False keeps the stored value."""


def index_keys(set_key: str) -> tuple[str, str]:
    """The sorted set and the hash that index the groups of a window's sorted set."""
    return set_key + INDEX_SUFFIXES[0], set_key + INDEX_SUFFIXES[1]


def layout_of(groupings: Sequence[Grouping] | None) -> str:
    """The groupings in the order of their IDs, such as `country,league/`; `/` marks divisions."""
    return ",".join(each.name if each.size is None else f"{each.name}/" for each in groupings or ())


def index_meta(board_window: BoardWindow) -> dict[str, str]:
    """The meta fields of a group index. `group_b` is the declared `b`, which sort keys use."""
    return {
        GROUPS: layout_of(board_window.definition.groups),
        "group_b": str(board_window.encoding.b),
    }


def group_name(grouping: str, value: bytes) -> bytes:
    """A group's name in the index; empty for no group."""
    return value and b"%s:%s" % (grouping.encode(), value)


def sort_key(composite: int) -> bytes:
    """Encode a composite score so that byte order is numeric order."""
    return (composite + _OFFSET).to_bytes(SORT_KEY_BYTES)


def composite_in(key: bytes) -> int:
    """Decode a sort key."""
    return int.from_bytes(key) - _OFFSET


def removal(member: bytes) -> IndexUpdate:
    """The update that leaves nothing of a member in the index."""
    return member, NO_SCORE, (b"",) * GROUPINGS_MAX


def removals_in(update: IndexUpdate) -> IndexUpdate:
    """The part of an update that removes the member's score, or removes it from groups."""
    member, key, groups = update
    if groups:
        groups = tuple(b"" if name == b"" else False for name in groups)
    return member, NO_SCORE if key == NO_SCORE else False, groups
