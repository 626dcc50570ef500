"""Finds the window or range that a read names, and rejects one whose result would be wrong.

A window's ranks leave Redis when its `keep` ends. If the window gets final standings, its scores
stay in the database until it is collected, which waits for its certification and its review. So
reads of Redis use `ranked_window`, and reads of the database use `retained_window`.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil
from typing import TypeAlias

from agent.boards.catalog import Board, BoardWindow
from agent.boards.finals.protocol import certifiable
from agent.boards.windows.ranges import buckets_between, range_id
from agent.boards.windows.retention_marks import RetentionMarks
from agent.boards.windows.series import Calendar, Series, Window
from agent.boards.windows.zones import DAY_MS
from agent.entry import rfc3339
from agent.errors import NotFound

WindowLookup: TypeAlias = Callable[[Board, str | None, RetentionMarks, int], BoardWindow]


def retained_window(
    board: Board, text: str | None, marks: RetentionMarks, now_ms: int
) -> BoardWindow:
    """A window by name or ID, by default the first one, or a range.

    Raises:
        NotFound: (`unknown_window`) it does not exist, or lacks some of its scores.
        Malformed: the range is invalid.
    """
    board_window = board.window_or_range(text, now_ms)
    if board_window.is_range:
        _check_retained(board_window, marks, now_ms)
    elif not is_retained(marks, board_window, now_ms):
        raise expired(board_window)
    if board_window.predates_series:
        raise _never_counted(board_window, marks, now_ms)
    return board_window


def ranked_window(
    board: Board, text: str | None, marks: RetentionMarks, now_ms: int
) -> BoardWindow:
    """Like `retained_window`, but also rejects a window whose ranks have expired."""
    board_window = retained_window(board, text, marks, now_ms)
    if ranks_expired(marks, board_window, now_ms):
        raise expired(board_window)
    return board_window


def expired(board_window: BoardWindow) -> NotFound:
    """The error for a window past its `keep`. Readers cannot tell if its scores are retained."""
    expired_ms = board_window.expires_ms or board_window.window.end_ms
    return _unknown(
        board_window,
        f"expired at {rfc3339(expired_ms)}",
        "`keep` in the board definition sets how long ranks are retained after the grace period;"
        " a certified window's final standings outlast them",
    )


def is_retained(marks: RetentionMarks, board_window: BoardWindow, now_ms: int) -> bool:
    """Whether a window's scores can be read from the database. All shards have these marks."""
    if certifiable(board_window) and not board_window.is_combined:
        return not marks.collects(board_window.space)
    return not ranks_expired(marks, board_window, now_ms)


def ranks_expired(marks: RetentionMarks, board_window: BoardWindow, now_ms: int) -> bool:
    """Whether a window's `keep` has ended by this process's clock, or the window was collected."""
    if board_window.expires_ms is not None and board_window.expires_ms <= now_ms:
        return True
    return not board_window.is_combined and marks.collects(board_window.space)


def _check_retained(board_window: BoardWindow, marks: RetentionMarks, now_ms: int) -> None:
    """Reject a range whose oldest bucket is gone. Buckets expire in order."""
    series, first = board_window.counted.series, board_window.buckets[0]
    retained = _first_retained(board_window.board, series, first, marks, now_ms)
    if retained == first:
        return
    keep_days = ceil((now_ms - series.closes_ms(first) + 1) / DAY_MS)
    raise _unknown(
        board_window,
        f"includes {first.id}, which has expired; the first retained {series.name} is"
        f" {retained.id}",
        f"start the range there. Ranges that reach this far back need keep={keep_days}d on the"
        f" window {series.name!r}; raising `keep` restores nothing that was deleted",
    )


def _first_retained(
    board: Board, series: Series, window: Window, marks: RetentionMarks, now_ms: int
) -> Window:
    """A window of a series or, if it is gone, the first later one that is not."""
    oldest_ms = now_ms - series.grace_ms - (series.keep_ms or 0)
    while ranks_expired(marks, board.place(window), now_ms):
        following = series.at(max(window.end_ms, oldest_ms))
        assert following is not None, "a calendar has no gaps"
        window = following
    return window


def _never_counted(board_window: BoardWindow, marks: RetentionMarks, now_ms: int) -> NotFound:
    """The error for a window that began before it was added, with a range that has its scores."""
    board, counted, window = board_window.board, board_window.counted, board_window.window
    candidates = [
        (other.series, buckets)
        for other in board.counted
        if isinstance(other.series, Calendar) and not board.rejects_ranges
        if (buckets := buckets_between(other.series, window.start_ms, window.end_ms))
        if buckets[0].start_ms >= other.opens_ms and _spans(buckets, window)
    ]
    hint = f"only windows that start after {rfc3339(counted.opens_ms)} count entries"
    if candidates:
        series, buckets = min(candidates, key=lambda each: len(each[1]))
        retained = _first_retained(board, series, buckets[0], marks, now_ms)
        if retained == buckets[0]:
            hint = f"its scores are in the range {range_id(retained, buckets[-1])}"
        elif retained in buckets:
            hint = f"its retained {series.name}s are in the range {range_id(retained, buckets[-1])}"
    return _unknown(board_window, f"began before {counted.series.name!r} was added", hint)


def _spans(buckets: tuple[Window, ...], window: Window) -> bool:
    return (buckets[0].start_ms, buckets[-1].end_ms) == (window.start_ms, window.end_ms)


def _unknown(board_window: BoardWindow, problem: str, hint: str) -> NotFound:
    subject = f"{board_window.window.id!r} of board {board_window.board.name!r}"
    return NotFound("unknown_window", f"window: {subject} {problem}", hint=hint)
