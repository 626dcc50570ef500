"""The manual's "Use several machines": each region divides its shards, and all are seeds."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import aiohttp

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import POLL_S, SETTINGS, ask, members
from tests.integration.fixtures.projection_rig import valkey
from tests.integration.fixtures.regions_rig import at
from tests.waiting import eventually

MEMBERS = members(0, 2) + members(1, 2)
BOARD = "/v1/boards/cup"


class Machines:
    """A ring of two shards, in which machine REGION-1 runs shard 0 and any other one shard 1."""

    def __init__(self, ring, session, redis_urls):
        self.ring, self._session, self._redis_urls = ring, session, redis_urls
        self._days = 0

    @property
    def running(self):
        return [name for name, agent in self.ring.agents.items() if agent.process]

    async def add(self, *names):
        """Configure machines; every machine that runs or is new becomes a seed of the new ones."""
        ring, everyone = self.ring, [*self.running, *names]
        for name in names:
            ring.use_redis(name, self._redis_urls[name[:2]])
            await ring.add(name, start=False)
        for name in names:
            ring.change(name, "agent", "region", name[:2])
            ring.change(name, "agent", "run", "0" if name.endswith("-1") else "1")
            ring.change(name, "ring", "seeds", [ring[each].url for each in everyone])
        for name in everyone:
            region = [ring[each].url for each in everyone if each[:2] == name[:2]]
            ring.change(name, "ring", "machines", region)

    async def start(self, *names):
        await asyncio.gather(*map(self.ring.start, names))

    async def ask(self, name, method, path, body=None):
        return await ask(self._session, method, self.ring[name].urls[0] + path, body)

    async def succeeds(self, name, method, path, body=None, **expected):
        """Repeat a request until it succeeds with the expected fields."""

        async def matches():
            status, document = await self.ask(name, method, path, body)
            fields = {key: document.get(key) for key in expected}
            return (status, fields) == (200, expected)

        await eventually(matches, poll_s=POLL_S)

    async def set_clocks(self):
        for name in self.running:
            await self.succeeds(name, "POST", "/v1/clock", {"now": at(days=self._days)})

    async def play_a_day(self):
        """Enter every member at every machine, and expect fresh ranks and then final standings."""
        await self.set_clocks()
        now, count = at(days=self._days), len(self.running)
        for name in self.running:
            entries = [{"member": m, "add": 1, "key": name + now, "at": now} for m in MEMBERS]
            await self.succeeds(name, "GET", BOARD)
            await self.succeeds(
                name, "POST", f"{BOARD}/entries", {"entries": entries}, refused=None
            )
        for name in self.running:
            await self.succeeds(name, "GET", f"{BOARD}/entries?max_lag_ms=60000", total=4)
            _, page = await self.ask(name, "GET", f"{BOARD}/entries")
            assert page["as_of"].keys() == self._redis_urls.keys()
            assert all(page["as_of"].values())
        self._days += 1
        await self.set_clocks()
        path = f"{BOARD}/windows/day:{now[:10]}/final"
        for name in self.running:
            await self.succeeds(name, "GET", path, conflict=False)
            _, final = await self.ask(name, "GET", path)
            scores = {row["member"]: row["score"] for row in final["entries"]}
            assert scores == dict.fromkeys(MEMBERS, count)


@asynccontextmanager
async def divided_regions(folder, *regions):
    settings = SETTINGS | {
        "ring": {**SETTINGS["ring"], "shards": 2},
        "agent": {"clock": "manual"},
        "keeping": {"interval_s": 0.2},
    }
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        urls = {region: (await enter(valkey(folder / region))).url for region in regions}
        ports = {f"{region}-{n}": free_port(count=4) for region in regions for n in (1, 2)}
        ring = await enter(LocalRing([], settings=settings, ports=ports))
        machines = Machines(ring, await enter(aiohttp.ClientSession()), urls)
        await machines.add(*(f"{region}-{number}" for region in regions for number in (1, 2)))
        await machines.start(*ring.agents)
        await machines.set_clocks()
        definition = {"rule": "sum", "ties": "member", "windows": [{"name": "day"}]}
        await machines.succeeds("eu-1", "PUT", BOARD, definition)
        yield machines


async def test_windows_are_certified_before_and_after_a_machine_is_replaced(tmp_path):
    async with divided_regions(tmp_path, "eu", "us") as machines:
        ring = machines.ring
        await machines.play_a_day()

        ring.kill("eu-1")  # replaced under its name
        shutil.rmtree(ring["eu-1"].data_dir)
        await machines.start("eu-1")
        await machines.play_a_day()

        ring.kill("eu-2")  # replaced by another name and address, and still among the seeds
        await Cli(ring["us-1"]).says("ring", "remove", "eu-2", "--force")
        await machines.add("eu-3")
        await ring.stop("eu-1")
        await machines.start("eu-1", "eu-3")
        await machines.play_a_day()


async def test_single_region_certifies_and_remembers_its_machines(tmp_path):
    async with divided_regions(tmp_path, "eu") as machines:
        await machines.play_a_day()

        machines.ring.kill("eu-2")
        await machines.ring.stop("eu-1")
        await machines.start("eu-1")
        _, status = await machines.ask("eu-1", "GET", "/v1/ring?shard=0")
        assert status["identity"]["unread"] == []


async def test_split_names_the_shards_of_each_machine(tmp_path):
    async with divided_regions(tmp_path, "eu") as machines:
        ring = machines.ring
        entries = [{"member": member, "add": 1} for member in members(0, 20) + members(1, 20)]
        await machines.succeeds("eu-2", "GET", BOARD)
        body = {"entries": entries}
        await machines.succeeds("eu-1", "POST", f"{BOARD}/entries", body, refused=None)
        await asyncio.gather(*map(ring.stop, ring.agents))
        for name, wrong, right in (("eu-1", "0", "0,2"), ("eu-2", "2-3", "1,3")):
            split = ("ring", "split", "--config", ring[name].config)
            ring.change(name, "ring", "shards", 4)
            ring.change(name, "agent", "run", wrong)
            assert f'run = "{right}"' in await Cli().fails(*split)
            assert not [*ring[name].data_dir.glob("*-of-4")]
            ring.change(name, "agent", "run", right)
            await Cli().says(*split)

        async def reasons():
            with suppress(aiohttp.ClientError):
                _, readiness = await machines.ask("eu-1", "GET", "/readyz?shard=all&for=ranks")
                return readiness["reasons"]

        first = asyncio.create_task(machines.start("eu-1"))
        await eventually(reasons, equals=[f"ranks: shard {n} is not in Redis" for n in (1, 3)])
        await asyncio.gather(first, machines.start("eu-2"))
        await machines.succeeds("eu-2", "GET", f"{BOARD}/entries?max_lag_ms=60000", total=40)


async def test_regions_of_two_machines_replicate_during_a_split(tmp_path):
    async with divided_regions(tmp_path, "eu", "us") as machines:
        ring, names = machines.ring, members(0, 8) + members(1, 8)
        await machines.play_a_day()  # so that every machine knows all others
        for name, run in (("eu-1", "0,2"), ("eu-2", "1,3")):
            await ring.stop(name)
            ring.change(name, "ring", "shards", 4)
            ring.change(name, "agent", "run", run)
            await Cli().says("ring", "split", "--config", ring[name].config)
        await machines.start("eu-1", "eu-2")
        await machines.set_clocks()
        body = {"entries": [{"member": member, "add": 1} for member in names]}
        for name in ("eu-2", "us-1"):
            _, written = await machines.ask(name, "POST", f"{BOARD}/entries", body)
            assert "refused" not in written, written

        async def state(name):
            _, page = await machines.ask(name, "GET", f"{BOARD}/entries?limit=100")
            _, status = await machines.ask(name, "GET", "/v1/ring")
            scores = {row["member"]: row["score"] for row in page.get("entries", ())}
            return scores, status["problems"], "may stop" in str(status["pending"])

        for name in machines.running:
            await eventually(partial(state, name), equals=(dict.fromkeys(names, 2), [], True))
