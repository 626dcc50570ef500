"""Decides how the stored scores of a window can be read under one state of its board.

It mirrors the reads of agent/service/boards/generations.py and the expiry of
agent/boards/due_marks.py. tests/property/test_board_losses.py compares it with both.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from agent.boards.catalog import Board
from agent.boards.windows.retention_marks import RetentionMarks
from agent.boards.windows.routing import CountedSeries
from agent.boards.windows.series import Window
from agent.limits import TIME_MS_MIN
from agent.service.boards.generations import as_exported
from agent.service.boards.losses.inventory import StoredSeries


class Access(IntEnum):
    """How scores can be read. A change that lowers it causes a loss."""

    DELETED = 0  # or due for deletion
    UNREADABLE = 1  # stored, but the board's definition does not describe them
    HIDDEN = 2  # read only by an export
    SERVED = 3


class SeriesAccess(NamedTuple):
    """The access to each window of a series. IDs sort by time, so two of them divide it.

    level: the access to the windows that are newer than both IDs.
    deleted_upto: the newest window that has expired.
    unopened_upto: the newest window that began before the series was added to the board.
    lifetime_ms: how long after its end a window expires; None if it does not.
    """

    level: Access
    deleted_upto: str = ""
    unopened_upto: str = ""
    lifetime_ms: int | None = None

    def of(self, window_id: str) -> Access:
        """The access to one window."""
        if window_id <= self.deleted_upto:
            return Access.DELETED
        if window_id <= self.unopened_upto:
            return Access.UNREADABLE
        return self.level


def counted_as(board: Board | None, series: StoredSeries) -> CountedSeries | None:
    """The series of a board's definition that reads a stored one, if it has any."""
    candidates = () if board is None else board.counted
    return next((each for each in candidates if each.marks == series.marks), None)


def series_access(
    board: Board, series: StoredSeries, marks: RetentionMarks, now_ms: int
) -> SeriesAccess:
    """How the windows of a series can be read, once retention has caught up with `now_ms`."""
    if board.has_deleted(series.generation):
        return SeriesAccess(Access.DELETED)
    collected = marks.collected(series.marks)
    if board.retired or series.generation != board.generation:  # these windows do not expire
        exported = counted_as(as_exported(board, series.generation), series)
        return SeriesAccess(
            Access.HIDDEN if exported and exported.shown else Access.UNREADABLE, collected
        )
    counted = counted_as(board, series)
    if counted is None:
        return SeriesAccess(Access.DELETED)
    level = Access.SERVED if counted.shown else Access.UNREADABLE
    schedule = counted.series
    if schedule.keep_ms is None:
        return SeriesAccess(level)
    expired = _id_of(schedule.latest_closed(now_ms - schedule.keep_ms))
    lifetime_ms = schedule.grace_ms + schedule.keep_ms
    return SeriesAccess(level, max(collected, expired), _newest_unopened(counted), lifetime_ms)


def _newest_unopened(counted: CountedSeries) -> str:
    if counted.opens_ms == TIME_MS_MIN:
        return ""
    schedule = counted.series
    return _id_of(schedule.at(counted.opens_ms - 1) or schedule.latest_ended(counted.opens_ms))


def _id_of(window: Window | None) -> str:
    return "" if window is None else window.id
