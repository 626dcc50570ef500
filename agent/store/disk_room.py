"""Disk room: estimates when the disk is full, and rejects new keys shortly before.

Keyed writes stop first, so that replication can continue and let waiting keys be deleted. The
database never shrinks, so its free pages count as room.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections import deque
from contextlib import suppress
from typing import NoReturn

from agent.errors import StoreError
from agent.store.committer import Committer
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

RESERVE_BYTES_MAX, RESERVE_PERCENT = 2**30, 10  # new keys need the smaller of these
CHECK_S, SAMPLE_S = 1.0, 10.0
TREND_MIN_S, TREND_MAX_S = 900.0, 3_600.0


class DiskRoom:
    """The room above `agent.disk_free_min_bytes`, and its trend.

    low: why new keys are rejected; empty while there is room for them.
    full_in_s: the estimated time until none is left; None unless it shrinks steadily.
    """

    def __init__(self) -> None:
        self.low = ""
        self.room_bytes: int | None = None
        self.full_in_s: int | None = None
        self._samples: deque[tuple[float, int]] = deque(maxlen=int(TREND_MAX_S / SAMPLE_S))

    def note(self, now_s: float, room_bytes: int) -> None:
        """Record a measurement."""
        self.room_bytes = room_bytes
        if self._samples and now_s < self._samples[-1][0] + SAMPLE_S:
            return
        self._samples.append((now_s, room_bytes))
        span_s, third = now_s - self._samples[0][0], len(self._samples) // 3
        if span_s < TREND_MIN_S or not third:
            return
        # Maxima ignore journals that come and go; the smaller decline ignores a single step.
        rooms = [room for _, room in self._samples][-3 * third :]
        old, middle, new = (max(rooms[at : at + third]) for at in range(0, len(rooms), third))
        decline = min(old - middle, middle - new)
        self.full_in_s = round(room_bytes * span_s / 3 / decline) if decline > 0 else None

    async def watch(self, readers: Readers, committer: Committer, free_min_bytes: int) -> NoReturn:
        """Measure until cancelled, and tell the committer when to reject new keys."""
        folder = readers.store.path.parent
        while True:
            with suppress(OSError, StoreError):  # reported by the disk check and the readers
                reusable = await readers.read(_free_page_bytes)
                disk = await asyncio.to_thread(shutil.disk_usage, folder)
                room = max(0, disk.free + reusable - free_min_bytes)
                self.note(time.monotonic(), room)
                reserve = min(RESERVE_BYTES_MAX, disk.total * RESERVE_PERCENT // 100)
                low = f"less than {free_min_bytes + reserve:,} bytes are free on the data disk"
                committer.disk_low = self.low = low if room < reserve else ""
            await asyncio.sleep(CHECK_S)


def _free_page_bytes(snapshot: SqliteSnapshot) -> int:
    query = "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size"
    return int(snapshot.connection.execute(query).fetchone()[0])
