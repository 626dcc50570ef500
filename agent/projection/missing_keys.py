"""Finds windows that have lost a key in Redis.

Redis may lose one key and keep the watermark: an operator deletes it, or the server evicts it.
Every window must have its meta hash and, if it has members, its sorted set. Wrong members within a
set are found by the scrubber (agent/repair/redis_scrubber.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import compress

from agent.boards.catalog import BoardWindow
from agent.boards.score_encoding import WEIGHTS_SUFFIX
from agent.projection.expected import read_members
from agent.projection.parts import Parts
from agent.projection.window import MaterialisedWindow, WindowId
from agent.projection.windows import MaterialisedWindows
from agent.ranks.group_index import index_keys
from agent.ranks.keys import POPULATED
from agent.store.snapshot import SqliteSnapshot

WINDOWS_PER_CHECK = 32  # one round trip of about a millisecond
CELLS_MAX = 100  # cells read per window to see whether it has members


class MissingKeys:
    """Checks all windows round-robin, for the lifetime of one `Follower`."""

    def __init__(self, parts: Parts, windows: MaterialisedWindows) -> None:
        self._writer = parts.writer
        self._windows = windows
        self._unchecked: list[WindowId] = []

    async def lost(self) -> list[MaterialisedWindow]:
        """Check the next complete windows, and return those that lost a key."""
        windows = [window for window in self._next() if window.filling is None]
        if not windows:
            return []
        keys = [key for window in windows for key in (window.key, window.meta)]
        existing = await self._writer.client.existing(keys)
        metas_without_set = [
            meta for meta, has_set in zip(keys[1::2], existing[::2], strict=True) if not has_set
        ]
        metas = dict(
            zip(metas_without_set, await self._writer.client.hashes(metas_without_set), strict=True)
        )
        lost: list[MaterialisedWindow] = []
        unindexed = await self._lost_indexes(windows)
        for window, has_set, has_meta in zip(windows, existing[::2], existing[1::2], strict=True):
            vanished = not has_set and metas[window.meta].get(POPULATED.encode()) == b"1"
            if not has_meta or vanished or window.id in unindexed:
                lost.append(window)
            elif not has_set and window.board_window.computed and window.members != 0:
                self._windows.mark_outdated(window)
        return lost

    async def _lost_indexes(self, windows: list[MaterialisedWindow]) -> set[WindowId]:
        """The windows that lack their weights or a group index key, but have a related key."""
        implied = {w: index_keys(w.key) for w in windows if w.board_window.definition.groups} | {
            w: (w.key + WEIGHTS_SUFFIX,) for w in windows if w.board_window.encoding.is_fractional
        }
        keys = [key for window, others in implied.items() for key in (window.key, *others)]
        existing = {*compress(keys, await self._writer.client.existing(keys) if keys else [])}
        return {
            window.id
            for window, others in implied.items()
            if existing & {window.key, *others} and not existing.issuperset(others)
        }

    def _next(self) -> list[MaterialisedWindow]:
        """The next windows in round-robin order."""
        if not self._unchecked:
            self._unchecked = self._windows.ids()
        names = self._unchecked[-WINDOWS_PER_CHECK:]
        del self._unchecked[-WINDOWS_PER_CHECK:]
        return [window for name in names if (window := self._windows.find(name)) is not None]


def populated_windows(
    snapshot: SqliteSnapshot, windows: Mapping[WindowId, BoardWindow]
) -> tuple[int, list[WindowId]]:
    """Return the newest LSN, and the windows that have a member among their first cells."""
    populated = [
        id_
        for id_, board_window in windows.items()
        if read_members(snapshot, board_window, b"", CELLS_MAX).scores_and_members
    ]
    return snapshot.newest_lsn, populated
