"""Builds the entries of requests from a script's figures."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from agent.boards.catalog import Board
from agent.boards.definition import Definition
from agent.boards.rules.counting import BoardEntries, Note
from agent.crdt.cell import Key, Value
from agent.entry import Entry
from agent.replica.entries import Write
from agent.replica.imports import ImportResults
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.events import Figure

NO_NOTE = Note()


@dataclass(frozen=True, slots=True)
class Windows:
    """The open and the closed windows that contain a time: the space of each, by ID."""

    open: Mapping[str, bytes]
    closed: Mapping[str, bytes]


class Batch:
    """The requests of one batch, which all meet the same boards."""

    def __init__(self, agent: SimulatedAgent, now_ms: int) -> None:
        self.agent = agent
        self.now_ms = now_ms

    def board(self, name: str) -> Board | None:
        """A board in use."""
        board = self.agent.state.catalog.find(name)
        return None if board is None or board.definition is None else board

    def definition(self, name: str) -> Definition:
        """The definition of a board in use."""
        board = self.board(name)
        assert board is not None
        assert board.definition is not None
        return board.definition

    def at_ms(self, figure: Figure) -> int:
        """The time at which an entry counts."""
        if figure.at_ms is not None:
            return figure.at_ms
        if figure.ago_ms is None:
            return self.now_ms
        at_ms = self.now_ms - figure.ago_ms
        return at_ms - at_ms % figure.grid_ms

    def windows(self, name: str, at_ms: int, cells: Mapping[Key, Value]) -> Windows:
        """A board's windows at a time, by the clock and the marks among `cells`."""
        board, gone = self.board(name), plain.Gone(cells)
        assert board is not None
        prefixes = {counted.series.name: counted.prefix for counted in board.counted}
        taking: dict[str, bytes] = {}
        closed: dict[str, bytes] = {}
        for frame in plain.frames(self.definition(name), at_ms):
            series = plain.name_of(frame.id)
            space = prefixes[series] + frame.id.encode()
            if frame.start_ms < board.opens.get(series, -(2**62)):
                continue
            mine = plain.closed_by(cells, self.agent.name, space)
            over = frame.closes_ms <= self.now_ms or mine or gone.collected(space)
            (closed if over else taking)[frame.id] = space
        return Windows(taking, closed)

    def operation(self, figures: tuple[Figure, ...]) -> Write | ImportResults:
        """A request, in the form that its boards' rules ask for."""
        by_board: dict[str, BoardEntries] = {}
        for index, figure in enumerate(figures):
            board_entries = by_board.setdefault(figure.board, BoardEntries(figure.board, [], []))
            assert isinstance(board_entries.entries, list)
            assert isinstance(board_entries.indexes, list)
            board_entries.entries.append(self._entry(figure))
            board_entries.entries[-1].groups = dict(figure.groups) or None
            board_entries.entries[-1].skip_closed = figure.skips_closed or None
            board_entries.indexes.append(index)
        if figures[0].imported:
            return ImportResults(by_board[figures[0].board], dry_run=False)
        return Write(tuple(by_board.values()))

    def _entry(self, figure: Figure) -> Entry:
        timed = figure.ago_ms is not None or figure.at_ms is not None
        at_ms = self.at_ms(figure) if timed else None
        known = self.board(figure.board) is not None
        definition = self.definition(figure.board) if known else Definition(rule="sum")
        rule = definition.rule
        number = plain.shown(definition, abs(figure.number) if rule == "best" else figure.number)
        if rule in plain.ADDED:
            return Entry(figure.member, add=number, at=at_ms, key=figure.key)
        if rule in ("distinct", "unique"):
            present = figure.present if rule == "distinct" else None
            return Entry(figure.member, actor=figure.actor, present=present, at=at_ms)
        return Entry(figure.member, score=number, at=at_ms, data=figure.data, key=figure.key)
