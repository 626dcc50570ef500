"""Tracks which items need work, so that loops follow changes and deadlines. Pure."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from heapq import heappop, heappush
from itertools import islice, takewhile
from typing import Generic, TypeAlias, TypeVar

Item = TypeVar("Item", bound=str | bytes | tuple[str, str])

Revision: TypeAlias = tuple[int, int]
"""A random epoch and a counter. Revisions of different epochs cannot be compared."""


class Schedule(Generic[Item]):
    """Items with the time at which each is due, by the board's clock."""

    def __init__(self) -> None:
        self._due_ms: dict[Item, int] = {}
        self._heap: list[tuple[int, Item]] = []

    def put(self, item: Item, at_ms: int | None) -> None:
        """Set when an item is due, replacing any previous time. None unschedules it."""
        if at_ms is None:
            self._due_ms.pop(item, None)
        elif self._due_ms.get(item) != at_ms:
            self._due_ms[item] = at_ms
            heappush(self._heap, (at_ms, item))

    def put_if_earlier(self, item: Item, at_ms: int | None) -> None:
        """Make an item due at this time, unless it is due earlier."""
        if at_ms is not None and at_ms < self._due_ms.get(item, at_ms + 1):
            self.put(item, at_ms)

    def due(self, now_ms: int, limit: int = sys.maxsize) -> list[Item]:
        """Remove and return the items that are due, at most `limit`."""
        items: list[Item] = []
        while self._heap and self._heap[0][0] <= now_ms and len(items) < limit:
            at_ms, item = heappop(self._heap)
            if self._due_ms.get(item) == at_ms:
                del self._due_ms[item]
                items.append(item)
        return items


class Agenda(Generic[Item]):
    """The items that one loop has to look at, oldest first. `on_wake` notifies that loop."""

    def __init__(self) -> None:
        self._woken: dict[Item, None] = {}
        self.on_wake: Callable[[], None] = lambda: None

    def __bool__(self) -> bool:
        return bool(self._woken)

    def wake(self, items: Iterable[Item]) -> None:
        """Add items. Those that are already waiting keep their place."""
        if added := dict.fromkeys(items):
            self._woken |= added
            self.on_wake()

    @contextmanager
    def taking(self, limit: int | None = None) -> Iterator[list[Item]]:
        """Remove the next items, and put them back if the work on them fails.

        Read the inputs of the work afterwards: a concurrent change then wakes its item again.
        """
        items = [*islice(self._woken, limit)]
        for item in items:
            del self._woken[item]
        try:
            yield items
        except Exception:
            self.wake(items)
            raise


class Rotation(Generic[Item]):
    """Visits a changing collection a few items at a time. An item may have left it meanwhile."""

    def __init__(self, items: Callable[[], Iterable[Item]]) -> None:
        self._items = items
        self._remaining: list[Item] = []

    def next(self, limit: int) -> list[Item]:
        """The next items of this round, or the first ones of a new round."""
        self._remaining = self._remaining or [*self._items()]
        return [self._remaining.pop() for _ in range(min(limit, len(self._remaining)))]


class ChangeLog(Generic[Item]):
    """The last change of each item in this process, for readers that remember a revision.

    Take a revision before the snapshot that it describes: a concurrent change is then seen twice,
    but never missed.
    """

    def __init__(self) -> None:
        self.revision: Revision = secrets.randbits(63), 0
        self.counters: dict[Item, int] = {}  # in ascending order

    def add(self, items: Iterable[Item]) -> None:
        """Record changes."""
        for item in items:
            self.revision = self.revision[0], self.revision[1] + 1
            self.counters.pop(item, None)
            self.counters[item] = self.revision[1]

    def since(self, revision: Revision | None) -> list[Item] | None:
        """The items that changed after a revision, oldest first; None if any may have."""
        if revision is None or revision[0] != self.revision[0]:
            return None
        newer = takewhile(lambda item: self.counters[item] > revision[1], reversed(self.counters))
        return [*newer][::-1]
