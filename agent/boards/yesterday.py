"""Which copy of a window `compare=yesterday` reads. The projector and the readers both ask here."""

from __future__ import annotations

from agent.boards.catalog import Board, BoardWindow
from agent.boards.windows.series import Window
from agent.boards.windows.spec import WindowSpec, series_of


def today(spec: WindowSpec, now_ms: int) -> Window:
    """The current day, by a window's zone and reset hour."""
    day = series_of(WindowSpec("day", spec.zone, reset_hour=spec.reset_hour)).at(now_ms)
    assert day is not None
    return day


def copy_of(board: Board, spec: WindowSpec, day: Window) -> BoardWindow | None:
    """The window of this name as it was when a day began; None if none was running then."""
    if spec.slides:
        window: Window | None = board.resolve(spec.name, day.start_ms - 1)
    else:
        window = series_of(spec).at(day.start_ms)
    if window is None or window.start_ms == day.start_ms:
        return None
    return board.place(window)._replace(day=day, expires_ms=day.end_ms)
