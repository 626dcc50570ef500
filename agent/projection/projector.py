"""Projector: keeps the region's Redis equal to this agent's log, in one coroutine.

After any error or mismatch it reads the watermark again and goes on from there. Each turn reads the
log once, then does one slice of backfill and one of the search for leftover keys, so that none of
the three waits for another.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Literal, NoReturn, assert_never

import structlog
from redis.exceptions import RedisError

from agent.boards.catalog import BoardWindow
from agent.config import Config
from agent.projection.clamping import check_clamping
from agent.projection.conditional_writer import ConditionalWriter, Moved
from agent.projection.decision import (
    Decision,
    Follow,
    LeaseTimer,
    Rebuild,
    Refuse,
    TakeOver,
    Wait,
    decide,
)
from agent.projection.follower import Follower, go_on, rebuild, take_over
from agent.projection.foreign_writer import ForeignWriter
from agent.projection.memory import EVERYTHING, Memory
from agent.projection.missing_keys import with_members
from agent.projection.pace import Pace
from agent.projection.parts import Parts
from agent.projection.profiles import PROFILES
from agent.projection.rebuild_requests import RebuildRequests, progress_of
from agent.projection.server_clock import ServerClock
from agent.projection.status import Counts, Phase, Status
from agent.projection.window import Clock, WindowId
from agent.projection.windows import ClockWentBack, MaterialisedWindows
from agent.ranks.client import RankClient, explain
from agent.ranks.identity_marker import write_identity_marker
from agent.ranks.keys import Claim, Fields, Watermark, watermark_in
from agent.replica.state import State
from agent.store.async_store import AsyncStore
from agent.store.committer import Commit

logger = structlog.get_logger()

BACKOFF_MIN_S, BACKOFF_MAX_S = 0.05, 2.0  # Redis is near: it is tried often
GIVE_UP_S = 1.0  # for giving up the lease at the end
CLAMPED_SHOWN = 5  # windows that the alarm names
CAUSES_MAX = 10  # logged in one outage: the text of an error may change each time

AlarmName = Literal["scores_clamped", "column_range", "redis_shared"]


class _Outage:
    """Logs when Redis can't be written, for each new cause, and when it can be written again.

    An answer proves nothing, because a full or read-only Redis answers reads. So an outage ends
    when a change was written, or when another agent of the region writes Redis.

    error: why Redis can't be written, and what to do; empty while there is no outage.
    """

    def __init__(self) -> None:
        self.error = ""
        self._phase = Phase.STARTING
        self._causes: set[str] = set()
        self._changes = 0

    def entered(self, phase: Phase, detail: str, changes: int) -> None:
        """Log that the projector entered a phase, after so many changes of Redis."""
        if phase in (Phase.DOWN, Phase.REFUSED):
            self.error, self._changes = detail, changes
            if detail not in self._causes and len(self._causes) < CAUSES_MAX:
                self._causes.add(detail)
                logger.warning("redis_unavailable", phase=str(phase), error=detail)
            return
        if phase == Phase.WAITING:
            self._end()
        if phase != self._phase and not self.error:
            self._phase = phase
            logger.info("projection_phase", phase=str(phase), detail=detail)

    def wrote(self, changes: int) -> None:
        """End the outage if there were more changes of Redis since it began."""
        if self.error and changes != self._changes:
            self._end()

    def _end(self) -> None:
        if self.error:
            self.error = ""
            self._causes.clear()
            logger.warning("redis_available")


class Projector:
    """Projects the log into Redis. `run` is its loop; the other methods may be called beside it.

    board_now_ms: the board's clock, by which windows begin and end; None: the system's.
    """

    def __init__(
        self,
        config: Config,
        async_store: AsyncStore,
        state: Callable[[], State],
        client: RankClient,
        now_ms: Callable[[], int],
        *,
        board_now_ms: Callable[[], int] | None = None,
    ) -> None:
        self._config = config
        self._client = client
        lease_s = config.projection.lease_s
        self._pace = Pace(config.projection)
        self._writer = ConditionalWriter(client, lease_s, now_ms, self._on_progress)
        self.server_clock = ServerClock(client, now_ms)
        self.memory = Memory(client)
        self.rebuild_requests = RebuildRequests(self._pace.wake)
        self._parts = Parts(
            writer=self._writer,
            async_store=async_store,
            state=state,
            now_ms=now_ms,
            clock=Clock(board_now_ms or now_ms, expiring=config.agent.clock == "system"),
            section=config.projection,
            details=config.redis.details,
            counts=Counts(),
            memory=self.memory,
            touch_s=self._pace.look_s,
            on_progress=self._on_progress,
            on_swapped=self.rebuild_requests.rebuilds.on_swapped,
        )
        self._lease_timer = LeaseTimer(lease_s)
        self._foreign = ForeignWriter(client.keys.watermark, has_seeds=bool(config.ring.seeds))
        self._follower: Follower | None = None
        self._phase = Phase.STARTING
        self._error = ""
        self._outage = _Outage()
        self._theirs: Watermark | None = None  # the watermark of another agent, while it projects
        self._projected_log: int | None = None  # the log that this process projected last
        self._behind_since_s: float | None = None
        self._content = -1, state()  # cell count and state of the last commit
        self.moved = asyncio.Event()  # set when the ranks may have changed; then there is a new one

    # --- called by the writer, the API and the scrubber ------------------------------------

    def committed(self, commit: Commit) -> None:
        """Project a commit soon. Called after each commit, on the event loop."""
        (cells, state), self._content = self._content, (commit.cells, commit.state)
        if commit.rows:
            self._pace.committed(commit.rows)
        # An idle exchange changes only the times, which are published once per `look_s`.
        if (
            commit.rows
            or commit.cells != cells
            or commit.state.updated(times=state.times) != state
            or (self._follower is not None and self._follower.is_touch_due)
        ):
            self.wake()

    def wake(self) -> None:
        """Begin the next turn: there was a commit. Call on the event loop."""
        if self._behind_since_s is None:
            self._behind_since_s = asyncio.get_running_loop().time()
        self._pace.wake()

    @property
    def outage(self) -> bool:
        """Whether this agent should write Redis and can't. Cheap, unlike `status`."""
        return bool(self._error or self._outage.error) and self._phase != Phase.WAITING

    def alarms(self) -> dict[AlarmName, str]:
        """The projection's active alarms, each with its message."""
        alarms: dict[AlarmName, str] = {}
        if self._foreign.name:
            alarms["redis_shared"] = f"{self._config.name}: {self._foreign.message}"
        clamped = sorted(self._follower.windows.clamped) if self._follower is not None else []
        if clamped:
            names = ", ".join(f"{board!r} ({window})" for board, window in clamped[:CLAMPED_SHOWN])
            more = len(clamped) - CLAMPED_SHOWN
            alarms["scores_clamped"] = (
                f"{self._config.name}: scores exceed what Redis can rank on board {names}"
                f"{f' and in {more} more windows' if more > 0 else ''}, so those members may be out"
                " of order. Widen score.min and score.max, or use ties 'shared' or 'member'"
            )
        if self._follower is not None and (problem := self._follower.windows.column_ranges.alarm()):
            alarms["column_range"] = f"{self._config.name}: {problem}"
        return alarms

    def status(self) -> Status:
        """The state of the projection now. Call on the event loop."""
        now_s = asyncio.get_running_loop().time()
        follows = self._behind_since_s is None or self._phase == Phase.WAITING  # then another does
        behind_s = 0.0 if follows else now_s - (self._behind_since_s or now_s)
        queue = None if self._follower is None else self._follower.windows.rebuild_queue
        fillings = [each for each in queue.fillings() if not each.is_routine] if queue else []
        done, total = progress_of(fillings)
        watermark = self._theirs if self._follower is None else self._writer.watermark
        return Status(
            phase=self._phase,
            error=self._error or self._outage.error,
            lsn=0 if watermark is None or self._follower is None else watermark.lsn,
            as_of={} if watermark is None else watermark.as_of,
            behind_s=behind_s,
            boards_rebuilding=tuple(sorted({filling.id[0] for filling in fillings})),
            refill_done=done,
            refill_total=total,
            counts=replace(self._parts.counts, batches=self._writer.changes),
        )

    def serves(self, window: WindowId) -> bool:
        """Whether the ranks of a window can be read, as far as this agent knows.

        A window that is not in Redis is empty. While another agent of the region projects, all can
        be read: only Redis knows better.
        """
        if self._phase != Phase.FOLLOWING or self._follower is None:
            return self._phase == Phase.WAITING
        windows = self._follower.windows
        known = windows.find(window)
        return windows.uses(window[0]) if known is None else known.served

    async def wait_for(
        self,
        board: str,
        window: str,
        timeout_s: float,
        *,
        lsn: int | None = None,
        stamp: tuple[int, int] | None = None,
    ) -> bool:
        """Wait until the ranks of a window (by its id) include a write; returns whether they do.

        For a computed window only the agent that projects can tell.

        Args:
            lsn: of the write in *this* agent's log.
            stamp: (incarnation, seq) of the write, which every agent understands. One of the two
                is enough; of both, the one that is seen first counts.
        """
        id_ = (board, window)
        with self._pace.waiting(), suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not self._includes(id_, lsn, stamp):
                    await self.moved.wait()
        return self._includes(id_, lsn, stamp)

    async def wait_for_copies(self, timeout_s: float) -> None:
        """Wait until today's copies for `keep_yesterday` are taken, if this agent projects."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.follows and self._follower and not self._follower.yesterday.is_complete:
                    await self.moved.wait()

    @property
    def follows(self) -> bool:
        """Whether this agent projects, and has no rebuild of everything running."""
        return self._phase == Phase.FOLLOWING

    @property
    def watermark(self) -> Watermark | None:
        """The newest watermark that this agent knows in Redis; None where it knows none.

        A reader that gets an older one of the same log reads another server, or Redis went back.
        """
        if self._phase == Phase.WAITING:
            return self._theirs
        return self._writer.watermark if self.follows else None

    def recheck(self) -> None:
        """Check at once whether Redis still has the expected watermark."""
        if self._follower is not None:
            self._follower.touch()
        self._pace.hurry()

    def lacks_room(self, window: WindowId) -> bool:
        """Whether a window is missing because Redis has no memory for it."""
        return self.memory.waits(window)

    async def is_evicted(self, id_: WindowId, lsn: int) -> bool:
        """Whether Redis evicted the members of a window up to `lsn`, and kept its meta."""
        windows = self.windows
        window = None if windows is None else windows.find(id_)
        if (
            windows is None
            or window is None
            or window.board_window.computed
            or not self.memory.evicts
        ):
            return False
        read = partial(with_members, windows={id_: window.board_window})
        newest_lsn, having = await self._parts.async_store.read(read)
        return bool(having) and newest_lsn <= lsn  # otherwise they may be on their way

    @property
    def windows(self) -> MaterialisedWindows | None:
        """The windows in Redis, for reading; None while this agent does not project."""
        return self._follower.windows if self._follower is not None and self.follows else None

    @property
    def has_profiles(self) -> bool:
        """Whether this agent projects any profiles."""
        return self._follower is not None and self._follower.profiles.is_used

    def followed_windows(self, board: str) -> list[BoardWindow]:
        """The windows of a board that follow the log; none while this agent does not project."""
        if self._follower is None:
            return []
        windows = self._follower.windows.of(board)
        return [window.board_window for window in windows if not window.board_window.computed]

    def rebuild(self, boards: Iterable[str] = ()) -> str | None:
        """Refill boards, or all; returns the rebuild's id, or None while another agent projects."""
        if self._phase != Phase.FOLLOWING or self._follower is None:
            return None
        names = {*boards} or {name for name, _ in self._follower.windows.ids()}
        if not boards and self.has_profiles:
            names.add(PROFILES)
        self.rebuild_requests.add_boards(names)
        return self.rebuild_requests.rebuilds.add(names)

    def _includes(self, window: WindowId, lsn: int | None, stamp: tuple[int, int] | None) -> bool:
        if not self.serves(window):
            return False
        if self._phase == Phase.WAITING:
            board = self._parts.state().catalog.find(window[0])
            if board is None or board.computes(window[1]):
                return False
            return self._theirs is not None and self._theirs.covers(stamp)
        if self._follower is None:
            return False
        known = self._follower.windows.find(window)
        widening = known is not None and known.needs_wide and not known.wide
        return not widening and self._follower.includes(window, lsn, stamp)

    # --- the loop --------------------------------------------------------------------------

    async def run(self) -> NoReturn:
        """Project until cancelled, through all errors of Redis; then give up the lease."""
        try:
            await self._run()
        finally:
            if self._phase not in (Phase.DOWN, Phase.REFUSED):
                with suppress(RedisError, OSError):  # then the lease expires
                    async with asyncio.timeout(GIVE_UP_S):
                        await self._writer.give_up(self._claim(self._parts.state()))

    async def _run(self) -> NoReturn:
        loop = asyncio.get_running_loop()
        backoff_s = BACKOFF_MIN_S
        while True:
            began_s = loop.time()
            try:
                await self._decide_and_follow()
            except (Moved, ClockWentBack) as error:
                if self._follower is not None:
                    self._follower.doubt()
                if isinstance(error, Moved):
                    self._parts.counts.mismatches += 1
                    logger.info("projection_watermark_moved")
                else:
                    logger.warning("projection_clock_went_back")
            except (RedisError, OSError) as error:
                self._parts.counts.failures += 1
                self._enter(Phase.DOWN, explain(error))
                self._lease_timer.forget()
                if loop.time() - began_s > BACKOFF_MAX_S:  # it worked for a while
                    backoff_s = BACKOFF_MIN_S
                await asyncio.sleep(backoff_s)
                backoff_s = min(2 * backoff_s, BACKOFF_MAX_S)

    async def _decide_and_follow(self) -> None:
        """Read the watermark, decide, and follow the log until the watermark is another one."""
        live, progress = await self._writer.read_watermarks()
        if self._phase != Phase.WAITING:  # then memory is read at each check, not for each reader
            await self.memory.read_settings()
        state = self._parts.state()
        claim = self._claim(state)
        decision = self._decide(live, progress, state)
        match decision:
            case Follow(watermark):
                self._follower = await go_on(self._parts, watermark)
            case TakeOver(watermark, reason):
                logger.info("projection_take_over", reason=reason)
                self._follower = await take_over(self._parts, watermark, claim)
            case Rebuild(reason) if self.memory.evicts and self.memory.waits(EVERYTHING):
                self._enter(
                    Phase.REBUILDING,
                    f"{reason}: Redis evicts each rebuild; set its maxmemory-policy to"
                    " 'noeviction', and raise its maxmemory",
                )
                await asyncio.sleep(self._pace.look_s)
                return
            case Rebuild(reason):
                self.memory.lost(EVERYTHING)
                logger.info("projection_rebuild", reason=reason)
                self._follower = None
                self._enter(Phase.REBUILDING)
                self._follower = await rebuild(self._parts, live, progress, claim)
            case Wait(watermark, rebuilding, reason):
                self._follower, self._theirs = None, None if rebuilding else watermark
                self._enter(Phase.WAITING, reason)
                if self._pace.due():
                    await self._look_at_server()
                await self._pace.rest()
                return
            case Refuse(reason):
                self._follower, self._theirs = None, None
                self._enter(Phase.REFUSED, reason)
                await asyncio.sleep(self._pace.look_s)
                return
            case _:
                assert_never(decision)
        self._projected_log = claim.log
        self._enter(Phase.REBUILDING if self._writer.holding else Phase.FOLLOWING)
        await self._follow(self._follower)

    def _decide(self, live: Fields, progress: Fields, state: State) -> Decision:
        claim = self._claim(state)
        lapsed = self._lease_timer.lapsed(live or progress, asyncio.get_running_loop().time())
        judge = partial(decide, live, progress, claim, state.lsn, lapsed=lapsed)
        decision = judge(deposed=self._projected_log == claim.log)
        if isinstance(decision, Refuse):
            return decision
        if self._foreign.observe(watermark_in(live or progress), state, lapsed=lapsed):
            decision = judge(deposed=True)  # its lease holds even under this agent's name
        return Refuse(self._foreign.message) if self._foreign.blocks else decision

    async def _follow(self, follower: Follower) -> NoReturn:
        while True:
            log = self._parts.state().log
            if log != self._writer.watermark.claim.log:  # a new incarnation of the same file
                await self._writer.rename_log(log)
                self._projected_log = log
            busy = not await self._catch_up(follower)
            self._outage.wrote(self._writer.changes)
            await self.rebuild_requests.process(follower)
            if self._pace.due():
                await self._look_at_server()
                await follower.refill_lost()
                await follower.profiles.refill_lost()
                await check_clamping(self._parts, follower.windows)
                await follower.windows.column_ranges.check(
                    self._writer.client, follower.windows.find
                )
            busy = not await follower.update_due() or busy
            busy = await follower.backfill.fill() or busy
            if self._phase == Phase.REBUILDING and not self._writer.holding:
                self._enter(Phase.FOLLOWING)
            busy = await follower.profiles.fill() or busy
            busy = await follower.yesterday.purge() or busy
            busy = await follower.backfill.sweep() or busy
            if not (busy or follower.has_backlog):
                await self._pace.pause()

    async def _catch_up(self, follower: Follower) -> bool:
        """Project the next part of the log; returns whether that was all."""
        self._pace.begin()
        since_s, self._behind_since_s = self._behind_since_s, None
        head = False
        try:
            head = await follower.catch_up()
        finally:
            if not head:
                self._behind_since_s = since_s or self._behind_since_s
        return head

    async def _look_at_server(self) -> None:
        await self.server_clock.measure_offset()
        await self.memory.read_settings()
        state, name = self._parts.state(), self._config.name
        await write_identity_marker(self._client, name, state.log, state.boot.number, replace=False)

    def _claim(self, state: State) -> Claim:
        config = self._config
        return Claim(config.ring.name, config.agent.region, state.agent, state.log)

    def _enter(self, phase: Phase, error: str = "") -> None:
        self._phase, self._error = phase, error
        self._outage.entered(phase, error, self._writer.changes)
        self._on_progress()

    def _on_progress(self) -> None:
        self.moved.set()
        self.moved = asyncio.Event()
