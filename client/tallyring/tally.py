"""In-memory aggregation of events that are too frequent for one request each."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import Decimal
from operator import index

from tallyring._host import process
from tallyring.arguments import to_id
from tallyring.entry import COUNTERS, Entry
from tallyring.errors import OutboxFull, TallyringError, invalid
from tallyring.ids import Id

NAMES_MAX = 10_000  # tallied at a time, as in typescript/src/outbox/delivery.ts
TOTAL_MIN, TOTAL_MAX, DECIMALS_MAX = 1 - 2**53, 2**53 - 1, 6  # of any board


class Tally:
    """Aggregates increments and sends them once per second, one entry per member.

    Methods are thread-safe and do no I/O. Unsent increments are lost if the process is killed.
    Raises OutboxFull beyond 10,000 pending entries, and Malformed for an invalid argument.
    """

    def __init__(self, on_first: Callable[[], None] | None = None) -> None:
        self._on_first = on_first  # called when an empty tally gets an entry
        self._is_closed = False
        self._after_fork()
        process.reset_after_fork(self)

    def _after_fork(self) -> None:
        """Start empty in a child process. The parent sends its own increments."""
        self._lock = process.new_lock()
        self._noted: dict[tuple[str, str, str | None], int | Decimal] = {}

    def __len__(self) -> int:
        """Return the number of pending entries."""
        return len(self._noted)

    def add(self, board: str, member: Id, amount: int | Decimal = 1) -> None:
        """Add to a member's score on a `sum` or `trend` board. Pass fractions as Decimal."""
        if type(amount) is not int:
            amount = _checked(amount, DECIMALS_MAX)
        self._note((board, to_id("member", member), None), amount)

    def count(self, counter: Id, amount: int = 1) -> None:
        """Add to a counter."""
        if type(amount) is not int:
            amount = int(_checked(amount, 0))
        self._note((COUNTERS, to_id("counter", counter), None), amount)

    def like(self, board: str, member: Id, actor: Id) -> None:
        """Record a like on a `distinct` board. Only the latest pending like or unlike is sent."""
        self._note((board, to_id("member", member), to_id("actor", actor)), 1)

    def unlike(self, board: str, member: Id, actor: Id) -> None:
        """Remove a like."""
        self._note((board, to_id("member", member), to_id("actor", actor)), 0)

    def take(self, *, closing: bool = False) -> list[Entry]:
        """Remove and return all pending entries. With `closing`, reject any later ones."""
        with self._lock:
            self._is_closed |= closing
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
        if not isinstance(name[0], str):
            raise invalid("board", "a string", name[0])
        with self._lock:
            if self._is_closed:
                raise TallyringError("this client is closed")
            pending = self._noted.get(name)
            if pending is None and len(self._noted) >= NAMES_MAX:
                raise OutboxFull(f"tally is full: limit {NAMES_MAX} pending entries")
            if pending and name[2] is None:
                amount += pending
            if not TOTAL_MIN <= amount <= TOTAL_MAX:
                raise invalid("amount", f"a pending total within +-{TOTAL_MAX}", amount)
            self._noted[name] = amount
            if pending is not None or len(self._noted) > 1:
                return
        if self._on_first is not None:
            self._on_first()


def _checked(amount: int | Decimal, decimals: int) -> int | Decimal:
    """Reject an amount that would invalidate the sum that it joins."""
    if not isinstance(amount, Decimal):
        with suppress(TypeError):
            return index(amount)
    elif amount.is_finite() and (units := amount.scaleb(decimals)) == units.to_integral_value():
        return amount
    fraction = f" or a Decimal with at most {decimals} decimal places" if decimals else ""
    raise invalid("amount", f"an integer{fraction}", amount)
