"""The two weeks of docs/how-it-works.md happen as the page tells them."""

import asyncio
from contextlib import ExitStack
from datetime import datetime

from tallyring import AsyncClient, Client

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.unit.documents import fences, page, rows, sections
from tests.waiting import eventually

SECTIONS = sections(page("docs/how-it-works.md"), 2)
FIRST_WEEK, SECOND_WEEK = "week:2026-W48", "week:2026-W49"


class Story:
    """Runs the page's Python blocks in one namespace, with clients on the agents' manual clock."""

    def __init__(self, ring, stack):
        self._ring, self._stack = ring, stack
        self._now_s = 0.0
        self._lines = []
        self._names = {"print": lambda *words: self._lines.append(" ".join(map(str, words)) + "\n")}

    def client(self, url):
        region = {"7401": "eu", "7402": "us"}[url[-4:]]
        client = Client(self._ring[region].url, timeout_s=60, after_s=30, clock=lambda: self._now_s)
        return self._stack.enter_context(client)

    async def set_clocks(self, now):
        self._now_s = datetime.fromisoformat(now).timestamp()
        for agent in self._ring.agents.values():
            async with AsyncClient(agent.url, timeout_s=60) as client:
                await client.request("POST", "/v1/clock", {"now": now})

    async def run(self, code):
        self._lines.clear()
        await asyncio.to_thread(exec, code, self._names)
        return "".join(self._lines)

    async def tell(self, heading):
        """Run a section, and compare its output with the page."""
        blocks = fences(SECTIONS[heading])
        code = "".join(block.body for block in blocks if block.info == "python")
        assert await self.run(code) == "".join(each.body for each in blocks if each.info == "text")


async def check_cells(client, heading, window):
    """Compare a section's table with the parts of each score."""
    header, *members = rows(SECTIONS[heading])
    for member, *cells in members:
        shown = {title: int(cell) for title, cell in zip(header[1:], cells, strict=True) if cell}
        path = f"/v1/explain/race/{member.strip('`')}?window={window}"
        explanation = await client.request("GET", path)
        stored = {"Score": explanation["score"]}
        for part in explanation["parts"]:
            if part["kind"] == "counted twice":
                stored["Compensation"] = part["amount"]
            else:
                stored[f"Cell of `{part['agent']}`"] = part["amount"]
        assert stored == shown, explanation


async def certified(client):
    return [final.window for final in await client.finals(board="race")]


async def test_a_score_becomes_a_prize_also_through_a_partition(monkeypatch):
    async with (
        LocalRing(("eu", "us"), links=True, settings={"agent": {"clock": "manual"}}) as ring,
        AsyncClient(ring["eu"].url, timeout_s=60) as eu,
        AsyncClient(ring["us"].url, timeout_s=60) as us,
    ):
        with ExitStack() as stack:
            story = Story(ring, stack)
            monkeypatch.setattr("tallyring.Client", story.client)
            await story.set_clocks("2026-11-25T12:00:00Z")
            await story.tell("The board")
            await settled(ring)
            await story.tell("From a write to a rank")
            await story.tell("Two regions add to one score")
            await check_cells(eu, "Two regions add to one score", FIRST_WEEK)

            await story.set_clocks("2026-11-30T00:10:01Z")
            await eventually(lambda: certified(eu), equals=[FIRST_WEEK], poll_s=0.1)
            await story.tell("From the end of the week to the prize")
            assert await story.run("pay()") == ""

            await story.set_clocks("2026-12-02T12:00:00Z")
            await settled(ring)
            ring.cut_off("eu")
            await story.tell("During a partition")
            await story.set_clocks("2026-12-07T00:10:01Z")
            await eventually(lambda: ring.refused[0] > 0)
            assert await story.run("pay()") == ""

            ring.heal()
            await eventually(lambda: certified(eu), equals=[FIRST_WEEK, SECOND_WEEK], poll_s=0.1)
            await story.tell("After the partition")
            await settled(ring)
            for region in (eu, us):
                await check_cells(region, "After the partition", SECOND_WEEK)
