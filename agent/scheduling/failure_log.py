"""Logs the failures of work that is retried, without repeating them or warning of a restart."""

from __future__ import annotations

import time

import structlog

from agent.errors import ExchangeRefused, Indefinite, Unavailable, words_of

logger = structlog.get_logger()

RESTART_S = 30.0  # after this long, a peer also counts as down
RESTART_REASONS = frozenset({"unreachable", "refused", "busy", "challenge", "stale_boot"})


class FailureLog:
    """Logs each new error as a warning.

    An error that the restart of another process could explain is logged as info at first, and
    again as a warning if the work is still failing after RESTART_S.
    """

    def __init__(self, event: str) -> None:
        self._event = event
        self._since_s: float | None = None
        self._logged: tuple[str, bool] | None = None

    @property
    def is_failing(self) -> bool:
        """Whether the last attempt failed."""
        return self._since_s is not None

    def failed(self, error: Exception, **fields: object) -> None:
        """Record a failed attempt."""
        now_s = time.monotonic()
        if self._since_s is None:
            self._since_s = now_s
        is_warning = not _may_be_restart(error) or now_s - self._since_s >= RESTART_S
        text = words_of(error)
        if (text, is_warning) != self._logged:
            self._logged = text, is_warning
            log = logger.warning if is_warning else logger.info
            log(self._event, **fields, error=text)

    def succeeded(self) -> None:
        """Record a successful attempt."""
        self._since_s = self._logged = None


def _may_be_restart(error: Exception) -> bool:
    """Whether a peer or shard that is stopping or starting causes such errors."""
    if isinstance(error, ExchangeRefused):
        return error.reason in RESTART_REASONS
    return isinstance(error, Unavailable | Indefinite)
