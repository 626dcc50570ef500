"""Runs the certifier in an agent, woken by commits and by a timer."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

import structlog

from agent.boards.erasures import KEY_BYTES
from agent.errors import TallyringError
from agent.finals import obstacles
from agent.finals.certifier import Certifier
from agent.finals.conversion.converter import Converter
from agent.finals.expired_bans import ExpiredBans
from agent.finals.late import LateChanges
from agent.finals.making import ListMaker
from agent.finals.own_part import OwnPart
from agent.finals.peer_calls import FinalCalls
from agent.finals.shard_calls import SHARD_SURVEY, other_parts
from agent.finals.supply import Supply
from agent.gossip.peers import Peers
from agent.region.shard_client import Shards
from agent.replica.operation import Operation
from agent.replica.state import State, Watch
from agent.retention.changed_boards import ChangedBoards
from agent.retention.cutoff import Cutoff
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.pace import ScanTimer
from agent.store.async_store import AsyncStore
from agent.store.committer import Commit
from agent.store.lists.list_file import StoredList

STEP_WAIT_S = 0.5  # a slower step continues in the background, so that other windows can proceed


async def _outcome(step: Callable[[], Awaitable[bool]]) -> bool | TallyringError:
    """An expected error must not end the task group."""
    try:
        return await step()
    except TallyringError as error:
        return error


def _may_continue(task: asyncio.Task[bool | TallyringError]) -> bool:
    if isinstance(outcome := task.result(), TallyringError):
        raise outcome
    return outcome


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
        changes: ChangedBoards,
        own: OwnPart,
        late: LateChanges,
        supply: Supply,
        converter: Converter,
        maker: ListMaker,
        expired_bans: ExpiredBans,
    ) -> None:
        self._peers, self._async_store = peers, async_store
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
        self.late_counts, self.lists_of = lambda: late.counts, self._lists.of
        self.request, self.has_failed = supply.request, supply.has_failed
        self.is_overdue, self.read = supply.is_overdue, async_store.read
        self.count_obtainable = supply.count_obtainable
        self.parts, self.sum = partial(other_parts, shards), own.sum
        self.keep_out, self.make_list = expired_bans.keep_out, maker.make
        self.progress, self.expect = own.progress, late.expect
        self.other_shards: Callable[[], list[int]] = lambda: shards.others
        self.survey, self.read_each = partial(SHARD_SURVEY.ask, shards), async_store.read_each

        self._tasks: asyncio.TaskGroup  # of `run`
        self._slow: dict[bytes, tuple[asyncio.Task[bool | TallyringError], float]] = {}
        self._loop = BackgroundLoop("certifying", self._turn, retry_s=self.interval_s)
        self._surveys = BackgroundLoop("surveying_shards", self._survey, retry_s=self.interval_s)
        self._inputs = Watch(peers.state, lambda its: (its.bans, its.erased, its.seated))
        self._ticks = ScanTimer(self.interval_s)
        self.certifier = Certifier(self, cutoff, changes)
        self.certifier.agenda.on_wake = self._loop.wake

    def committed(self, commit: Commit) -> None:
        """Wake the loop if a commit has made work for it."""
        if self.certifier.committed(commit):
            self._loop.wake()
        if self._inputs.has_changed(commit.state):
            self._ticks.is_requested = True
            self._loop.wake()

    def fetched(self, stored: StoredList) -> None:
        """Wake the loop for a list that has been obtained."""
        self.certifier.fetched(stored)
        self._loop.wake()

    async def run(self) -> None:
        """Certify until cancelled. Raises StoreError if the file can no longer be read."""
        loops = [self._late.loop, self._converter.loop, self._surveys]
        if not self.shard:
            self._lists.remove_unfinished()
            loops += [self._loop, *self._supply.loops]
        async with asyncio.TaskGroup() as self._tasks:
            for run in (self._async_store.watch, self._own.run, *(loop.run for loop in loops)):
                self._tasks.create_task(run())

    async def _turn(self) -> float:
        if self.state().ring.was_removed(self.state().agent):
            return self.interval_s
        self._collect_slow_steps()
        await self._converter.keep_frozen_copies(self._supply)
        if not self._ticks.due_in_s():
            with self._ticks.scanning():
                self.certifier.tick()
        await self.certifier.turn()
        return 0.0 if self.certifier.agenda else self._ticks.due_in_s()

    async def _survey(self) -> float:
        """This has its own loop, so that a long copy delays neither expiry nor late changes."""
        await self.certifier.survey()
        self._own.keep_only(self.certifier.is_pending_in_first)
        return self.interval_s

    def trouble(self) -> str:
        """See `Host`."""
        errors = self._loop.error, self._supply.error, self._own.error, self._converter.loop.error
        if error := next(filter(None, errors), ""):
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

    async def run_all(self, steps: Mapping[bytes, Callable[[], Awaitable[bool]]]) -> list[bytes]:
        """See `Host`."""
        began_s = time.monotonic()
        tasks = {space: self._tasks.create_task(_outcome(step)) for space, step in steps.items()}
        running = {*tasks.values()}
        while running:  # steps that only queue behind each other are not slow
            ended, running = await asyncio.wait(running, timeout=STEP_WAIT_S)
            if not ended:
                break
        for space, task in tasks.items():
            if not task.done():
                self._slow[space] = task, began_s
                task.add_done_callback(lambda _: self._loop.wake())
        return [space for space, task in tasks.items() if task.done() and _may_continue(task)]

    def running_s(self, space: bytes) -> float | None:
        """See `Host`."""
        return time.monotonic() - self._slow[space][1] if space in self._slow else None

    def _collect_slow_steps(self) -> None:
        """Only between turns, so that no decision rests on marks that precede its window's step."""
        for space, (task, _) in [*self._slow.items()]:
            if task.done():
                del self._slow[space]
                if _may_continue(task):
                    self.certifier.attend(space)
