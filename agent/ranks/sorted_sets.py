"""Runs ranks.lua on the shards of a window and checks that each shard's data may be served.

A single server is read with one script call. A cluster needs one call per shard, sent as one
pipeline per node. So does a cluster node behind a plain URL, which a CROSSSLOT error reveals.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial, reduce
from typing import Any, NamedTuple, Protocol

import msgpack
from redis.exceptions import RedisError, ResponseError

from agent.boards.catalog import BoardWindow
from agent.boards.score_encoding import ScoreEncoding
from agent.config import Config
from agent.errors import Unavailable
from agent.ranks.client import RankClient, is_cross_slot
from agent.ranks.keys import (
    META_FIELDS,
    Keys,
    Watermark,
    as_of_in,
    encoding_in,
    fits,
    least_as_of,
    watermark_in,
)
from agent.ranks.read_health import ReadHealth
from agent.ranks.scripts import RANKS, ScriptCall, pack
from agent.shards import name_of_shard
from agent.store.readers import Readers

TRIES_MAX = 2  # per read; the second uses a new connection
REPLICA_LAG_MS = 5_000  # beyond this, the primary is read instead
NO_SHARD = -1


class Step(NamedTuple):
    """One instruction for ranks.lua. By `kind`, it returns:

    range: a slice of each set, which skips `above` rows and has up to `below`.
    scores: the composites of the members `subject` in shard `home`.
    sample: the composites at the positions `subject` in shard `home`.
    rank, local_rank: how many rows outrank the anchor, in all shards or only in `home`.
    better: how many rows have a better composite than the anchor.
    around: a slice of each set, with `above` rows before the anchor and `below` after it.

    The anchor is the row of the member `subject`, or else the one given by `score` and `tie`.
    """

    kind: str
    home: int = NO_SHARD
    subject: Any = b""
    above: int = 0
    below: int = 0
    score: int | None = None
    tie: int | None = None

    def at(self, composite: int, encoding: ScoreEncoding) -> Step:
        """Anchor the step at a composite, which is split because Lua has only 53 bits."""
        return Step(*self[:5], *divmod(composite, 1 << encoding.b))


class ShardSet(NamedTuple):
    """One shard's sorted set: its size, what it includes, and how its scores are stored."""

    size: int
    lsn: int
    as_of: Mapping[str, int | None]
    encoding: ScoreEncoding


class Reading(NamedTuple):
    """The parts that each step returned, and the sets they came from. `lsn` is this shard's.

    is_split: each shard was read separately, so a member was located only in its own shard.
    """

    results: list[list[Any]]
    sets: Mapping[int, ShardSet]
    declared: ScoreEncoding
    total: int
    lsn: int
    as_of: Mapping[str, int | None]
    is_split: bool

    def composite(self, shard: int, stored: bytes) -> int:
        """Convert a Redis score, which may have an exponent, to the window's declared encoding."""
        return self.declared.recode(int(float(stored)), self.sets[shard].encoding)


class Projection(Protocol):
    """What rank reads need from the projector. A window is (board, window id)."""

    @property
    def watermark(self) -> Watermark | None:
        """The newest watermark known in Redis; None where none is known."""

    def look(self) -> None:
        """Check at once whether Redis still has the expected watermark."""

    def lacks_room(self, window: tuple[str, str]) -> bool:
        """Whether a window is missing because Redis has no memory for it."""

    async def is_evicted(self, window: tuple[str, str], lsn: int) -> bool:
        """Whether Redis evicted the members of a window up to `lsn`, and kept its meta."""


class _Progress(NamedTuple):
    """How far a shard was projected. `log` is (agent, log ID), or None if unknown."""

    log: tuple[bytes, bytes] | None
    lsn: int

    @classmethod
    def of(cls, watermark: Watermark) -> _Progress:
        return cls((watermark.claim.agent.encode(), b"%d" % watermark.claim.log), watermark.lsn)

    def is_behind(self, other: _Progress | None) -> bool:
        return other is not None and self.lsn < other.lsn and other.log in (None, self.log)


