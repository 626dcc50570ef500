"""Finds the points to which continuous backups can restore. catalog.py names their objects.

A chain is one full copy of a shard, and the numbered pieces with every commit since just before
that copy began. The pieces from after the copy was stored are points. Until a new chain has one,
the previous chain receives the same pieces. A region's point takes one point of each shard.

Points are too many to list them all, so they are looked up by time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, lru_cache, partial, reduce
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from agent.backups.bucket import Bucket
from agent.backups.catalog import (
    Chain,
    Part,
    Scheduled,
    finished_parts,
    list_chains,
    list_pieces,
    read_manifest,
)
from agent.errors import AccessDenied, StoreError
from agent.limits import TIME_MS_MAX

READERS = 16  # concurrent requests
CACHED_CHAINS = 128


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
    """

    def __init__(self, bucket: Bucket, keys: Collection[str]) -> None:
        self._bucket, self._copies = bucket, finished_parts(keys)
        self.pieces = lru_cache(CACHED_CHAINS)(partial(list_pieces, bucket))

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

    def copy_of(self, point: Part) -> Part | None:
        """The full copy that a point continues; None if it is missing."""
        return next(
            (it for it in self.copies_since(point.chain) if it.taken_ms == point.copy_ms), None
        )

    def copies_since(self, chain: Chain) -> list[Part]:
        """The full copies that the agent of a chain has made of that shard since it began."""
        return [
            it
            for it in self._copies
            if it.chain.series == chain.series and it.taken_ms >= chain.started_ms
        ]

    def reachable(self, chain: Chain) -> list[Part]:
        """The points of a chain that have their full copy and all earlier pieces."""
        pieces = enumerate(self.pieces(chain), 1)
        points = [piece for number, piece in pieces if piece.number == number and piece.copy_ms]
        return points if points and self.copy_of(points[0]) else []

    def before(self, at_ms: int) -> list[Scheduled]:
        """For each region with chains, its newest point that has no write from after a time.

        A shard whose pieces end before one of its full copies contributes that copy.
        """
        pieces = self._per_series(partial(self._last_point, at_ms))
        last = {piece.chain.series: self.pieces(piece.chain)[-1] for piece in pieces}
        copies = [
            it
            for it in self._copies
            if it.taken_ms <= at_ms
            and not (it.chain.series in last and last[it.chain.series].taken_ms >= it.taken_ms)
        ]
        points = _combine(sorted([*pieces, *copies], key=attrgetter("taken_ms")))
        # After a split, the shard count that was in use last.
        points.sort(key=lambda point: min(part.taken_ms for part in point.parts))
        newest = {point.parts[0][:2]: point for point in points}
        return [newest[place] for place in {chain[:2] for chain in self.all} if place in newest]

    def after(self, at_ms: int) -> list[Scheduled]:
        """Each region's oldest point with all of its writes up to a time, per shard count."""
        pieces = self._per_series(partial(self._first_point, at_ms))
        return _combine(sorted(pieces, key=attrgetter("taken_ms"), reverse=True))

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

    def _per_series(self, find: Callable[[list[Chain]], Part | None]) -> list[Part]:
        series = [[*own] for _, own in groupby(self.all, attrgetter("series"))]
        with ThreadPoolExecutor(READERS) as pool:
            return [*filter(None, pool.map(find, series))]

    def _last_point(self, at_ms: int, chains: Sequence[Chain]) -> Part | None:
        begun = (chain for chain in reversed(chains) if chain.started_ms <= at_ms)
        pieces = (piece for chain in begun for piece in reversed(self.pieces(chain)))
        return next((it for it in pieces if it.copy_ms and it.taken_ms <= at_ms), None)

    def _first_point(self, at_ms: int, chains: Sequence[Chain]) -> Part | None:
        earlier = self._last_point(at_ms - 1, chains)
        later = chains[chains.index(earlier.chain) if earlier else 0 :]
        pieces = (piece for chain in later for piece in self.pieces(chain))
        return next((it for it in pieces if it.copy_ms and it.scheduled_ms >= at_ms), None)


def _starts_chain(bucket: Bucket, copy: Part) -> bool | None:
    """None if the manifest is unreadable, or from 0.7.0, which had chains but did not note them."""
    try:
        manifest = read_manifest(bucket, copy)
    except StoreError:
        return None
    return None if manifest.version == "0.7.0" else manifest.starts_chain


def _combine(parts: Iterable[Part]) -> list[Scheduled]:
    """Per region and shard count, the last of some parts for each shard, if none is missing."""
    groups = defaultdict[tuple[str, str, int], dict[int, Part]](dict)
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
