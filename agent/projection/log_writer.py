"""Writes the log's changes to Redis, so that removals never wait behind additions.

When a full Redis rejects a change, the watermark's LSN stays where it is, but the log is still
followed. Its changes are written without their additions, so bans, erasures, resets and retirements
take effect, and may free memory. At intervals, the log is replayed from the watermark with its
additions. A replay cannot undo a removal, because it writes each member's newest state.
"""

from __future__ import annotations

import time

from redis.exceptions import OutOfMemoryError

from agent.projection.parts import Parts
from agent.ranks.keys import Watermark
from agent.ranks.scripts import Change


class LogWriter:
    """Writes for one `Follower`. Raises the errors of `ConditionalWriter`, but not for memory.

    rejection: the error with which Redis rejected additions; None unless they are being omitted.
    """

    def __init__(self, parts: Parts) -> None:
        self._writer = parts.writer
        self._counts = parts.counts
        self._retry_s = parts.touch_s
        self._rejected_s = 0.0
        self._removed_lsn = 0  # Redis has all removals up to here
        self.rejection: OutOfMemoryError | None = None

    @property
    def lsn(self) -> int:
        """The position after which the log is read next."""
        lsn = self._writer.watermark.lsn
        return lsn if self.rejection is None else max(lsn, self._removed_lsn)

    @property
    def needs_replay(self) -> bool:
        """Whether changes above the watermark were written without their additions."""
        return self._removed_lsn > self._writer.watermark.lsn

    def retry_if_due(self) -> None:
        """Return to the watermark to try the additions again. Call between reads of the log."""
        if time.monotonic() - self._rejected_s >= self._retry_s:
            self.rejection = None

    async def write(
        self, change: Change, moved: Watermark | None = None, *, head: bool = False
    ) -> None:
        """As `ConditionalWriter.write`. Without room, omit the additions and do not use `moved`."""
        if self.rejection is None:
            try:
                await self._writer.write(change, moved, head=head)
            except OutOfMemoryError as error:
                self.rejection, self._rejected_s = error, time.monotonic()
                self._counts.failures += 1
            else:
                return
        self._writer.is_stale = True
        await self._writer.write(change.without_additions())
        if moved is not None:
            self._removed_lsn = max(self._removed_lsn, moved.lsn)
