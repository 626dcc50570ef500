"""Runs ranks.lua on the shards of a window and checks that each shard's data may be served.

A single server is read with one script call. A cluster needs one call per shard, sent as one
pipeline per node. So does a cluster node behind a plain URL, which a CROSSSLOT error reveals.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import repeat
from typing import Any, NamedTuple, NoReturn, Protocol

import msgpack
import msgspec
from redis.exceptions import RedisError, ResponseError

from agent.boards.catalog import BoardWindow
from agent.boards.score_encoding import ScoreEncoding
from agent.config import Config
from agent.errors import Unavailable
from agent.ranks.client import RankClient, is_cross_slot
from agent.ranks.group_index import index_keys
from agent.ranks.keys import Keys, Watermark, least_as_of, watermark_in
from agent.ranks.read_health import ReadHealth
from agent.ranks.scripts import RANKS, ScriptCall, pack
from agent.ranks.shard_set import Progress, ShardSet, rebuilding, shard_set_in
from agent.shards import NO_SHARD, name_of_shard
from agent.store.readers import Readers

TRIES_MAX = 2  # per read; the second uses a new connection
REPLICA_LAG_MS = 5_000  # beyond this, the primary is read instead


class Step(NamedTuple):
    """One instruction for ranks.lua. By `kind`, it returns:

    range: a slice of each set, which skips `above` rows and has up to `below`. The page starts at
        the index `subject` of the merged slices.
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


class Reading(msgspec.Struct):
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

    def composites(self, shard: int, scores: Iterable[bytes]) -> Iterator[int]:
        """Convert Redis scores, which may have exponents, to the window's declared encoding."""
        composites, stored = map(int, map(float, scores)), self.sets[shard].encoding
        if stored.b == self.declared.b:
            return composites
        return map(self.declared.recode, composites, repeat(stored))

    def composite(self, shard: int, score: bytes) -> int:
        """As `composites`, for one score."""
        return next(self.composites(shard, (score,)))


class Watermarks(Protocol):
    """Follows one shard's watermark in the primary: the projector, or a reader's poller."""

    @property
    def moved(self) -> asyncio.Event:
        """Set when the ranks may have changed, and then replaced."""

    @property
    def follows(self) -> bool:
        """Whether this process projects, so that `moved` misses no change of its shard."""

    @property
    def watermark(self) -> Watermark | None:
        """The newest watermark known in Redis; None where none is known."""

    def look(self) -> None:
        """Check at once whether Redis still has the expected watermark."""


class Projection(Protocol):
    """What the projector knows of missing windows. A window is (board, window id)."""

    def lacks_room(self, window: tuple[str, str]) -> bool:
        """Whether a window is missing because Redis has no memory for it."""

    async def is_evicted(self, window: tuple[str, str], lsn: int) -> bool:
        """Whether Redis evicted the members of a window up to `lsn`, and kept its meta."""


class OwnShard(NamedTuple):
    """This process's shard. Its database knows whether a window ever had an entry."""

    readers: Readers
    projector: Projection


AskOwner = Callable[[BoardWindow, int], Awaitable[tuple[int, int]]]


