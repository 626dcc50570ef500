"""The leagues of a board: their windows, their cells, and the seat that a member is due."""

from __future__ import annotations

from typing import NamedTuple

from agent.boards.catalog import Board
from agent.boards.groupings import Grouping, find_grouping
from agent.boards.windows.routing import CountedSeries
from agent.boards.windows.series import Window
from agent.crdt import hybrid_clock, tier
from agent.crdt.cell import Key, Value
from agent.crdt.group import group_in, is_provisional, is_undivided, tier_of_division
from agent.errors import Malformed


class BoardLeague(NamedTuple):
    """A grouping with tiers. `space` holds the tiers, and `counted` is its series."""

    board: Board
    grouping: Grouping
    counted: CountedSeries
    space: bytes
    names: tuple[str, ...]
    tier_slot: bytes

    @property
    def prefix(self) -> bytes:
        """What the spaces of its windows begin with."""
        return self.counted.marks + b":"

    def tier_key(self, member: bytes) -> Key:
        """The cell of a member's tier."""
        return self.space, member, self.tier_slot

    def seating_key(self, inc: int) -> Key:
        """The cell that `can_seat` needs."""
        return tier.seating_key(self.space, self.grouping.name, inc)

    def tier_in(self, cell: Value | None) -> str:
        """A member's tier; the first if it has none, or one that was removed."""
        return name if cell and (name := tier.name_in(cell)) in self.names else self.names[0]

    def can_seat(self, window: Window, seating: Value | None) -> bool:
        """Whether the tiers for a window are known. They are in the one that a board began in."""
        if seating is not None and window.start_ms <= seating[0]:
            return True
        defined_ms = hybrid_clock.ms_of(max(value[1] for value in self.board.cells.values()))
        return self.board.version == 1 and window.start_ms <= defined_ms < window.end_ms

    def due_tier(
        self, window: Window, cell: Value | None, seat: Value | None, *, is_certified: bool = False
    ) -> str | None:
        """The tier in which a member needs a new seat; None if its seat is right, or must stay."""
        if seat is None or not group_in(seat):
            return self.tier_in(cell)
        if is_certified and not is_provisional(seat):
            return None
        division = seat[2].decode(errors="replace")
        due = seated = tier_of_division(division)
        if cell is None:  # seated before the grouping had tiers, or its cell is on its way
            due = seated if seated in self.names else self.names[0]
        elif cell[0] <= window.start_ms:  # otherwise it was decided later
            due = self.tier_in(cell)
        has_its_form = is_undivided(division) == (self.grouping.size_of(due) is None)
        return None if due == seated and (has_its_form or due not in self.names) else due


def leagues_of(board: Board) -> list[BoardLeague]:
    """The leagues of a board; none if it is not in use."""
    definition = board.definition
    if definition is None or not definition.groups:
        return []
    return [
        BoardLeague(
            board,
            grouping,
            next(c for c in board.counted if c.series.name == definition.league_window(grouping)),
            tier.tiers_space(board.name, board.generation),
            tuple(each.name for each in grouping.tiers),
            tier.tier_slot(grouping.name),
        )
        for grouping in definition.groups
        if grouping.tiers
    ]


def find_league(board: Board, name: str) -> BoardLeague:
    """A league of a board in use, or Malformed for the field `grouping`."""
    assert board.definition is not None
    grouping = find_grouping(board.definition.groups, name, "grouping")
    for league in leagues_of(board):
        if league.grouping is grouping:
            return league
    raise Malformed(f"{name!r} has no tiers", field="grouping", hint="add `tiers` to the grouping")
