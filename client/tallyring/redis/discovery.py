"""Finds a region's shard count and a board's open windows in Redis."""

from __future__ import annotations

import asyncio
import json
from time import monotonic
from typing import Any, NamedTuple

from tallyring.redis.connection import Connection
from tallyring.redis.layout import Topology, error, index_key, watermark_key

CACHE_S = 1.0
PREVIOUS = "previous:"
_SCRIPT = """
return {redis.call('HMGET', KEYS[1], 'ring', 'region', 'code'), redis.call('GET', KEYS[2])}
"""


class BoardIndex(NamedTuple):
    """A board's window index; see docs/reference/redis.md."""

    topology: Topology
    default: str
    open: dict[str, dict[str, int]]
    estimated: bool
    rounded: bool
    previous: dict[str, dict[str, tuple[int, int]]]
    bands: list[dict[str, Any]] | None
    group_bands: dict[str, list[dict[str, Any]]] | None
    leagues: dict[str, dict[str, Any]] | None
    members: str | None
    greedy_tags: bool | None

    def resolve(self, name: str, now_ms: int) -> str:
        """Convert a window name to the current ID. Any other text is assumed to be an ID."""
        if name.startswith(PREVIOUS):
            return self._previous(name.removeprefix(PREVIOUS), now_ms)
        if name not in self.open:
            return name
        for window, end_ms in self.open[name].items():
            if now_ms < end_ms or window == name:
                return window
        hint = "check that the agent is running and that its clock agrees with this one"
        raise error("too_stale", 503, f"Redis lacks the current {name!r} window", hint=hint)

    def _previous(self, name: str, now_ms: int) -> str:
        for window, (from_ms, until_ms) in self.previous.get(name, {}).items():
            if from_ms <= now_ms < until_ms:
                return window
        self.resolve(name, now_ms)  # raises if the index is outdated
        raise error("unknown_window", 404, f"Redis has no previous {name!r} window")


class Discovery:
    """Caches indexes briefly. Encodings are never cached; they are read with the scores."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._cache: dict[str, tuple[float, BoardIndex]] = {}
        self._loading: dict[str, asyncio.Task[BoardIndex]] = {}

    def cached(self, board: str) -> BoardIndex | None:
        """A board's index, if it was loaded recently."""
        expires_s, index = self._cache.get(board, (0.0, None))
        return index if monotonic() < expires_s else None

    async def load(self, board: str) -> BoardIndex:
        """Read a board's index. Concurrent callers share the request."""
        if board not in self._loading:
            self._loading[board] = asyncio.create_task(self._load(board))
        return await asyncio.shield(self._loading[board])

    async def _load(self, board: str) -> BoardIndex:
        self._cache.pop(board, None)
        keys = (watermark_key(0), index_key(0, board))
        try:
            watermark, text = await self._connection.run(_SCRIPT, keys)
        finally:
            del self._loading[board]
        topology = Topology.of(watermark)
        if text is None:
            hint = (
                "a board of a family cannot be read directly from Redis, so use Client for it."
                " If an ordinary board has this name, rebuild this region's ranks"
            )
            raise error("unknown_board", 404, f"Redis has no board {board!r}", hint=hint)
        fields = json.loads(text)
        index = BoardIndex(topology, *(fields.get(name) for name in BoardIndex._fields[1:]))
        self._cache[board] = (monotonic() + CACHE_S, index)
        return index
