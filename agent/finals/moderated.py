"""Finds moderators' acts in the cells of a held window, and compares them with its list.

This tells a correction from other changes of a score. It also replaces the dry run of a window that
its board no longer has, as after a reset, because a dry run would need the old definition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from agent.boards.bans import ban_key, ban_of, scopes_over
from agent.boards.rules.base import Slots
from agent.crdt.adjustment import ADJUSTMENT_SLOT, OVERLAY_SLOT, Adjustment, adjustment_in
from agent.crdt.discount import DISCOUNT_PREFIX
from agent.crdt.slot import Kind
from agent.crdt.total import NEVER_MS, ranks_at_zero
from agent.finals.removed import has_removed_winner, offers_prizes, scope_of
from agent.finals.shard_calls import Moderated
from agent.projection.expected import intact_after
from agent.store.lists.list_file import ListReader, unpaced
from agent.store.reads import Snapshot

PAGE_CELLS = 2_000
_RESCORING_SLOTS = bytes([Kind.RETRACTION]), DISCOUNT_PREFIX


def rescored(
    snapshot: Snapshot, space: bytes, members: Iterable[tuple[bytes, Slots]]
) -> dict[bytes, int | None]:
    """The scores of the members with a correction, retraction or discount; None for no score."""
    board_window = snapshot.state.catalog.window_of(space)
    scores: dict[bytes, int | None] = {}
    with_totals = []
    for member, cells in members:
        correction = _correction_in(cells)
        if correction and board_window:
            standing = board_window.board.scoring.standing_of(cells)
            scores[member] = standing.score if standing else None
        elif correction and OVERLAY_SLOT in dict(cells):
            scores[member] = correction.target  # without the rule, later entries cannot be read
        elif correction or any(slot.startswith(_RESCORING_SLOTS) for slot, _ in cells):
            with_totals.append((space, member))
    for (_, member), total in snapshot.totals_of(with_totals).items():
        has_score = total.reached_ms != NEVER_MS and (total.score or ranks_at_zero(total))
        scores[member] = total.score if has_score else None
    return scores


def _correction_in(cells: Slots) -> Adjustment | None:
    """A member's set score, removal or rewind. Imports and merges use the same cell."""
    for slot, value in cells:
        adjustment = adjustment_in(value) if slot in (ADJUSTMENT_SLOT, OVERLAY_SLOT) else None
        if adjustment and adjustment.is_correction and not adjustment.is_merge:
            return adjustment
    return None


def moderated_after(snapshot: Snapshot, space: bytes, after: bytes) -> Moderated:
    """The moderated members among the next ones of a window in this shard."""
    page, scopes = intact_after(snapshot, space, after, PAGE_CELLS), scopes_over(scope_of(space))
    cells = snapshot.values_of(ban_key(member, scope) for member, _ in page for scope in scopes)
    bans = ((key[1], ban_of("", value)) for key, value in cells.items())
    return Moderated(
        rescored(snapshot, space, page),
        [member for member, ban in bans if not ban.on and not ban.is_expiry],
        [member for member, its in page if _correction_in(its)],
        page[-1][0] if page else None,
    )


def misses_correction(
    reader: ListReader, pages: Sequence[Moderated], is_hidden: Callable[[bytes], bool]
) -> bool:
    """Whether a list has another score for a corrected member, or only one of them has a score."""
    for page in pages:
        # A shard of 0.10.0 reports no scores of corrected members.
        scores = {member: page.totals[member] for member in page.totals.keys() & page.corrected}
        listed = {member: row.score for member, row in reader.find_all(scores)}
        if any(listed.get(each) != scores[each] and not is_hidden(each) for each in scores):
            return True
    return False


def may_change_prizes(
    reader: ListReader, pages: Sequence[Moderated], is_banned: Callable[[bytes], bool]
) -> bool:
    """Whether a list misses a retraction, discount or reinstatement, or has a banned winner."""
    if not offers_prizes(reader):
        return False
    for page in pages:
        if any(row.score != page.totals[member] for member, row in reader.find_all(page.totals)):
            return True
        if any(not is_banned(each) and not reader.find(each) for each in page.reinstated):
            return True
    return has_removed_winner(reader, is_banned, unpaced)
