"""Lets any process of a reader respond with the metrics of all, because they share one port.

Each process regularly writes its text into its own slot of shared memory. A checksum reveals a
slot that is being written.
"""

from __future__ import annotations

import mmap
import struct
import time
from zlib import crc32

SLOT_BYTES = 2**20
STALE_S = 5.0  # a process that has not written for so long counts as down
READS_MAX = 100
_HEAD = struct.Struct("=dII")  # the time, the text's length and its checksum


class SharedMetrics:
    """Create it before the processes are forked."""

    def __init__(self, processes: int) -> None:
        self._processes = processes
        self._memory = mmap.mmap(-1, processes * SLOT_BYTES)

    def publish(self, process: int, text: bytes) -> None:
        """Replace a process's text."""
        content = _HEAD.pack(time.monotonic(), len(text), crc32(text)) + text
        assert len(content) <= SLOT_BYTES, "the labels are bounded by the routes"
        self._memory[process * SLOT_BYTES : process * SLOT_BYTES + len(content)] = content

    def texts(self) -> dict[int, str | None]:
        """The text of each process; None if it is down."""
        return {process: self._text(process * SLOT_BYTES) for process in range(self._processes)}

    def _text(self, start: int) -> str | None:
        for _ in range(READS_MAX):
            written_s, size, checksum = _HEAD.unpack_from(self._memory, start)
            text = self._memory[start + _HEAD.size : start + _HEAD.size + size]
            if crc32(text) == checksum:
                return text.decode() if size and time.monotonic() - written_s < STALE_S else None
        return None
