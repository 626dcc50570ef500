"""Checks every score, rank and counter of every region against the expected ones.

Each region is read twice, over its agent's HTTP API (all pages, then members one by one) and
straight from its Redis, the way a game server would. Composite scores are decoded with the
documented formula, worked out in cluster/expected.py and held against the `:meta` that the agent
publishes. That all regions agree is never enough: they are held against the expectation.

Every window of a board is compared, and of those that are kept no longer that they are gone. What
actors do (`distinct`, `unique`) is compared in actors.py.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, cast
from urllib.parse import quote

import aiohttp
from redis.asyncio import Redis

from agent.errors import first_error
from agent.shards import shard_of
from cluster.demo.busy import patient_request
from cluster.demo.expected import ACTED, IN_REDIS, BoardSpec, Expectation, Place
from cluster.demo.windows import ALL, Window
from cluster.local_ring.agent import LocalAgent

PAGE = 1_000
REDIS_PAGE = 5_000
COUNTERS_AT_ONCE = 500
SINGLES_MAX = 25  # members of each board that are also asked for one by one
SHOWN_MAX = 20  # differences kept as text; all are counted
GONE_EVERY = 5  # of so many windows that are kept no longer, one is also asked for over HTTP
GONE_S = 20.0  # within which the agents have removed them from Redis
SUBJECTS = {"all": "whole boards", "day": "days", "week": "weeks", "month": "months"}
GONE, COUNTERS = "windows kept no longer", "counters"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(slots=True)
class Part:
    """The result for one subject; `things` is how many of it one region has."""

    things: int = 0
    compared: int = 0
    differences: int = 0


@dataclass(slots=True)
class Verdict:
    """The result of a check: how many values were compared, and how many differ.

    parts: the same by subject, for checks that have one.
    timeouts: what did not happen in time, and so could not be compared.
    """

    compared: int = 0
    differences: int = 0
    shown: list[str] = field(default_factory=list)
    parts: dict[str, Part] = field(default_factory=dict)
    timeouts: list[str] = field(default_factory=list)

    @property
    def equal(self) -> bool:
        """Whether something was compared, and nothing differed or timed out."""
        return self.compared > 0 and not self.differences and not self.timeouts

    def differ(self, text: str) -> None:
        """Record a difference."""
        self.differences += 1
        if len(self.shown) < SHOWN_MAX:
            self.shown.append(text)

    def add(self, other: Verdict, subject: str | None = None) -> None:
        """Add the result of another check, as one subject if that is given."""
        self.compared += other.compared
        self.differences += other.differences
        self.shown = (self.shown + other.shown)[:SHOWN_MAX]
        self.timeouts += other.timeouts
        parts = dict(other.parts)
        if subject is not None:
            parts[subject] = Part(0, other.compared, other.differences)
        for name, part in parts.items():
            total = self.parts.setdefault(name, Part())
            total.things += part.things
            total.compared += part.compared
            total.differences += part.differences


def compare_board(
    where: str, expected: Sequence[Place], seen: Sequence[Place], verdict: Verdict
) -> None:
    """Compare a whole board line by line; a tick of None in `seen` is ignored.

    A member that is missing or in excess is named as such, not as a shift of all that follow.
    """
    by_member = {place.member: place for place in seen}
    if len(by_member) != len(seen):
        verdict.differ(f"{where}: {len(seen) - len(by_member)} members are shown twice")
    known = set()
    for want in expected:
        known.add(want.member)
        verdict.compared += 2
        got = by_member.get(want.member)
        if got is None:
            verdict.differ(f"{where}: {want.member!r} is missing (rank {want.rank}, {want.score})")
            continue
        if got.score != want.score:
            verdict.differ(f"{where}: {want.member!r} has {got.score}, expected {want.score}")
        if got.rank != want.rank:
            verdict.differ(
                f"{where}: {want.member!r} has rank {got.rank}, expected {want.rank}"
                f" (score {want.score})"
            )
        if got.tick is not None and got.tick != want.tick:
            verdict.differ(
                f"{where}: {want.member!r} was reached at tick {got.tick}, expected {want.tick}"
            )
    for place in seen:
        if place.member not in known:
            verdict.differ(f"{where}: {place.member!r} ({place.score}) should not be there")
    order = [place.member for place in expected if place.member in by_member]
    shown = [place.member for place in seen if place.member in known]
    for want_member, got_member in zip(order, shown, strict=False):
        if want_member != got_member:
            verdict.differ(
                f"{where}: {got_member!r} stands where {want_member!r} belongs"
                f" (expected rank {next(p.rank for p in expected if p.member == want_member)})"
            )
            break


def compare_counters(
    where: str, expected: dict[str, int], seen: dict[str, int | None], verdict: Verdict
) -> None:
    """Compare counters by name; None stands for a missing one."""
    for name, want in expected.items():
        verdict.compared += 1
        if seen.get(name) != want:
            verdict.differ(f"{where}: counter {name!r} is {seen.get(name)}, expected {want}")
    for name in seen.keys() - expected.keys():
        verdict.differ(f"{where}: counter {name!r} should not be there")


def from_redis(spec: BoardSpec, rows: Iterable[tuple[bytes, float]]) -> list[Place]:
    """Decode a sorted set as a game server does, best first."""
    places: list[Place] = []
    for index, (member, composite) in enumerate(rows):
        score, tick = spec.decode(int(composite))
        shared = spec.ties == "shared" and places and places[-1].score == score
        rank = places[-1].rank if shared else index + 1
        places.append(Place(rank, member.decode(), score, tick))
    return places


def compare_meta(
    where: str, spec: BoardSpec, meta: dict[bytes, bytes], verdict: Verdict, window: Window = ALL
) -> None:
    """Compare the `:meta` that the agent publishes with the board's definition."""
    want = {"b": str(spec.tie_bits), "ties": spec.ties, "order": spec.order}
    if spec.tie_bits:
        want |= {"epoch_ms": str(window.start_ms), "tick_ms": str(spec.tick_ms(window))}
    for name, value in want.items():
        verdict.compared += 1
        got = meta.get(name.encode(), b"").decode()
        if got != value:
            verdict.differ(f"{where}: meta {name} is {got!r}, expected {value!r}")


