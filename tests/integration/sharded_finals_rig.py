"""Agent processes on manual clocks, with links that can be cut one shard at a time."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager

import aiohttp

from cluster.commands.final_export import verify
from cluster.local_ring.ring import LocalRing
from tests.integration.local_ring_rig import all_met
from tests.integration.regions_rig import SETTINGS, Regions, at
from tests.waiting import eventually

POLL_S = 0.05


def ranked(scores):
    return sorted(scores.items(), key=lambda row: -row[1])


def rows(final):
    return [(row["member"], row["score"]) for row in final["entries"]]


class Finals(Regions):
    """Regions whose tests each play the next day on boards of their own."""

    days = 0

    @property
    def today(self):
        return f"day:{at(days=self.days)[:10]}"

    async def next_day(self, days=1):
        """Close the current day everywhere and return its ID."""
        day = self.today
        self.days += days
        await self.set_clock(at(days=self.days))
        return day

    async def board(self, board, rule="sum", window=None, **options):
        windows = [{"name": "day", "keep": "2d", **(window or {})}, {"name": "all"}]
        await self.define(board, self.running[0], rule=rule, windows=windows, **options)

    async def play(self, name, board, scores, field="add"):
        entries = [{"member": member, field: score} for member, score in scores.items()]
        result = await self.send(name, "POST", f"/v1/boards/{board}/entries", {"entries": entries})
        assert not result.get("refused"), result

    def cut_first_shard(self):
        """Partition shard 0 alone; cutting another one would only reroute it through shard 0."""
        for agent in self.ring.agents.values():
            agent.proxies[0].cut()

    async def get(self, name, board, day, what="final", query=""):
        return await self.ask(name, "GET", f"/v1/boards/{board}/windows/{day}/{what}?{query}")

    async def final(self, name, board, day, query="", version=None):
        """Wait for final standings, optionally of one version."""
        found = []

        async def served():
            status, final = await self.get(name, board, day, query=query)
            found[:] = [final]
            if status != 200:
                return final
            return version in (None, final["certificate"]["version"]) or final

        await eventually(served, equals=True, poll_s=POLL_S)
        return found[0]

    async def listed(self, name, board, day, query=""):
        page = await self.send(name, "GET", f"/v1/boards/{board}/windows?{query}")
        return next((each for each in page["windows"] if each["window"] == day), {})

    async def assert_absent(self, name, board, day, query=""):
        """No route serves final standings."""
        for what, extra in (("final", ""), ("final", "&format=jsonl"), ("late", "")):
            status, problem = await self.get(name, board, day, what, query + extra)
            assert (status, problem.get("code")) == (404, "not_certified"), problem
        listed = await self.listed(name, board, day, query)
        assert "final" not in listed
        assert listed.get("state") != "certified"

    async def assert_whole(self, name, board, day, expected, query="", version=None):
        """Every route serves these rows under one hash, which is returned."""
        final = await self.final(name, board, day, query, version)
        digest = final["certificate"]["hash"]
        assert (rows(final), final["total"]) == (expected, len(expected))
        assert (await self.get(name, board, day, "late", query))[1]["hash"] == digest
        listed = await self.listed(name, board, day, query)
        assert (listed["final"]["hash"], listed["final"]["members"]) == (digest, len(expected))
        url = f"{self.ring[name].url}/v1/boards/{board}/windows/{day}/final?format=jsonl&{query}"
        file = self.ring.folder / "export.jsonl"
        async with self.session.get(url) as response:
            file.write_bytes(await response.read())
        assert verify(file).header.hash == digest
        lines = [json.loads(line) for line in file.read_bytes().splitlines()[1:-1]]
        assert [(line["member"], line["score"]) for line in lines] == expected
        return digest

    async def certify(self, name, board, day, **body):
        return await self.ask(name, "POST", f"/v1/boards/{board}/windows/{day}/certify", body)


@asynccontextmanager
async def running_finals(names, shards, **agent):
    settings = SETTINGS | {
        "ring": {**SETTINGS["ring"], "shards": shards},
        "agent": SETTINGS["agent"] | agent,
    }
    async with (
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session,
        LocalRing(names, links=True, settings=settings) as ring,
    ):
        finals = Finals(ring, session)
        await finals.set_clock(finals.now)
        await all_met(session, ring)
        yield finals
