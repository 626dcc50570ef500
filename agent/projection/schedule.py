"""Schedule: when a board's set of windows in Redis next needs an update. Pure.

A window is in Redis from its start (or its first entry, if earlier) until it expires, or only until
it closes if it has no entries. A board is therefore due when its next window begins, or when one of
its current windows must be removed.
"""

from __future__ import annotations

from collections.abc import Iterable

from agent.boards.catalog import Board, BoardWindow
from agent.boards.windows.series import Series, Window

# A window is created this long before it begins, so that no reader finds it missing.
AHEAD_MS = 5_000


def open_windows(series: Series, now_ms: int) -> list[Window]:
    """The windows of a series that have begun and are not closed, oldest first; `all` always is."""
    if series.endless:
        return [window for window in [series.window("all")] if window is not None]
    windows = []
    window = series.upcoming(now_ms - series.grace_ms) or series.at(now_ms)
    while window is not None and window.start_ms <= now_ms:
        if series.closes_ms(window) > now_ms:
            windows.append(window)
        window = series.after(window)
    return windows


def next_update_ms(
    board: Board, windows: Iterable[tuple[BoardWindow, bool]], now_ms: int
) -> int | None:
    """The next time at which one of a board's windows must be added, moved or removed.

    windows: the board's windows in Redis, each with whether it has entries.
    """
    times = []
    for counted in board.counted:
        if not counted.shown or counted.series.endless:
            continue
        window = counted.series.upcoming(now_ms + AHEAD_MS)
        if window is not None and window.start_ms <= now_ms + AHEAD_MS:
            window = counted.series.after(window)
        if window is not None:
            times.append(window.start_ms - AHEAD_MS)
    for sliding in board.slidings:
        newest = sliding.counted.series.at(now_ms)
        if newest is not None:
            times.append(newest.end_ms)
    for board_window, stored in windows:
        if board_window.is_combined:
            continue
        if stored:
            times.append(board_window.expires_ms or 0)
        elif board_window.ends:
            times.append(board_window.closes_ms)
    return min((time for time in times if time > now_ms), default=None)
