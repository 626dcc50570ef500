"""Runs ranks.lua on the shards of a window and checks that each shard's data may be served.

A single server is read with one script call. A cluster needs one call per shard, sent as one
pipeline per node. So does a cluster node behind a plain URL, which a CROSSSLOT error reveals.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, NoReturn, Protocol

import msgpack
import msgspec
from msgspec.structs import astuple
from redis.exceptions import BusyLoadingError, RedisError, ResponseError

from agent.boards.catalog import BoardWindow
from agent.boards.score_encoding import WEIGHTS_SUFFIX
from agent.config import Config
from agent.errors import Unavailable
from agent.ranks.client import RankClient, is_cross_slot
from agent.ranks.details import needs_details
from agent.ranks.group_index import index_keys
from agent.ranks.keys import DETAILS_SUFFIX, Keys, Watermark, least_as_of, watermark_in
from agent.ranks.places import QueueTimeoutError
from agent.ranks.profiles import profile_keys
from agent.ranks.read_health import ReadHealth
from agent.ranks.scripts import RANKS, ScriptCall, pack
from agent.ranks.shard_set import NO_STAMP, Progress, ShardSet, rebuilding, shard_set_in
from agent.ranks.steps import Reading, Step
from agent.ranks.unreadable import UnreadableWindows
from agent.shards import NO_SHARD, name_of_shard
from agent.store.async_store import AsyncStore

TRIES_MAX = 2  # per read; the second uses a new connection
REPLICA_LAG_MS = 5_000  # beyond this, the primary is read instead
SOURCES_MAX = 1_024
STAMP_S = 0.5  # until shards are reported in full again, which reveals changes by other clients
_NO_SETS: Mapping[int, ShardSet] = {}


class Source:
    """What the reads of a window have in common. `SortedSets.source` caches it.

    sets: each shard as it was last read. It is replaced, never modified, because calls in flight
        rely on the stamps that they sent.
    reported, summary: the shards, known sets and heads of the last reply, which seldom differ from
        the next one's, and the last four fields of its `Reading`.
    """

    def __init__(
        self,
        board_window: BoardWindow,
        shards: tuple[int, ...],
        has_details: bool,
        has_profiles: bool,
        is_grouped: bool,
    ) -> None:
        self.board_window, self.shards = board_window, shards
        self.has_details, self.has_profiles, self.is_grouped = has_details, has_profiles, is_grouped
        self.sets: Mapping[int, ShardSet] = {}
        self.reported: tuple[object, ...] = ()
        self.summary: tuple[Mapping[int, ShardSet], int, int, Mapping[str, int | None]]
        self._cleared_s = time.monotonic()
        self._keys: list[list[bytes]] = []
        has_weights = board_window.encoding.is_fractional and not is_grouped
        for keys in map(Keys, shards):
            set_key = keys.board(board_window.board.name, board_window.redis_id)
            names = [
                keys.watermark,
                set_key,
                keys.meta(board_window.board.name, board_window.redis_id),
            ]
            names += [set_key + DETAILS_SUFFIX] if has_details else []
            names += [profile_keys(keys.shard).served] if has_profiles else []
            names += index_keys(set_key) if is_grouped else ()
            names += [set_key + WEIGHTS_SUFFIX] if has_weights else []
            self._keys.append([*map(str.encode, names)])
        order = board_window.encoding.b, board_window.encoding.low, board_window.encoding.ties
        flags = has_details, has_profiles, is_grouped, has_weights, board_window.encoding.is_coarse
        self._options = pack((*order, *flags))
        self._unstamped = self._prefix(shards, _NO_SETS)

    def known(self) -> Mapping[int, ShardSet]:
        """The sets whose stamps a call may send. A single shard is always reported in full."""
        if len(self.shards) == 1:
            return _NO_SETS
        if (now_s := time.monotonic()) - self._cleared_s >= STAMP_S:
            self.sets, self.reported, self._cleared_s = {}, (), now_s
        return self.sets

    def call(
        self,
        shards: Iterable[int],
        known: Mapping[int, ShardSet],
        steps: Iterable[Step],
        *flags: str,
    ) -> ScriptCall:
        """The keys and arguments of ranks.lua."""
        is_single = len(self.shards) == 1
        keys, prefix = self._unstamped if is_single else self._prefix(shards, known)
        return keys, (prefix + pack([*map(astuple, steps)]), *flags)

    def _prefix(
        self, shards: Iterable[int], known: Mapping[int, ShardSet]
    ) -> tuple[list[bytes], bytes]:
        keys: list[bytes] = []
        stamps: list[object] = []
        for shard in shards:
            keys += self._keys[shard]
            stamps += shard, *(known[shard].stamp if shard in known else NO_STAMP)
        return keys, self._options + pack(stamps)


class _Reply(msgspec.Struct):
    """What ranks.lua returns. Lua packs an empty `details` or `profiles` as a list."""

    heads: list[tuple[int, bytes, bytes, int]]
    results: list[list[Any]]
    details: dict[bytes, bytes]
    profiles: dict[bytes, bytes]
    subboard_sizes: list[tuple[bytes, int, int]]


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

    def recheck(self) -> None:
        """Check at once whether Redis still has the expected watermark."""


class Projection(Protocol):
    """What the projector knows of missing windows. A window is (board, window id)."""

    def prioritise(self, window: tuple[str, str]) -> None:
        """If a window is not served, fill it before those that nobody reads."""

    async def serves_after_turn(self, window: tuple[str, str]) -> bool:
        """Whether a window is served, once the commits that may have created it are projected."""

    def lacks_room(self, window: tuple[str, str]) -> bool:
        """Whether a window is missing because Redis has no memory for it."""

    async def is_evicted(self, window: tuple[str, str], lsn: int) -> bool:
        """Whether Redis evicted the members of a window up to `lsn`, and kept its meta."""


class OwnShard(NamedTuple):
    """This process's shard. Its database knows whether a window ever had an entry."""

    async_store: AsyncStore
    projector: Projection


