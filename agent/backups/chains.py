"""Finds the points to which continuous backups can restore. catalog.py names their objects.

A chain is one full copy of a shard, and the numbered pieces with every commit since just before
that copy began. The pieces from after the copy was stored are points. Until a new chain has one,
the previous chain receives the same pieces. A region's point takes one point of each shard.

A time is looked up by the agents' clocks. Version vectors decide which backup is the newest.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache, cached_property, lru_cache, partial, reduce
from operator import attrgetter
from typing import NamedTuple, TypeVar

from agent.backups.bucket import Bucket
from agent.backups.catalog import (
    Chain,
    Scheduled,
    ShardBackup,
    finished_parts,
    lineage_of,
    list_chains,
    list_pieces,
    read_manifest,
)
from agent.errors import AccessDenied, StoreError
from agent.limits import TIME_MS_MAX

READERS = 16  # concurrent requests
CACHED_CHAINS = 128

ItemT = TypeVar("ItemT")


class Range(NamedTuple):
    """A period in which every upload of a region can be restored."""

    region: str
    shards: int
    from_ms: int
    to_ms: int


class Chains:
    """The chains of the regions that have a full copy among `keys`. Methods raise StoreError.

    Attributes:
        pieces: returns those of a chain, in their order.
        lineage: `lineage_of`, cached.
    """

    def __init__(self, bucket: Bucket, keys: Collection[str]) -> None:
        self._bucket, self._copies = bucket, finished_parts(keys)
        self.pieces = lru_cache(CACHED_CHAINS)(partial(list_pieces, bucket))
        self.lineage = cache(partial(lineage_of, bucket))
        self._end = cache(self._find_end)
        self._fetched: set[object] = set()

    @cached_property
    def all(self) -> list[Chain]:
        """By region, shard and agent, oldest first."""
        self.check_access(TIME_MS_MAX)
        return self._listing[0]

    @cached_property
    def _listing(self) -> tuple[list[Chain], dict[tuple[str, str], AccessDenied]]:
        chains, denied = [], {}
        for place in sorted({part[:2] for part in self._copies}):
            try:
                chains += sorted(list_chains(self._bucket, *place))
            except AccessDenied as error:
                denied[place] = error
        return chains, denied

    def check_access(self, at_ms: int) -> list[str]:
        """Require access to a region's chains only if its last full copy up to a time started one.

        Returns:
            A warning for each denied region where that is unknown.
        """
        warnings = []
        for place, error in self._listing[1].items():
            copies = [it for it in self._copies if it[:2] == place and it.taken_ms <= at_ms]
            starts_chain = bool(copies) and _starts_chain(self._bucket, copies[-1])
            if starts_chain:
                raise AccessDenied(f"{error}; continuous backups need access to that folder")
            if starts_chain is None:
                warnings.append(f"{error}; any continuous backups there are ignored")
        return warnings

    def copy_of(self, point: ShardBackup) -> ShardBackup | None:
        """The full copy that a point continues; None if it is missing."""
        return next(
            (it for it in self.copies_since(point.chain) if it.taken_ms == point.copy_ms), None
        )

    def copies_since(self, chain: Chain) -> list[ShardBackup]:
        """The full copies that the agent of a chain has made of that shard since it began."""
        return [
            it
            for it in self._copies
            if it.series == chain.series and it.taken_ms >= chain.started_ms
        ]

    def reachable(self, chain: Chain) -> list[ShardBackup]:
        """The points of a chain that have their full copy and all earlier pieces."""
        pieces = enumerate(self.pieces(chain), 1)
        points = [piece for number, piece in pieces if piece.number == number and piece.copy_ms]
        return points if points and self.copy_of(points[0]) else []

    def newest(self, parts: Sequence[ShardBackup]) -> ShardBackup:
        """The last of a shard's parts, unless an earlier one has all its writes and more.

        Their order thus decides only between diverged histories, and between equal parts that can
        both be restored.
        """
        *earlier, best = parts
        for part in reversed(earlier):
            own, its = self.lineage(best), self.lineage(part)
            if own and its and own.is_within(its.writes):
                is_sounder = self._is_broken(best) and not self._is_broken(part)
                best = part if is_sounder or not its.is_within(own.writes) else best
        return best

    def ends(self, at_ms: int, copies: Iterable[ShardBackup] | None = None) -> list[ShardBackup]:
        """The newest point or full copy of each agent's shards up to a time, ordered by date.

        Args:
            copies: consider only these, and the chains of their agents' shards.
        """
        parts, chains = self._copies if copies is None else [*copies], self.all
        if copies is not None:
            series = {each.series for each in parts}
            chains = [each for each in chains if each.series in series]
        parts = [it for it in parts if it.taken_ms <= at_ms]
        self._prefetch(self._end, chains)
        parts += filter(None, (self._last_point(at_ms, each) for each in chains))
        if at_ms == TIME_MS_MAX:
            self._prefetch(self.lineage, parts)

        def date(part: ShardBackup) -> tuple[int, bool, int, ShardBackup]:
            """A point stays the nearest for as long as its chain continues."""
            last = (self._end(part.chain)[0] if part.number else None) or part
            return min(at_ms, last.latest_ms), part.number > 0, part.taken_ms, part

        def slot(part: ShardBackup) -> object:
            return date(part)[:2] if part.number else part.scheduled_ms

        ends = []
        for own in _grouped(sorted(parts, key=date), attrgetter("series")):
            # A clock that was set back shows some times twice. These select the second occurrence.
            rivals = [it for it in own if slot(it) == slot(own[-1])]
            ends.append(self.newest(own if at_ms == TIME_MS_MAX else rivals))
        return sorted(ends, key=lambda it: (min(at_ms, it.latest_ms), it.taken_ms, it))

    def before(self, at_ms: int) -> list[Scheduled]:
        """Each region's newest point that has no write from after a time.

        A shard whose pieces end before one of its full copies contributes that copy. In a region
        without chains, only the copies of complete backups count.
        """
        continuous = {chain[:2] for chain in self.all}
        copies = (it for it in self._copies if it.taken_ms <= at_ms and it[:2] not in continuous)
        groups = _grouped(copies, attrgetter("ring", "region", "scheduled_ms", "shards"))
        parts = self.ends(at_ms, (it for own in groups if combine(own) for it in own))
        if continuous:
            parts += [it for it in self.ends(at_ms) if it[:2] in continuous]
        points = combine(map(self.newest, _grouped(parts, lambda it: it.series[:4])))
        # After a split, the shard count that was in use last.
        points.sort(key=lambda point: min(part.taken_ms for part in point.parts))
        by_first = {point.parts[0]: point for point in points}
        return [by_first[self.newest(own)] for own in _grouped(by_first, lambda it: it[:2])]

    def after(self, at_ms: int) -> list[Scheduled]:
        """Each region's oldest point with all of its writes up to a time, per shard count."""
        self._prefetch(self._end, self.all)
        points = [*filter(None, (self._first_point(at_ms, each) for each in self.all))]
        points.sort(key=attrgetter("scheduled_ms"))
        firsts = (
            self.newest([it for it in own if it.scheduled_ms == own[0].scheduled_ms])
            for own in _grouped(points, attrgetter("series"))
        )
        return combine(sorted(firsts, key=attrgetter("taken_ms"), reverse=True))

    def ranges(self, ring: str, region: str) -> list[Range]:
        """The periods that all shards of a region cover without a gap, oldest first."""
        chains = [it for it in self.all if it[:2] == (ring, region)]
        spans = defaultdict[int, dict[int, list[tuple[int, int]]]](dict)
        with ThreadPoolExecutor(READERS) as pool:
            for chain, span in zip(chains, pool.map(self._span, chains), strict=True):
                spans[chain.shards].setdefault(chain.shard, []).extend(span)
        ranges = (
            Range(region, shards, *span)
            for shards, own in spans.items()
            for span in reduce(_intersect, (_join(own.get(shard, ())) for shard in range(shards)))
        )
        return sorted(ranges, key=attrgetter("to_ms"))

    def _span(self, chain: Chain) -> list[tuple[int, int]]:
        points = self.reachable(chain)
        return [(points[0].taken_ms, points[-1].latest_ms)] if points else []

    def _prefetch(self, cached: Callable[[ItemT], object], items: Iterable[ItemT]) -> None:
        """Fill a cache with concurrent requests."""
        if new := {*items} - self._fetched:
            with ThreadPoolExecutor(READERS) as pool:
                list(pool.map(cached, new))
            self._fetched |= new

    def _is_broken(self, part: ShardBackup) -> bool:
        return part.number > 0 and part.number > self._end(part.chain)[1]

    def _find_end(self, chain: Chain) -> tuple[ShardBackup | None, int]:
        """The last point of a chain, and the number of the last one that can be restored."""
        last = next((it for it in reversed(self.pieces(chain)) if it.copy_ms), None)
        return last, max((it.number for it in self.reachable(chain)), default=0)

    def _last_point(self, at_ms: int, chain: Chain) -> ShardBackup | None:
        last = self._end(chain)[0] if chain.started_ms <= at_ms else None
        if last is None or last.taken_ms <= at_ms:
            return last
        pieces = reversed(self.pieces(chain))
        return next((it for it in pieces if it.copy_ms and it.taken_ms <= at_ms), None)

    def _first_point(self, at_ms: int, chain: Chain) -> ShardBackup | None:
        last = self._end(chain)[0]
        pieces = self.pieces(chain) if last and last.scheduled_ms >= at_ms else ()
        return next((it for it in pieces if it.copy_ms and it.scheduled_ms >= at_ms), None)


