"""Redis scrubber: compares Redis with SQLite in the background, and repairs differences.

Each round compares every window once: its metadata, the expiry of its keys, its size, its best
members, and some random ones. The windows are spread over `projection.patrol_s`. A round takes
longer with over ROUND_WINDOWS windows, or if their comparisons are slow (agent/scheduling/pace.py).
Once a day, at 03:00 UTC, a scan compares every member. The size of a window with many unflushed
members is not compared, because counting them is too expensive.

Members and metadata that differ are rewritten and compared again; a window with many differences is
rebuilt. Each round ends with a sweep that removes keys that belong to no window.

Only the projecting agent does this, and only while its projection is current (redis_compare.py).
For windows that are computed on a timer, only the keys are compared.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import structlog
from redis.exceptions import RedisError

from agent.boards.erasures import REDACTED, Erasures
from agent.errors import StoreError
from agent.projection.profiles import PROFILES_ID
from agent.projection.projector import Projector
from agent.projection.status import Phase
from agent.projection.window import MaterialisedWindow, WindowId
from agent.ranks.client import RankClient
from agent.repair.comparer import Comparison, Difference
from agent.repair.profile_compare import ProfileComparer
from agent.repair.redis_compare import WindowComparer, compare_keys
from agent.scheduling.background_loop import BackgroundLoop, is_set_within
from agent.scheduling.pace import rest_after
from agent.store.async_store import AsyncStore

logger = structlog.get_logger()

ROUND_WINDOWS = 180  # at most so many per `patrol_s`: by default, about 1% of a core
REWRITTEN_MAX = 100  # a window with more differing members is rebuilt instead
LOGGED_MAX = 20  # differences per window
LOGGED_IN_ROUND_MAX = 200  # across all windows; the rest are only counted
RECENT_MAX = 20  # differences in the report
BEHIND_MAX_S = 2.0  # nothing is compared while the projection is further behind
REST_MAX_S = 1.0  # a comparison that took longer was mostly waiting
PAGE_REST_S = 0.05  # between pages of a scan, which take a tenth of it
KEYS_RECHECK_S = 0.2  # before rechecking keys that differ, as a change may be in flight
WRITE_S = 10.0  # timeout for the projector to write what was requested
SCAN_AT_S = 3 * 3_600  # time of day, UTC
FAILURES = (RedisError, OSError, StoreError)


@dataclass(slots=True)
class ScrubberCounts:
    """Counters since startup. The field names are those of the metrics.

    rounds: rounds over all windows.
    scans: scans of every member.
    windows, members: how many were compared.
    differences: differences found.
    repaired: members that were rewritten, and matched afterwards.
    keys: windows whose metadata or expiry was rewritten.
    refilled: windows rebuilt.
    """

    rounds: int = 0
    scans: int = 0
    windows: int = 0
    members: int = 0
    differences: int = 0
    repaired: int = 0
    keys: int = 0
    refilled: int = 0


@dataclass(slots=True)
class ScrubberReport:
    """When the last round and the last scan ended, and the newest differences."""

    round_ended_ms: int | None = None
    scan_ended_ms: int | None = None
    recent: deque[tuple[WindowId, Difference | str]] = field(
        default_factory=lambda: deque(maxlen=RECENT_MAX)
    )

    def lines(self, erased: Erasures) -> list[str]:
        """Describe the newest differences, with names redacted that have been erased since."""
        return [f"{id_[0]} {id_[1]}: {_describe(each, erased)}"[:500] for id_, each in self.recent]


def _describe(difference: Difference | str, erased: Erasures) -> str:
    if isinstance(difference, Difference) and erased.closed(difference.member):
        difference = replace(difference, member=REDACTED.encode())
    return str(difference)


class RedisScrubber:
    """Compares Redis with SQLite, and has differences repaired, until it is cancelled.

    Args:
        async_store: a dedicated one.
        projector: writes the ranks to Redis, including repairs.
        now_ms: the system clock.
        round_s: the minimum duration of a round.
        scan_s: the interval between scans of every member, aligned with the clock.
    """

    def __init__(
        self,
        async_store: AsyncStore,
        client: RankClient,
        projector: Projector,
        now_ms: Callable[[], int],
        *,
        round_s: float,
        scan_s: float,
    ) -> None:
        self._async_store = async_store
        self._client = client
        self._projector = projector
        self._now_ms = now_ms
        self._round_s = round_s
        self._scan_s = scan_s
        self._random = random.Random(time.time_ns())  # noqa: S311 -- only for sampling
        self._round: deque[tuple[float, WindowId]] = deque()  # the windows to compare, and when
        self._round_ends = 0.0
        self._unscanned: deque[WindowId] = deque()  # the remainder of a failed scan
        self._differences = 0  # in this round
        self.counts = ScrubberCounts()
        self.report = ScrubberReport()

    async def run(self) -> None:
        """Run rounds and scans until cancelled."""
        rounds = BackgroundLoop(
            "redis_scrubber", self._compare_next, retry_s=REST_MAX_S, survives=FAILURES
        )
        scans = BackgroundLoop("redis_scan", self._scan, retry_s=REST_MAX_S, survives=FAILURES)
        async with asyncio.TaskGroup() as group:
            group.create_task(rounds.run())
            group.create_task(scans.run(self._until_scan_s()))

    async def _compare_next(self) -> float:
        """Compare the next window of the round when it is due; returns how long to wait."""
        now = time.monotonic()
        if not self._round:
            if now < self._round_ends:
                return self._round_ends - now
            self._begin_round(now)
            return 0.0
        if now < self._round[0][0]:
            return self._round[0][0] - now
        _, id_ = self._round.popleft()
        try:
            await self.compare(id_)
        finally:
            if not self._round:
                self._end_round()
        return rest_after(time.monotonic() - now, REST_MAX_S)

    def _begin_round(self, now: float) -> None:
        windows = self._windows()
        count = min(len(windows), ROUND_WINDOWS)
        self._round.extend(
            (now + self._round_s * number / count, id_) for number, id_ in enumerate(windows)
        )
        self._round_ends, self._differences = now + self._round_s, 0

    def _end_round(self) -> None:
        self._projector.rebuild_requests.add_sweep()
        self.counts.rounds += 1
        self.report.round_ended_ms = self._now_ms()
        if self._differences > LOGGED_IN_ROUND_MAX:
            more = self._differences - LOGGED_IN_ROUND_MAX
            logger.error("redis_differences_not_logged", differences=more)

    def _until_scan_s(self) -> float:
        wait_s = (SCAN_AT_S - self._now_ms() / 1_000) % self._scan_s
        # The previous scan may have started slightly early.
        return wait_s if wait_s > self._scan_s / 100 else wait_s + self._scan_s

    async def _scan(self) -> float:
        await self.scan()
        return self._until_scan_s()

    def _windows(self) -> list[WindowId]:
        windows = self._projector.windows
        profiles = [PROFILES_ID] if self._projector.has_profiles else []
        return [] if windows is None else [*windows.ids(), *profiles]

    def _complete(self, id_: WindowId) -> MaterialisedWindow | None:
        """A window's current state, if it is complete in Redis."""
        windows = self._projector.windows
        window = None if windows is None else windows.find(id_)
        return None if window is None or window.filling is not None else window

    def _comparer(self, id_: WindowId) -> WindowComparer | ProfileComparer | None:
        """The comparer for a window's members; None if they cannot be compared now."""
        window, watermark = self._complete(id_), self._projector.watermark
        if id_ == PROFILES_ID and watermark is not None:
            log = watermark.claim.log
            return ProfileComparer(self._async_store, self._client, log, rest_s=PAGE_REST_S)
        if window is None or window.board_window.computed or watermark is None:
            return None
        log = watermark.claim.log
        return WindowComparer(
            self._async_store, self._client, window.board_window, log, rest_s=PAGE_REST_S
        )

    def _must_wait(self) -> bool:
        """Whether another agent maintains Redis now, or the projection is too far behind."""
        status = self._projector.status()
        return status.phase != Phase.FOLLOWING or status.behind_s > BEHIND_MAX_S

    async def compare(self, id_: WindowId) -> Comparison | None:
        """Compare a sample of a window and repair it; None if that must wait.

        Raises:
            redis.exceptions.RedisError, OSError: Redis is unreachable.
            StoreError: the file cannot be read.
        """
        if self._must_wait():
            return None
        await self._compare_keys(id_)
        comparer = self._comparer(id_)
        if comparer is None:
            return None
        result = await comparer.compare_sample(self._random)
        if result.reason:
            return None
        if result.sizes is not None and result.count:
            self._log(id_, "SQLite has {} members, Redis {}".format(*result.sizes))
        await self._repair(id_, result, comparer)
        return result

    async def scan(self) -> None:
        """Compare every member of every window, with pauses, and repair the differences.

        After an error, the next call continues with the other windows, and retries the failed one
        last.

        Raises:
            redis.exceptions.RedisError, OSError: Redis is unreachable.
            StoreError: the file cannot be read.
        """
        while self._projector.outage:  # noqa: ASYNC110 -- no windows are known meanwhile
            await asyncio.sleep(REST_MAX_S)
        if not self._unscanned:
            self._unscanned.extend(self._windows())
        while self._unscanned:
            while self._must_wait():
                if not (self._projector.follows or self._projector.outage):
                    self._unscanned.clear()  # another agent scans, or all is being rebuilt
                    return
                await asyncio.sleep(REST_MAX_S)
            self._unscanned.rotate(-1)
            id_ = self._unscanned[-1]
            comparer = self._comparer(id_)
            if comparer is not None:
                await self._repair(id_, await comparer.compare_all(), comparer)
            self._unscanned.pop()
        self.counts.scans += 1
        self.report.scan_ended_ms = self._now_ms()

    async def _repair(
        self, id_: WindowId, result: Comparison, comparer: WindowComparer | ProfileComparer
    ) -> None:
        """Count and log a comparison, and have the projector write what differs."""
        self.counts.windows += 1
        self.counts.members += result.members
        if not result.count:
            return
        self.counts.differences += result.count
        for each in result.differences[:LOGGED_MAX]:
            self._log(id_, each)
        if result.needs_refill or result.count > min(REWRITTEN_MAX, len(result.differences)):
            self._projector.rebuild_requests.add_window(id_)
            self.counts.refilled += 1
            return
        members = [each.member for each in result.differences]
        await self._wait_for_write(self._projector.rebuild_requests.add_members(id_, members))
        if await comparer.differ(members):
            self._log(id_, "members still differ after they were rewritten")
        else:
            self.counts.repaired += len(members)

    async def _wait_for_write(self, written: asyncio.Event) -> None:
        if not await is_set_within(written, WRITE_S):
            logger.info("redis_repair_waits", hint="this agent is not writing to Redis")

    async def _compare_keys(self, id_: WindowId) -> None:
        """Compare a window's metadata and the expiry of its keys, and repair them."""
        wrong = await self._wrong_keys(id_)
        if wrong:
            await asyncio.sleep(KEYS_RECHECK_S)
            rechecked = await self._wrong_keys(id_)
            wrong = [text for text in wrong if text in rechecked]
        if not wrong:
            return
        self.counts.differences += len(wrong)
        for text in wrong:
            self._log(id_, text)
        await self._wait_for_write(self._projector.rebuild_requests.add_keys(id_))
        if await self._wrong_keys(id_):
            self._log(id_, "its keys still differ after they were rewritten")
        else:
            self.counts.keys += 1

    async def _wrong_keys(self, id_: WindowId) -> list[str]:
        windows, window = self._projector.windows, self._complete(id_)
        if windows is None or window is None:
            return []
        return await compare_keys(self._client, window, windows)

    def _log(self, id_: WindowId, difference: Difference | str) -> None:
        self._differences += 1
        if self._differences <= LOGGED_IN_ROUND_MAX:
            description = _describe(difference, self._async_store.store.state().erased)
            logger.error("redis_differs", board=id_[0], window=id_[1], difference=description)
        self.report.recent.append((id_, difference))
