"""How corrections and imports combine with entries.

concurrent pair           sum                   best                latest
correction, entry         the entry adds        the correction      the later `at`
import, entry             the entry adds        the better score    the entry
correction, correction    the greater (`at`, key) on every board
correction, its retry     the first acceptance on every board
correction, import        the correction on every board
import, import            the later import on every board
"""

from __future__ import annotations

from agent.boards.rules.base import ExplainedCell, Standing
from agent.boards.rules.counting import Counting
from agent.crdt.adjustment import ADJUSTMENT_SLOT, Action, Adjustment, adjustment_in
from agent.crdt.cell import Row
from agent.crdt.own_counter import (
    total_part,
)
from agent.crdt.total import REMOVED_FLAG, with_adjustment
from agent.crdt.transfer import CREDIT, DEBIT

MERGE_PARTS = {DEBIT: "merged out", CREDIT: "merged in"}


def standing_set_by(adjustment: Adjustment) -> Standing | None:
    """The standing that an adjustment alone gives a member."""
    if adjustment.target is None:
        return None
    return Standing(adjustment.score, adjustment.reached_ms, adjustment.data)


def adjustment_parts(row: Row, *, additive: bool) -> list[ExplainedCell]:
    """Explain an adjustment. On additive boards its amount is the offset."""
    adjustment = adjustment_in(row.value)
    if adjustment is None:
        return []
    kind = "removed" if adjustment.target is None else adjustment.action.name.lower()
    amount = adjustment.offset if additive else adjustment.target
    key = adjustment.key.decode(errors="replace")
    reason, by = adjustment.reason or None, adjustment.by or None
    if adjustment.is_merge:  # it holds the offset of the correction or import that it replaced
        return (
            [ExplainedCell("adjusted", row.inc, amount, None, None, reason, by)] if amount else []
        )
    return [ExplainedCell(kind, row.inc, amount, adjustment.date_ms, key or None, reason, by)]


def restore_removed(counting: Counting, slot: bytes) -> None:
    """Show removed members of a `sum` board again once an entry has counted, even at score 0.

    `slot` is the writer's `+` slot.
    """
    effect = counting.effect
    routed = counting.writer.routed(counting.board, counting.board_entries.entries)
    for place, (_, member, routes) in enumerate(routed):
        note = effect.notes.get(place)
        if not effect.scores[place] or (note is not None and note.counted_ms is not None):
            continue
        for route in routes.open:
            column = (route.space, slot)
            counter = effect.counters[column].get(member) or counting.cells.counters(column)[member]
            if counter[3] < REMOVED_FLAG:
                continue
            owner = (route.space, member)
            old = counting.value((*owner, ADJUSTMENT_SLOT))
            if removal := adjustment_in(old):
                new = removal._replace(action=Action.RETURNED).pack()
                effect.values[*owner, ADJUSTMENT_SLOT] = new
                total = with_adjustment(total_part(counter), old, new, tuple)
                effect.counters[column][member] = total[:] + counter[4:]
