"""The direct readers, which return the HTTP client's types and raise its exceptions."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import CancelledError
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from typing import Any, Self, TypeVar

from tallyring._host.background import Background
from tallyring._host.process import notice_fork, reset_after_fork
from tallyring.answers import Among, GroupSize, Page, Rank, RankedEntry
from tallyring.arguments import is_range, to_id
from tallyring.blocking import Blocking, iterates, take, waits
from tallyring.entry import COUNTERS, Clock
from tallyring.errors import Rebuilding, TallyringError, TooStale, UnknownWindow
from tallyring.ids import Id
from tallyring.redis.bands import band_of
from tallyring.redis.connection import Connection
from tallyring.redis.discovery import BoardIndex, Discovery
from tallyring.redis.layout import abbreviated, counter_key, error, watermark_key, window_keys
from tallyring.redis.leagues import in_league
from tallyring.redis.profiles import with_profiles
from tallyring.redis.ranking import MergedRead, Ranking
from tallyring.redis.shards import Shards, Target

T = TypeVar("T")

TIMEOUT_S = 5.0
PAGE_MAX, AROUND_MAX, AMONG_MAX, NAME_BYTES_MAX = 1_000, 100, 5_000, 256  # as in the HTTP API
GROUPS_PAGE = 250  # per script call
OFFSET_MAX = 2**32  # the capacity of a sorted set
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# A missing counter is 0 only if the complete set of counters does not list it.
_COUNTER_SCRIPT = """
local meta, value = redis.call('HMGET', KEYS[3], 'b', 'populated'), redis.call('GET', KEYS[4])
local lost = meta[2] == '1' and redis.call('ZCARD', KEYS[2]) == 0
if not value and not lost and not redis.call('ZSCORE', KEYS[2], ARGV[1]) then
  value = '0'