AskOwner = Callable[[BoardWindow, int], Awaitable[tuple[int, int]]]


class SortedSets:
    """The sorted sets of all shards of the region.

    Args:
        own: None in a reader.
        watermarks: older data of this process's shard is rejected.
        replica: tried first, if given.

    ask_owner: gets a set's (size, lsn) from another shard's process where Redis is inconclusive.
    must_split: the server rejects a call with the keys of several shards.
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
        self.own, self.shards = NO_SHARD if own is None else config.served[0], (*range(count),)
        self.health = ReadHealth(lambda: watermarks.watermark is not None)
        self.unreadable = UnreadableWindows()
        self.must_split, self._has_details = client.is_cluster, config.redis.details
        self._sources: dict[object, Source] = {}  # the oldest first
        region = config.agent.region
        self.owners = [(name_of_shard(ring, each, count), region) for each in self.shards]
        self._client, self._replica = client, replica
        self._own, self.watermarks = own, watermarks
        self.ask_owner: AskOwner | None = None
        self._floors: dict[int, Progress] = {}  # older data of a shard is not served
        self._known: Watermark | None = None  # kept while the primary is down

    def source(
        self, board_window: BoardWindow, has_profiles: bool = False, is_grouped: bool = False
    ) -> Source:
        """The source of a window's reads. All subboards share that of their family."""
        # The source keeps the board alive, so its ID identifies the definition.
        key = (
            id(board_window.board),
            board_window.window,
            board_window.day,
            has_profiles,
            is_grouped,
        )
        source = self._sources.get(key)
        if source is None:
            if len(self._sources) >= SOURCES_MAX:
                del self._sources[next(iter(self._sources))]
            has_details = (
                self._has_details and needs_details(board_window) and board_window.day is None
            )
            whole = board_window._replace(subboard=None)
            source = Source(whole, self.shards, has_details, has_profiles, is_grouped)
            self._sources[key] = source
        return source

    async def read(
        self,
        source: Source,
        steps: Sequence[Step],
        *,
        shards: Sequence[int] = (),
        split: bool = False,
    ) -> Reading:
        """Run steps in `shards`, by default all; with `split`, in one call per shard.

        The read is also split if the server requires it; see `Reading.is_split`.

        Raises:
            Unavailable: `rank_store_down`, `rebuilding`, or `busy` if the read waited too long
                for a connection, or a shard's process is needed and unreachable.
        """
        shards = shards or self.shards
        tries_left = TRIES_MAX
        while True:
            tries_left -= 1
            try:
                reading = await self._fetch_current(source, shards, steps, split)
            except (RedisError, OSError, Unavailable) as error:
                self._fail(error, partial(self._fetch_current, source, shards, steps, split))
            for each in reading.sets.values():
                if each.is_outdated or not each.size:
                    break
            else:
                return reading
            try:
                if await self._is_complete(source.board_window, reading.sets):
                    return reading
                if not tries_left:
                    raise rebuilding(f"{_name(source.board_window)} is being rebuilt")
            except Unavailable as error:
                retry = partial(self.read, source, (), shards=shards)
                self.unreadable.failed(source.board_window, error, retry)
                raise

    def backlog_s(self, *, in_batch: bool) -> float:
        """How long reads wait for a connection to the primary or a replica."""
        clients = filter(None, (self._client, self._replica))
        return max(client.backlog_s(in_batch=in_batch) for client in clients)

    def require_newest(self) -> None:
        """From now on, serve nothing older than what this shard has projected so far."""
        if (watermark := self.watermarks.watermark) is not None:
            self._floors[self.own] = Progress.of(watermark)

    async def require_newest_of(self, board_window: BoardWindow, shard: int) -> None:
        """From now on, serve nothing older than what another shard's process serves."""
        assert self.ask_owner is not None
        before = self._floors.get(shard)
        _, lsn = await self.ask_owner(board_window, shard)
        floor = self._floors.get(shard)
        if floor is None or floor is before or floor.lsn < lsn:
            self._floors[shard] = Progress(None, lsn)

    def require_progress(self, shard: int, progress: Progress) -> None:
        """As `require_newest_of`, with what that process has just reported."""
        if not progress.is_behind(self._floors.get(shard)):
            self._floors[shard] = Progress(None, progress.lsn)

    async def require_write(self, shard: int, stamp: tuple[int, int]) -> bool:
        """Whether a shard's watermark covers a write. If so, nothing older is served again."""
        watermark = (await self._watermarks([shard]))[shard]
        if watermark is None or not watermark.covers(stamp):
            return False
        self._raise_floor(shard, Progress.of(watermark))
        return True

    async def missing_shards(self, *, complete: bool) -> list[int]:
        """The other shards that have no ranks in Redis or, with `complete`, are rebuilding them.

        Raises:
            Unavailable: Redis cannot be read within the time limit of a rank read.
        """
        watermarks = await self._watermarks([each for each in self.shards if each != self.own])
        return sorted(
            shard
            for shard, watermark in watermarks.items()
            if not watermark
            or (watermark.claim.ring, watermark.claim.region) != self.owners[shard]
            or (complete and watermark.is_rebuilding)
        )

    async def fetch_watermarks(self, shards: Sequence[int]) -> dict[int, Watermark | None]:
        """Read watermarks from the primary. A failure does not affect `health`."""
        watermarks: dict[int, Watermark | None] = {}
        for client, local in await self._client.by_node(shards):
            hashes = await client.hashes([Keys(shard).watermark for shard in local])
            watermarks |= zip(local, map(watermark_in, hashes), strict=True)
        return watermarks

    async def _watermarks(self, shards: Sequence[int]) -> dict[int, Watermark | None]:
        fetch = partial(self.fetch_watermarks, shards)
        try:
            return await fetch()
        except (RedisError, OSError, Unavailable) as error:
            self._fail(error, fetch)

    def _fail(self, error: Exception, read: Callable[[], Awaitable[object]]) -> NoReturn:
        """Have a failed read repeated in the background, and raise the client's error."""
        if isinstance(error, QueueTimeoutError):
            detail = "agent is overloaded (no connection to Redis became free in time)"
            raise Unavailable("busy", detail, hint="retry in a few seconds or use another agent")
        self.health.failed(read)
        if isinstance(error, Unavailable):
            raise error
        if isinstance(error, BusyLoadingError):
            raise rebuilding("Redis is loading its saved data") from error
        raise Unavailable(
            "rank_store_down",
            "Redis is unavailable",  # the cause and the address appear only in the log
            hint="writes are still accepted; ranks resume when Redis recovers",
        ) from error

    def _raise_floor(self, shard: int, progress: Progress) -> None:
        if not progress.is_behind(self._floors.get(shard)):
            self._floors[shard] = progress

    async def _fetch_current(
        self, source: Source, shards: Sequence[int], steps: Sequence[Step], split: bool
    ) -> Reading:
        """Fetch from a recent replica or the primary, reconnecting if the primary is stale."""
        if self._replica is not None:
            with suppress(RedisError, OSError, Unavailable):
                reading = await self._fetch(self._replica, source, shards, steps, split)
                if self._is_recent(reading.sets):
                    return reading
        for _ in range(TRIES_MAX):
            floors: dict[int, Progress | None] = {**self._floors}
            if self._own is not None:
                known = self.watermarks.watermark
                floors[self.own] = Progress.of(known) if known else None
            reading = await self._fetch(self._client, source, shards, steps, split)
            sets = reading.sets
            moved = [each for each in sets if sets[each].progress != floors.get(each)]
            stale = moved and [n for n in moved if sets[n].progress.is_behind(floors.get(n))]
            if not stale:
                for shard in moved:
                    if shard != self.own:
                        self._raise_floor(shard, sets[shard].progress)
                return reading
            self._client.renewal.demand()
            for shard in stale:
                if shard != self.own:
                    with suppress(Unavailable):
                        await self.require_newest_of(source.board_window, shard)
        self.watermarks.recheck()
        raise rebuilding("Redis has lost recent updates")

    def _is_recent(self, sets: Mapping[int, ShardSet]) -> bool:
        """Whether a replica is keeping up. Even idle shards renew their lease, so it shows lag."""
        known = self._known = self.watermarks.watermark or self._known
        if any(each.progress.is_behind(self._floors.get(shard)) for shard, each in sets.items()):
            return False
        if known is None:
            return True
        lag_ms = known.lease_until_ms - min(each.lease_until_ms for each in sets.values())
        is_same_log = self.own not in sets or sets[self.own].progress.log == Progress.of(known).log
        return is_same_log and lag_ms <= REPLICA_LAG_MS

    async def _fetch(
        self,
        client: RankClient,
        source: Source,
        shards: Sequence[int],
        steps: Sequence[Step],
        split: bool,
    ) -> Reading:
        """Fetch in one call where possible, and otherwise in one call per shard."""
        if len(source.shards) == 1 or not (split or self.must_split):
            try:
                known = source.known()
                packed = await RANKS.call(client, *source.call(shards, known, steps))
                reply = _Reply(*msgpack.unpackb(packed, raw=True))
                return self._reading(source, shards, known, reply, False)
            except ResponseError as error:
                if not is_cross_slot(error):
                    raise
                self.must_split = True
        return await self._fetch_split(client, source, shards, steps)

    async def _fetch_split(
        self, client: RankClient, source: Source, shards: Sequence[int], steps: Sequence[Step]
    ) -> Reading:
        """Make one call per shard. A step that looks up a member is sent only to its shard."""
        indexes: dict[int, list[int]] = {shard: [] for shard in (NO_SHARD, *shards)}
        for index, step in enumerate(steps):
            indexes[step.home if step.score is None else NO_SHARD].append(index)
        known, merged = source.known(), _Reply([], [[] for _ in steps], {}, {}, [])

        async def fetch(node: RankClient, local: Sequence[int]) -> None:
            chosen = {shard: indexes[NO_SHARD] + indexes[shard] for shard in local}
            calls = [
                source.call((n,), known, map(steps.__getitem__, chosen[n]), "split") for n in local
            ]
            for shard, packed in zip(local, await RANKS.call_many(node, calls), strict=True):
                reply = _Reply(*msgpack.unpackb(packed, raw=True))
                merged.heads += reply.heads
                merged.subboard_sizes += reply.subboard_sizes
                merged.details.update(reply.details)
                merged.profiles.update(reply.profiles)
                for index, parts in zip(chosen[shard], reply.results, strict=True):
                    merged.results[index] += parts

        if self.must_split:
            await client.fan_out(shards, fetch)
        else:
            for shard in shards:  # not pipelined, so that Redis serves others in between
                await fetch(client, [shard])
        return self._reading(source, shards, known, merged, True)

    def _reading(
        self,
        source: Source,
        shards: Sequence[int],
        known: Mapping[int, ShardSet],
        reply: _Reply,
        is_split: bool,
    ) -> Reading:
        """Decode a reply to a call that had the stamps of `known`."""
        if source.reported != (reported := (shards, known, reply.heads)):
            changed = {
                shard: shard_set_in(source.board_window, self.owners[shard], watermark, meta, size)
                for shard, watermark, meta, size in reply.heads
            }
            if changed:
                source.sets = {**source.sets, **changed}
            sets = {shard: changed.get(shard) or known[shard] for shard in shards}
            times = [each.as_of for each in sets.values()]
            source.reported = reported
            source.summary = (
                sets,
                sum(each.size for each in sets.values()),
                sets[self.own].progress.lsn if self.own in sets else 0,
                times[0] if len(times) == 1 else least_as_of(*times),
            )
        return Reading(
            reply.results,
            reply.details or {},
            reply.profiles or {},
            {(label, shard): size for label, shard, size in reply.subboard_sizes},
            is_split,
            source.is_grouped,
            source.board_window.encoding,
            *source.summary,
        )

    async def _is_complete(self, board_window: BoardWindow, sets: Mapping[int, ShardSet]) -> bool:
        """Raise `rebuilding` if a set is outdated or lost; False if one has appeared since."""
        unconfirmed = []
        for shard, each in sets.items():
            is_optional = board_window.is_range or board_window.day is not None
            if each.is_outdated or (is_optional and not each.has_meta):
                raise rebuilding(f"{_name(board_window)} is being rebuilt")
            if each.size:
                continue
            if each.populated:
                raise rebuilding(f"Redis has evicted or lost {_name(board_window)}")
            if each.populated is None or (shard == self.own and board_window.day is None):
                unconfirmed.append(shard)
        # Query all shards even if one fails, so that they all prioritise the window.
        checks = [self._is_empty(board_window, shard, sets[shard]) for shard in unconfirmed]
        return await checks[0] if len(checks) == 1 else all(await asyncio.gather(*checks))

    async def _is_empty(self, board_window: BoardWindow, shard: int, absent: ShardSet) -> bool:
        """Ask the owner of an absent set whether it is empty; raises if it is being rebuilt."""
        if self._own is not None and shard == self.own and board_window.day is None:
            lsn = absent.progress.lsn
            return await _check_empty(self._own, board_window, lsn, has_meta=absent.has_meta)
        assert self.ask_owner is not None
        size, _ = await self.ask_owner(board_window, shard)
        return not size


async def _check_empty(
    own: OwnShard, board_window: BoardWindow, lsn: int, *, has_meta: bool
) -> bool:
    """Whether this shard's set is absent because the window is empty; False if it is there now.

    Raises:
        Unavailable: (`rebuilding`) the set is missing.
    """
    window = board_window.board.name, board_window.window.id
    if has_meta:
        if await own.projector.is_evicted(window, lsn):
            raise rebuilding(f"Redis has evicted {_name(board_window)}")
        return True
    own.projector.prioritise(window)
    single = board_window.window.name == board_window.counted.series.name
    start = board_window.space if single else board_window.counted.prefix
    spaces = await own.async_store.read(lambda snapshot: snapshot.spaces_of(start))
    if start in spaces if single else spaces:
        if own.projector.lacks_room(window):
            raise rebuilding(f"Redis has no memory for {_name(board_window)}")
        if await own.projector.serves_after_turn(window):
            return False
        raise rebuilding(f"{_name(board_window)} is being rebuilt")
    return True


def _name(board_window: BoardWindow) -> str:
    return f"window {board_window.window.id!r} of board {board_window.board.name!r}"
