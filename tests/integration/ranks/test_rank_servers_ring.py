"""Two regions, one with a cluster and one behind Sentinels, whose servers fail under writes."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from pathlib import Path

import aiohttp
import pytest

from agent.entry import time_ms
from agent.limits import TIME_MS_MAX
from agent.ranks.profiles import profile_keys
from bench.rank_servers import KINDS, RankServers
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.local_ring_rig import answer, send
from tests.integration.fixtures.rank_servers_rig import fail, hand_over, move_slot
from tests.waiting import eventually

pytestmark = pytest.mark.slow

MEMBERS = 50
PARITY = {f"m{number}": str(number % 2) for number in range(MEMBERS)}
BOARD = {"rule": "sum", "ties": "member", "groups": [{"name": "parity"}]}


class Counts:
    """Clients of a region: they add 1 all the time, and compare what the ranks say.

    answered_ms: when each addition was answered. sent: how many are, or may be, stored.
    """

    def __init__(self, agent: LocalAgent, session: aiohttp.ClientSession) -> None:
        self._url, self.region = f"{agent.url}/v1/boards/points/entries", agent.name
        self._session = session
        self.answered_ms: list[int] = []
        self.sent: Counter[str] = Counter()
        self.shown = self.refused = 0
        self.stopping = False

    async def write(self) -> None:
        """Add until stopped; a region takes entries whatever happens to its ranks."""
        for number in count():
            if self.stopping:
                return
            member = f"m{number % MEMBERS}"
            self.sent[member] += 1
            entry = {"member": member, "add": 1, "groups": {"parity": PARITY[member]}}
            async with self._session.post(self._url, json=entry) as response:
                assert response.status == 200, await response.text()
            self.answered_ms.append(time.time_ns() // 1_000_000)

    async def scores(self) -> tuple[dict[str, int], dict[str, str | None]] | None:
        """The scores by member and their `as_of` by region; None where they are refused."""
        url = f"{self._url}?limit={MEMBERS}&offset=0&profiles=true"
        async with self._session.get(url) as response:
            page = await response.json(content_type=None)
            if response.status != 200:
                assert response.status == 503, page
                return None
        assert all(row["profile"]["name"] == row["member"].upper() for row in page["entries"])
        return {entry["member"]: entry["score"] for entry in page["entries"]}, page["as_of"]

    async def read(self, regions: list[Counts]) -> None:
        """Read without an end: the ranks include all up to their `as_of`, or are refused."""
        while True:
            found = await self.scores()
            if found is None:
                self.refused += 1
                continue
            scores, as_of = found
            least = 0
            for region in regions:
                text = as_of.get(region.region)
                upto_ms = 0 if text is None else time_ms(text, TIME_MS_MAX)
                least += sum(at < upto_ms for at in region.answered_ms)
            assert least <= sum(scores.values()) <= sum(region.sent.total() for region in regions)
            self.shown += least > 0


async def set_profiles(session, agent, data):
    rows = [{"member": member, "name": member.upper(), "data": data} for member in PARITY]
    await send(session, agent, "POST", "/v1/profiles", {"profiles": rows})


async def odd_group(session, agent):
    path = f"/v1/boards/points/entries?group=parity:1&limit={MEMBERS}&profiles=true"
    rows = (await answer(session, agent, "GET", path))[1].get("entries", ())
    return {row["member"]: (row["score"], row["profile"]["data"]) for row in rows}


@pytest.mark.parametrize("event", [fail, hand_over, move_slot])
async def test_ranks_of_two_regions_are_right_or_refused_while_servers_change(
    tmp_path: Path,
    session: aiohttp.ClientSession,
    event: Callable[[RankServers], Awaitable[None]],
) -> None:
    async with (
        KINDS["cluster"](tmp_path / "cluster") as eu,
        KINDS["sentinels"](tmp_path / "sentinels") as us,
        LocalRing(("eu", "us"), redis_urls={"eu": eu.url, "us": us.url}) as ring,
    ):
        await send(session, ring["eu"], "PUT", "/v1/boards/points", BOARD)
        await set_profiles(session, ring["eu"], "before")
        await settled(ring)
        regions = [Counts(ring[name], session) for name in ("eu", "us")]
        async with asyncio.TaskGroup() as group:
            for region in regions:
                group.create_task(region.write())
            readers = [group.create_task(region.read(regions)) for region in regions]
            await eventually(lambda: all(region.shown for region in regions))
            changed = [eu] if event is move_slot else [eu, us]  # only a cluster has slots
            before = [await servers.primary() for servers in changed]
            for servers in changed:
                await event(servers)
            await set_profiles(session, ring["us"], "after")

            async def moved() -> bool:
                return not {*before} & {await servers.primary() for servers in changed}

            await eventually(moved)
            shown = [region.shown for region in regions]
            await eventually(
                lambda: all(r.shown > were for r, were in zip(regions, shown, strict=True))
            )
            for region, reader in zip(regions, readers, strict=True):
                region.stopping = True  # a cancelled write may or may not be counted
                reader.cancel()
        total = sum((region.sent for region in regions), Counter())

        async def equal() -> bool:
            found = [await region.scores() for region in regions]
            return all(each is not None and each[0] == total for each in found)

        await eventually(equal)
        odd = {member: (score, "after") for member, score in total.items() if PARITY[member] == "1"}
        for name, servers in (("eu", eu), ("us", us)):
            await eventually(partial(odd_group, session, ring[name]), equals=odd)
            primary = await servers.primary()
            stored = partial(primary.ask, "HGET", profile_keys(0).served, "m1")
            await eventually(stored, equals=b'{"name":"M1","data":"after"}')
