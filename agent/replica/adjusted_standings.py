"""Standings that depend on several registers, computed while a batch still has them loaded."""

from __future__ import annotations

from functools import partial

from agent.boards.rules.base import Standing
from agent.boards.rules.best_latest import Register
from agent.boards.rules.counting import ReadSet
from agent.crdt.adjustment import OVERLAY_SLOT
from agent.crdt.cell import Row, Value
from agent.replica.state import Outcome
from agent.replica.write_batch import WriteBatch


def adjusted_standings(batch: WriteBatch, outcome: Outcome) -> dict[Row, Standing | None]:
    """Map each changed member's last row to its standing, on boards with adjusted registers."""
    standings: dict[Row, Standing | None] = {}
    for space in sorted(outcome.spaces):
        board_window = outcome.state.catalog.window_of(space)
        if (
            board_window is None
            or not board_window.board.has_adjusted_registers
            or not board_window.counted.shown
        ):
            continue
        rule = board_window.board.scoring
        if not isinstance(rule, Register):  # the marker outlives a reset to another rule
            continue
        rows = {row[1]: row for row in outcome.rows if row[0] == space and row[2][0] in rule.kinds}
        slots, loaded = (OVERLAY_SLOT, rule.register.to_bytes()), batch.loaded.cells
        keys = ((space, member, slot) for member in rows for slot in slots)
        if missing := {key for key in keys if key not in loaded}:
            batch.loaded.update(batch.load(ReadSet(missing)))
        for member, row in rows.items():
            standings[row] = rule.standing_from(partial(_value, batch, space, member))
    return standings


def _value(batch: WriteBatch, space: bytes, member: bytes, slot: bytes) -> Value | None:
    return batch.value((space, member, slot))
