"""The window index: a JSON string per board and shard, for readers that use Redis directly.

It lets them resolve window names without calendar rules, and tell a window in which this shard
has no entries from one whose keys are missing.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

import msgspec

from agent.boards.catalog import Board
from agent.boards.windows.routing import CountedSeries
from agent.boards.windows.series import Window
from agent.errors import NotFound
from agent.limits import TIME_MS_MAX
from agent.projection.schedule import AHEAD_MS


def window_index(
    board: Board, stored: Iterable[str], tenure: str, now_ms: int, has_greedy_tags: bool = False
) -> bytes:
    """Encode a board's index.

    Args:
        stored: IDs of the windows that this shard keeps in Redis.
        tenure: lets a direct reader recognize an index from before a rebuild or takeover.
        has_greedy_tags: see `Keys`.
    """
    names = board.window_names()
    open_windows: dict[str, dict[str, int]] = {}
    previous: dict[str, dict[str, tuple[int, int]]] = {}
    for name in names:
        try:
            board_window = board.place(board.resolve(name, now_ms))
        except NotFound:
            continue
        if board_window.ends and board_window.counted.series.repeats:
            current, previous[name] = _periods(board_window.counted, board_window.window, now_ms)
        elif board_window.predates_series:
            continue
        elif board_window.expires_ms is None or now_ms < board_window.expires_ms:
            ahead = board.resolve(name, now_ms + AHEAD_MS)  # a sliding window may move
            current = {ahead.id: ahead.end_ms}
        else:
            continue
        if current:
            open_windows[name] = current
    index = {
        "default": names[0],
        "open": open_windows,
        "previous": previous,
        "stored": sorted(stored),
        "estimated": board.scoring.estimated,
        "rounded": board.scoring.rounded,
        "tenure": tenure,
    }
    if has_greedy_tags:
        index["greedy_tags"] = True
    if board.has_items:
        index["members"] = "items"
    if board.definition is not None and board.definition.bands:
        index["bands"] = msgspec.to_builtins(board.definition.bands)
    groupings = () if board.definition is None else board.definition.groups or ()
    if group_bands := {each.name: each.bands for each in groupings if each.bands}:
        index["group_bands"] = msgspec.to_builtins(group_bands)
    if (definition := board.definition) is not None and (
        leagues := {each.name: definition.league(each) for each in groupings if each.tiers}
    ):
        index["leagues"] = msgspec.to_builtins(leagues)
    return json.dumps(index, separators=(",", ":")).encode()


def _periods(
    counted: CountedSeries, first: Window, now_ms: int
) -> tuple[dict[str, int], dict[str, tuple[int, int]]]:
    """Return the index's `open` and `previous` entries for a series, by window ID.

    The first holds the time until which the series' name selects each window, and the second the
    time range in which `previous:` does. They cover the windows from `first`, which the name
    selects now, to the next update of the index.
    """
    series = counted.series
    current: dict[str, int] = {}
    previous: dict[str, tuple[int, int]] = {}
    window: Window | None = series.latest_ended(now_ms) or first
    while window is not None and window.start_ms <= max(first.start_ms, now_ms + AHEAD_MS):
        following = series.after(window)
        expires_ms = series.closes_ms(window) + (series.keep_ms or 0)
        if now_ms < expires_ms and window.start_ms >= counted.opens_ms:
            if window.start_ms >= first.start_ms:
                current[window.id] = TIME_MS_MAX if following is None else following.start_ms
            # If it has ended here, it has also ended for a reader whose clock is behind.
            from_ms = window.end_ms if window.end_ms > now_ms else 0
            until_ms = expires_ms if following is None else min(expires_ms, following.end_ms)
            previous[window.id] = from_ms, until_ms
        window = following
    return current, previous
