"""Closes the gaps that an undone import has left in divisions.

Only its own incarnation fills a division, so a released seat cannot be given again. Instead, each
division that has lost a seat is dissolved, and its other members take new seats in their old order.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from agent.boards.catalog import Board
from agent.boards.groupings import Grouping
from agent.boards.rules.counting import ReadSet
from agent.boards.windows.routing import WindowRouting
from agent.replica.grouping import GroupWriter
from agent.replica.operation import Imported, Operation
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch


class Divided(NamedTuple):
    """A grouping with divisions in one window. `at_ms` is a time in that window."""

    board: str
    space: bytes
    at_ms: int
    grouping: Grouping


class Seat(NamedTuple):
    """A member's seat. Seats sort in the order in which they were given."""

    order: tuple[bytes, int, int]
    member: bytes
    division: bytes


def open_divided(state: State, board: Board, now_ms: int) -> Iterator[Divided]:
    """Each grouping with divisions, in each of the board's windows that still accepts entries."""
    assert board.definition is not None
    groupings = [each for each in board.definition.groups or () if each.size is not None]
    for counted in board.counted if groupings else ():
        series = counted.series
        window = series.upcoming(now_ms - series.grace_ms) if counted.shown else None
        while window is not None and window.start_ms <= now_ms:
            at_ms = min(now_ms, window.end_ms - 1)
            for grouping in groupings:
                divided = Divided(board.name, counted.space_of(window), at_ms, grouping)
                if _is_open(state, divided, now_ms):
                    yield divided
            window = series.after(window)


def _is_open(state: State, divided: Divided, now_ms: int) -> bool:
    board = state.catalog.board(divided.board)
    assert board.definition is not None
    routes = WindowRouting(board.counted, state.marks, state.agent, now_ms).at(divided.at_ms)
    has_grouping = divided.grouping in (board.definition.groups or ())
    return has_grouping and any(route.space == divided.space for route in routes.open)


@dataclass(frozen=True, slots=True)
class Regroup(Operation):
    """Stop filling some divisions, and give new seats to members of them."""

    divided: Divided
    divisions: Sequence[bytes]
    seats: Sequence[Seat]

    from_client = True

    @property
    def cost(self) -> int:
        """The number of divisions and members."""
        return 1 + len(self.divisions) + len(self.seats)

    def reads(self, _batch: WriteBatch, /) -> ReadSet:
        """The members' seats."""
        space, slot = self.divided.space, self.divided.grouping.slot
        return ReadSet({(space, seat.member, slot) for seat in self.seats})

    def apply(self, batch: WriteBatch) -> Imported:
        """Do nothing if the window has closed. `imported` counts the members that have moved."""
        name, space, _, grouping = self.divided
        if not _is_open(batch.state, self.divided, batch.now_ms):
            return Imported()
        writer = GroupWriter(batch.state.catalog.board(name), batch, batch.writer())
        for division in self.divisions:
            writer.close_division(space, grouping, division)
        summary = Imported()
        for _, member, division in self.seats:
            if not batch.erased(member):
                summary.imported += writer.move_seat(space, member, grouping, division)
        batch.write_all(writer.values)
        return summary
