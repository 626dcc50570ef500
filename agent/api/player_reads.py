"""Limits the reads that a backend makes on behalf of each player, in this process.

The header is an HTTP concern, so cached pages and the requests that a reader forwards count too.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from urllib.parse import unquote_to_bytes

from cachetools import LRUCache

from agent.api.http.headers import PLAYER_HEADER
from agent.errors import Malformed, RateLimited
from agent.limits import MEMBER_BYTES_MAX

PLAYERS_MAX = 100_000  # a bucket is full again after a second, so forgetting it then is harmless
SECOND_NS = 10**9


class PlayerReads:
    """A token bucket per token and player, stored as the time at which it is full again.

    Attributes:
        per_s: the refill rate, which is also a bucket's size; 0 if there is no limit.
        rejected: the number of reads over the limit.
    """

    def __init__(self, per_s: int, clock_ns: Callable[[], int] = time.monotonic_ns) -> None:
        self.per_s, self.rejected = per_s, 0
        self._clock_ns = clock_ns
        self._full_ns: LRUCache[int, int] = LRUCache(PLAYERS_MAX)

    def take(self, token: str, header: str) -> None:
        """Count a read by the player that a header names, or raise RateLimited or Malformed."""
        player = unquote_to_bytes(header.encode(errors="surrogateescape"))
        if not 0 < len(player) <= MEMBER_BYTES_MAX:
            detail = f"must be 1 to {MEMBER_BYTES_MAX} bytes, got {len(player)}"
            raise Malformed(detail, field=PLAYER_HEADER)
        key, now_ns = hash((token, player)), self._clock_ns()  # long names need no more memory
        full_ns = max(self._full_ns.get(key, now_ns), now_ns) + SECOND_NS // self.per_s
        if full_ns > now_ns + SECOND_NS:
            self.rejected += 1
            detail = f"this player exceeded the limit of {self.per_s} reads per second"
            error = RateLimited(detail, field=PLAYER_HEADER, retry_after_s=1)
            error.hint = "retry later, or raise api.player_reads_per_s"
            raise error
        self._full_ns[key] = full_ns