class SortedSets:
    """The sorted sets of all shards of the region.

    Args:
        own: None in a reader.
        watermarks: older data of this process's shard is rejected.
        replica: tried first, if given.

    ask_owner: gets a set's (size, lsn) from another shard's process where Redis is inconclusive.
    """

    def __init__(
        self,
        config: Config,
        client: RankClient,
        own: OwnShard | None,
        watermarks: Watermarks,
        replica: RankClient | None,
    ) -> None:
        ring, count = config.ring.name, config.ring.shards
        self.own, self.shards = NO_SHARD if own is None else config.served[0], range(count)
        self.health = ReadHealth(lambda: watermarks.watermark is not None)
        self._must_split = client.is_cluster
        region = config.agent.region
        self.owners = [(name_of_shard(ring, each, count), region) for each in self.shards]
        self._client, self._replica = client, replica
        self._own, self.watermarks = own, watermarks
        self.ask_owner: AskOwner | None = None
        self._floors: dict[int, Progress] = {}  # older data of a shard is not served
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
        for _ in range(TRIES_MAX):
            try:
                reading = await self._fetch_current(placed, steps, shards, split)
            except (RedisError, OSError, Unavailable) as error:
                self._fail(error, partial(self._fetch_current, placed, steps, shards, split))
            sets = reading.sets
            if all(map(_is_filled, sets.values())) or await self._is_complete(placed, sets):
                return reading
        raise rebuilding(f"{_name(placed)} is being rebuilt")

    def require_newest(self) -> None:
        """From now on, serve nothing older than what this shard has projected so far."""
        if (watermark := self.watermarks.watermark) is not None:
            self._floors[self.own] = Progress.of(watermark)

    async def require_newest_of(self, placed: BoardWindow, shard: int) -> None:
        """From now on, serve nothing older than what another shard's process serves."""
        assert self.ask_owner is not None
        before = self._floors.get(shard)
        _, lsn = await self.ask_owner(placed, shard)
        floor = self._floors.get(shard)
        if floor is None or floor is before or floor.lsn < lsn:
            self._floors[shard] = Progress(None, lsn)

    async def require_write(self, shard: int, stamp: tuple[int, int]) -> bool:
        """Whether a shard's watermark covers a write. If so, nothing older is served again."""
        watermark = (await self._watermarks([shard]))[shard]
        if watermark is None or not watermark.covers(stamp):
            return False
        self._raise_floor(shard, Progress.of(watermark))
        return True

    async def missing_shards(self) -> list[int]:
        """The other shards that have no ranks in Redis, which fails every read of all shards.

        Raises:
            Unavailable: Redis cannot be read within the time limit of a rank read.
        """
        watermarks = await self._watermarks([each for each in self.shards if each != self.own])
        return sorted(
            shard
            for shard, watermark in watermarks.items()
            if not watermark or (watermark.claim.ring, watermark.claim.region) != self.owners[shard]
        )

    async def _watermarks(self, shards: Sequence[int]) -> dict[int, Watermark | None]:
        async def fetch() -> dict[int, Watermark | None]:
            watermarks: dict[int, Watermark | None] = {}
            for client, local in await self._client.by_node(shards):
                hashes = await client.hashes([Keys(shard).watermark for shard in local])
                watermarks |= zip(local, map(watermark_in, hashes), strict=True)
            return watermarks

        try:
            return await fetch()
        except (RedisError, OSError, Unavailable) as error:
            self._fail(error, fetch)

    def _fail(self, error: Exception, read: Callable[[], Awaitable[object]]) -> NoReturn:
        """Have a failed read repeated in the background, and raise the client's error."""
        self.health.failed(read)
        if isinstance(error, Unavailable):
            raise error
        raise Unavailable(
            "rank_store_down",
            "Redis is unavailable",  # the cause and the address appear only in the log
            hint="writes are still accepted; ranks resume when Redis recovers",
        ) from error

    def _raise_floor(self, shard: int, progress: Progress) -> None:
        if not progress.is_behind(self._floors.get(shard)):
            self._floors[shard] = progress

    async def _fetch_current(
        self, placed: BoardWindow, steps: Sequence[Step], shards: Sequence[int], split: bool
    ) -> Reading:
        """Fetch from a recent replica or the primary, reconnecting if the primary is stale."""
        if self._replica is not None:
            with suppress(RedisError, OSError, Unavailable):
                reading = await self._fetch(self._replica, placed, steps, shards, split)
                if self._is_recent(reading.sets):
                    return reading
        for _ in range(TRIES_MAX):
            known = self.watermarks.watermark
            floors = {**self._floors, self.own: Progress.of(known) if known else None}
            reading = await self._fetch(self._client, placed, steps, shards, split)
            sets = reading.sets
            moved = [each for each in shards if sets[each].progress is not floors.get(each)]
            stale = [each for each in moved if sets[each].progress.is_behind(floors.get(each))]
            if not stale:
                for shard in moved:
                    if shard != self.own:
                        self._raise_floor(shard, sets[shard].progress)
                return reading
            self._client.renewal.demand()
            for shard in stale:
                if shard != self.own:
                    with suppress(Unavailable):
                        await self.require_newest_of(placed, shard)
        self.watermarks.look()
        raise rebuilding("Redis has lost recent updates")

    def _is_recent(self, sets: Mapping[int, ShardSet]) -> bool:
        """Whether a replica is keeping up. Even idle shards renew their lease, so it shows lag."""
        known = self._known = self.watermarks.watermark or self._known
        if any(each.progress.is_behind(self._floors.get(shard)) for shard, each in sets.items()):
            return False
        if known is None:
            return True
        lag_ms = known.lease_until_ms - min(each.lease_until_ms for each in sets.values())
        is_same_log = self._own is None or sets[self.own].progress.log == Progress.of(known).log
        return is_same_log and lag_ms <= REPLICA_LAG_MS

    async def _fetch(
        self,
        client: RankClient,
        placed: BoardWindow,
        steps: Sequence[Step],
        shards: Sequence[int],
        split: bool,
    ) -> Reading:
        """Fetch in one call where possible, and otherwise in one call per shard."""
        if len(shards) == 1 or not (split or self._must_split):
            try:
                reply = await RANKS.call(client, *_call(placed, steps, shards))
                heads, results = msgpack.unpackb(reply, raw=True)
                return self._reading(placed, zip(shards, heads, strict=True), results, False)
            except ResponseError as error:
                if not is_cross_slot(error):
                    raise
                self._must_split = True
        return await self._fetch_split(client, placed, steps, shards)

    async def _fetch_split(
        self, client: RankClient, placed: BoardWindow, steps: Sequence[Step], shards: Sequence[int]
    ) -> Reading:
        """Make one call per shard. A step that looks up a member is sent only to its shard."""
        heads: list[tuple[int, Any]] = []
        indexes: dict[int, list[int]] = {shard: [] for shard in (NO_SHARD, *shards)}
        for index, step in enumerate(steps):
            indexes[step.home if step.score is None else NO_SHARD].append(index)
        results: list[list[Any]] = [[] for _ in steps]

        async def fetch(node: RankClient, local: Sequence[int]) -> None:
            chosen = {shard: indexes[NO_SHARD] + indexes[shard] for shard in local}
            calls = [_call(placed, [steps[i] for i in chosen[each]], [each]) for each in local]
            for shard, reply in zip(local, await RANKS.call_many(node, calls), strict=True):
                (head,), parts = msgpack.unpackb(reply, raw=True)
                heads.append((shard, head))
                for index, part in zip(chosen[shard], parts, strict=True):
                    results[index] += part

        if self._must_split:
            await asyncio.gather(*(fetch(*each) for each in await client.by_node(shards)))
        else:
            for shard in shards:  # not pipelined, so that Redis serves other clients in between
                await fetch(client, [shard])
        return self._reading(placed, heads, results, True)

    def _reading(
        self,
        placed: BoardWindow,
        heads: Iterable[tuple[int, Any]],
        results: list[list[Any]],
        is_split: bool,
    ) -> Reading:
        sets, total, times = {}, 0, []
        for shard, head in heads:
            each = sets[shard] = shard_set_in(placed, self.owners[shard], *head)
            total += each.size
            times.append(each.as_of)
        as_of = times[0] if len(times) == 1 else least_as_of(*times)
        lsn = 0 if self._own is None else sets[self.own].progress.lsn
        return Reading(results, sets, placed.encoding, total, lsn, as_of, is_split)

    async def _is_complete(self, placed: BoardWindow, sets: Mapping[int, ShardSet]) -> bool:
        """Raise `rebuilding` if a set is outdated or lost; False if one has appeared since."""
        unconfirmed = []
        for shard, each in sets.items():
            if each.is_outdated:
                raise rebuilding(f"{_name(placed)} is being rebuilt")
            if each.size:
                continue
            if each.populated:
                raise rebuilding(f"Redis has evicted or lost {_name(placed)}")
            if self._own is not None and shard == self.own:
                await _check_empty(self._own, placed, each.progress.lsn, has_meta=each.has_meta)
            elif each.populated is None:
                unconfirmed.append(shard)
        if not unconfirmed:
            return True
        assert self.ask_owner is not None
        states = await asyncio.gather(*(self.ask_owner(placed, each) for each in unconfirmed))
        return not any(size for size, _ in states)


