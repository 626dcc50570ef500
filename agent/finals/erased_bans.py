"""Keeps a banned member's rows in held windows disqualified when an erasure deletes the ban."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from agent.boards.bans import space_scope
from agent.crdt.slot import Kind
from agent.crdt.space import holds_items
from agent.finals.removed import alias_of
from agent.replica.moderation import SetBan
from agent.store.lists.folder import ListFolder
from agent.store.lists.list_file import Held
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot


def row_disqualifications(
    lists: ListFolder, members: Collection[bytes], snapshot: Snapshot
) -> list[SetBan]:
    """What to commit before deleting these members' bans. Lists lose their names afterwards."""
    bans, operations = snapshot.state.bans, list[SetBan]()
    for space in () if snapshot.state.shard else snapshot.marked([Kind.DIGEST]):
        final, scope = final_in(snapshot, space), space_scope(space)
        current = final.in_force
        if current is None or scope is None or not final.is_held or holds_items(space):
            continue
        # An unreadable list must not block an erasure. The other agents write the same bans.
        with suppress(ValueError), lists.open(Held(space, current.hash, current.members)) as reader:
            operations += [
                SetBan(alias_of(row), scope, bans.hidden_until(member, scope), "", "erasure")
                for member, row in reader.find_all(members)
                if bans.hides(member, scope)
            ]
    return operations
