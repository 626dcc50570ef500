"""Decides up to which window `keep_finals` deletes a series' final standings.

Invariant: a list is deleted only after its window is collected, so that it cannot be revised, and
after every shard of every agent has applied it to its leagues. Its deadline must have passed by the
heard time (heard_time.py): every clock is then past it, and no earlier definition is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from agent.boards.catalog import Board
from agent.boards.due_marks import DueMark
from agent.boards.finals.protocol import kind_in
from agent.boards.leagues import leagues_of
from agent.boards.windows.retention_marks import RetentionMarks, series_window_of
from agent.boards.windows.routing import CountedSeries
from agent.boards.windows.series import Window
from agent.crdt.slot import Kind
from agent.durations import parse_duration
from agent.replica.state import State
from agent.retention.former_seasons import former_seasons
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot


class Retention(NamedTuple):
    """A series and its `keep_finals`."""

    counted: CountedSeries
    keep_ms: int

    def deletable(self, snapshot: Snapshot, upto: str) -> Iterator[Window]:
        """The certified windows up to an ID that are not deleted, ending before a held one."""
        series, state = self.counted.marks, snapshot.state
        first = self.counted.prefix + (deleted := state.marks.deleted(series)).encode()
        kinds = [kind_in(state.shard, Kind.CERTIFICATE)]
        for space in snapshot.marked(kinds, series, first) if deleted < upto else ():
            place = series_window_of(space)
            if place and place.series == series and place.window > deleted:
                if place.window > upto or final_in(snapshot, space).is_held:
                    return
                yield from filter(None, [self.counted.series.window(place.window)])


def retentions_of(board: Board) -> list[Retention]:
    """The series of a board that have `keep_finals`."""
    return [
        Retention(counted, parse_duration(spec.keep_finals, "keep_finals"))
        for spec in (board.definition.windows if board.definition else ())
        if spec.keep_finals
        for counted in board.counted
        if counted.series.name == spec.name
    ]


def all_retentions(board: Board, marks: RetentionMarks) -> list[Retention]:
    """`retentions_of` a board, and the same for the former series of its seasons."""
    retentions = retentions_of(board)
    return retentions + [
        Retention(former.counted, keep_ms)
        for season, keep_ms in retentions
        for former in former_seasons(season, marks)
        if former.has_same_dates
    ]


def former_spaces(board: Board, marks: RetentionMarks) -> list[bytes]:
    """The last closed window of each former series whose lists `keep_finals` will delete.

    Shard 0 must collect these even if all their scores were in other shards.
    """
    return [
        former.counted.prefix + former.closed.window.encode()
        for season, _ in retentions_of(board)
        for former in former_seasons(season, marks)
        if former.has_same_dates
    ]


def applied_by_all(state: State, series: bytes) -> str:
    """The newest window whose lists this shard of every agent has applied to its leagues."""
    applied = (state.marks.window(Kind.APPLIED, series, name) for name in state.ring.names())
    return min(applied, default="")


def due_deletions(
    snapshot: Snapshot,
    state: State,
    board: Board,
    heard_ms: int,
    applied_elsewhere: Mapping[bytes, str] | None,
) -> Iterator[DueMark]:
    """The marks that shard 0 can set now.

    Args:
        applied_elsewhere: by series, the least `applied_by_all` of the other shards, if any exist.
    """
    for retention in all_retentions(board, state.marks):
        series = retention.counted.marks
        ended = retention.counted.series.latest_ended(heard_ms - retention.keep_ms)
        limits = [ended.id if ended else "", state.marks.collected(series)]
        if any(league.counted.marks == series for league in leagues_of(board)):
            limits.append(applied_by_all(state, series))
            limits += () if applied_elsewhere is None else [applied_elsewhere.get(series, "")]
        if windows := [*retention.deletable(snapshot, min(limits))]:
            yield DueMark(Kind.DELETED, series, windows[-1])


def next_deadlines_ms(state: State, board: Board, heard_ms: int) -> Iterator[int]:
    """For each series with a list that may be waiting for it, the next end of `keep_finals`."""
    for counted, keep_ms in all_retentions(board, state.marks):
        has_lists = state.marks.deleted(counted.marks) < state.marks.collected(counted.marks)
        if has_lists and (window := counted.series.upcoming(heard_ms - keep_ms)):
            yield window.end_ms + keep_ms
