"""Notices that the kernel killed the embedded server for lack of memory, and delays its rebuilds.

If the ranks do not fit, each rebuild would end with another kill. The server may belong to another
process, so its exit status is unknown here. The evidence is that it is empty just after the kernel
has killed something.
"""

from __future__ import annotations

import math
import time

import structlog

from agent.host.machine_memory import oom_kills

logger = structlog.get_logger()

CAUSE_S = 10.0  # a kill explains an empty server for this long after it was noticed
WAIT_MIN_S, WAIT_MAX_S = 10.0, 600.0  # before a rebuild; the first kill causes no wait
FORGET_S = 3_600.0


class OomKills:
    """The recent kills of the embedded server."""

    def __init__(self) -> None:
        self._kernel_count = oom_kills()
        self._noticed_s = self._killed_s = self._retry_s = -math.inf
        self._count = 0
        self._is_rebuild_delayed = False

    @property
    def count(self) -> int:
        """The number of kills since the last hour without one."""
        return self._count if time.monotonic() - self._killed_s < FORGET_S else 0

    def poll(self) -> None:
        """Read the kernel's counter. Call regularly, and before `delays_rebuild`."""
        kernel_count = oom_kills()
        if kernel_count > self._kernel_count and not self._is_rebuild_delayed:
            self._noticed_s = time.monotonic()
        self._kernel_count = kernel_count

    def delays_rebuild(self) -> bool:
        """Record that the server is empty; returns whether its rebuild must wait."""
        now_s = time.monotonic()
        if now_s - self._noticed_s < CAUSE_S:
            earlier = self.count
            wait_s = min(WAIT_MAX_S, WAIT_MIN_S * 2 ** min(earlier - 1, 30)) if earlier else 0.0
            self._count, self._killed_s, self._retry_s = earlier + 1, now_s, now_s + wait_s
            self._noticed_s = -math.inf
            logger.error("embedded_valkey_out_of_memory", kills=self._count, rebuild_in_s=wait_s)
        self._is_rebuild_delayed = now_s < self._retry_s
        return self._is_rebuild_delayed
