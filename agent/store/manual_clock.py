"""Manual clock: the time of entries in tests, moved only by POST /v1/clock.

A file beside the database keeps what it shows, so that it does not go back with a restart.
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
    """A clock that stands still until it is set; for any thread.

    Args:
        file: where `keep` writes what it shows; nowhere without it.
    """

    def __init__(self, start_ms: int, file: Path | None = None) -> None:
        self._ms = start_ms
        self._file = file
        self._keeping = threading.Lock()

    @classmethod
    def open(cls, folder: Path, least_ms: int) -> ManualClock:
        """Open the clock of a data folder, at its last time, but not before `least_ms`."""
        file = folder / FILE
        try:
            kept_ms = int(file.read_text())
        except FileNotFoundError:
            kept_ms = least_ms
        except (OSError, ValueError) as error:
            log.warning("manual_clock_unreadable", path=str(file), error=str(error))
            kept_ms = least_ms
        return cls(max(least_ms, min(kept_ms, CLOCK_MS_MAX)), file)

    def now_ms(self) -> int:
        """The time it shows, in ms since 1970."""
        return self._ms

    def set_ms(self, ms: int) -> None:
        """Move the clock forward to `ms`.

        Raises:
            OutOfRange: `ms` is before the time it shows, or after the last one of any agent.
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

    def keep(self) -> None:
        """Store the time for the next start. Blocks; may be called from any thread.

        Where that fails, the log says so, and the clock goes on.
        """
        if self._file is None:
            return
        batch = self._file.with_name(f"{FILE}.new")
        try:
            with self._keeping:
                batch.write_text(str(self._ms))
                batch.replace(self._file)
        except OSError as error:
            log.warning("manual_clock_not_stored", path=str(self._file), error=str(error))
