"""The window index: a JSON string per board and shard, for readers that use Redis directly.

It lets them resolve window names without calendar rules, and tell a window in which this shard
has no entries from one whose keys are missing.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

from agent.boards.catalog import Board
from agent.errors import NotFound
from agent.projection.schedule import AHEAD_MS


def window_index(board: Board, stored: Iterable[str], tenure: str, now_ms: int) -> bytes:
    """Encode a board's index.

    Args:
        stored: IDs of the windows that this shard keeps in Redis.
        tenure: exposes an outdated index after an older agent takes over.
    """
    names = board.window_names()
    open_windows: dict[str, dict[str, int]] = {}
    for name in names:
        for at_ms in (now_ms, now_ms + AHEAD_MS):
            try:
                placed = board.place(board.resolve(name, at_ms))
            except NotFound:
                continue
            if placed.expires_ms is None or now_ms < placed.expires_ms:
                open_windows.setdefault(name, {})[placed.window.id] = placed.window.end_ms
    index = {
        "default": names[0],
        "open": open_windows,
        "stored": sorted(stored),
        "estimated": board.scoring.estimated,
        "rounded": board.scoring.rounded,
        "tenure": tenure,
    }
    return json.dumps(index, separators=(",", ":")).encode()
