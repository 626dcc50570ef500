"""The metrics and problems of the reader processes on one port, in shared memory.

A connection reaches any one of those processes, so they cannot be queried individually. Each
regularly writes its own slot instead, which the others and the machine's agents read.
"""

from __future__ import annotations

import asyncio
import mmap
import struct
import time
from zlib import crc32

SLOT_BYTES = 2**20
STALE_S = 5.0  # a process that has not written for so long counts as down
READS_MAX = 100
_HEAD = struct.Struct("=dII")  # the time, the text's length and its checksum


class SharedTexts:
    """One text per process. A checksum reveals a slot that is being written."""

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
                is_current = written_s and time.monotonic() - written_s < STALE_S
                return text.decode() if is_current else None
        return None


class ReaderReports:
    """Create it before the processes are forked.

    problems: why a process cannot serve clients properly; empty if it can.
    are_expected: the readers have had time to reach this agent, so a problem needs an operator.
    """

    def __init__(self, port: int, processes: int) -> None:
        self.port, self.processes = port, processes
        self.metrics, self.problems = SharedTexts(processes), SharedTexts(processes)
        self.are_expected = False

    async def expect_after(self, joined: asyncio.Event) -> None:
        """Set `are_expected` shortly after this agent has the ring's data."""
        await joined.wait()
        await asyncio.sleep(STALE_S)
        self.are_expected = True

    def failing(self) -> list[str]:
        """The problem of each process that has one."""
        down = "not running or not responding; see process_died in the log, or restart the agent"
        return [text or down for text in self.problems.texts().values() if text != ""]