end
return {redis.call('HMGET', KEYS[1], 'ring', 'region', 'code'), meta[1] and value}
"""


class AsyncReader:
    """Reads ranks from a region's Redis, even while its agents are down: check `max_lag_ms`.

    Redis stores less than an agent. `data` and `Page.next` are always None, and `reached_at` is
    rounded down to the tie resolution, or None with `shared` and `member` ties. A score at the
    limit of what Redis can store is marked `clamped`. Reads raise Rebuilding if any shard's data is
    missing, and RankStoreDown if Redis fails.

    Args:
        url: the agents' `redis.url`, for a single server, Sentinel or Cluster.
        timeout_s: the deadline for each round trip, including reconnecting. At most 16 round
            trips run at once. The time that another waits for its turn does not count.
        clock: selects the current window for names such as `day`, and measures `max_lag_ms`.
    """

    def __init__(
        self, url: str, *, timeout_s: float = TIMEOUT_S, clock: Clock | None = None
    ) -> None:
        self._connection = Connection(url, timeout_s)
        self._discovery, self._shards = Discovery(self._connection), Shards(self._connection)
        self._clock = clock or time.time

    async def top(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        offset: int = 0,
        group: str | None = None,
        profiles: bool = False,
    ) -> Page:
        """Return the best `limit` members, skipping the first `offset`."""
        _check_range("limit", limit, 1, PAGE_MAX)
        _check_range("offset", offset, 0, OFFSET_MAX)
        _check_group(group, needs_value=True)
        _, read, entries, fields = await self._read(
            board, window, lambda read: read.page(offset, limit), profiles, group
        )
        return Page(entries=entries, offset=offset, exact=read.is_ordered, **fields)

    async def rank(
        self,
        board: str,
        member: Id,
        *,
        window: str | None = None,
        around: int = 0,
        group: str | None = None,
        profiles: bool = False,
    ) -> Rank:
        """A member's rank, with `around` neighbors on each side.

        Raises:
            NotRanked: it is not on the board.
        """
        member = to_id("member", member)
        _check_name("member", member)
        _check_range("around", around, 0, AROUND_MAX)
        _check_group(group, needs_value=False)
        index, read, entries, fields = await self._read(
            board, window, lambda read: read.member(member, around), profiles, group
        )
        if not entries:
            detail = f"member: {member!r} is not in window {fields['window']!r} of board {board!r}"
            detail += "" if group is None else f", in group {group!r}"
            waiting = {"waiting": read.is_ungrouped} if group in (index.leagues or ()) else {}
            raise error("not_ranked", 404, detail, total=fields["total"], **waiting)
        own = entries.pop([entry.member for entry in entries].index(member))
        return Rank(
            member=member,
            rank=own.rank,
            score=own.score,
            top_percent=float(f"{100 * own.rank / fields['total']:.4g}"),
            exact=read.is_ordered and not (index.estimated or own.clamped),
            clamped=own.clamped,
            reached_at=own.reached_at,
            rounded=own.rounded,
            profile=own.profile,
            band=own.band,
            tier=own.tier,
            move=own.move,
            neighbors=entries,
            **fields,
        )

    async def among(
        self,
        board: str,
        members: Iterable[Id],
        *,
        window: str | None = None,
        profiles: bool = False,
    ) -> Among:
        """Rank up to 5,000 members among themselves, such as friends or a clan."""
        names = list(dict.fromkeys(to_id("members", member) for member in members))
        _check_range("number of members", len(names), 1, AMONG_MAX)
        for name in names:
            _check_name("members", name)
        _, read, entries, fields = await self._read(
            board, window, lambda read: read.among(names), profiles
        )
        ranked = {entry.member for entry in entries}
        entries = [replace(entry, band=None) for entry in entries]  # these ranks are relative
        missing = [name for name in names if name not in ranked]
        return Among(entries=entries, missing=missing, exact=read.is_ordered, **fields)

    async def groups(
        self, board: str, grouping: str, *, window: str | None = None
    ) -> AsyncGenerator[GroupSize]:
        """Yield the groups of a grouping with their sizes, in the order of their values."""
        _check_name("grouping", grouping)
        if ":" in grouping:
            raise error("malformed", 400, f"grouping: expected a name, got {grouping!r}")
        after = ""
        while True:
            query = partial(MergedRead.groups, after=after, limit=GROUPS_PAGE)
            _, read, page = await self._run(board, window, grouping, query)
            for group in page:
                if group.size:
                    yield group
            if len(page) < GROUPS_PAGE:
                return
            window, after = read.target.window, page[-1].value

    async def counter(self, name: Id) -> int:
        """A counter's value; 0 if it was never written."""
        name = to_id("name", name)
        _check_name("name", name)

        async def attempt(index: BoardIndex) -> int:
            shard = index.topology.shard_of(name)
            keys = (
                watermark_key(shard),
                *window_keys(shard, COUNTERS, "all"),
                counter_key(shard, name, greedy_tags=bool(index.greedy_tags)),
            )
            watermark, value = await self._connection.run(_COUNTER_SCRIPT, keys, name)
            index.topology.check(watermark)
            if value is None:
                raise error("rebuilding", 503, f"counter {name!r} is missing or being rebuilt")
            return int(value)

        return await self._with_index(COUNTERS, attempt)

    async def close(self) -> None:
        """Close the connections."""
        await self._shards.drain()
        await self._connection.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _with_index(self, board: str, attempt: Callable[[BoardIndex], Awaitable[T]]) -> T:
        if (index := self._discovery.cached(board)) is not None:
            try:
                return await attempt(index)
            except (Rebuilding, TooStale, UnknownWindow):
                pass  # the cached index may be the cause
        return await attempt(await self._discovery.load(board))

    async def _run(
        self,
        board: str,
        window: str | None,
        group: str | None,
        query: Callable[[MergedRead], Awaitable[T]],
    ) -> tuple[BoardIndex, MergedRead, T]:
        """Resolve a window and run a query on its shards."""
        if is_range(window):  # its keys may exist in only some shards
            detail = f"window: the range {window!r} cannot be read directly from Redis"
            raise error("malformed", 400, detail, hint="read it from an agent, with Client")
        cached = self._discovery.cached(board)

        async def attempt(index: BoardIndex) -> tuple[BoardIndex, MergedRead, T]:
            name = index.default if window is None else window
            target = Target(index.topology, board, index.resolve(name, self._now_ms()), group)
            read = MergedRead(self._shards, target)
            result = await query(read)
            # A named window without keys is empty, but only a fresh index proves that it exists.
            is_named = name in index.open or name != target.window
            if read.encoding is None and (not is_named or index is cached):
                hint = f"its windows: {', '.join(index.open)}"
                raise error("unknown_window", 404, f"Redis has no {target}", hint=hint)
            return index, read, result

        return await self._with_index(board, attempt)

    async def _read(
        self,
        board: str,
        window: str | None,
        query: Callable[[MergedRead], Awaitable[Ranking]],
        profiles: bool,
        group: str | None = None,
    ) -> tuple[BoardIndex, MergedRead, list[RankedEntry], dict[str, Any]]:
        """Run a query. Returns the index, the read, its entries and the common fields."""
        index, read, ranking = await self._run(board, window, group, query)
        as_of, oldest_ms = _freshness(*[part.as_of for part in read.parts.values()])
        bands = (index.group_bands or {}).get(group.partition(":")[0]) if group else index.bands
        entries = [
            RankedEntry(
                rank=rank,
                member=row.member,
                score=read.encoding.value(row.score),
                reached_at=_datetime(row.reached_ms),
                rounded=abbreviated(row.score) if index.rounded else None,
                clamped=row.clamped,
                band=band_of(bands, rank, read.total),
            )
            for rank, row in ranking
            if read.encoding
        ]
        if group and (league := (index.leagues or {}).get(group.partition(":")[0])):
            entries = [
                in_league(row, league, read.target.group or "", read.total, read.holders)
                for row in entries
            ]
        if profiles and index.members != "items":
            entries = await with_profiles(self._connection, index.topology, entries)
        fields = {
            "board": board,
            "window": read.target.window,
            "total": read.total,
            "group": read.target.group,
            "as_of": dict(as_of),
            "max_lag_ms": None if oldest_ms is None else max(0, self._now_ms() - oldest_ms),
        }
        return index, read, entries, fields

    def _now_ms(self) -> int:
        return round(self._clock() * 1000)


