"""Plays short seasons during a chaos run, and reads their final standings in every region."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime
from random import Random
from typing import Any

import aiohttp

from cluster.demo.windows import Window
from cluster.local_ring.board_spec import BoardSpec
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.finals_judge import Contest, Played, Served
from tests.chaos.ledger import Ledger, Outcome

SEASON = "season:s"
SEASON_MS = 1_500
EVERY_S = 0.7
CONTESTS_MAX = 500  # a longer run spreads them out, because every restart projects all boards
OUTAGE_NUMBER = 10 * CONTESTS_MAX  # above the numbers of the contests during the faults
LEAD_S = (0.0, 3.0)  # from the definition to the start
ENDING_S = 0.6  # mean time from the close to a reset or retirement: about that of certification
MEMBERS = (1, 2, 8, 8, 8)  # with few members, a shard is really empty
SCORE_MAX = 5  # so that members of different shards tie
READ_S = 0.04
LAST_READ_S = 10.0  # a timeout of these reads would count as missing final standings
OUTAGE_READ_S = 0.2
RECENT = 8  # contests that get most of the reads


class Contests:
    """Starts contests, plays them, and records every final standings that an agent serves.

    Args:
        urls: the URLs of each region's shards.
    """

    def __init__(self, ledger: Ledger, urls: Mapping[str, list[str]], seed: int) -> None:
        self._ledger = ledger
        self._urls = urls
        self._seed = seed
        self._closed: list[Contest] = []
        self.all: list[Contest] = []

    async def play(self, seconds: float, until: Callable[[], bool]) -> None:
        """Start contests until `until()`, and finish them. `seconds` is the length of the run."""
        async with _session() as session, asyncio.TaskGroup() as group:
            number = 0
            while not until():
                group.create_task(self._play_one(session, number))
                number += 1
                await asyncio.sleep(max(EVERY_S, seconds / CONTESTS_MAX))

    async def play_outage(self, absent: str) -> None:
        """Play a contest while a region is partitioned, until the others certify it by deadline.

        On a slow machine a season can end before an entry arrives; another one follows then.
        """
        chance = Random(f"{self._seed} outage")
        present = [region for region in self._urls if region != absent]
        async with _session() as session:
            while True:
                number = OUTAGE_NUMBER + len(self.all)
                contest = replace(_draw(number, chance), has_deadline=True)
                self.all.append(contest)
                for urls in self._urls.values():
                    url = f"{urls[0]}/v1/boards/{contest.spec.name}"
                    await request(session, "PUT", url, _definition(contest.spec, contest))
                await asyncio.gather(
                    *(
                        self._enter(session, contest, f"p{number}-{index}", region, chance)
                        for index, region in enumerate([*self._urls] * 2)
                    )
                )
                self._closed.append(contest)
                entries = contest.entries.values()
                if any(each.outcome is Outcome.OK and each.agent != absent for each in entries):
                    break
            for region in present:
                url, served = self._urls[region][0], None
                while served is None or not served.absent:
                    await asyncio.sleep(OUTAGE_READ_S)
                    served = await _read(session, contest, region, url, "")

    async def _play_one(self, session: aiohttp.ClientSession, number: int) -> None:
        chance, agents = Random(f"{self._seed} contest {number}"), list(self._urls)
        contest = _draw(number, chance)
        players = chance.sample(agents, chance.choice((1, 1, len(agents))))
        path = f"/v1/boards/{contest.spec.name}"
        url = self._urls[players[0]][0] + path
        outcome, _ = await request(session, "PUT", url, _definition(contest.spec, contest))
        if outcome is Outcome.REFUSED:
            return
        self.all.append(contest)
        await asyncio.gather(
            *(
                self._enter(session, contest, f"p{number}-{index}", chance.choice(players), chance)
                for index in range(chance.choice(MEMBERS))
            )
        )
        await _sleep_until(contest.window.end_ms)
        self._closed.append(contest)
        ending = chance.choice(("", "", "reset", "retire"))
        if not ending:
            return
        await asyncio.sleep(chance.expovariate(1 / ENDING_S))
        url = self._urls[chance.choice(agents)][0] + path
        if ending == "reset":
            opposite = replace(contest.spec, order="high" if contest.spec.low else "low")
            body = _definition(opposite, contest)
            outcome, _ = await request(session, "POST", f"{url}/reset", body)
        else:
            outcome, _ = await request(session, "DELETE", url)
        contest.ending = "" if outcome is Outcome.REFUSED else ending

    async def _enter(
        self,
        session: aiohttp.ClientSession,
        contest: Contest,
        member: str,
        agent: str,
        chance: Random,
    ) -> None:
        at_ms = chance.randrange(contest.window.start_ms, contest.window.end_ms)
        score = chance.randint(1, SCORE_MAX)
        await _sleep_until(at_ms)
        url = f"{self._urls[agent][0]}/v1/boards/{contest.spec.name}/entries"
        body: dict[str, Any] = {"member": member, contest.spec.number_field: score, "at": at_ms}
        outcome, _ = await request(session, "POST", url, body)
        self._ledger.count(agent, outcome)
        contest.entries[member] = Played(agent, score, at_ms, outcome)

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Read final standings at every agent, in every way, until the block ends."""
        async with asyncio.TaskGroup() as group:
            readers = [group.create_task(self._watch(agent)) for agent in self._urls]
            yield
            for reader in readers:
                reader.cancel()

    async def _watch(self, agent: str) -> None:
        chance = Random(f"{self._seed} finals {agent}")
        async with _session() as session:
            while True:
                await asyncio.sleep(READ_S)
                if not self._closed:
                    continue
                pool = self._closed[-RECENT:] if chance.random() < 0.8 else self._closed
                query = chance.choice(("", "generation=0", "generation=0&format=jsonl"))
                url = chance.choice(self._urls[agent])
                contest = chance.choice(pool)
                await _read(session, contest, agent, url, query)
                if contest.served and contest.entries:
                    await _look_up(session, contest, agent, url, chance.choice([*contest.entries]))

    async def read_last(self, contests: list[Contest]) -> None:
        """Read these contests at every agent, into their `last`."""
        async with _session(LAST_READ_S) as session:
            for contest in contests:
                for agent, urls in self._urls.items():
                    served = await _read(session, contest, agent, urls[0], "generation=0")
                    contest.last[agent] = served


