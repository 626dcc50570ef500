"""Per-caller and total quotas for a resource.

A caller is a token, or an address if there are no tokens. One caller gets at most half of a
resource.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from agent.errors import Unavailable


@dataclass(slots=True)
class Shares:
    """How much of a resource each caller holds now.

    name: the resource's name in error messages. most: the limit for all callers together.
    """

    name: str
    most: int
    held: int = 0
    _of: dict[str, int] = field(default_factory=dict)

    def take(self, caller: str, amount: int = 1) -> None:
        """Reserve an amount for a caller. Over a limit, raise `busy` and reserve nothing."""
        mine = self._of.get(caller, 0) + amount
        if mine > self.most // 2:
            detail = f"{self.name}: per-client limit of {self.most // 2} reached"
            raise Unavailable("busy", detail, hint="reduce concurrent requests, or retry shortly")
        if self.held + amount > self.most:
            detail = f"{self.name}: agent-wide limit of {self.most} reached"
            raise Unavailable("busy", detail, hint="retry shortly")
        self.held += amount
        self._of[caller] = mine

    def give_back(self, caller: str, amount: int = 1) -> None:
        """Release what `take` reserved."""
        self.held -= amount
        self._of[caller] -= amount
        if not self._of[caller]:
            del self._of[caller]


@dataclass(slots=True)
class Holding:
    """One request's reservation of a resource."""

    shares: Shares
    caller: str
    amount: int = 0

    def grow(self, amount: int) -> None:
        """Increase the reservation to at least `amount`. Raises `busy` like `Shares.take`."""
        if amount > self.amount:
            self.shares.take(self.caller, amount - self.amount)
            self.amount = amount

    def end(self) -> None:
        """Release the reservation."""
        if self.amount:
            self.shares.give_back(self.caller, self.amount)
            self.amount = 0
