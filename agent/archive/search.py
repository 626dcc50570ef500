"""Finds a member's results in the archive, and the periods in which some may be missing."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Literal, NamedTuple, TypeAlias

import msgspec

from agent.archive.coverage import Coverage, read_coverages
from agent.archive.expiry import expired_until_ms, removal_times
from agent.archive.objects import (
    HOUR_MS,
    Result,
    archived_boards,
    hour_folders,
    may_contain,
    read_member,
)
from agent.backups.bucket import Bucket
from agent.entry import rfc3339
from agent.pairs import WILDCARD, is_family
from agent.store.backup_format import Progress, no_progress

DOWNLOADS = 8

Writer: TypeAlias = tuple[str, int]
"""An agent and one of its shards."""


class Gap(NamedTuple):
    """A period in which results of an agent's shard may be missing."""

    agent: str
    shard: int
    from_ms: int
    to_ms: int
    reason: Literal["not_archived", "lost", "not_uploaded"]


@dataclass(frozen=True, slots=True)
class Search:
    """Reads what was accepted from `from_ms` to `to_ms`, inclusive. Methods raise StoreError."""

    buckets: Sequence[Bucket]
    ring: str
    from_ms: int
    to_ms: int

    def results(self, board: str, member: str, progress: Progress = no_progress) -> list[Result]:
        """A member's results, oldest first. Of a keyed entry's retries, only the first is kept.

        `board` may also be a family, or one of its boards.
        """
        hours = [
            (bucket, folder)
            for bucket in self.buckets
            for hour_ms, folder in self._hours(bucket, board)
            if self.from_ms - HOUR_MS < hour_ms <= self.to_ms
        ]
        by_key: dict[str, list[Result]] = {}  # one location may be a copy of another
        with ThreadPoolExecutor(DOWNLOADS) as pool:
            for number, (bucket, folder) in enumerate(hours):
                progress("search", number, len(hours))
                keys = sorted(key for key in bucket.objects(folder) if may_contain(key, member))
                parts = pool.map(partial(read_member, bucket, member=member), keys)
                by_key.update((key, part) for key, part in zip(keys, parts, strict=True) if part)
        first, last = rfc3339(self.from_ms), rfc3339(self.to_ms)
        results = [it for part in by_key.values() for it in part if first <= it.accepted_at <= last]
        results = [it for it in results if is_family(board) or it.board == board]
        results.sort(key=lambda it: (it.accepted_at, it.counted_at is not None))
        return [*_without_retries(results)]

    def has_board(self, board: str) -> bool:
        """Whether the archive has any result of a board or its family, in any period."""
        return any(any(self._hours(bucket, board)) for bucket in self.buckets)

    def _hours(self, bucket: Bucket, board: str) -> Iterator[tuple[int, str]]:
        """The hours of a board, and of each family to which it may have belonged at the time."""
        yield from hour_folders(bucket, self.ring, board)
        for name in () if is_family(board) else archived_boards(bucket, self.ring):
            if is_family(name) and board.startswith(name.removesuffix(WILDCARD)):
                yield from hour_folders(bucket, self.ring, name)

    def expired_until_ms(self) -> int:
        """The time before which results were deleted, under whichever `archive.keep`."""
        return max(expired_until_ms(bucket, self.ring) for bucket in self.buckets)

    def gaps(
        self, writers: Collection[Writer], removed: Collection[Writer], now_ms: int
    ) -> list[Gap]:
        """The gaps within the period. `writers` are in the ring, and `removed` were."""
        coverages = [it for each in self.buckets for it in read_coverages(each, self.ring, now_ms)]
        removed_ms: dict[str, int] = {}
        for bucket in self.buckets:
            removed_ms |= removal_times(bucket, self.ring)

        def end_ms(writer: Writer, until_ms: int = 0) -> int:
            """A removal ends the gap, unless the agent is known to have continued after it."""
            ms = removed_ms.get(writer[0]) if writer in removed else None
            return self.to_ms if ms is None or ms < until_ms else min(ms, self.to_ms)

        unknown = {*writers, *removed} - {(each.agent, each.shard) for each in coverages}
        gaps = {Gap(*writer, self.from_ms, end_ms(writer), "not_archived") for writer in unknown}
        for coverage in coverages:
            writer = coverage.agent, coverage.shard
            gaps.update(self._gaps_of(coverage))
            if writer in writers or not coverage.has_left:
                first_ms = max(self.from_ms, coverage.until_ms)
                gaps.add(Gap(*writer, first_ms, end_ms(writer, coverage.until_ms), "not_uploaded"))
        return sorted(gap for gap in gaps if gap.from_ms <= gap.to_ms)

    def _gaps_of(self, coverage: Coverage) -> Iterator[Gap]:
        gap, first, last = partial(Gap, coverage.agent, coverage.shard), self.from_ms, self.to_ms
        if first < coverage.since_ms:
            yield gap(first, min(last, coverage.since_ms), "not_archived")
        for from_ms, to_ms in coverage.gaps:
            yield gap(max(first, from_ms), min(last, to_ms), "lost")


def _without_retries(results: Iterable[Result]) -> Iterator[Result]:
    """Omit what an agent recognized as a retry, and what another region would have."""
    seen: dict[tuple[str, str], set[object]] = {}
    for result in results:
        if result.key is None:
            yield result
            continue
        identities, identity = seen.setdefault((result.board, result.key), set()), _identity(result)
        if identity not in identities and not (identities and result.counted_at):
            yield result
        identities.add(identity)


def _identity(result: Result) -> tuple[object, ...]:
    """Some rules count a reused key again if the result differs. 5 and 5.0 are equal."""
    amount = result.score if result.add is None else result.add
    numbers = frozenset(amount.items()) if isinstance(amount, dict) else amount
    groups = result.groups if amount is None and result.actor is None else None
    details = msgspec.json.encode((result.data, groups), order="sorted")
    return result.at, numbers, result.actor, result.present is False, details
