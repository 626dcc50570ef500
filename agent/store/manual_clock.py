"""Manual clock: the time of entries in tests, advanced only by POST /v1/clock.

The time is saved in the data directory, so that a restart does not move it back.
"""

from __future__ import annotations

import threading
from pathlib import Path

import structlog

from agent.entry import rfc3339
from agent.errors import OutOfRange
from agent.limits import CLOCK_MS_MAX

FILE = "manual-clock"
log = structlog.get_logger()


class ManualClock:
    """A clock that advances only when it is set. Any thread may use it.

    Args:
        file: where `save` saves the time; None disables saving.
    """

    def __init__(self, start_ms: int, file: Path | None = None) -> None:
        self._ms = start_ms
        self._file = file
        self._save_lock = threading.Lock()

    @classmethod
    def open(cls, folder: Path, least_ms: int) -> ManualClock:
        """Open the clock of a data folder, at its last time, but not before `least_ms`."""
        file = folder / FILE
        try:
            saved_ms = int(file.read_text())
        except FileNotFoundError:
            saved_ms = least_ms
        except (OSError, ValueError) as error:
            log.warning("manual_clock_unreadable", path=str(file), error=str(error))
            saved_ms = least_ms
        return cls(max(least_ms, min(saved_ms, CLOCK_MS_MAX)), file)

    def now_ms(self) -> int:
        """The clock's time, in ms since 1970."""
        return self._ms

    def set_ms(self, ms: int) -> None:
        """Move the clock forward to `ms`.

        Raises:
            OutOfRange: `ms` is before the clock's time, or after CLOCK_MS_MAX.
        """
        if ms > CLOCK_MS_MAX:
            raise OutOfRange(
                "out_of_range",
                f"now: {rfc3339(ms)} is after the maximum, {rfc3339(CLOCK_MS_MAX)}",
            )
        if ms < self._ms:
            raise OutOfRange(
                "out_of_range",
                f"now: {rfc3339(ms)} is before {rfc3339(self._ms)}; the clock cannot go back",
            )
        self._ms = ms

    def save(self) -> None:
        """Store the time for the next start. Blocks; may be called from any thread.

        A failure is logged and does not affect the clock.
        """
        if self._file is None:
            return
        temporary = self._file.with_name(f"{FILE}.new")
        try:
            with self._save_lock:
                temporary.write_text(str(self._ms))
                temporary.replace(self._file)
        except OSError as error:
            log.warning("manual_clock_not_stored", path=str(self._file), error=str(error))
