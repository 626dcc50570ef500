"""Keeps a moderated member's rows in held windows disqualified when an erasure deletes the act."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

from agent.boards.bans import space_scope
from agent.boards.finals.rows import FinalRow
from agent.crdt.space import holds_items
from agent.finals.expired_bans import banned_among
from agent.finals.removed import alias_of
from agent.replica.moderation import SetBan
from agent.store.lists.folder import ListFolder
from agent.store.lists.list_file import StoredList
from agent.store.lists.marks import final_in, held_in
from agent.store.reads import Snapshot


def row_disqualifications(
    lists: ListFolder, members: Collection[bytes], snapshot: Snapshot
) -> list[SetBan]:
    """What to commit before deleting these members' bans. Lists lose their names afterwards."""
    return [
        SetBan(alias_of(row), scope, None, "", "erasure")
        for space in held_in(snapshot)
        for scope, member, row in _held_rows(lists, members, space, snapshot)
        if banned_among(snapshot, [member], space, final_in(snapshot, space))
    ]


def rescored_disqualifications(
    lists: ListFolder, member: bytes, totals: Mapping[bytes, int | None], snapshot: Snapshot
) -> list[SetBan]:
    """What to commit before a member's tombstone, which hides its scores from dry runs at once.

    Args:
        totals: by window, its score if it has a correction, retraction or discount there.
    """
    return [
        SetBan(alias_of(row), scope, None, "", "erasure")
        for space, total in totals.items()
        for scope, _, row in _held_rows(lists, [member], space, snapshot)
        if row.score != total
    ]


def _held_rows(
    lists: ListFolder, members: Collection[bytes], space: bytes, snapshot: Snapshot
) -> Iterator[tuple[str, bytes, FinalRow]]:
    final, scope = final_in(snapshot, space), space_scope(space)
    if (current := final.in_force) and scope and final.is_held and not holds_items(space):
        # An unreadable list must not block an erasure.
        with (
            suppress(ValueError),
            lists.open(StoredList(space, current.hash, current.members)) as reader,
        ):
            yield from ((scope, member, row) for member, row in reader.find_all(members))
