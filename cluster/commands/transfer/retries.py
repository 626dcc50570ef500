"""Retries the idempotent requests of a long transfer."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from cluster.commands.common.terminal import CommandError

DELAYS_S = (0.1, 0.2, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0)
TRANSIENT_CODES = ("busy", "not_counted", "rebuilding", "rank_store_down", "too_stale")
Progress = Callable[[str, int, int], None]


def with_retries(request: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Repeat a request while the agent is unreachable or temporarily unavailable."""
    for delay_s in DELAYS_S:
        try:
            return request()
        except CommandError as error:
            if error.document.get("code") not in (None, *TRANSIENT_CODES):
                raise
        time.sleep(delay_s)
    return request()