class Reader(Blocking[AsyncReader]):
    """Synchronous reader with the same arguments and methods as AsyncReader.

    One reader works in any number of threads, greenlets and forked processes.
    """

    def __init__(
        self, url: str, *, timeout_s: float = TIMEOUT_S, clock: Clock | None = None
    ) -> None:
        self._new_reader = partial(AsyncReader, url, timeout_s=timeout_s, clock=clock)
        super().__init__(self._new_reader(), Background(TallyringError, "reader"))
        reset_after_fork(self)

    def _after_fork(self) -> None:
        self._client = self._new_reader()

    def close(self) -> None:
        """Close the connections."""
        notice_fork()
        if self._background.is_running:
            with suppress(CancelledError):  # another thread has closed it
                self._wait(self._client.close)
            self._background.join()

    def _wait(self, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """redis-py needs an event loop."""
        return self._background.wait(function)

    def _iterate(self, items: AsyncGenerator[T]) -> Iterator[T]:
        # After Ctrl-C the generator may still be running. The loop closes it once it is collected.
        while item := self._wait(partial(take, items)):
            yield from item

    top = waits(AsyncReader.top)
    rank = waits(AsyncReader.rank)
    among = waits(AsyncReader.among)
    groups = iterates(AsyncReader.groups)
    counter = waits(AsyncReader.counter)


@lru_cache(maxsize=64)
def _freshness(*texts: str) -> tuple[dict[str, datetime | None], int | None]:
    """Merge the shards' `as_of`: the oldest time per region, and overall in milliseconds."""
    shards = [json.loads(text) for text in texts]
    regions = sorted({region for shard in shards for region in shard})
    oldest = {region: _oldest([shard.get(region) for shard in shards]) for region in regions}
    return {region: _datetime(ms) for region, ms in oldest.items()}, _oldest([*oldest.values()])


def _oldest(times_ms: list[Any]) -> int | None:
    return None if None in times_ms else min(times_ms, default=None)


def _datetime(ms: int | None) -> datetime | None:
    return None if ms is None else _EPOCH + timedelta(milliseconds=ms)


# An invalid argument would otherwise fail the other queries in its batch.
def _check_range(field: str, value: int, least: int, most: int) -> None:
    if type(value) is not int or not least <= value <= most:
        detail = f"{field}: expected an integer from {least} to {most}, got {value!r}"
        raise error("malformed", 400, detail)


def _check_group(group: str | None, *, needs_value: bool) -> None:
    if group is not None:
        _check_name("group", group)
        if (needs_value or ":" in group) and not group.partition(":")[2]:
            raise error("malformed", 400, f"group: expected NAME:VALUE, got {group!r}")


def _check_name(field: str, name: str) -> None:
    try:
        is_valid = 0 < len(name.encode()) <= NAME_BYTES_MAX and "\0" not in name
    except (AttributeError, UnicodeError):
        is_valid = False
    if not is_valid:
        detail = f"{field}: expected text of 1 to {NAME_BYTES_MAX} UTF-8 bytes without NUL"
        raise error("malformed", 400, detail)
