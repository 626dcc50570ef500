"""In-memory aggregation of events that are too frequent for one request each."""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Decimal
from operator import index
from threading import Lock

from tallyring.entry import COUNTERS, Entry
from tallyring.errors import OutboxFull

NAMES_MAX = 10_000  # tallied at a time, as in typescript/src/delivery.ts


class Tally:
    """Aggregates increments and sends them once per second, one entry per member.

    Methods are thread-safe and do no I/O. Unsent increments are lost if the process is killed.
    Raises OutboxFull beyond 10,000 pending entries.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._noted: dict[tuple[str, str, str | None], int | Decimal] = {}

    def __len__(self) -> int:
        """Return the number of pending entries."""
        return len(self._noted)

    def add(self, board: str, member: str, amount: int | Decimal = 1) -> None:
        """Add to a member's score on a `sum` or `trend` board. Pass fractions as Decimal."""
        self._note((board, member, None), amount)

    def count(self, counter: str, amount: int = 1) -> None:
        """Add to a counter."""
        self._note((COUNTERS, counter, None), amount)

    def like(self, board: str, member: str, actor: str) -> None:
        """Record a like on a `distinct` board. Only the latest pending like or unlike is sent."""
        self._note((board, member, actor), 1)

    def unlike(self, board: str, member: str, actor: str) -> None:
        """Remove a like."""
        self._note((board, member, actor), 0)

    def take(self) -> list[Entry]:
        """Remove and return all pending entries."""
        with self._lock:
            noted, self._noted = self._noted, {}
        return [
            Entry(board, member, add=amount)
            if actor is None
            else Entry(board, member, actor=actor, present=bool(amount))
            for (board, member, actor), amount in noted.items()
            if amount or actor is not None
        ]

    def restore(self, entries: Iterable[Entry]) -> None:
        """Put unsent entries back. Likes and unlikes recorded since `take` win."""
        with self._lock:
            for entry in entries:
                name = (entry.board, entry.member, entry.actor)
                if entry.actor is None:
                    self._noted[name] = self._noted.get(name, 0) + Decimal(str(entry.add or 0))
                else:
                    self._noted.setdefault(name, int(entry.present is True))

    def _note(self, name: tuple[str, str, str | None], amount: int | Decimal) -> None:
        if not isinstance(amount, Decimal):
            amount = index(amount)  # raises here what could not be sent
        elif not amount.is_finite():
            raise ValueError(f"amount: expected a finite number, got {amount}")
        with self._lock:
            if name not in self._noted and len(self._noted) >= NAMES_MAX:
                raise OutboxFull(f"tally is full: limit {NAMES_MAX} pending entries")
            before = self._noted.get(name, 0) if name[2] is None else 0
            self._noted[name] = before + amount
