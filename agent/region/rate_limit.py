"""Per-member rate limits on the entries that this agent accepts.

Each member has a bucket of `per_member` entries, which refills within `per_s` seconds. The
agent stores only the time at which the bucket is full: the generic cell rate algorithm
(ITU-T I.371). Buckets are in memory, and each agent has its own. Times are whole nanoseconds,
so the comparison needs no allowance for rounding.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from math import ceil

from cachetools import LRUCache

from agent.boards.catalog import Catalog
from agent.boards.definition import Rate
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import EntryError, RateLimited
from agent.limits import BATCH_ERRORS_SHOWN_MAX, STORED_MEMBER_BYTES_MAX

NS_PER_S = 10**9
MEMBERS_MAX = 100_000
"""The number of buckets kept, which use about 20 MB. The least recently used is evicted, so its
member starts again with a full bucket."""


class Rates:
    """The members' token buckets. Only the event loop uses them."""

    def __init__(self, clock: Callable[[], float], members_max: int = MEMBERS_MAX) -> None:
        self._clock = clock
        self._full_at: LRUCache[tuple[str, str], int] = LRUCache(members_max)

    def __len__(self) -> int:
        return len(self._full_at)

    def take(self, catalog: Catalog, by_board: Iterable[BoardEntries]) -> None:
        """Charge all entries to their members' buckets, or charge none and raise RateLimited."""
        now_ns = round(self._clock() * NS_PER_S)
        after: dict[tuple[str, str], int] = {}
        for board_entries, rate in _with_rates(catalog, by_board):
            interval_ns = _interval_ns(rate)
            for key, count in _count_by_member(board_entries).items():
                full_ns = max(self._full_at.get(key, now_ns), now_ns) + count * interval_ns
                excess_s = (full_ns - now_ns - rate.per_member * interval_ns) / NS_PER_S
                if excess_s > 0:
                    raise _rate_limit_error(board_entries, key[1], count, rate, excess_s)
                after[key] = full_ns
        for key, full_ns in after.items():
            self._full_at[key] = full_ns

    def take_some(
        self, catalog: Catalog, by_board: Iterable[BoardEntries]
    ) -> tuple[tuple[BoardEntries, ...], list[EntryError]]:
        """Charge the entries within the limit; returns them, and errors for the others."""
        accepted, errors = list[BoardEntries](), list[EntryError]()
        for board_entries in by_board:
            try:
                self.take(catalog, (board_entries,))
                accepted.append(board_entries)
            except RateLimited:  # charge the entries individually
                entries, indexes = list[Entry](), list[int]()
                for index, entry in zip(board_entries.indexes, board_entries.entries, strict=True):
                    try:
                        self.take(catalog, (BoardEntries(board_entries.board, (entry,), (index,)),))
                        entries.append(entry)
                        indexes.append(index)
                    except RateLimited as error:
                        errors += error.errors
                accepted.append(BoardEntries(board_entries.board, entries, indexes))
        return tuple(accepted), errors

    def give_back(
        self,
        catalog: Catalog,
        by_board: Iterable[BoardEntries],
        indexes: Container[int] | None = None,
    ) -> None:
        """Refund entries that were rejected for another reason: those at `indexes`, or all."""
        now_ns = round(self._clock() * NS_PER_S)
        for board_entries, rate in _with_rates(catalog, by_board):
            for key, count in _count_by_member(board_entries, indexes).items():
                full_ns = self._full_at.get(key, now_ns) - count * _interval_ns(rate)
                if full_ns > now_ns:
                    self._full_at[key] = full_ns
                else:
                    self._full_at.pop(key, None)


def _interval_ns(rate: Rate) -> int:
    return rate.per_s * NS_PER_S // rate.per_member


def _with_rates(
    catalog: Catalog, by_board: Iterable[BoardEntries]
) -> Iterator[tuple[BoardEntries, Rate]]:
    for board_entries in by_board:
        board = catalog.find(board_entries.board)
        if board is not None and board.definition is not None and board.definition.rate is not None:
            yield board_entries, board.definition.rate


def _count_by_member(
    board_entries: BoardEntries, indexes: Container[int] | None = None
) -> Counter[tuple[str, str]]:
    """Count the entries per member. Invalid names are skipped, and rejected elsewhere."""
    return Counter(
        (board_entries.board, entry.member)
        for index, entry in zip(board_entries.indexes, board_entries.entries, strict=True)
        if 0 < len(entry.member) <= STORED_MEMBER_BYTES_MAX
        and (indexes is None or index in indexes)
    )


def _rate_limit_error(
    board_entries: BoardEntries, member: str, count: int, rate: Rate, excess_s: float
) -> RateLimited:
    limit = f"{rate.per_member} entries per {rate.per_s} s"
    name = member.partition("\0")[0]  # on a family, `member` is a pair
    text = f"{name[:80]!r} exceeded the board's rate limit of {limit} on this agent"
    if count > rate.per_member:
        wait_s = rate.per_s
        text += f"; this request alone has {count}"
    else:
        wait_s = max(1, ceil(excess_s))
    error = RateLimited(text, field="member", retry_after_s=wait_s)
    error.hint = "send smaller batches" if count > rate.per_member else "retry later"
    indexed = zip(board_entries.indexes, board_entries.entries, strict=True)
    indexes = [index for index, entry in indexed if entry.member == member]
    error.errors = tuple(
        EntryError(index, error.code, text, error.hint, error.field)
        for index in indexes[:BATCH_ERRORS_SHOWN_MAX]
    )
    return error
