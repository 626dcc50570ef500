"""Looks up many members in a window's current final standings, from any shard or reader.

Shard 0 has the lists. It runs one short lookup at a time, and rejects those that would wait too
long, so that lookups cannot occupy its threads or make it appear unreachable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple, cast

from cachetools import LRUCache

from agent.boards.catalog import Board, BoardWindow
from agent.boards.finals.protocol import certifies
from agent.errors import Gone, Malformed, Unavailable
from agent.region.overload import Reads
from agent.region.shard_client import ShardCall
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import FinalRequest, check_converted, find_final
from agent.service.services import RankServices, Services
from agent.store.lists.list_file import ListReader

LOOKUP_MEMBERS_MAX = 250
RESULTS_CACHED = 50_000  # a miss decompresses a whole chunk
HISTORY_HINT = "only certified hours, days, weeks, months and seasons have a history"


class PastResult(NamedTuple):
    """A certified rank and stored score. With a grouping, the rank is within `group_value`."""

    rank: int
    score: int
    group_value: str | None = None


class PastResults(NamedTuple):
    """The results of those requested members that are in a list and are not erased."""

    version: int
    hash: bytes
    by_member: dict[str, PastResult]


class _Lookup(NamedTuple):
    final: FinalRequest
    members: Sequence[str]
    grouping: str | None


class _State:
    """The lock for reading a list, and recent results, which are valid until `erased` changes."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.erased: object = None
        self.results: LRUCache[object, PastResult | None] = LRUCache(RESULTS_CACHED)


SHARD_PAST = ShardCall("past_results", _Lookup, PastResults | None, is_read=True)


def check_history(board_window: BoardWindow, field: str) -> None:
    """Raise Malformed if windows of this kind are never certified."""
    if board_window.is_combined or not certifies(board_window.board, board_window.counted):
        detail = f"{board_window.window.name!r} of board {board_window.board.name!r} has no history"
        raise Malformed(detail, field=field, hint=HISTORY_HINT)


def earlier_windows(board_window: BoardWindow, count: int, field: str) -> list[str]:
    """The IDs of up to `count` preceding windows, newest first. Raises as `check_history`.

    A season that does not repeat is preceded by the board's other such seasons.
    """
    check_history(board_window, field)
    series, windows = board_window.counted.series, [board_window.window]
    if series.repeats:
        while len(windows) <= count and (before := series.before(windows[-1])):
            windows.append(before)
    else:
        singles = (each.series for each in board_window.board.counted if not each.series.repeats)
        seasons = filter(None, (each.window(each.name) for each in singles if not each.endless))
        ended = (each for each in seasons if each.end_ms <= board_window.window.start_ms)
        windows += sorted(ended, key=lambda each: -each.end_ms)[:count]
    return [window.id for window in windows[1:]]


async def past_results(
    services: RankServices,
    board: Board,
    window: str,
    members: Sequence[str],
    grouping: str | None = None,
) -> PastResults | None:
    """Look up members. Returns None if the window has no list, or none with this grouping.

    Raises:
        NotFound: the board has no such window.
        Unavailable: the results are unknown at the moment.
    """
    final = FinalRequest(board=board.name, window=window, generation=board.generation)
    results = None
    for start in range(0, max(1, len(members)), LOOKUP_MEMBERS_MAX):
        lookup = _Lookup(final, members[start : start + LOOKUP_MEMBERS_MAX], grouping)
        if services.shards.own == 0:
            part = await _look_up(cast("Services", services), lookup)
        else:
            part = await SHARD_PAST.ask(services.shards, 0, lookup, waits=True)
        if part is None:
            return None
        results = results or part
        if part.hash != results.hash:
            raise Unavailable("busy", f"{window} was revised during the read", hint="retry")
        results.by_member.update(part.by_member)
    return results


@SHARD_PAST
async def _look_up(services: Services, lookup: _Lookup) -> PastResults | None:
    try:
        return await _look_up_kept(services, lookup)
    except Gone:  # a comparison must not fail the page that it annotates
        return None


async def _look_up_kept(services: Services, lookup: _Lookup) -> PastResults | None:
    services.overload.check(Reads.RANKS)
    requested, grouping = await find_final(services, lookup.final), lookup.grouping
    if (certificate := requested.final.in_force) is None:
        check_converted(services, requested.space)
        return None

    state, erased = services.process_state(_State), services.state.erased
    if state.erased is not erased:
        state.erased, state.results = erased, LRUCache(RESULTS_CACHED)
    cache, scope = state.results, (certificate.hash, grouping)
    results = {name: cache[scope, name] for name in lookup.members if (scope, name) in cache}
    uncached = [name for name in lookup.members if name not in results]
    if uncached or not results:
        read = partial(_read, uncached, grouping)
        await _acquire(state.lock, services.shards.read_s / 2)
        try:
            rows = await read_list(services, requested, certificate, read, fetch_wait_s=0)
        finally:
            state.lock.release()
        if rows is None:
            return None
        for name in uncached:
            results[name] = cache[scope, name] = rows.get(name)
    listed = {name: result for name, result in results.items() if result is not None}
    return PastResults(certificate.version, certificate.hash, listed)


async def _acquire(lock: asyncio.Lock, timeout_s: float) -> None:
    try:
        async with asyncio.timeout(timeout_s):
            await lock.acquire()
    except TimeoutError:
        detail = "too many lookups in final standings are waiting"
        raise Unavailable("busy", detail, hint="retry shortly") from None


def _read(
    members: Sequence[str], grouping: str | None, reader: ListReader
) -> dict[str, PastResult] | None:
    rewards, results = reader.summary.header.rewards, {}
    if grouping is not None and (rewards is None or grouping not in rewards.groups):
        return None
    for member, row in reader.find_all(name.encode() for name in members):
        if grouping is None:
            results[member.decode()] = PastResult(row.rank, row.score)
        elif value := (row.groups or {}).get(grouping):
            rank = reader.rank_in((grouping, value), row)
            results[member.decode()] = PastResult(rank, row.score, value)
    return results