async def _check_empty(own: OwnShard, placed: BoardWindow, lsn: int, *, has_meta: bool) -> None:
    """Raise `rebuilding` unless this shard's set is absent because the window is empty."""
    window = placed.board.name, placed.window.id
    if has_meta:
        if await own.projector.is_evicted(window, lsn):
            raise rebuilding(f"Redis has evicted {_name(placed)}")
        return
    single = placed.window.name == placed.counted.series.name
    start = placed.space if single else placed.counted.prefix
    spaces = await own.readers.read(lambda snapshot: snapshot.spaces_of(start))
    if start in spaces if single else spaces:
        if own.projector.lacks_room(window):
            raise rebuilding(f"Redis has no memory for {_name(placed)}")
        raise rebuilding(f"{_name(placed)} is being rebuilt")


def _call(placed: BoardWindow, steps: Sequence[Step], shards: Sequence[int]) -> ScriptCall:
    numbers = tuple(shards)
    keys = _keys_of(placed.board.name, placed.window.id, numbers)
    if steps and steps[0].kind.startswith("group_"):  # see group_ranks.py
        keys = [*keys, *(key for name in keys[1::3] for key in index_keys(name))]
    return keys, [pack((numbers, placed.encoding.b, steps))]


@lru_cache(1_024)
def _keys_of(board: str, window: str, shards: tuple[int, ...]) -> Sequence[str]:
    return [
        key
        for keys in map(Keys, shards)
        for key in (keys.watermark, keys.board(board, window), keys.meta(board, window))
    ]


def _name(placed: BoardWindow) -> str:
    return f"window {placed.window.id!r} of board {placed.board.name!r}"


def _is_filled(each: ShardSet) -> bool:
    return each.size > 0 and not each.is_outdated