def _grouped(
    parts: Iterable[ShardBackup], key: Callable[[ShardBackup], object]
) -> Iterable[list[ShardBackup]]:
    groups = defaultdict[object, list[ShardBackup]](list)
    for part in parts:
        groups[key(part)].append(part)
    return groups.values()


def _starts_chain(bucket: Bucket, copy: ShardBackup) -> bool | None:
    """None if the manifest is unreadable, or from 0.7.0, which had chains but did not note them."""
    try:
        manifest = read_manifest(bucket, copy)
    except StoreError:
        return None
    return None if manifest.version == "0.7.0" else manifest.starts_chain


def combine(parts: Iterable[ShardBackup]) -> list[Scheduled]:
    """Per region and shard count, the last of some parts for each shard, if none is missing."""
    groups = defaultdict[tuple[str, str, int], dict[int, ShardBackup]](dict)
    for part in parts:
        groups[part.ring, part.region, part.shards][part.shard] = part
    return [
        Scheduled(tuple(own[shard] for shard in range(shards)))
        for (_, _, shards), own in groups.items()
        if own.keys() == set(range(shards))
    ]


def _join(spans: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    joined: list[tuple[int, int]] = []
    for start, end in sorted(spans):
        if joined and start <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(end, joined[-1][1])
        else:
            joined.append((start, end))
    return joined


def _intersect(
    first: list[tuple[int, int]], second: list[tuple[int, int]]
) -> list[tuple[int, int]]:
    overlaps: Iterator[tuple[int, int]] = (
        (max(one[0], other[0]), min(one[1], other[1])) for one in first for other in second
    )
    return [(start, end) for start, end in overlaps if start <= end]
