"""Decides whether small writes wait for others to merge with. It has no clock and does no I/O.

Waiting helps when writes arrive independently. It only slows a fixed set of clients that each send
their next write after a response. Those are recognized by a *stall*: once all of them wait, the
arrivals stop. Repeated stalls end the waiting, and it is tried again at growing intervals.
"""

from __future__ import annotations

IN_FLIGHT_MIN = 4  # concurrent writes at which waiting begins
STALL_GAPS = 3  # the silence that ends a stalled wait, in mean gaps between its arrivals
STALLS_MAX = 3  # consecutive ones, because about one wait in twenty stalls by chance
BACKOFF_STALLS_MAX = 5  # the longest pause is 2**5 waits, so stalls take 3% of the time


def wait_s_of(shards: int) -> float:
    """The longest wait. With more shards, it takes longer to gather several entries for each."""
    return 0.02 if shards == 1 else 0.03


class Gathering:
    """The recent waits of one process."""

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._stalls = STALLS_MAX
        self._paused_until_s = float("-inf")
        self._arrivals_s: list[float] | None = None  # during a wait

    def begin(self, now_s: float, in_flight: int) -> float:
        """Return how long the first write of a batch waits; `in_flight` includes it."""
        if self._stalls >= STALLS_MAX and (
            in_flight < IN_FLIGHT_MIN or now_s < self._paused_until_s
        ):
            return 0.0
        self._arrivals_s = []
        return self._wait_s

    def arrived(self, now_s: float) -> None:
        """Record a write of the batch, also the first."""
        if self._arrivals_s is not None:
            self._arrivals_s.append(now_s)

    def end(self) -> None:
        """Record that the batch was sent."""
        arrivals_s, self._arrivals_s = self._arrivals_s, None
        if not arrivals_s:
            return
        due_s, span_s = arrivals_s[0] + self._wait_s, arrivals_s[-1] - arrivals_s[0]
        if (self._wait_s - span_s) * (len(arrivals_s) - 1) >= STALL_GAPS * span_s:
            self._stalls = min(self._stalls + 1, BACKOFF_STALLS_MAX)
            self._paused_until_s = due_s + self._wait_s * 2**self._stalls
        else:
            self._stalls = 0
