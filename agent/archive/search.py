"""Finds a member's results in the archive, and the periods in which some may be missing."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Literal, NamedTuple

import msgspec

from agent.archive.coverage import Coverage, coverage_keys, read_coverage
from agent.archive.objects import HOUR_MS, Result, hour_folders, may_contain, read_member
from agent.backups.bucket import Bucket
from agent.entry import rfc3339
from agent.store.backup_format import Progress, in_silence

DOWNLOADS = 8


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

    def results(self, board: str, member: str, progress: Progress = in_silence) -> list[Result]:
        """A member's results, oldest first. Of a keyed entry's retries, only the first is kept."""
        hours = [
            (bucket, folder)
            for bucket in self.buckets
            for hour_ms, folder in hour_folders(bucket, self.ring, board)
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
        results.sort(key=lambda it: (it.accepted_at, it.counted_at is not None))
        distinct: dict[object, Result] = {}
        for number, result in enumerate(results):
            distinct.setdefault(number if result.key is None else _identity(result), result)
        return [*distinct.values()]

    def gaps(self, writers: Collection[tuple[str, int]]) -> list[Gap]:
        """The gaps within the period. `writers` are the agents and shards that are in the ring."""
        coverages = [
            coverage
            for bucket in self.buckets
            for key in coverage_keys(bucket, self.ring)
            if (coverage := read_coverage(bucket, key))
        ]
        unknown = set(writers) - {(each.agent, each.shard) for each in coverages}
        gaps = {Gap(*writer, self.from_ms, self.to_ms, "not_archived") for writer in unknown}
        for coverage in coverages:
            gaps.update(self._gaps_of(coverage, (coverage.agent, coverage.shard) in writers))
        return sorted(gaps)

    def _gaps_of(self, coverage: Coverage, is_in_ring: bool) -> Iterator[Gap]:
        gap, first, last = partial(Gap, coverage.agent, coverage.shard), self.from_ms, self.to_ms
        if first < coverage.since_ms:
            yield gap(first, min(last, coverage.since_ms), "not_archived")
        for from_ms, to_ms in coverage.gaps:
            if from_ms <= last and first <= to_ms:
                yield gap(max(first, from_ms), min(last, to_ms), "lost")
        if coverage.until_ms <= last and (is_in_ring or not coverage.has_left):
            yield gap(max(first, coverage.until_ms), last, "not_uploaded")


def _identity(result: Result) -> tuple[object, ...]:
    """Some rules count a reused key again if anything else differs. 5 and 5.0 are equal."""
    amount = result.score if result.add is None else result.add
    numbers = frozenset(amount.items()) if isinstance(amount, dict) else amount
    details = msgspec.json.encode((result.data, result.groups), order="sorted")
    return result.key, result.at, numbers, result.actor, result.present is False, details
