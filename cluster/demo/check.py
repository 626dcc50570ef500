"""Reads every score, rank, group and counter in every region, and compares it with the expectation.

Each window is read twice: through the API, and directly from Redis as a game server would.
Expired windows must be gone, and each month that has closed must have final standings.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from typing import Any, TypeVar, cast
from urllib.parse import quote, urlencode

import aiohttp
from redis.asyncio import Redis

from agent.errors import first_error
from agent.shards import shard_of
from cluster.demo.busy import patient_request
from cluster.demo.expected import FINAL, IN_REDIS, Expectation, Place, Ranking, Row, Tally
from cluster.demo.verdict import GroupLeader, ShownFinal, Verdict
from cluster.demo.windows import ALL
from cluster.local_ring.agent import LocalAgent

PAGE = 1_000
POLL_S = 0.1
SINGLES_MAX = 25  # members of each all-time window that are also requested one by one
GONE_S = 20.0  # within which the agents have removed an expired window from Redis
CERTIFIED_S = 600.0  # for all months together, because the agents certify them in any order
SUBJECTS = {"all": "whole boards", "day": "days", "week": "weeks", "month": "months"}
GONE, COUNTERS, GROUPS = "windows kept no longer", "counters", "groups"
LIKES, UNIQUES, FINALS = "likes, by actor", "uniques", "certified months"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

Outcome = TypeVar("Outcome")


async def check_everything(
    agents: Iterable[LocalAgent],
    expectation: Expectation,
    now_ms: int | None = None,
    report_progress: Callable[[int, int], None] | None = None,
) -> Verdict:
    """Check all windows of all boards, and all counters, at these agents.

    Args:
        now_ms: the boards' time; None where no window has closed.
        report_progress: called with the number of compared windows, and of all.

    Raises:
        aiohttp.ClientError, redis.RedisError, TimeoutError: a region cannot be read.
    """
    verdict, windows = Verdict(), list[tuple[Ranking, Tally]]()
    for name, spec in expectation.boards.items():
        tallies = expectation.tallies[name] or {ALL: Tally(spec)}
        windows += [(Ranking(spec, window), tallies[window]) for window in sorted(tallies)]
    async with AsyncExitStack() as stack:
        session, regions = await stack.enter_async_context(aiohttp.ClientSession()), []
        for agent in agents:
            redis = await stack.enter_async_context(Redis.from_url(agent.redis_url))
            regions.append(_RegionCheck(agent, session, redis, verdict))
        check = _RingCheck(regions, verdict, now_ms or 0)
        for done, (ranking, tally) in enumerate(windows, 1):
            await check.window(ranking, tally)
            if report_progress is not None:
                report_progress(done, len(windows))
        await check.counters(expectation.counters)
    return verdict


class _RingCheck:
    """Decides what to compare in each window, and compares it in all regions at once."""

    def __init__(self, regions: Sequence[_RegionCheck], verdict: Verdict, now_ms: int) -> None:
        self._regions, self._verdict, self._now_ms = regions, verdict, now_ms
        self._certified_by_s = time.monotonic() + CERTIFIED_S

    async def window(self, ranking: Ranking, tally: Tally) -> None:
        spec, window, rows = ranking.spec, ranking.window, tally.rows()
        subject = self._verdict.subject
        if window.kept_ms is not None and window.kept_ms <= self._now_ms:
            with subject(GONE, 1):
                await self._everywhere(lambda region: region.gone(ranking))
        elif spec.rule == "unique":
            with subject(UNIQUES, len(rows)):
                estimates = await self._estimates(ranking, rows)
                await self._everywhere(lambda region: region.window(ranking, estimates))
        elif spec.rule == "distinct":
            with subject(LIKES, sum(map(len, tally.actors.values()))):
                await self._everywhere(lambda region: region.window(ranking, rows))
                await self._everywhere(lambda region: region.actors(ranking, tally.actors))
        else:
            with subject(SUBJECTS[window.name], 1):
                await self._everywhere(lambda region: region.window(ranking, rows))
        for grouping in spec.groupings:
            await self._groups(ranking, grouping, tally.group_rows(grouping))
        if window.name == "month" and window.closes_ms <= self._now_ms:
            with subject(FINALS, 1):
                await self._final(ranking, ranking.places(rows, FINAL))

    async def counters(self, expected: Mapping[str, int]) -> None:
        with self._verdict.subject(COUNTERS, len(expected)):
            await self._everywhere(lambda region: region.counters(expected))

    async def _estimates(self, ranking: Ranking, truths: Sequence[Row]) -> list[Row]:
        """Check the first region's estimates. Returns them, since all regions must be equal."""
        scores = {place.member: place.score for place in await self._regions[0].places(ranking)}
        for member, truth, _ in truths:
            if not self._verdict.estimates.take(member, truth, scores.setdefault(member, 0)):
                what = f"{ranking.spec.name}: the estimate of {member!r}"
                self._verdict.differ(f"{what} is {scores[member]}, expected about {truth}")
        return [(member, scores[member], reached_ms) for member, _, reached_ms in truths]

    async def _groups(self, ranking: Ranking, grouping: str, rows: Mapping[str, list[Row]]) -> None:
        groups = {value: ranking.places(rows[value]) for value in sorted(rows)}
        with self._verdict.subject(GROUPS, len(groups)):
            await self._everywhere(lambda region: region.groups(ranking, grouping, groups))
        self._verdict.groups += [
            GroupLeader(ranking.spec.name, f"{grouping}:{value}", len(places), *places[0][1:3])
            for value, places in groups.items()
        ]

    async def _final(self, ranking: Ranking, places: Sequence[Place]) -> None:
        board, window = ranking.spec.name, ranking.window.id
        hashes = await self._everywhere(lambda it: it.final(ranking, places, self._certified_by_s))
        if not all(hashes):  # already reported
            return
        self._verdict.compare(f"the number of hashes of {board} {window}", len({*hashes}), 1)
        if len({*hashes}) == 1:
            final = ShownFinal(board, window, len(places), hashes[0], places[0].member)
            self._verdict.finals.append(final)

    async def _everywhere(
        self, check: Callable[[_RegionCheck], Coroutine[None, None, Outcome]]
    ) -> list[Outcome]:
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(check(region)) for region in self._regions]
        except ExceptionGroup as failed:
            raise first_error(failed) from failed
        return [task.result() for task in tasks]


