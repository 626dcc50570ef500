"""Checks a held window that its board no longer has, as after a reset.

A dry run would need the old definition. The cells remain, however, and show moderators' acts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from agent.boards.bans import Bans, ban_key, ban_of, scopes_over
from agent.boards.rules.base import Slots
from agent.crdt.adjustment import ADJUSTMENT_KINDS
from agent.crdt.discount import DISCOUNT_PREFIX
from agent.crdt.slot import Kind
from agent.crdt.total import NEVER_MS
from agent.finals.removed import has_removed_winner, scope_of
from agent.finals.shard_calls import Moderated
from agent.projection.expected import intact_after
from agent.store.lists.list_file import ListReader, unpaced
from agent.store.reads import Snapshot

PAGE_CELLS = 2_000
_RESCORING_SLOTS = bytes([Kind.RETRACTION]), DISCOUNT_PREFIX


def rescored(
    snapshot: Snapshot, space: bytes, members: Iterable[tuple[bytes, Slots]]
) -> dict[bytes, int | None]:
    """The scores of the members with a retraction or discount; None if no result remains."""
    totals = snapshot.totals_of(
        (space, member)
        for member, cells in members
        if any(slot.startswith(_RESCORING_SLOTS) for slot, _ in cells)
    )
    return {
        key[1]: None if its.reached_ms == NEVER_MS else its.score for key, its in totals.items()
    }


def moderated_after(snapshot: Snapshot, space: bytes, after: bytes) -> Moderated:
    """The moderated members among the next ones of a window in this shard."""
    page, scopes = intact_after(snapshot, space, after, PAGE_CELLS), scopes_over(scope_of(space))
    cells = snapshot.values_of(ban_key(member, scope) for member, _ in page for scope in scopes)
    bans = ((key[1], ban_of("", value)) for key, value in cells.items())
    return Moderated(
        rescored(snapshot, space, page),
        [member for member, ban in bans if not ban.on and not ban.is_expiry],
        [member for member, its in page if any(slot[0] in ADJUSTMENT_KINDS for slot, _ in its)],
        page[-1][0] if page else None,
    )


def may_be_outdated(
    reader: ListReader,
    space: bytes,
    bans: Bans,
    expired: Collection[bytes],
    pages: Sequence[Moderated],
) -> bool:
    """Whether a list misses a retraction, discount or reinstatement, or has a banned winner."""
    scope = scope_of(space)

    def is_banned(member: bytes) -> bool:
        return bans.hides(member, scope) or member in expired

    for page in pages:
        if any(row.score != page.totals[member] for member, row in reader.find_all(page.totals)):
            return True
        if any(not is_banned(each) and not reader.find(each) for each in page.reinstated):
            return True
    return bool(bans or expired) and has_removed_winner(reader, is_banned, unpaced)
