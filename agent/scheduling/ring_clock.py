"""The ring's clock: this machine's, checked against those of the other agents. Pure.

What it says where clocks differ, and when a time is confirmed: docs/operations/runbook.md. After a
jump all of that is forgotten. A jump is whatever takes the machine's clock and its monotonic clock
more than a minute apart: NTP or an operator sets it, or the machine was suspended. A virtual
machine that was paused shows none; it is behind then, which closes nothing too early.

Agents send each other their uncorrected time, so that corrections cannot feed back into each other.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from statistics import median_high, median_low

from agent.limits import CLOCK_OFF_MS


class RingClock:
    """The time of one agent. `now_ms` may be called from any thread.

    settle_ms: how long the clock must have run without a jump to be confirmed by itself.
    """

    def __init__(
        self, machine_ms: Callable[[], int], monotonic_ms: Callable[[], int], settle_ms: int
    ) -> None:
        self.machine_ms = machine_ms
        self.monotonic_ms = monotonic_ms
        self._settle_ms = settle_ms
        self._offsets: dict[str, int] = {}  # by agent: its clock minus this one
        self._begin()

    def _begin(self) -> None:
        """Forget the peers' clocks, and watch for a jump from now on."""
        self._since_ms = self.monotonic_ms()
        self._apart_ms = self.machine_ms() - self._since_ms
        self._offsets.clear()
        self._correction = (self._apart_ms, 0)

    def _jumped(self, machine_ms: int, apart_ms: int) -> bool:
        return abs(machine_ms - self.monotonic_ms() - apart_ms) > CLOCK_OFF_MS

    def now_ms(self) -> int:
        """The time, in ms since 1970."""
        apart_ms, correction_ms = self._correction
        now_ms = self.machine_ms()
        if correction_ms and not self._jumped(now_ms, apart_ms):
            return now_ms + correction_ms
        return now_ms

    def hear(self, agent: str, its_ms: int, took_ms: int, others: Collection[str]) -> int:
        """Take in another agent's clock; returns how far it is ahead of the machine's.

        Args:
            its_ms: what it showed, half of `took_ms` ago.
            others: the peers. What is known of any other agent is forgotten.
        """
        now_ms = self.machine_ms()
        if self._jumped(now_ms, self._apart_ms):
            self._begin()
        offset_ms = its_ms + took_ms // 2 - now_ms
        known = {**self._offsets, agent: offset_ms}
        self._offsets = {name: ms for name, ms in known.items() if name in others or name == agent}
        middle_ms = _middle([0, *self._offsets.values()])
        far = abs(middle_ms) > CLOCK_OFF_MS
        self._correction = (self._apart_ms, middle_ms if far else 0)
        return offset_ms

    @property
    def off_ms(self) -> int:
        """How far the machine's clock is ahead of the ring's; 0: about right."""
        apart_ms, correction_ms = self._correction
        return 0 if self._jumped(self.machine_ms(), apart_ms) else -correction_ms

    def differs_ms(self, others: Collection[str]) -> int:
        """How far the only peer's clock is ahead of the machine's; 0: not far, or more peers."""
        offset_ms = self._offsets.get(next(iter(others)), 0) if len(others) == 1 else 0
        return offset_ms if abs(offset_ms) > CLOCK_OFF_MS else 0

    def confirmed_ms(self, others: Collection[str]) -> int | None:
        """The time, if it is confirmed, else None.

        Args:
            others: the peers.
        """
        now_ms = self.machine_ms()
        if self._jumped(now_ms, self._apart_ms):
            self._begin()
        offsets = [self._offsets[name] for name in others if name in self._offsets]
        agreeing = sum(abs(offset_ms) <= CLOCK_OFF_MS for offset_ms in offsets)
        if len(others) > 1:
            confirmed = 2 * (agreeing + 1) > len(others) + 1
        else:
            settled = self.monotonic_ms() - self._since_ms >= self._settle_ms
            confirmed = settled and agreeing == len(offsets)
        return now_ms if confirmed else None


def _middle(offsets: list[int]) -> int:
    """The median; of the two in the middle of an even number the one that is nearer to 0."""
    return min(median_low(offsets), median_high(offsets), key=abs)