class _RegionCheck:
    """Reads one region, and records each comparison in a verdict."""

    def __init__(
        self, agent: LocalAgent, session: aiohttp.ClientSession, redis: Redis, verdict: Verdict
    ) -> None:
        self._agent, self._session, self._redis, self._verdict = agent, session, redis, verdict
        self._gone_by_s = 0.0  # one deadline for all windows, from the first wait

    async def window(self, ranking: Ranking, rows: Sequence[Row]) -> None:
        """Compare all pages of a window, some single members, its sorted sets and its `:meta`."""
        verdict, where, expected = self._verdict, self._where(ranking), ranking.places(rows)
        verdict.compare_board(f"{where} in the API", await self.places(ranking), expected)
        singles = SINGLES_MAX if ranking.window == ALL else 1
        for place in expected[:: max(1, -(-len(expected) // singles))]:
            row = await self._get(ranking, f"entries/{quote(place.member, safe='')}", may_lack=True)
            actual = row.get("rank"), row.get("member"), row.get("score")
            verdict.compare(f"{where}: the lookup of {place.member!r}", actual, place[:3])
        keys, sorted_set = self._keys(ranking), list[tuple[bytes, float]]()
        for key in keys:
            sorted_set += cast("Any", await self._redis.zrange(key, 0, -1, withscores=True))
        in_redis = ranking.decode(sorted_set)
        verdict.compare_board(f"{where} in Redis", in_redis, ranking.places(rows, IN_REDIS))
        fields = {"b": ranking.tie_bits, "ties": ranking.spec.ties, "order": ranking.spec.order}
        if ranking.tie_bits:
            fields |= {"epoch_ms": ranking.window.start_ms, "tick_ms": ranking.tick_ms}
        meta = await self._redis.hgetall(f"{keys[0]}:meta")
        for name, value in fields.items() if rows else ():
            verdict.compare(f"{where}: meta {name}", meta.get(name.encode()), str(value).encode())

    async def places(self, ranking: Ranking, **query: str) -> list[Place]:
        """Read all pages of a window, or of one of its groups."""
        places = []
        for row in await self._items(ranking, "entries", "entries", **query):
            tick = None
            if row.get("reached_at"):
                since_epoch = datetime.fromisoformat(row["reached_at"]) - _EPOCH
                tick = ranking.tick_of(since_epoch // timedelta(milliseconds=1))
            places.append(Place(row["rank"], row["member"], row["score"], tick))
        return places

    async def gone(self, ranking: Ranking) -> None:
        """Check that an expired window is no longer served, and wait until it has left Redis."""
        where, keys = self._where(ranking), self._keys(ranking)
        code = (await self._get(ranking, "entries", may_lack=True)).get("code")
        self._verdict.compare(f"{where}: the error code", code, "unknown_window")
        while await self._redis.exists(*keys, *(f"{key}:meta" for key in keys)):
            self._gone_by_s = self._gone_by_s or time.monotonic() + GONE_S
            if time.monotonic() > self._gone_by_s:
                self._verdict.timeouts.append(f"{where}: not removed within {GONE_S:.0f} s")
                return
            await asyncio.sleep(POLL_S)
        self._verdict.compared += 1

    async def actors(self, ranking: Ranking, expected: Mapping[str, set[str]]) -> None:
        """Compare each member's actors, one by one."""
        for member, actors in expected.items():
            listed = {*await self._items(ranking, f"actors/{quote(member, safe='')}", "actors")}
            for actor in sorted(actors | listed):
                what = f"{self._where(ranking)}: the like of {actor!r} for {member!r}"
                self._verdict.compare(what, actor in listed, actor in actors)

    async def groups(
        self, ranking: Ranking, grouping: str, expected: Mapping[str, Sequence[Place]]
    ) -> None:
        """Compare the list of groups, all pages of each, and one member's rank in its group."""
        verdict, where = self._verdict, self._where(ranking)
        listed = await self._items(ranking, f"groups/{grouping}", "groups")
        sizes = {value: len(places) for value, places in expected.items()}
        verdict.compare(f"{where}: {grouping}", {it["value"]: it["size"] for it in listed}, sizes)
        for value, places in expected.items():
            group, middle = f"{grouping}:{value}", places[len(places) // 2]
            actual = await self.places(ranking, group=group)
            verdict.compare_board(f"{where} {group}", actual, places)
            path = f"entries/{quote(middle.member, safe='')}"
            row = await self._get(ranking, path, may_lack=True, group=grouping)
            verdict.compare(
                f"{where}: the group, rank and total of {middle.member!r}",
                (row.get("group"), row.get("rank"), row.get("total")),
                (group, middle.rank, len(places)),
            )

    async def final(self, ranking: Ranking, expected: Sequence[Place], deadline_s: float) -> str:
        """Wait for final standings and compare them. Returns their hash; empty without any."""
        where, path = self._where(ranking), f"windows/{ranking.window.id}/final?limit={PAGE}"
        url = f"{self._board_url(ranking)}/{path}"
        while (page := await self._if_certified(url)) is None:
            if time.monotonic() > deadline_s:
                self._verdict.timeouts.append(f"{where}: not certified in {CERTIFIED_S:.0f} s")
                return ""
            await asyncio.sleep(POLL_S)
        if "certificate" not in page:
            self._verdict.differ(f"{where}: {page.get('code')}: {page.get('detail')}")
            return ""
        rows = page["entries"]
        while len(rows) < page["total"]:
            rows += (await fetch(self._session, f"{url}&offset={len(rows)}"))["entries"]
        actual = [Place(row["rank"], row["member"], row["score"], None) for row in rows]
        self._verdict.compare_board(f"{where} in the final standings", actual, expected)
        return str(page["certificate"]["hash"])

    async def counters(self, expected: Mapping[str, int]) -> None:
        """Compare all counters, in the API and in Redis."""
        prefixes = self._agent.keys("", "ct")
        for name, value in expected.items():
            what = f"{self._agent.name}: counter {name!r}"
            url = f"{self._agent.first_url}/v1/counters/{quote(name, safe='')}"
            counter = await fetch(self._session, url)
            self._verdict.compare(f"{what} in the API", counter["value"], value)
            text = await self._redis.get(prefixes[shard_of(name.encode(), len(prefixes))] + name)
            self._verdict.compare(f"{what} in Redis", text and int(text), value)

    async def _if_certified(self, url: str) -> Any:
        """The first page of final standings, or a permanent error; None until there is either."""
        async with self._session.get(url) as response:
            return None if response.status in (404, 503) else await response.json()

    async def _items(self, ranking: Ranking, path: str, field: str, **query: str) -> list[Any]:
        items: list[Any] = []
        while True:
            page = await self._get(ranking, path, may_lack=False, limit=str(PAGE), **query)
            items += page[field]
            if page["next"] is None:
                return items
            query["cursor"] = page["next"]

    async def _get(self, ranking: Ranking, path: str, *, may_lack: bool, **query: str) -> Any:
        parameters = urlencode({"window": ranking.window.id, **query})
        url = f"{self._board_url(ranking)}/{path}?{parameters}"
        return await fetch(self._session, url, may_lack=may_lack)

    def _board_url(self, ranking: Ranking) -> str:
        return f"{self._agent.first_url}/v1/boards/{ranking.spec.name}"

    def _keys(self, ranking: Ranking) -> list[str]:
        return self._agent.keys(f"{ranking.spec.name}:{ranking.window.id}")

    def _where(self, ranking: Ranking) -> str:
        return f"{self._agent.name} {ranking.spec.name} {ranking.window.id}"


async def fetch(session: aiohttp.ClientSession, url: str, *, may_lack: bool = False) -> Any:
    """GET a document, and wait while the agent is overloaded or the window is being rebuilt.

    Args:
        may_lack: return the problem document of a 404, instead of raising an error.
    """
    async with patient_request(session, "GET", url) as response:
        if not (may_lack and response.status == HTTPStatus.NOT_FOUND):
            response.raise_for_status()
        return await response.json()
