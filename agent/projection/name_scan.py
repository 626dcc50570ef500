"""Reads a window's standings in name order, which writes never change."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.crdt.total import NEVER_MS
from agent.projection.combined import CombinedScan
from agent.projection.computed_windows import trend_members
from agent.projection.expected import intact_after
from agent.store.snapshot import SqliteSnapshot

STEP_CELLS = 500


class Scanned(NamedTuple):
    """A member, its standing if it has one, and the sort key of that standing.

    tie: orders equal composites by their exact times.
    """

    member: bytes
    standing: Standing | None
    composite: int = 0
    tie: int = 0


def scan_by_name(
    snapshot: SqliteSnapshot, board_window: BoardWindow, after: bytes, now_ms: int
) -> Iterator[list[Scanned]]:
    """Yield the members above a name, in non-empty steps of about STEP_CELLS cells."""
    rule, space = board_window.board.scoring, board_window.space
    if rule.sketched:
        pairs = trend_members(snapshot, board_window, now_ms).scores_and_members
        rows = [
            Scanned(
                member, Standing(board_window.encoding.score_of(composite), NEVER_MS), composite
            )
            for member, composite in sorted(zip(pairs[1::2], map(int, pairs[::2]), strict=True))
            if member > after
        ]
        yield from [rows] if rows else ()
        return
    combined_scan = CombinedScan(board_window, STEP_CELLS)
    standings: Sequence[tuple[bytes, Standing | None]]
    while True:
        if board_window.is_combined:
            standings = combined_scan.standings(snapshot, after)
        elif rule.many_cells:
            totals = snapshot.totals_after(space, after, STEP_CELLS)
            standings = [(member, rule.standing(total)) for member, total in totals]
        else:
            cells = intact_after(snapshot, space, after, STEP_CELLS)
            standings = [(member, rule.standing_of(slots)) for member, slots in cells]
        if not standings:
            return
        yield [_scanned(board_window, *each) for each in standings]
        after = standings[-1][0]


def _scanned(board_window: BoardWindow, member: bytes, standing: Standing | None) -> Scanned:
    if standing is None:
        return Scanned(member, None)
    composite = board_window.encoding.composite(standing.score, standing.reached_ms)
    tie = board_window.encoding.exact().composite(0, standing.reached_ms)
    if board_window.is_combined:  # match the time in rank reads, which have only the sort key
        standing = Standing(
            standing.score, board_window.encoding.reached_ms_of(composite) or NEVER_MS
        )
    return Scanned(member, standing, composite, tie)
