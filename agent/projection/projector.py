"""Projector: keeps the region's Redis in sync with this agent's log, in one coroutine.

After any error or mismatch it rereads the watermark and resumes from there. Each turn of its loop
reads the log once, then does one slice of backfill and one of the search for leftover keys, so that
none of the three starves the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Literal, NoReturn, assert_never

import structlog
from redis.exceptions import OutOfMemoryError, RedisError

from agent.boards.catalog import BoardWindow
from agent.boards.definition import COUNTERS
from agent.config import Config
from agent.errors import Unavailable
from agent.projection.clamping import check_clamping
from agent.projection.conditional_writer import ConditionalWriter, WatermarkMismatch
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
from agent.projection.follower import Follower, rebuild, resume, take_over
from agent.projection.foreign_writer import ForeignWriter
from agent.projection.memory import EVERYTHING, Memory
from agent.projection.missing_keys import populated_windows
from agent.projection.outlook import Outlook, outlook_of
from agent.projection.pace import Pace
from agent.projection.parts import Parts
from agent.projection.profiles import PROFILES
from agent.projection.rebuild_requests import RebuildRequests, progress_of
from agent.projection.server_clock import ServerClock
from agent.projection.siblings import Siblings
from agent.projection.status import Counts, Phase, Status
from agent.projection.window import Clock, WindowId
from agent.projection.windows import ClockWentBack, MaterialisedWindows
from agent.ranks.client import RankClient, explain
from agent.ranks.identity_marker import write_identity_marker
from agent.ranks.keys import Claim, Fields, Watermark, watermark_in
from agent.ranks.staleness import POLL_S as STALENESS_POLL_S
from agent.replica.state import State
from agent.store.async_store import AsyncStore
from agent.store.committer import Commit

logger = structlog.get_logger()

BACKOFF_MIN_S, BACKOFF_MAX_S = 0.05, 2.0  # short, because Redis is in the same region
RELEASE_TIMEOUT_S = 1.0  # for releasing the lease at shutdown
TURN_WAIT_S = 0.1  # short, because it delays an exchange, or a read without `after`
STALE_NOTICE_S = 1.5 * STALENESS_POLL_S  # until every reader has seen that ranks are stale
CLAMPED_SHOWN = 5  # windows that the alarm names
CAUSES_MAX = 10  # causes logged per outage; an error's text may differ on every attempt

AlarmName = Literal["scores_clamped", "column_range", "redis_shared"]


class _Outage:
    """Logs each new cause for which Redis can't be written, and the recovery.

    A response does not prove recovery, because a full or read-only Redis still serves reads. An
    outage ends only when a write succeeds and no additions are rejected, or when another agent of
    the region writes to Redis.

    error: why Redis can't be written, and what to do; empty while there is no outage.
    """

    def __init__(self) -> None:
        self.error = ""
        self._phase = Phase.STARTING
        self._causes: set[str] = set()
        self._changes = 0

    def entered(self, phase: Phase, detail: str, changes: int) -> None:
        """Log that the projector entered a phase; `changes` counts its Redis writes so far."""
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
        """End the outage if the count of Redis writes has grown since the last failure."""
        if self.error and changes != self._changes:
            self._end()

    def _end(self) -> None:
        if self.error:
            self.error = ""
            self._causes.clear()
            logger.info("redis_available")


class Projector:
    """Projects the log into Redis. `run` is its loop; other methods may be called while it runs.

    board_now_ms: the board clock, by which windows begin and end; defaults to the system clock.
    is_behind_peers: whether the log lacks writes of peers that respond, which makes ranks stale.
    is_embedded: whether Redis is the embedded server, which shares the agent's memory.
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
        is_behind_peers: Callable[[], bool] = bool,
        is_embedded: bool = False,
    ) -> None:
        self._is_catching_up = is_behind_peers
        self.siblings = Siblings(config, client, state, now_ms)
        self._config = config
        self._client = client
        lease_s = config.projection.lease_s
        self._pace = Pace(config.projection)
        self._writer = ConditionalWriter(
            client, lease_s, now_ms, self._on_progress, self._is_behind_peers
        )
        self.server_clock = ServerClock(client, now_ms)
        self.memory = Memory(client, is_embedded=is_embedded)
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
            touch_s=self._pace.check_interval_s,
            on_progress=self._on_progress,
            on_swapped=self.rebuild_requests.rebuilds.on_swapped,
        )
        self._lease_timer = LeaseTimer(lease_s)
        self._foreign = ForeignWriter(client.keys.watermark, has_seeds=bool(config.ring.seeds))
        self._follower: Follower | None = None
        self._phase = Phase.STARTING
        self._error = ""
        self._outage = _Outage()
        self._holder_watermark: Watermark | None = None  # set while another agent projects
        self._projected_log: int | None = None  # the log that this process projected last
        self._behind_since_s: float | None = None  # the oldest commit that is not in Redis
        self._unread_since_s: float | None = None  # the oldest since the last read of the log began
        self._last_commit = -1, state()  # cell count and state of the last commit
        # Asks the named agent, which projects instead of this one, to call its `wait_for_turn`.
        self.request_turn_of: Callable[[str], None] = lambda _: None
        self.moved = asyncio.Event()  # set and replaced whenever the ranks may have changed

    # --- called by the writer, the API and the scrubber ------------------------------------

    def committed(self, commit: Commit) -> None:
        """Project a commit soon. Called after each commit, on the event loop."""
        (cells, state), self._last_commit = self._last_commit, (commit.cells, commit.state)
        if commit.rows:
            self._pace.committed()
        # An idle exchange changes only the times, which are published once per `check_interval_s`.
        if (
            commit.rows
            or commit.cells != cells
            or commit.state.updated(times=state.times) != state
            or (self._follower is not None and self._follower.is_touch_due)
        ):
            self.wake()

    def wake(self) -> None:
        """Request another turn after a commit. Call on the event loop."""
        if self._unread_since_s is None:
            self._unread_since_s = asyncio.get_running_loop().time()
        if self._behind_since_s is None:
            self._behind_since_s = self._unread_since_s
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
                " of order. Widen score.min and score.max or, if that is rejected, use ties"
                " 'shared' or 'member'"
            )
        if self._follower is not None and (problem := self._follower.windows.column_ranges.alarm()):
            alarms["column_range"] = f"{self._config.name}: {problem}"
        return alarms

    def status(self) -> Status:
        """The state of the projection now. Call on the event loop."""
        now_s = asyncio.get_running_loop().time()
        is_current_or_standby = self._behind_since_s is None or self._phase == Phase.WAITING
        behind_s = 0.0 if is_current_or_standby else now_s - (self._behind_since_s or now_s)
        queue = None if self._follower is None else self._follower.windows.rebuild_queue
        fillings = [each for each in queue.fillings() if not each.is_routine] if queue else []
        completed = queue.throughput.members if queue and self._phase == Phase.REBUILDING else 0
        done, total = progress_of(fillings, completed)
        watermark = self._holder_watermark if self._follower is None else self._writer.watermark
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

    def outlook(self) -> Outlook | None:
        """Which boards are not served, and for how long; None unless this agent projects."""
        if self.windows is None:
            return None
        queue = self.windows.rebuild_queue
        return outlook_of(self.windows.board_count, queue.fillings(), queue.throughput)

    def prioritise(self, id_: WindowId) -> None:
        """If a window is not served, fill it before those that nobody reads."""
        if (windows := self.windows) is not None and (window := windows.find(id_)) is not None:
            windows.rebuild_queue.request(window)

    def serves(self, window: WindowId) -> bool:
        """Whether the ranks of a window can be read, as far as this agent knows.

        A window that is not in Redis is empty. While another agent of the region projects, every
        window counts as readable, and only a read of Redis can show otherwise.
        """
        if (windows := self.windows) is None:
            return self._phase == Phase.WAITING
        materialised = windows.find(window)
        return windows.uses(window[0]) if materialised is None else materialised.served

    async def wait_for(
        self,
        board: str,
        window: str,
        timeout_s: float,
        *,
        lsn: int | None = None,
        stamp: tuple[int, int] | None = None,
    ) -> bool:
        """Wait until a window's ranks include a write; returns whether they do.

        For a computed window, only the projecting agent can confirm this.

        Args:
            window: the window's ID.
            lsn: the write's position in *this* agent's log.
            stamp: the write's (incarnation, seq), which is valid on every agent. Either `lsn` or
                `stamp` suffices; given both, the wait ends as soon as one is included.
        """
        id_ = (board, window)
        if self._includes(id_, lsn, stamp):
            self._pace.expect_request()
            return True
        if self._phase == Phase.WAITING and self._holder_watermark is not None:
            self.request_turn_of(self._holder_watermark.claim.agent)
        with self._pace.waiting(), suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    self.prioritise(id_)
                    await self.moved.wait()
                    if self._includes(id_, lsn, stamp):
                        return True
        return self._includes(id_, lsn, stamp)

    async def wait_for_turn(self) -> None:
        """Project all commits so far, for a request that waits on another agent of the region.

        It returns at once unless this agent projects, and after TURN_WAIT_S at the latest.
        """
        lsn = self._parts.state().lsn
        with self._pace.waiting(), suppress(TimeoutError):
            async with asyncio.timeout(TURN_WAIT_S):
                while self.follows and self._writer.watermark.lsn < lsn:
                    await self.moved.wait()

    async def serves_after_turn(self, window: WindowId) -> bool:
        """Whether this agent serves a window. One that is new to it is projected first."""
        if self.windows is not None and self.windows.find(window) is None:
            await self.wait_for(*window, TURN_WAIT_S, lsn=self._parts.state().lsn)
        materialised = None if self.windows is None else self.windows.find(window)
        return materialised is not None and materialised.served

    @property
    def holder(self) -> str:
        """The name of the other agent that projects; empty if there is none."""
        watermark = self._holder_watermark if self._phase == Phase.WAITING else None
        return "" if watermark is None else watermark.claim.agent

    async def keep_range(self, id_: WindowId, timeout_s: float) -> bool:
        """Keep a range for a while, and wait until it is served; False if this agent cannot do so.

        Raises:
            RateLimited: there is no room for it.
            Unavailable: (`rebuilding`) it is still being computed.
        """
        if self.follows and self._follower and not self._follower.ranges.request(id_):
            self._pace.hurry()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not (self.outage or self._phase == Phase.WAITING):
                    if self.follows and self._follower and self._follower.ranges.request(id_):
                        return True
                    await self.moved.wait()
                return False
        detail = f"range {id_[1]!r} of board {id_[0]!r} is still being computed"
        raise Unavailable("rebuilding", detail, hint="retry shortly")

    async def wait_for_copies(self, timeout_s: float) -> None:
        """Wait until today's copies for `keep_yesterday` are taken or overdue, if it projects."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.follows and self._follower and not self._follower.yesterday.is_complete:
                    if self._follower.yesterday.is_overdue:
                        return
                    await self.moved.wait()

    @property
    def follows(self) -> bool:
        """Whether this agent is projecting, although some windows may not be served yet."""
        return self._follower is not None and self._phase in (Phase.FOLLOWING, Phase.REBUILDING)

    @property
    def watermark(self) -> Watermark | None:
        """The newest watermark that this agent knows to be in Redis, if any.

        If a read returns an older one for the same log, it reached another server or Redis was
        rolled back.
        """
        if self._phase == Phase.WAITING:
            return self._holder_watermark
        return self._writer.watermark if self.follows else None

    def recheck(self) -> None:
        """Check promptly whether Redis still has the expected watermark."""
        if self._follower is not None:
            self._follower.touch()
        self._pace.hurry()

    def report_loading(self) -> None:
        """Report, before `run`, that no ranks are served because Redis is loading a saved copy."""
        self._enter(Phase.REBUILDING)

    def lacks_room(self, window: WindowId) -> bool:
        """Whether a window is missing because Redis has no memory for it."""
        return self.memory.waits(window)

    async def is_evicted(self, id_: WindowId, lsn: int) -> bool:
        """Whether a missing set was evicted, given its meta hash and a watermark at `lsn`."""
        windows = self.windows
        window = None if windows is None else windows.find(id_)
        if (
            windows is None
            or window is None
            or window.board_window.computed
            or not self.memory.evicts
        ):
            return False
        read = partial(populated_windows, windows={id_: window.board_window})
        newest_lsn, populated = await self._parts.async_store.read(read)
        return bool(populated) and newest_lsn <= lsn  # otherwise they may not be projected yet

    @property
    def windows(self) -> MaterialisedWindows | None:
        """The windows in Redis, for reading; None while this agent does not project."""
        return self._follower.windows if self._follower is not None and self.follows else None

    @property
    def has_profiles(self) -> bool:
        """Whether this agent projects any profiles."""
        return self._follower is not None and self._follower.profiles.is_used

    @property
    def has_leftovers(self) -> bool:
        """Whether Redis may have outdated profiles, or keys that belong to no window."""
        follower = self._follower
        return not (follower and follower.backfill.has_swept and follower.profiles.is_complete)

    def followed_windows(self, board: str) -> list[BoardWindow]:
        """The windows of a board that follow the log; none while this agent does not project."""
        if self._follower is None:
            return []
        windows = self._follower.windows.of(board)
        return [window.board_window for window in windows if not window.board_window.computed]

    def rebuild(self, boards: Iterable[str] = ()) -> str | None:
        """Refill boards (by default all); returns the rebuild's ID, or None unless `follows`."""
        if not self.follows or self._follower is None:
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
            return self._holder_watermark is not None and self._holder_watermark.covers(stamp)
        if self._follower is None:
            return False
        materialised = self._follower.windows.find(window)
        widening = materialised is not None and materialised.needs_wide and not materialised.wide
        return not widening and self._follower.includes(window, lsn, stamp)

    # --- the loop --------------------------------------------------------------------------

    async def run(self) -> NoReturn:
        """Project until cancelled, retrying after any Redis error; then release the lease."""
        try:
            await self._run()
        finally:
            if self._phase not in (Phase.DOWN, Phase.REFUSED):
                with suppress(RedisError, OSError):  # on failure, the lease expires by itself
                    async with asyncio.timeout(RELEASE_TIMEOUT_S):
                        await self.siblings.write_report()
                        await self._writer.release_lease(self._claim(self._parts.state()))

    async def _run(self) -> NoReturn:
        loop = asyncio.get_running_loop()
        backoff_s = BACKOFF_MIN_S
        self._writer.is_stale = self._is_behind_peers()
        while True:
            began_s = loop.time()
            try:
                await self._decide_and_follow()
            except (WatermarkMismatch, ClockWentBack) as error:
                if self._follower is not None:
                    self._follower.invalidate()
                if isinstance(error, WatermarkMismatch):
                    self._parts.counts.mismatches += 1
                    logger.info("projection_watermark_moved")
                else:
                    logger.warning("projection_clock_went_back")
            except (RedisError, OSError) as error:
                self._parts.counts.failures += 1
                self._writer.is_stale = True  # until the log is followed to its head again
                self._enter(Phase.DOWN, explain(error))
                self._lease_timer.forget()
                if loop.time() - began_s > BACKOFF_MAX_S:  # this is a new outage
                    backoff_s = BACKOFF_MIN_S
                await asyncio.sleep(backoff_s)
                backoff_s = min(2 * backoff_s, BACKOFF_MAX_S)

    async def _decide_and_follow(self) -> None:
        """Read the watermark, decide what to do, and follow the log until a mismatch."""
        live, progress = await self._writer.read_watermarks()
        if self._phase != Phase.WAITING:  # a waiting agent polls often, so it uses `_check_server`
            await self.memory.read_settings()
        state = self._parts.state()
        claim = self._claim(state)
        decision = self._decide(live, progress, state)
        if not isinstance(decision, Wait | Refuse):
            await self._choose_counter_keys()
            await self.siblings.read_reports()
            self._writer.is_stale |= self._is_behind_peers()
        match decision:
            case Follow(watermark):
                self._follower = await resume(self._parts, watermark)
            case TakeOver(watermark, reason):
                logger.info("projection_take_over", reason=reason)
                self._follower = await self._take_over(watermark, claim)
            case Rebuild(reason) if self.memory.evicts and self.memory.waits(EVERYTHING):
                self._follower = None
                self._enter(
                    Phase.REBUILDING,
                    f"{reason}: Redis evicts each rebuild; set its maxmemory-policy to"
                    " 'noeviction', and raise its maxmemory",
                )
                await asyncio.sleep(self._pace.check_interval_s)
                return
            case Rebuild() if self.memory.kills.delays_rebuild():
                self._follower = None
                self._enter(Phase.REBUILDING, "waiting, because the last rebuild ran out of memory")
                await asyncio.sleep(self._pace.check_interval_s)
                return
            case Rebuild(reason):
                self.memory.lost(EVERYTHING)
                logger.info("projection_rebuild", reason=reason)
                self._follower = None
                self._enter(Phase.REBUILDING)
                self._follower = await rebuild(self._parts, live, progress, claim)
            case Wait(watermark, rebuilding, reason):
                self._track_staleness_of(watermark)
                self._follower, self._holder_watermark = None, None if rebuilding else watermark
                self._enter(Phase.WAITING, reason)
                if self._pace.due():
                    await self._check_server()
                await self._pace.rest()
                return
            case Refuse(reason):
                self._follower, self._holder_watermark = None, None
                self._enter(Phase.REFUSED, reason)
                await asyncio.sleep(self._pace.check_interval_s)
                return
            case _:
                assert_never(decision)
        self._projected_log = claim.log
        self._enter(self._following_phase())
        await self._follow(self._follower)

    async def _choose_counter_keys(self) -> None:
        """Test how the server finds hash tags. That changes when its database becomes clustered."""
        keys, is_greedy = self._client.keys, await self._client.has_greedy_tags()
        if keys.has_greedy_tags not in (None, is_greedy):
            self.rebuild_requests.add_boards([COUNTERS])
        keys.has_greedy_tags = is_greedy

    def _is_behind_peers(self) -> bool:
        return self._is_catching_up() or self.siblings.are_ahead()

    def _track_staleness_of(self, holder: Watermark) -> None:
        """Decide whether the ranks would be stale if this waiting agent took them over.

        They are current only if the holder was seen to renew them. It may have stopped long before
        this agent began to wait, and a takeover serves its windows until they are refilled.
        """
        previous = self._holder_watermark if self._phase == Phase.WAITING else None
        if previous is None:
            self._writer.is_stale = True
        elif previous.batch != holder.batch:
            self._writer.is_stale = holder.is_stale
        self._writer.is_stale |= self._is_behind_peers()

    async def _take_over(self, replaced: Watermark, claim: Claim) -> Follower:
        # A released lease is taken without waiting, so its ranks may have any age.
        is_age_unknown = replaced.claim.agent != claim.agent and self._phase != Phase.WAITING
        self._writer.is_stale |= replaced.is_stale or is_age_unknown
        follower = await take_over(self._parts, replaced, claim)
        if self.siblings.are_ahead():
            # The refill will remove writes from the ranks, so readers must see the mark first.
            await self._writer.with_lease(partial(asyncio.sleep, STALE_NOTICE_S))
        return follower

    def _decide(self, live: Fields, progress: Fields, state: State) -> Decision:
        claim = self._claim(state)
        lapsed = self._lease_timer.lapsed(live or progress, asyncio.get_running_loop().time())
        decide_with = partial(decide, live, progress, claim, state.lsn, lapsed=lapsed)
        decision = decide_with(deposed=self._projected_log == claim.log)
        if isinstance(decision, Refuse):
            return decision
        if self._foreign.observe(watermark_in(live or progress), state, lapsed=lapsed):
            decision = decide_with(deposed=True)  # its lease holds even under this agent's name
        return Refuse(self._foreign.message) if self._foreign.blocks else decision

    async def _follow(self, follower: Follower) -> NoReturn:
        while True:
            log = self._parts.state().log
            if log != self._writer.watermark.claim.log:  # the same database has a new log ID
                await self._writer.rename_log(log)
                self._projected_log = log
            busy = not await self._catch_up(follower)
            self._update_phase(follower)
            await self.rebuild_requests.process(follower)
            if self._pace.due():
                await self._check_server()
                await follower.refill_lost()
                await follower.profiles.refill_lost()
                await check_clamping(self._parts, follower.windows)
                await follower.windows.column_ranges.check(
                    self._writer.client, follower.windows.find
                )
            busy = not await follower.update_due() or busy
            busy = await follower.backfill.fill() or busy
            await follower.end_rebuild()
            self._update_phase(follower)
            busy = await follower.profiles.fill() or busy
            busy = await follower.yesterday.purge() or busy
            busy = await follower.backfill.sweep() or busy
            if not (busy or follower.has_backlog):
                await self._pace.pause()

    def _following_phase(self) -> Phase:
        return Phase.REBUILDING if self._writer.watermark.is_rebuilding else Phase.FOLLOWING

    def _update_phase(self, follower: Follower) -> None:
        """Report that Redis is full or has room again, or that a full rebuild has ended."""
        if follower.rejection is None:
            self._outage.wrote(self._writer.changes)
            if self._phase != self._following_phase():
                self._enter(self._following_phase())
        elif self._phase != Phase.DOWN:
            self._enter(Phase.DOWN, explain(follower.rejection))

    async def _catch_up(self, follower: Follower) -> bool:
        """Project the next part of the log; returns whether it reached the head."""
        self._pace.begin()
        self._unread_since_s = None
        is_behind_peers = self._is_behind_peers()  # first, so that the read includes their writes
        self._writer.is_stale |= is_behind_peers
        head = await follower.catch_up()
        is_current = head and follower.rejection is None
        if is_current:
            self._behind_since_s = self._unread_since_s
        if (
            self._writer.is_stale
            and is_current
            and not (is_behind_peers or follower.windows.rebuild_queue.serves_stale)
        ):
            self._writer.is_stale = False
            self.recheck()
        return head

    async def _check_server(self) -> None:
        await self.server_clock.measure_offset()
        await self.memory.read_settings()
        await self.siblings.write_report()
        await self.siblings.read_reports()
        state, name = self._parts.state(), self._config.name
        with suppress(OutOfMemoryError):  # removals must continue
            boot = state.boot.number
            await write_identity_marker(self._client, name, state.log, boot, replace=False)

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
