"""Runs the league keeper in an agent, and serves shard 0's lists to it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import TypeVar

from cachetools import TTLCache

from agent.crdt.space import board_name
from agent.errors import Unavailable
from agent.finals.supply import Need, Supply
from agent.gossip.peers import Peers
from agent.leagues.keeper import Keeper
from agent.leagues.moves import (
    Decision,
    DivisionLines,
    Moves,
    MovesQuery,
    decisions_in,
    moves_in,
)
from agent.region.shard_client import ShardCall, Shards
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.retention.changed_boards import ChangedBoards
from agent.scheduling.background_loop import BackgroundLoop, is_set_within
from agent.scheduling.job import Job, run_job
from agent.scheduling.pace import Pace
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.lists.list_file import StoredList
from agent.store.reads import Snapshot

Result = TypeVar("Result")

CHECK_S = 1.0  # for unreachable peers; only while a board has a league
REST_TIMES_MAX = 1.0  # less than a scan's, because players wait for their seats
SEATING_WAIT_S = 3.0  # below the timeout of calls between shards
PREVIEWED_S = 60.0  # for which a previewed window counts as late
CACHED_LISTS_MAX, CACHED_S = 4, 30.0  # lists whose division lines are kept, and for how long unused

SHARD_DECISIONS = ShardCall("league_decisions", tuple[bytes, bytes], list[Decision])
SHARD_MOVES = ShardCall("league_moves", MovesQuery, Moves)


class Leagues:
    """The keeper's `Host` in an agent.

    Args:
        async_store: of its own.
        late: a live view of the certified windows whose standings differ in this shard.
    """

    def __init__(  # noqa: PLR0913
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        shards: Shards,
        supply: Supply,
        now_ms: Callable[[], int],
        peers: Peers,
        unreachable: Callable[[], Collection[str]],
        *,
        late: Collection[bytes],
        changes: ChangedBoards,
    ) -> None:
        self._queue, self._async_store, self._shards, self._supply = (
            queue,
            async_store,
            shards,
            supply,
        )
        self._now_ms, self._unreachable, self._late = now_ms, unreachable, late
        self._peers = peers
        self._previewed_s: dict[bytes, float] = {}
        self._next_turn = asyncio.Event()
        self.shard, self.shards = shards.own, shards.count
        self._lists, self._pace = async_store.store.lists, Pace(REST_TIMES_MAX)
        self._lines: TTLCache[tuple[StoredList, str], DivisionLines]
        self._lines = TTLCache(CACHED_LISTS_MAX, CACHED_S)
        self._keeper = Keeper(self, changes)
        self._loop = BackgroundLoop("leagues", self._turn, retry_s=CHECK_S)
        self._keeper.agenda.on_wake, self.committed = self._loop.wake, self._keeper.committed

    async def run(self) -> None:
        """Keep the leagues until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._async_store.watch())
            tasks.create_task(self._loop.run())

    async def has_seated(self, space: bytes) -> bool:
        """Wait briefly until a certified window's late members in this shard have their seats.

        Raises:
            Unavailable: they cannot be seated now, so a revision would wait too.
        """
        self._previewed_s[space] = time.monotonic()
        self._keeper.agenda.wake([board_name(space)])
        if not await is_set_within(self._next_turn, SEATING_WAIT_S):
            return False
        if (has_seated := self._keeper.has_seated(space)) is None:
            cause = self._loop.error or "an earlier window is not certified"
            raise Unavailable("busy", f"late members cannot be seated: {cause}")
        return has_seated

    async def _turn(self) -> float | None:
        ended, self._next_turn = self._next_turn, asyncio.Event()
        try:
            if not self._keeper.has_leagues:
                self._lines.clear()
                return None
            self._lines.expire()
            self._pace = Pace(REST_TIMES_MAX)
            await self._keeper.turn()
        finally:
            ended.set()
        return CHECK_S

    def state(self) -> State:
        """See `Host`."""
        return self._queue.state

    def now_ms(self) -> int:
        """See `Host`."""
        return self._now_ms()

    def steady_s(self) -> float:
        """See `Host`."""
        return time.monotonic()

    def unreachable(self) -> Collection[str]:
        """See `Host`. Peers at another shard count share no progress, so they count too."""
        return {*self._unreachable(), *self._peers.at_other_counts()}

    def has_bridged(self) -> bool:
        """See `Host`."""
        return self._peers.has_bridged()

    def is_late(self, space: bytes) -> bool:
        """See `Host`. A comparison can lag, and ignores banned members, so previews count too."""
        since_s = time.monotonic() - PREVIEWED_S
        self._previewed_s = {each: at for each, at in self._previewed_s.items() if at > since_s}
        return space in self._late or space in self._previewed_s

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        """See `Host`."""
        return await self._async_store.read(function)

    async def submit(self, operation: Operation) -> None:
        """See `Host`."""
        await self._queue.submit(operation)

    async def rest(self) -> None:
        """See `Host`."""
        await self._pace.rest()

    async def decisions(self, prefix: bytes, after: bytes) -> list[Decision]:
        """Raises `busy` if shard 0 does not respond."""
        if self.shard:
            return await SHARD_DECISIONS.ask(self._shards, 0, (prefix, after))
        return await self._async_store.read(
            partial(decisions_in, prefix=prefix, after=after, lists_of=self._lists.of)
        )

    async def moves(self, query: MovesQuery) -> Moves:
        """Raises `busy` if shard 0 does not respond, or while its list is missing or corrupt."""
        try:
            if self.shard:
                return await SHARD_MOVES.ask(self._shards, 0, query)
            key = query.held, query.grouping
            lines = self._lines[key] = self._lines.get(key, {})  # assigning renews the entry
            return await run_job(partial(self._read_moves, query, lines), REST_TIMES_MAX)
        except ValueError:
            self._supply.request(query.held, Need.CURRENT)
            raise Unavailable("busy", "the final standings are being fetched") from None
        finally:
            self._pace = Pace(REST_TIMES_MAX)  # the job has rested by itself

    def _read_moves(self, query: MovesQuery, lines: DivisionLines, job: Job) -> Moves:
        with self._lists.open(query.held) as reader:
            return moves_in(reader, query, job.rest, lines)
