"""Finds the boards whose windows may need work after a commit, and wakes the loops for them.

A board changes with its definition, with its lasting marks, when one of its spaces gains its first
cell or loses a cell, and when the version vector covers one of its close marks. Further entries in
an open window are no change. A start, a repair and a change of the ring change all boards.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from heapq import heappop, heappush

from agent.boards.catalog import Catalog
from agent.boards.finals.protocol import PASSING_KINDS
from agent.crdt.slot import Kind
from agent.crdt.space import BOARDS_SPACE, DEFINED_NAME, MARKS_SPACE, board_name
from agent.replica.state import State
from agent.scheduling.agenda import Agenda, ChangeLog
from agent.store.committer import Commit


class ChangedBoards:
    """Call `committed` after each commit. `log` has every board, including retired ones."""

    def __init__(self, state: State) -> None:
        self.log = ChangeLog[str]()
        self._agendas: list[Agenda[str]] = []
        self._written: set[bytes] = set()  # the spaces that are known to have cells
        self._state = state
        # By incarnation, a heap of (seq, series) of the close marks that the vector does not cover.
        self._uncovered = defaultdict[int, list[tuple[int, bytes]]](list)
        self._change_all(state)

    def agenda(self) -> Agenda[str]:
        """A new agenda that has all boards, and receives every later change."""
        self._agendas.append(agenda := Agenda[str]())
        agenda.wake(self.log.counters)
        return agenda

    def add(self, boards: Iterable[str]) -> None:
        """Record changes, such as those that no commit shows."""
        if names := sorted(filter(DEFINED_NAME.fullmatch, {*boards})):
            self.log.add(names)
            for agenda in self._agendas:
                agenda.wake(names)

    def committed(self, commit: Commit) -> None:
        """Record the changes of a commit."""
        state, before, self._state = commit.state, self._state, commit.state
        if commit.repaired or state.ring is not before.ring or state.caught_up != before.caught_up:
            self._change_all(state)
        spaces = {*commit.emptied}
        for outcome in commit.outcomes:
            spaces |= outcome.spaces - self._written
            self._written |= outcome.spaces
            if MARKS_SPACE in outcome.spaces or BOARDS_SPACE in outcome.spaces:
                rows = (row for row in outcome.rows if row.space == MARKS_SPACE)
                marked = {row.member for row in rows if row.slot[0] not in PASSING_KINDS}
                self._note_uncovered(marked)
                spaces |= marked
                defined = (row.member for row in outcome.rows if row.space == BOARDS_SPACE)
                self.add(name.decode(errors="replace") for name in defined)
        self._written -= commit.emptied
        for inc, marks in self._uncovered.items():
            while marks and marks[0][0] <= state.vv.get(inc, 0):
                spaces.add(heappop(marks)[1])
        if spaces:
            self.add(map(board_name, spaces))

    def _change_all(self, state: State) -> None:
        self._uncovered.clear()
        self._written.clear()
        self._note_uncovered(series := state.marks.series())
        self.add([*state.catalog.changes_since(Catalog()), *map(board_name, series)])

    def _note_uncovered(self, all_series: Iterable[bytes]) -> None:
        for series in all_series:
            for mark in self._state.marks.of(Kind.CLOSE, series).values():
                if mark.seq > self._state.vv.get(mark.inc, 0):
                    heappush(self._uncovered[mark.inc], (mark.seq, series))