def place_of(spec: BoardSpec, answer: dict[str, Any], window: Window = ALL) -> Place:
    """Decode one line of an API answer."""
    tick = None
    if spec.tie_bits and answer.get("reached_at"):
        moment = datetime.fromisoformat(answer["reached_at"])
        tick = spec.tick_of((moment - _EPOCH) // timedelta(milliseconds=1), window)
    return Place(answer["rank"], answer["member"], spec.stored(answer["score"]), tick)


class _RegionCheck:
    """Reads one region and compares it with the expectation."""

    def __init__(
        self,
        region: LocalAgent,
        expectation: Expectation,
        session: aiohttp.ClientSession,
        redis: Redis,
    ) -> None:
        self._region = region
        self._expectation = expectation
        self._session = session
        self._redis = redis

    async def window(self, spec: BoardSpec, window: Window) -> Verdict:
        """Compare one window of a board, over HTTP and in Redis."""
        verdict = Verdict()
        expected = self._expectation.places(spec.name, window)
        where = f"{spec.name} {window.id}"
        base = f"{self._region.first_url}/v1/boards/{quote(spec.name, safe='')}/entries"
        of = f"window={quote(window.id)}"
        seen: list[Place] = []
        start = "offset=0"
        while True:
            page = await fetch(self._session, f"{base}?{of}&{start}&limit={PAGE}")
            seen += [place_of(spec, line, window) for line in page["entries"]]
            if len(page["entries"]) < PAGE or page["next"] is None:
                break
            # On a sharded ring, `offset` reaches only the top 10,000.
            start = f"cursor={page['next']}" if self._region.shards > 1 else f"offset={len(seen)}"
        compare_board(f"{self._region.name} api {where}", expected, seen, verdict)
        singles = SINGLES_MAX if window.name == "all" else 1
        for want in expected[:: max(1, -(-len(expected) // singles))]:
            answer = await _find(self._session, f"{base}/{quote(want.member, safe='')}?{of}")
            got = None if answer is None else place_of(spec, answer, window)
            verdict.compared += 1
            if got is None or got[:3] != want[:3]:
                verdict.differ(
                    f"{self._region.name} api {where}: asked for {want.member!r}: {got},"
                    f" expected {want}"
                )
        in_redis = self._expectation.places(spec.name, window, IN_REDIS)
        await self._window_in_redis(spec, window, in_redis, verdict)
        return verdict

    async def _window_in_redis(
        self, spec: BoardSpec, window: Window, expected: Sequence[Place], verdict: Verdict
    ) -> None:
        where = f"{self._region.name} redis {spec.name} {window.id}"
        keys = self._region.keys(f"{spec.name}:{window.id}")
        rows = await read_sorted_sets(self._redis, keys, low=spec.low)
        compare_board(where, expected, from_redis(spec, rows), verdict)
        if expected:
            meta = cast("dict[bytes, bytes]", await self._redis.hgetall(f"{keys[0]}:meta"))
            compare_meta(where, spec, meta, verdict, window)

    async def gone(self, board: str, windows: Sequence[Window]) -> Verdict:
        """Check that expired windows are no longer shown."""
        verdict = Verdict()
        base = f"{self._region.first_url}/v1/boards/{quote(board, safe='')}/entries"
        for window in windows[::GONE_EVERY]:
            verdict.compared += 1
            url = f"{base}?window={quote(window.id)}"
            async with patient_request(self._session, "GET", url) as response:
                code = (await response.json()).get("code")
            if code != "unknown_window":
                verdict.differ(
                    f"{self._region.name} api {board} {window.id}: should be gone, but is answered"
                    f" {response.status} {code or ''}"
                )
        left = set(windows)
        end = time.monotonic() + GONE_S
        while left and time.monotonic() < end:
            for window in list(left):
                keys = self._region.keys(f"{board}:{window.id}")
                if not await self._redis.exists(*keys, *(f"{key}:meta" for key in keys)):
                    left.discard(window)
            await asyncio.sleep(0.05 if left else 0)
        verdict.compared += len(windows) - len(left)
        verdict.timeouts += (
            f"{self._region.name} redis {board} {window.id}: not removed within {GONE_S:.0f} s"
            for window in sorted(left)
        )
        return verdict

    async def counters(self) -> Verdict:
        """Compare all counters, over HTTP and in Redis."""
        verdict, expected = Verdict(), self._expectation.counters
        seen: dict[str, int | None] = {}
        for name in expected:
            url = f"{self._region.first_url}/v1/counters/{quote(name, safe='')}"
            seen[name] = (await fetch(self._session, url))["value"]
        compare_counters(f"{self._region.name} api", expected, seen, verdict)
        names = list(expected)
        in_redis: dict[str, int | None] = {}
        for start in range(0, len(names), COUNTERS_AT_ONCE):
            some = names[start : start + COUNTERS_AT_ONCE]
            shards = self._region.keys("", "ct")
            keys = [shards[shard_of(name.encode(), len(shards))] + name for name in some]
            values = await self._redis.mget(keys)
            in_redis.update(
                (name, None if value is None else int(value))
                for name, value in zip(some, values, strict=True)
            )
        compare_counters(f"{self._region.name} redis", expected, in_redis, verdict)
        return verdict


class _Plan:
    """The windows to compare, and the expired ones that must be gone."""

    def __init__(self, expectation: Expectation, now_ms: int | None) -> None:
        self.windows: list[tuple[BoardSpec, Window]] = []
        self.gone: dict[str, list[Window]] = {}
        for name, spec in expectation.boards.items():
            if spec.rule in ACTED:
                continue
            for window in expectation.windows(name) or [ALL]:
                over = window.kept_ms is not None and now_ms is not None
                if over and cast("int", window.kept_ms) <= cast("int", now_ms):
                    self.gone.setdefault(name, []).append(window)
                else:
                    self.windows.append((spec, window))


async def check_everything(
    regions: Iterable[LocalAgent],
    expectation: Expectation,
    now_ms: int | None = None,
    report_progress: Callable[[int, int], None] | None = None,
) -> Verdict:
    """Check all boards with exact numbers, in all windows, and all counters, in all regions.

    Args:
        now_ms: the boards' time; None where no window is over.
        report_progress: called with the number of compared windows, and of all.

    Raises:
        aiohttp.ClientError, redis.RedisError: a region can't be read.
    """
    plan, verdict, places = _Plan(expectation, now_ms), Verdict(), list(regions)
    done = 0

    async def check(region: LocalAgent) -> None:
        nonlocal done
        async with Redis.from_url(region.redis_url) as redis:
            region_check = _RegionCheck(region, expectation, session, redis)
            for spec, window in plan.windows:
                verdict.add(await region_check.window(spec, window), SUBJECTS[window.name])
                done += 1
                if report_progress is not None:
                    report_progress(done, len(plan.windows) * len(places))
            for board, windows in plan.gone.items():
                verdict.add(await region_check.gone(board, windows), GONE)
            verdict.add(await region_check.counters(), COUNTERS)

    try:
        async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:
            for region in places:
                group.create_task(check(region))
    except ExceptionGroup as failed:
        raise first_error(failed) from failed
    for _, window in plan.windows:
        verdict.parts[SUBJECTS[window.name]].things += 1
    if plan.gone:
        verdict.parts[GONE].things = sum(map(len, plan.gone.values()))
    verdict.parts[COUNTERS].things = len(expectation.counters)
    return verdict


async def read_sorted_sets(
    redis: Redis, keys: Iterable[str], *, low: bool
) -> list[tuple[bytes, float]]:
    """Read whole sorted sets, one for each shard, as (member, score), best first.

    Raises:
        redis.RedisError: Redis can't be reached.
    """
    rows: list[tuple[bytes, float]] = []
    for key in keys:
        start, page = 0, [(b"", 0.0)]
        while page:
            stop = start + REDIS_PAGE - 1
            answer = await redis.zrange(key, start, stop, withscores=True)
            page = cast("list[tuple[bytes, float]]", answer)
            rows += page
            start += len(page)
    return sorted(rows, key=lambda row: (row[1], row[0]), reverse=not low)


async def fetch(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    """GET a document, and wait while the agent is overloaded or the window is being rebuilt.

    Raises:
        aiohttp.ClientError: the agent can't be reached, or rejects the request.
        TimeoutError: the agent is still unavailable.
    """
    async with patient_request(session, "GET", url) as response:
        response.raise_for_status()
        document: dict[str, Any] = await response.json()
        return document


async def _find(session: aiohttp.ClientSession, url: str) -> dict[str, Any] | None:
    """GET a document; None for a 404."""
    async with patient_request(session, "GET", url) as response:
        if response.status == 404:
            return None
        response.raise_for_status()
        document: dict[str, Any] = await response.json()
        return document