class _Head(NamedTuple):
    """A shard's parsed watermark, raw meta fields and size."""

    progress: _Progress
    as_of: Mapping[str, int | None]
    lease_until_ms: int
    meta: tuple[Any, ...]
    size: int


AskOwner = Callable[[BoardWindow, int], Awaitable[ShardSet]]


class SortedSets:
    """The sorted sets of all shards of the region.

    Args:
        readers: of this shard's database, which knows whether a window ever had an entry.
        projector: knows this shard's newest watermark; older data from the primary is rejected.
        replica: tried first, if given.

    ask_owner: gets a set's state from another shard's process where Redis is inconclusive.
    """

    def __init__(
        self,
        config: Config,
        client: RankClient,
        readers: Readers,
        projector: Projection,
        replica: RankClient | None,
    ) -> None:
        ring, count = config.ring.name, config.ring.shards
        self.own, self.shards = config.served[0], range(count)
        self.health = ReadHealth(lambda: projector.watermark is not None)
        self._must_split = client.is_cluster
        self._keys = [Keys(shard) for shard in self.shards]
        self._rings = [name_of_shard(ring, each, count) for each in self.shards]
        self._rings[self.own] = ring
        self._region = config.agent.region
        self._client, self._replica = client, replica
        self._readers = readers
        self._projector = projector
        self.ask_owner: AskOwner | None = None
        self._floors: dict[int, _Progress] = {}  # older data of a shard is not served
        self._known: Watermark | None = None  # kept while the primary is down

    async def read(
        self,
        placed: BoardWindow,
        steps: Sequence[Step],
        shards: Sequence[int],
        *,
        split: bool = False,
    ) -> Reading:
        """Run steps on some shards, including this one; with `split`, in one call per shard.

        The read is also split if the server requires it; see `Reading.is_split`.

        Raises:
            Unavailable: `rank_store_down`, `rebuilding`, or `busy` if a shard's process is needed
                and unreachable.
        """
        fetch = partial(self._fetch_or_split, placed, steps, shards, split)
        for _ in range(TRIES_MAX):
            try:
                heads, results, is_split = await self.health.watch(fetch)
            except (RedisError, OSError) as error:
                raise _down() from error
            sets = await self._check(placed, heads)
            if sets is not None:
                total = sum(each.size for each in sets.values())
                as_of = reduce(least_as_of, (each.as_of for each in sets.values()))
                lsn = sets[self.own].lsn
                return Reading(results, sets, placed.encoding, total, lsn, as_of, is_split)
        raise _rebuilding(f"{_name(placed)} is being rebuilt")

    def require_newest(self) -> None:
        """From now on, serve nothing older than what this shard has projected so far."""
        if (watermark := self._projector.watermark) is not None:
            self._floors[self.own] = _Progress.of(watermark)

    async def require_newest_of(self, placed: BoardWindow, shard: int) -> None:
        """From now on, serve nothing older than what another shard's process serves."""
        assert self.ask_owner is not None
        before = self._floors.get(shard)
        lsn = (await self.ask_owner(placed, shard)).lsn
        floor = self._floors.get(shard)
        if floor is None or floor is before or floor.lsn < lsn:
            self._floors[shard] = _Progress(None, lsn)

    async def require_write(self, shard: int, stamp: tuple[int, int]) -> bool:
        """Whether a shard's watermark covers a write. If so, nothing older is served again."""

        async def fetch() -> list[dict[bytes, bytes]]:
            ((client, _),) = await self._client.by_node([shard])
            return await client.hashes([self._keys[shard].watermark])

        try:
            (fields,) = await self.health.watch(fetch)
        except (RedisError, OSError) as error:
            raise _down() from error
        watermark = watermark_in(fields)
        if watermark is None or not watermark.covers(stamp):
            return False
        self._raise_floor(shard, _Progress.of(watermark))
        return True

    def _raise_floor(self, shard: int, progress: _Progress) -> None:
        if not progress.is_behind(self._floors.get(shard)):
            self._floors[shard] = progress

    async def _fetch_or_split(
        self, placed: BoardWindow, steps: Sequence[Step], shards: Sequence[int], split: bool
    ) -> tuple[dict[int, _Head], list[list[Any]], bool]:
        """Fetch in one call where possible. The last value is whether the read was split."""
        if len(shards) == 1 or not (split or self._must_split):
            try:
                return *await self._fetch_current(placed, steps, shards, split=False), False
            except ResponseError as error:
                if not is_cross_slot(error):
                    raise
                self._must_split = True
        return *await self._fetch_current(placed, steps, shards, split=True), len(shards) > 1

    async def _fetch_current(
        self, placed: BoardWindow, steps: Sequence[Step], shards: Sequence[int], split: bool
    ) -> tuple[dict[int, _Head], list[list[Any]]]:
        """Fetch from a recent replica or the primary, reconnecting if the primary is stale."""
        if self._replica is not None:
            with suppress(RedisError, OSError, Unavailable):
                heads, results = await self._fetch(self._replica, placed, steps, shards, split)
                if self._is_recent(heads):
                    return heads, results
        for _ in range(TRIES_MAX):
            known = self._projector.watermark
            floors = {**self._floors, self.own: _Progress.of(known) if known else None}
            heads, results = await self._fetch(self._client, placed, steps, shards, split)
            stale = [each for each in shards if heads[each].progress.is_behind(floors.get(each))]
            if not stale:
                for shard, head in heads.items():
                    if shard != self.own:
                        self._raise_floor(shard, head.progress)
                return heads, results
            self._client.renewal.demand()
            for shard in stale:
                if shard != self.own:
                    with suppress(Unavailable):
                        await self.require_newest_of(placed, shard)
        self._projector.look()
        raise _rebuilding("Redis has lost recent updates")

    def _is_recent(self, heads: Mapping[int, _Head]) -> bool:
        """Whether a replica is keeping up. Even idle shards renew their lease, so it shows lag."""
        known = self._known = self._projector.watermark or self._known
        if any(head.progress.is_behind(self._floors.get(shard)) for shard, head in heads.items()):
            return False
        if known is None:
            return True
        lag_ms = known.lease_until_ms - min(head.lease_until_ms for head in heads.values())
        return heads[self.own].progress.log == _Progress.of(known).log and lag_ms <= REPLICA_LAG_MS

    async def _fetch(
        self,
        client: RankClient,
        placed: BoardWindow,
        steps: Sequence[Step],
        shards: Sequence[int],
        split: bool,
    ) -> tuple[dict[int, _Head], list[list[Any]]]:
        if not split:
            reply = await RANKS.call(client, *self._call(placed, steps, shards))
            heads, results = msgpack.unpackb(reply, raw=True)
            return dict(zip(shards, map(self._head, shards, heads), strict=True)), results
        # A step that looks something up in its home shard is sent only there.
        indexes: dict[int, list[int]] = {shard: [] for shard in (NO_SHARD, *shards)}
        for index, step in enumerate(steps):
            indexes[step.home if step.score is None else NO_SHARD].append(index)
        parsed: dict[int, _Head] = {}
        results = [[] for _ in steps]

        async def fetch(node: RankClient, local: Sequence[int]) -> None:
            chosen = {shard: indexes[NO_SHARD] + indexes[shard] for shard in local}
            calls = [self._call(placed, [steps[i] for i in chosen[each]], [each]) for each in local]
            for shard, reply in zip(local, await RANKS.call_many(node, calls), strict=True):
                (head,), parts = msgpack.unpackb(reply, raw=True)
                parsed[shard] = self._head(shard, head)
                for index, part in zip(chosen[shard], parts, strict=True):
                    results[index] += part

        if self._must_split:
            await asyncio.gather(*(fetch(*each) for each in await client.by_node(shards)))
        else:
            for shard in shards:  # not pipelined, so that Redis serves other clients in between
                await fetch(client, [shard])
        return parsed, results

    def _call(
        self, placed: BoardWindow, steps: Sequence[Step], shards: Sequence[int]
    ) -> ScriptCall:
        window, keys = (placed.board.name, placed.window.id), list[str]()
        for shard in shards:
            names = self._keys[shard]
            keys += (names.watermark, names.board(*window), names.meta(*window))
        return keys, [pack((list(shards), placed.encoding.b, steps))]

    def _head(self, shard: int, reply: Sequence[Any]) -> _Head:
        watermark, meta, size = reply
        if not all(watermark):
            raise _rebuilding("ranks are being rebuilt")
        ring, region, agent, log, lsn, as_of, lease_until_ms = watermark
        try:
            ring, region = ring.decode(), region.decode()
            progress = _Progress((agent, log), int(lsn))
            head = _Head(progress, _parse_as_of(as_of), int(lease_until_ms), tuple(meta), size)
        except (ValueError, AttributeError):
            raise _rebuilding("the watermark in Redis is corrupt") from None
        if (ring, region) != (self._rings[shard], self._region):
            raise _rebuilding(f"Redis belongs to ring {ring!r}, region {region!r}")
        return head

    async def _check(
        self, placed: BoardWindow, heads: Mapping[int, _Head]
    ) -> dict[int, ShardSet] | None:
        """Describe each shard's set; None if one has appeared since it was read."""
        sets, unconfirmed = dict[int, ShardSet](), list[int]()
        encodings: dict[tuple[Any, ...], ScoreEncoding] = {}
        for shard, head in heads.items():
            fields, (computed_as_of, populated) = head.meta[:-2], head.meta[-2:]
            has_meta = any(head.meta)
            if has_meta and fields not in encodings:
                encodings[fields] = _encoding(placed, fields)
            if not head.size:
                if populated == b"1":
                    raise _rebuilding(f"Redis has evicted or lost {_name(placed)}")
                if shard == self.own:
                    await self._check_empty(placed, head.progress.lsn, has_meta=has_meta)
                elif not populated:
                    unconfirmed.append(shard)
            as_of = as_of_in(computed_as_of.decode()) if computed_as_of else head.as_of
            encoding = encodings.get(fields, placed.encoding)
            sets[shard] = ShardSet(head.size, head.progress.lsn, as_of, encoding)
        if unconfirmed:
            assert self.ask_owner is not None
            states = await asyncio.gather(*(self.ask_owner(placed, each) for each in unconfirmed))
            if any(state.size for state in states):
                return None
        return sets

    async def _check_empty(self, placed: BoardWindow, lsn: int, *, has_meta: bool) -> None:
        """Raise `rebuilding` unless this shard's set is absent because the window is empty."""
        window = placed.board.name, placed.window.id
        if has_meta:
            if await self._projector.is_evicted(window, lsn):
                raise _rebuilding(f"Redis has evicted {_name(placed)}")
            return
        single = placed.window.name == placed.counted.series.name
        start = placed.space if single else placed.counted.prefix
        spaces = await self._readers.read(lambda snapshot: snapshot.spaces_of(start))
        if start in spaces if single else spaces:
            if self._projector.lacks_room(window):
                raise _rebuilding(f"Redis has no memory for {_name(placed)}")
            raise _rebuilding(f"{_name(placed)} is being rebuilt")


def _encoding(placed: BoardWindow, fields: Sequence[Any]) -> ScoreEncoding:
    pairs = zip(META_FIELDS, fields, strict=True)
    meta = {name: value.decode(errors="replace") for name, value in pairs if value}
    if not fits(meta, placed):
        raise _rebuilding(f"{_name(placed)} is being rebuilt")
    return encoding_in(meta)


@lru_cache(256)
def _parse_as_of(text: bytes) -> Mapping[str, int | None]:
    return dict(json.loads(text).items())


def _name(placed: BoardWindow) -> str:
    return f"window {placed.window.id!r} of board {placed.board.name!r}"


def _down() -> Unavailable:
    return Unavailable(
        "rank_store_down",
        "Redis is unavailable",  # the cause and the address appear only in the log
        hint="writes are still accepted; ranks resume when Redis recovers",
    )


def _rebuilding(detail: str) -> Unavailable:
    return Unavailable(
        "rebuilding",
        detail,
        hint="writes are still accepted; retry shortly, or see GET /v1/ring for progress",
    )
