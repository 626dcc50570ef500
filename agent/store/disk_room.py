"""Disk room: estimates when the disk is full, and rejects new keys before anything else.

Keyed writes stop while a reserve remains, so that replication can continue and let waiting keys be
deleted. The database never shrinks, so its free pages count as room.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections import deque
from contextlib import suppress
from typing import NoReturn

from agent.boards.windows.series import RECORD_BUCKET_MS
from agent.errors import StoreError
from agent.store.async_store import AsyncStore
from agent.store.committer import Committer
from agent.store.disk_reserve import reserve_bytes
from agent.store.snapshot import SqliteSnapshot

CHECK_S, SAMPLE_S = 1.0, 10.0
# Each third of a trend includes the expiry of a key bucket. A shorter one would mistake the growth
# between two expiries for a filling disk.
TREND_MIN_S, TREND_MAX_S = 3 * RECORD_BUCKET_MS / 1_000, 3_600.0


class _Trend:
    """The recent history of an amount of free space."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque(maxlen=int(TREND_MAX_S / SAMPLE_S))

    def seconds_left(self, now_s: float, left_bytes: int) -> int | None:
        """Record a measurement; returns how long the space lasts, if it shrinks steadily."""
        if not self._samples or now_s >= self._samples[-1][0] + SAMPLE_S:
            self._samples.append((now_s, left_bytes))
        span_s, third = self._samples[-1][0] - self._samples[0][0], len(self._samples) // 3
        if span_s < TREND_MIN_S or not third:
            return None
        # Maxima ignore journals that come and go; the smaller decline ignores a single step.
        sizes = [size for _, size in self._samples][-3 * third :]
        old, middle, new = (max(sizes[at : at + third]) for at in range(0, len(sizes), third))
        decline = min(old - middle, middle - new)
        return round(max(0, left_bytes) * span_s / 3 / decline) if decline > 0 else None


class DiskRoom:
    """The disk space that remains until writes are rejected, and its trend.

    low: why new keys are rejected; empty while there is room for them.
    room_bytes: None before the first measurement.
    full_in_s: the estimated time until no room is left; None unless it shrinks steadily.
    """

    def __init__(self) -> None:
        self.low = ""
        self.room_bytes: int | None = None
        self.full_in_s: int | None = None
        self._free, self._room = _Trend(), _Trend()

    def note(self, now_s: float, free_bytes: int, reusable_bytes: int, reserve_bytes: int) -> None:
        """Record a measurement. `free_bytes` excludes `agent.disk_free_min_bytes`."""
        room_bytes = free_bytes + reusable_bytes - reserve_bytes
        self.room_bytes = max(0, room_bytes) if free_bytes >= 0 else 0
        self.low = ""
        if room_bytes < 0:
            self.low = (
                f"the data disk has less than {reserve_bytes:,} bytes of room"
                " above agent.disk_free_min_bytes"
            )
        # Free pages do not help if other files fill the disk.
        estimates = (
            self._room.seconds_left(now_s, room_bytes),
            self._free.seconds_left(now_s, free_bytes),
        )
        self.full_in_s = min((each for each in estimates if each is not None), default=None)

    async def watch(
        self, async_store: AsyncStore, committer: Committer, free_min_bytes: int, local_shards: int
    ) -> NoReturn:
        """Measure until cancelled, and tell the committer when to reject new keys."""
        folder = async_store.store.path.parent
        while True:
            with suppress(OSError, StoreError):  # reported by the disk check and the readers
                reusable = await async_store.read(_free_page_bytes)
                disk = await asyncio.to_thread(shutil.disk_usage, folder)
                reserve = reserve_bytes(disk.total, local_shards)
                self.note(time.monotonic(), disk.free - free_min_bytes, reusable, reserve)
                committer.disk_low = self.low
            await asyncio.sleep(CHECK_S)


def _free_page_bytes(snapshot: SqliteSnapshot) -> int:
    query = "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size"
    return int(snapshot.connection.execute(query).fetchone()[0])
