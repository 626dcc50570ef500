"""The shards of a region on several machines: cut links, dead machines, and a shard that moves."""

from __future__ import annotations

import asyncio
import re
import time
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from agent.config import load
from agent.errors import Unavailable
from agent.ranks.embedded import EmbeddedValkey
from agent.region.shard_client import Shards
from agent.service.admin.ring_changes import Leave, leave
from agent.service.tokens import LOOPBACK
from agent.shards import config_of, shard_of
from cluster.local_ring.agent import LocalAgent, free_port
from cluster.local_ring.proxy import Proxy
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask
from tests.waiting import eventually

MEMBERS = [f"m{number}" for number in range(40)]
Entries = list[dict[str, Any]]


def settings(shards: int) -> dict[str, dict[str, Any]]:
    return {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": shards}}


def of_shards(*shards: int, count: int) -> set[str]:
    return {member for member in MEMBERS if shard_of(member.encode(), count) in shards}


def place(ring: LocalRing, name: str, run: str, machines: list[str], seeds: list[str]) -> None:
    """Have an agent run some shards of region eu, from its next start on."""
    ring.change(name, "agent", "region", "eu")
    ring.change(name, "agent", "run", run)
    ring.change(name, "ring", "machines", machines)
    ring.change(name, "ring", "seeds", seeds)


class Scores:
    """What clients have counted on one board, and what that must come to."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session
        self._requests = 0
        self.want: Counter[str] = Counter()

    async def ask(self, url: str, path: str, body: Any = None, method: str = "") -> Any:
        """Status and answer."""
        method = method or ("GET" if body is None else "POST")
        return await ask(self._session, method, url + path, body)

    def entries(self) -> Entries:
        """One for each member, each with a key of its own."""
        self._requests += 1
        now_ms, number = time.time_ns() // 1_000_000, self._requests
        entries = [
            {"member": name, "add": 1 + at, "key": f"{number}-{name}", "at": now_ms}
            for at, name in enumerate(MEMBERS)
        ]
        self.want.update({name: 1 + at for at, name in enumerate(MEMBERS)})
        return entries

    async def refused(self, url: str, entries: Entries) -> set[str]:
        """Send entries; returns the members whose entries were not counted."""
        try:
            status, said = await self.ask(url, "/v1/boards/cup/entries", {"entries": entries})
        except (aiohttp.ClientError, TimeoutError):
            return {*MEMBERS}
        if status != 200:
            return {*MEMBERS}
        return {entries[each["index"]]["member"] for each in said.get("refused", ())}

    async def count(self, url: str, entries: Entries) -> None:
        """Send entries until all are counted."""

        async def counted() -> bool:
            return not await self.refused(url, entries)

        await eventually(counted)

    async def shown(self, url: str) -> None:
        """Wait until a region shows everything that was counted, in its order."""
        order = sorted(self.want.items(), key=lambda each: (each[1], each[0]), reverse=True)

        async def right() -> bool:
            status, page = await self.ask(url, "/v1/boards/cup/entries?limit=100")
            return status == 200 and [(e["member"], e["score"]) for e in page["entries"]] == order

        await eventually(right)

    async def joined(self, new: str, old: str) -> bool:
        """Whether a new agent has everything of shard 1, and the old one there knows it."""
        _, said = await self.ask(new, "/v1/ring?shard=1")
        _, seen = await self.ask(old, "/v1/ring?shard=1")
        names = [each["name"] for each in seen["members"]]
        return bool(said["identity"]["complete"] and said["agent"] in names)

    async def define(self, url: str, name: str = "cup") -> int:
        """Define a board; returns the answer's status."""
        body = {"rule": "sum", "ties": "member"}
        status, _ = await self.ask(url, f"/v1/boards/{name}", body, "PUT")
        return int(status)


async def test_a_region_on_two_machines(server: EmbeddedValkey) -> None:
    """Either can lose the other, or a link to one of its shards."""
    async with AsyncExitStack() as stack:
        ring = await stack.enter_async_context(LocalRing([], settings=settings(4)))
        timeout = aiohttp.ClientTimeout(total=60)
        session = await stack.enter_async_context(aiohttp.ClientSession(timeout=timeout))
        machines = list[LocalAgent]()
        for name in ("eu-1", "eu-2"):
            ring.use_redis(name, server.url)
            machines.append(await ring.add(name, start=False))
        first, second = machines
        linked = free_port(count=4)  # where the first machine reaches the second one
        proxies = [Proxy(("127.0.0.1", second.port + at), port=linked + at) for at in (2, 3)]
        for proxy in proxies:
            await stack.enter_async_context(proxy)
        for machine, run, others in (
            (first, "0-1", [first.url, f"http://127.0.0.1:{linked}"]),
            (second, "2-3", [first.url, second.url]),
        ):
            place(ring, machine.name, run, others, [])
        await asyncio.gather(*(ring.start(machine.name) for machine in machines))
        one, two = first.urls[0], second.urls[0]
        scores = Scores(session)
        assert await scores.define(two) == 200
        for url in (one, two):
            await scores.count(url, scores.entries())
            await scores.shown(url)

        proxies[0].cut()
        entries = scores.entries()
        assert await scores.refused(one, entries) == of_shards(2, count=4)
        assert proxies[0].traffic.refused_connections + proxies[0].traffic.reset_connections
        assert not await scores.refused(two, entries), "the other way is open; keys count once"
        proxies[0].heal()
        await scores.shown(one)

        ring.kill("eu-2")
        entries = scores.entries()
        assert await scores.refused(one, entries) == of_shards(2, 3, count=4)
        status, page = await scores.ask(one, "/v1/boards/cup/entries?limit=100")
        assert (status, page["total"]) == (200, len(MEMBERS)), "those of the others as they were"
        await ring.start("eu-2")
        await scores.count(one, entries)

        ring.kill("eu-1")  # with the shard that definitions are written in
        entries = scores.entries()
        assert await scores.refused(two, entries) == of_shards(0, 1, count=4)
        assert await scores.define(two, "other") == 503
        await ring.start("eu-1")
        await scores.count(two, entries)
        assert await scores.define(two, "other") == 200
        for url in (one, two):
            await scores.shown(url)


async def all_reached(scores: Scores, url: str) -> None:
    """An agent counts all others as reached, also those of its region that serve other shards."""

    async def reached() -> bool:
        _, said = await scores.ask(url, "/v1/ring")
        contacts = {each["name"]: each["contact"] for each in said["members"]}
        assert contacts.pop(said["agent"]) is None
        (secret,) = said["identity"]["secrets"]
        return {c and (c["state"], c["secret"]) for c in contacts.values()} == {("ok", secret)}

    await eventually(reached)


async def test_a_shard_moves_to_another_machine_under_writes(tmp_path: Path) -> None:
    async with (
        LocalRing(["eu", "us"], settings=settings(2)) as ring,
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session,
    ):
        old, scores, over = ring["eu"], Scores(session), asyncio.Event()
        assert await scores.define(old.url) == 200
        await scores.count(old.url, scores.entries())

        async def write() -> None:
            while not over.is_set():
                await scores.count(ring["us"].url, scores.entries())
                await scores.count(old.url, scores.entries())

        ring.use_redis("eu-2", old.redis_url)
        new = await ring.add("eu-2", start=False)
        for name in ("eu", "eu-2"):
            ring.change(name, "agent", "region", "eu")
            ring.change(name, "ring", "machines", [old.url, new.url])
        ring.change("eu-2", "agent", "run", "1")
        await ring.stop("eu")
        await ring.start("eu")
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(write())
            await ring.start("eu-2")

            await eventually(partial(scores.joined, new.urls[0], old.url))
            assert "has left the ring" in await Cli(old).says("ring", "leave", "--shard", 1)
            over.set()
            await writing
        await scores.count(old.url, scores.entries())
        _, said = await scores.ask(old.url, "/v1/ring")
        assert {(each["name"], each["status"]) for each in said["members"]} == {
            (name, "active") for name in ("eu", "eu-2", "us")
        }
        ring.change("eu", "agent", "run", "0")
        await ring.stop("eu")
        await ring.start("eu")
        for url in (old.url, new.urls[0], ring["us"].url):
            await scores.shown(url)
            await all_reached(scores, url)
        # Each agent serves one shard now: what is asked of one does not touch the other.
        for url, name in ((old.url, "eu"), (new.urls[0], "eu-2")):
            status, said = await scores.ask(url, "/v1/ring/leave", {"dry_run": True})
            assert (status, said["code"]) == (409, "ring_conflict"), "no other agent has its shard"
            status, said = await scores.ask(url, "/v1/ring/leave", {"dry_run": True, "force": True})
            assert (status, said["name"]) == (200, name)
            body = {"board": "cup", "member": MEMBERS[0], "agent": name, "dry_run": True}
            status, said = await scores.ask(url, "/v1/ring/discount", body)
            assert status == 200, said
            body = {"dry_run": True, "force": True}
            path = f"/v1/ring/members/{name}/remove"
            status, said = await scores.ask(ring["us"].url, path, body)
            assert (status, said["name"]) == (200, name)
        copy = (tmp_path / "copy", "--config", new.config)
        await Cli().says("backup", *copy)
        await ring.stop("eu-2")
        would = await Cli().answers("restore", *copy, "--dry-run", "--url", ring["us"].url)
        (found,) = would["asked"].values()
        assert isinstance(found, int), "the same shard of the other region is asked"


async def test_an_agent_uses_its_own_shards_where_another_one_has_them_too() -> None:
    """What is asked of it happens there: a board is known at once, and all its shards leave."""
    async with (
        LocalRing([], settings=settings(2)) as ring,
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session,
    ):
        first, second = [await ring.add(name, start=False) for name in ("eu", "eu-2")]
        for agent in (first, second):
            place(ring, agent.name, "", [first.url, second.url], [first.url, second.url])
        await asyncio.gather(*(ring.start(agent.name) for agent in (first, second)))
        scores = Scores(session)
        _, said = await scores.ask(second.url, "/v1/ring")
        assert said["shards"] == second.urls
        for number in range(5):
            assert await scores.define(second.url, f"b{number}") == 200
            entries = [{"member": name, "add": 1} for name in MEMBERS]
            path = f"/v1/boards/b{number}/entries"
            status, said = await scores.ask(second.url, path, {"entries": entries})
            assert (status, said.get("refused")) == (200, None)

        # What the first agent receives if the second one's own process of shard 1 is down.
        config = config_of(load(first.config), 0)
        shards = Shards(config, config.ring.secret_file.read_bytes().split)
        with pytest.raises(Unavailable, match="cannot leave"):
            await leave.shard_call.ask(shards, 1, (LOOPBACK, second.name, Leave()))
        await shards.close()
        await Cli(second).says("ring", "leave")
        for shard in (0, 1):
            _, said = await scores.ask(first.url, f"/v1/ring?shard={shard}")
            statuses = {each["name"]: each["status"] for each in said["members"]}
            assert statuses == {"eu": "active", "eu-2": "removed"}
        process, second.process = second.process, None
        assert process is not None
        assert await asyncio.to_thread(process.wait, 20.0) == 0, "with its Valkey"


async def test_commands_name_the_agent_that_serves_a_part_of_the_shards(
    server: EmbeddedValkey,
) -> None:
    of_ring = settings(4) | {"agent": {"clock": "manual"}, "keeping": {"interval_s": 0.2}}
    async with (
        LocalRing(["us"], settings=of_ring) as ring,
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session,
    ):
        us, cli, scores = ring["us"], Cli(ring["us"]), Scores(session)
        for name in ("eu-1", "eu-2"):
            ring.use_redis(name, server.url)
            await ring.add(name, start=False)
        machines = [ring["eu-1"].url, ring["eu-2"].url]
        for name, run in (("eu-1", "0-1"), ("eu-2", "2-3")):
            place(ring, name, run, machines, [us.url])
        await asyncio.gather(ring.start("eu-1"), ring.start("eu-2"))

        async def said(*line: object, part: str) -> None:
            """Repeat a command until it says this."""

            async def says() -> bool:
                return part in (await cli.call(*line)).output

            await eventually(says)

        async def waits_for_eu(day: int) -> None:
            """Write on a day, and close it in region us alone."""
            at = f"2026-11-{day}T12:00:00Z"
            await scores.ask(us.url, "/v1/clock", {"now": at})
            await scores.count(us.url, [{"member": name, "add": 1, "at": at} for name in MEMBERS])
            await scores.ask(us.url, "/v1/clock", {"now": f"2026-11-{day + 1}T12:00:00Z"})

            async def closed() -> bool:
                _, answer = await scores.ask(us.url, "/v1/boards/cup/windows")
                waits = {its["window"]: its.get("waits_for") for its in answer["windows"]}
                return waits.get(f"day:2026-11-{day}") == ["eu-1", "eu-2"]

            await eventually(closed)

        windows = {"rule": "sum", "ties": "member", "windows": [{"name": "day"}]}
        assert (await scores.ask(us.url, "/v1/boards/cup", windows, "PUT"))[0] == 200
        config = ("status", "--config", ring["eu-2"].config)
        assert "cannot connect" not in (await Cli().call(*config)).output
        for name in ("eu-1", "eu-2"):
            await said("ring", "status", part=name)

        ring.kill("eu-2")
        said_of_zoe = await cli.fails("erase", "zoe", "--wait", 0.5)
        assert re.search("not yet confirmed by .*eu-2", said_of_zoe), "nor may others have, by then"
        await waits_for_eu(20)
        certify = ("certify", "cup", "day:2026-11-20", "--reason", "down")
        assert "not a known agent" in await cli.fails(*certify, "--without", "eu-3")
        assert "eu-2" in await cli.says(*certify, "--without", "eu-2", "--dry-run")
        started = await cli.answers(*certify, "--without", "eu-2")
        assert started["without"] == ["eu-1", "eu-2"], "eu-1 cannot add up its region alone"
        await said("final", "cup", "day:2026-11-20", part="certified, version 1")

        ring.kill("eu-1")
        await waits_for_eu(22)
        certify = ("certify", "cup", "day:2026-11-22", "--reason", "down")
        both = ("--without", "eu-1", "--without", "eu-2")
        would = await cli.answers(*certify, *both, "--dry-run")
        assert (would["without"], would["waits_for"]) == (["eu-1", "eu-2"], ["us"])
        await cli.says(*certify, *both)
        await said("final", "cup", "day:2026-11-22", part="certified, version 1")

        await asyncio.gather(ring.start("eu-1"), ring.start("eu-2"))
        await said("erase", "zoe", "--receipt", part="complete")
        receipt = await cli.answers("erase", "zoe", "--receipt")
        assert [each["agent"] for each in receipt["confirmations"]] == ["eu-1", "eu-2", "us"]
