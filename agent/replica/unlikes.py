"""Applies a moderator's unlikes, each to one window only."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from agent.boards.catalog import Board
from agent.boards.rules.base import count_each
from agent.boards.rules.counting import BoardEntries, ReadSet
from agent.entry import Entry
from agent.replica.entries import write_effect
from agent.replica.operation import Operation
from agent.replica.write_batch import WriteBatch


@dataclass(frozen=True, slots=True)
class Unlike(Operation):
    """Withdraw likes, given as (member, actor) by the space that gets the unlike."""

    likes: Mapping[bytes, Sequence[tuple[str, str]]]

    from_client = True

    @property
    def cost(self) -> int:
        """The number of likes."""
        return sum(map(len, self.likes.values()))

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The flags and their members' totals."""
        reads = ReadSet()
        for board, unlikes in self._entries(batch):
            reads.add(board.scoring.reads(board, unlikes.entries, batch.writer()))
        return reads

    def apply(self, batch: WriteBatch) -> bool:
        """Apply all unlikes, or return False and apply none because a window has closed."""
        effects = [
            count_each(board.scoring, board, unlikes, batch, batch.writer(), batch.state.hlc)
            for board, unlikes in self._entries(batch)
        ]
        for _, error in (each for effect in effects for each in effect.refused):
            if error.code == "window_closed":
                return False
            if error.code != "member_erased":
                raise error
        for effect in effects:
            write_effect(batch, effect)
        return True

    def _entries(self, batch: WriteBatch) -> Iterator[tuple[Board, BoardEntries]]:
        """For each window that still exists, its board without other series, and the unlikes."""
        for space, likes in self.likes.items():
            if place := batch.state.catalog.window_of(space):
                within_ms = min(max(batch.now_ms, place.window.start_ms), place.window.end_ms - 1)
                at = within_ms if place.ends else None
                entries = [Entry(name, actor=actor, present=False, at=at) for name, actor in likes]
                board = replace(place.board, counted=(place.counted,))
                yield board, BoardEntries(board.name, entries, range(len(entries)))
