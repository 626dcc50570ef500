"""Rewinds a batch of members in one window. agent/boards/rules/rewind.py decides how."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from agent.boards.catalog import Board
from agent.boards.rules.base import ReadSet, Standing
from agent.boards.rules.rewind import Cells, Interval, Plan, plan
from agent.crdt.adjustment import OFFSET_MAX, Adjustment, baseline_of
from agent.crdt.cell import MemberKey, Value
from agent.crdt.total import total_of
from agent.entry import rfc3339
from agent.errors import Conflict, OutOfRange
from agent.limits import SCORE_MAX
from agent.replica.corrections import (
    adjustable_board,
    adjustment_slot,
    author,
    mark_board,
    open_route,
    with_baseline,
)
from agent.replica.operation import Operation, Rewound
from agent.replica.write_batch import WriteBatch


@dataclass(frozen=True, slots=True)
class Rewind(Operation):
    """Remove an interval from some members' scores.

    window: an ID. space: the window's space when the interval's states were read.
    members: each one's cells at the start and at the end of the interval.
    by: the token's name.
    """

    board: str
    window: str
    space: bytes
    interval: Interval
    members: Mapping[bytes, tuple[Cells, Cells]]
    by: str = ""
    dry_run: bool = False

    from_client = True
    alone = True  # a loaded group would lack the counters that entries change in the same batch

    @property
    def cost(self) -> int:
        """The number of members."""
        return len(self.members)

    def reads(self, batch: WriteBatch) -> ReadSet:
        """Every cell of the members, and their totals."""
        owners = {(self.space, member) for member in self.members}
        return ReadSet(totals=owners, groups={(*owner, b"") for owner in owners})

    def apply(self, batch: WriteBatch) -> Rewound:
        """Plan every member, then write, so that a rejection changes nothing."""
        board = adjustable_board(batch.state, self.board)
        if open_route(batch, board, self.window, batch.now_ms).space != self.space:
            raise Conflict(
                "board_conflict",
                f"window {self.window!r} was reset or redefined after the interval began",
                field="space",
                hint="use a backup that was taken after that change",
            )
        rule, counts = board.scoring, Counter[str]()
        from_text, to_text = rfc3339(self.interval.from_ms), rfc3339(self.interval.to_ms)
        reason, by = f"rewind of {from_text} to {to_text}", author(batch.state, self.by)
        changes: list[tuple[bytes, Standing | None, Standing | None]] = []
        updates: list[tuple[MemberKey, Adjustment, Cells, Cells]] = []
        for member, (start, end) in self.members.items():
            if batch.erased(member):
                counts["erased"] += 1
                continue
            rows = batch.rows_of((self.space, member, b""))
            live = {row.slot: row.value for row in rows if row.slot[0] in rule.kinds}
            planned = plan(rule, self.interval, start, end, live)
            if not isinstance(planned, Plan):
                counts[planned] += 1
                continue
            correction = planned.correction._replace(accepted_ms=batch.now_ms, reason=reason, by=by)
            writes = _writes(batch, board, planned._replace(correction=correction), end)
            cells = live | writes
            before, after = rule.standing_of(live.items()), rule.standing_of(cells.items())
            if before != after:
                counts["removed" if after is None else "rewound"] += 1
                changes.append((member, before, after))
            else:
                counts["already_rewound" if planned.is_repeat else "superseded"] += 1
            updates.append(((self.space, member), correction, writes, cells))
        if updates and not self.dry_run:
            mark_board(batch, board, removal=any(each[1].target is None for each in updates))
            for update in updates:
                _write(batch, board, *update)
        return Rewound(counts, changes)


def _writes(batch: WriteBatch, board: Board, planned: Plan, end: Cells) -> dict[bytes, Value]:
    """The cells to write, in order: an entry precedes its correction in the log."""
    correction, entry, is_repeat = planned
    if abs(correction.score) > SCORE_MAX or abs(correction.offset) > OFFSET_MAX:
        raise OutOfRange("out_of_range", "a total is too large to correct", field="members")
    if board.scoring.register is None:
        correction = with_baseline(batch.state, board, correction, baseline_of(end.items()))
    writes = {} if entry is None else {correction.since_slot: entry}
    return writes if is_repeat else writes | {adjustment_slot(board): correction.pack()}


def _write(
    batch: WriteBatch,
    board: Board,
    owner: MemberKey,
    correction: Adjustment,
    writes: Cells,
    cells: Cells,
) -> None:
    for slot, value in writes.items():
        batch.write((*owner, slot), value)
    if board.scoring.register is None:
        batch.totals[owner] = total_of(cells.items())
    else:  # all of the member's cells are loaded, so projection need not look for this one
        batch.loaded.cells.setdefault((*owner, correction.since_slot), None)
