"""Runs the certifier in an agent, woken by commits and by a timer."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial

import structlog

from agent.background_loop import BackgroundLoop
from agent.boards.erasures import KEY_BYTES
from agent.errors import TallyringError
from agent.finals import obstacles
from agent.finals.certifier import Certifier, closed_in
from agent.finals.conversion.converter import Converter
from agent.finals.expired_bans import ExpiredBans
from agent.finals.late import LateChanges
from agent.finals.making import ListMaker
from agent.finals.own_part import OwnPart
from agent.finals.peer_calls import FinalCalls
from agent.finals.shard_calls import SHARD_SURVEY, Report, Survey, other_parts
from agent.finals.supply import Supply
from agent.gossip.peers import Peers
from agent.pace import ScanTimer, rest_after
from agent.region.shard_client import Shards
from agent.replica.operation import Operation
from agent.replica.state import State, Watch
from agent.retention.cutoff import Cutoff
from agent.store.async_store import AsyncStore
from agent.store.committer import Commit
from agent.store.lists.list_file import StoredList
from agent.store.repeated_read import RepeatedRead


class CertifierLoop:
    """The certifier's `Host` in an agent. `async_store` is for brief reads."""

    def __init__(  # noqa: PLR0913
        self,
        peers: Peers,
        shards: Shards,
        calls: FinalCalls,
        async_store: AsyncStore,
        confirmed_ms: Callable[[], int | None],
        *,
        cutoff: Cutoff,
        own: OwnPart,
        late: LateChanges,
        supply: Supply,
        converter: Converter,
        maker: ListMaker,
        expired_bans: ExpiredBans,
    ) -> None:
        self._peers, self._shards, self._async_store = peers, shards, async_store
        self._own, self._late, self._supply, self._converter = own, late, supply, converter
        self._lists = async_store.store.lists
        # The members of `Host` that a component provides as they are.
        self.shard, self.is_sharded = shards.own, shards.count > 1
        self.interval_s, self.log = peers.config.keeping.interval_s, structlog.get_logger()
        self.confirmed_ms, self.steady_s = confirmed_ms, time.monotonic
        self.state: Callable[[], State] = lambda: peers.state
        self.new_key = partial(secrets.token_bytes, KEY_BYTES)
        self.unreachable, self.awaited_seeds = calls.unreachable, peers.awaited_seeds
        self.is_paused, self.is_converted = converter.pauses, lambda: converter.is_finished
        self.late_counts, self.lists_of = late.counts, self._lists.of
        self.request, self.has_failed = supply.request, supply.has_failed
        self.is_overdue, self.read = supply.is_overdue, async_store.read
        self.count_obtainable = supply.count_obtainable
        self.parts, self.sum = partial(other_parts, shards), own.sum
        self.keep_out, self.make_list = expired_bans.keep_out, maker.make

        self._loop = BackgroundLoop("certifying", self._turn, retry_s=self.interval_s)
        self._surveys = BackgroundLoop("surveying_shards", self._survey, retry_s=self.interval_s)
        self._inputs = Watch(peers.state, lambda s: (s.marks, s.bans, s.erased, s.ring, s.catalog))
        self._finds, self._closed_read = (
            ScanTimer(self.interval_s),
            RepeatedRead[set[bytes]](async_store),
        )
        self.certifier = Certifier(self, cutoff)

    def committed(self, commit: Commit) -> None:
        """Wake the loop if a commit has made work for it."""
        if self.certifier.committed(commit):
            self._loop.wake()
        if self._inputs.has_changed(commit.state) or commit.repaired:
            self._finds.is_requested = True
            self._loop.wake()

    def fetched(self, held: StoredList) -> None:
        """Wake the loop for a list that has been obtained."""
        self.certifier.fetched(held)
        self._loop.wake()

    async def run(self) -> None:
        """Certify until cancelled. Raises StoreError if the file can no longer be read."""
        loops = [self._own.loop, self._late.loop, self._converter.loop]
        if not self.shard:
            self._lists.remove_unfinished()
            loops += [self._loop, self._surveys, self._supply.loop]
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._async_store.watch())
                for loop in loops:
                    tasks.create_task(loop.run())
        finally:
            self._own.close()

    async def _turn(self) -> float:
        if self.state().ring.was_removed(self.state().agent):
            return self.interval_s
        try:
            await self._converter.keep_frozen_copies(self._supply)
            if await self.certifier.turn():
                self._late.expect(self.certifier.current_lists())
        except TallyringError:  # the writer is busy, or the file can't be read now
            self._finds.is_requested = True
            raise
        return self._finds.due_in_s()

    async def _survey(self) -> float:
        """This has its own loop, so that a long copy delays neither expiry nor late changes."""
        began_s = time.monotonic()
        self._late.expect(self.certifier.current_lists())
        await self.certifier.survey()
        return max(self.interval_s, rest_after(time.monotonic() - began_s))

    def trouble(self) -> str:
        """See `Host`."""
        loops = self._loop, self._supply.loop, self._own.loop, self._converter.loop
        if error := next((loop.error for loop in loops if loop.error), ""):
            return error
        peers = self._peers
        is_blocked = not peers.at_other_counts() and {*peers.unread()} & {*self.unreachable()}
        return obstacles.of_catching_up(peers) if is_blocked else ""

    async def keep_only(self, space: bytes, hashes: Collection[bytes]) -> None:
        """See `Host`."""
        self._supply.keep_only(space, hashes)
        if self._lists.of(space).keys() - {*hashes}:
            await asyncio.to_thread(self._lists.keep_only, space, hashes)

    async def submit(self, operation: Operation) -> bool:
        """See `Host`."""
        return bool((await self._peers.queue.submit(operation)).changed)

    async def run_all(self, steps: Sequence[Callable[[], Awaitable[bool]]]) -> list[bool]:
        """See `Host`."""
        results = await asyncio.gather(*(step() for step in steps), return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException):
                raise result
        return [*map(bool, results)]

    async def find_closed(self, elsewhere: set[bytes]) -> set[bytes] | None:
        """See `Host`."""
        if self._finds.due_in_s():
            return None
        with self._finds.scanning():
            return await self._closed_read.run(closed_in, self.state().updated(times={}), elsewhere)

    async def survey(self, survey: Survey) -> list[Report]:
        """See `Host`."""
        known = self.certifier.windows_elsewhere()
        reports = await SHARD_SURVEY.ask_others(self._shards, survey)
        if {space for report in reports for space in report.windows} != known:
            self._finds.is_requested = True
            self._loop.wake()
        return reports