def _draw(number: int, chance: Random) -> Contest:
    spec = BoardSpec(
        f"chaos-contest-{number}",
        chance.choice(("sum", "best")),
        chance.choice(("high", "low")),
        chance.choice(("first", "last", "shared", "member")),
    )
    start_ms = round((time.time() + chance.uniform(*LEAD_S)) * 1000)
    end_ms = start_ms + SEASON_MS
    window = Window(SEASON, "season", start_ms, end_ms, SEASON_MS, None, end_ms)
    return Contest(spec, window, has_deadline=number % 2 == 1)


def _definition(spec: BoardSpec, contest: Contest) -> dict[str, Any]:
    start, end = (
        datetime.fromtimestamp(ms / 1000, UTC).isoformat(timespec="milliseconds")
        for ms in (contest.window.start_ms, contest.window.end_ms)
    )
    season = {"name": SEASON, "start": start, "end": end, "grace": "0s"}
    if contest.has_deadline:
        season["certify_after"] = "0s"
    return spec.document() | {"windows": [season]}


async def _read(
    session: aiohttp.ClientSession, contest: Contest, agent: str, url: str, query: str
) -> Served | None:
    """Request final standings and record them; None if they are not served."""
    path = f"/v1/boards/{contest.spec.name}/windows/{contest.window.id}/final?{query}"
    try:
        async with session.get(url + path) as response:
            if response.status != 200:
                return None
            text = await response.text()
    except (aiohttp.ClientError, TimeoutError):
        return None
    served = served_in_export(text) if "jsonl" in query else served_in_page(json.loads(text))
    if served is not None:
        contest.reads += 1
        contest.served.setdefault(served, agent)
    return served


async def _look_up(
    session: aiohttp.ClientSession, contest: Contest, agent: str, url: str, member: str
) -> None:
    """Request a member's certified row and record it."""
    path = f"/v1/boards/{contest.spec.name}/windows/{contest.window.id}/final/{member}"
    outcome, row = await request(session, "GET", f"{url}{path}?generation=0")
    if outcome is Outcome.OK:
        lookup = row["hash"], row["rank"], member, row["score"], row["total"]
        contest.lookups.setdefault(lookup, agent)


def served_in_page(page: dict[str, Any]) -> Served:
    """Decode a page that has all rows."""
    return _served(page, page["entries"], page["total"], conflict=page["conflict"])


def served_in_export(text: str) -> Served | None:
    """Decode an export; None if it lacks the trailer, which marks it as incomplete."""
    lines = [json.loads(line) for line in text.splitlines()]
    if not lines or "signature" not in lines[-1]:
        return None
    return _served(lines[0], lines[1:-1], lines[0]["members"], conflict=False)


def _served(head: dict[str, Any], rows: list[Any], total: int, *, conflict: bool) -> Served:
    certificate = head | head["certificate"]  # an export has the version and hash in its header
    return Served(
        head["generation"],
        certificate["version"],
        certificate["hash"],
        total,
        tuple((row["rank"], row["member"], row["score"]) for row in rows),
        conflict,
        tuple(certificate["without"]) if certificate["mode"] == "deadline" else (),
        len(certificate["agents"]),
    )


def _session(timeout_s: float = REQUEST_S) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=timeout_s))


async def _sleep_until(ms: int) -> None:
    await asyncio.sleep(ms / 1000 - time.time())
