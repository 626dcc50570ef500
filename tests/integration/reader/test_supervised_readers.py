"""Readers that the agent's supervisor runs (`agent.readers`), on the embedded server."""

import asyncio
import json
import socket
import time
import tomllib
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial
from threading import Timer

import aiohttp
import psutil
import pytest
from prometheus_client.parser import text_string_to_metric_families

from cluster.local_ring.agent import AgentProcess, free_port
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.command_rig import Cli
from tests.unit.documents import fences, page
from tests.waiting import eventually, has_exited

ENTRIES = "/v1/boards/cup/entries"


class Service:
    """The region `eu`, called through its readers with a new connection per request."""

    def __init__(self, ring, session):
        self.ring, self.agent, self.session = ring, ring["eu"], session
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.totals = Counter()

    async def call(self, method, path, body=None):
        with suppress(aiohttp.ClientError):
            async with self.session.request(method, self.url + path, json=body) as response:
                assert response.status // 100 != 4, await response.text()
                return await response.json() if response.ok else None

    async def add(self, number):
        entry = {"member": f"m{number % 7}", "add": number + 1, "key": f"k{number}"}
        entry["at"] = time.time_ns() // 10**6
        await eventually(partial(self.call, "POST", ENTRIES, entry), poll_s=0.1)
        self.totals[entry["member"]] += entry["add"]

    async def scores(self):
        top = await self.call("GET", ENTRIES) or {"entries": []}
        return {row["member"]: row["score"] for row in top["entries"]}

    async def status(self):
        async with self.session.get(f"{self.agent.url}/v1/ring") as response:
            return await response.json()

    async def is_healthy(self):
        ring = await self.call("GET", "/v1/ring")
        return ring and ring["readers"]["healthy"] == 2 == len(self.listening(self.port))

    async def alarms(self):
        return await alarms_at(self.session, *self.agent.urls)

    async def samples(self, url, name):
        """A metric's values by process; the agent's are under None."""
        async with self.session.get(url) as response:
            families = [*text_string_to_metric_families(await response.text())]
        assert len({family.name for family in families}) == len(families)
        samples = (each for family in families for each in family.samples if each.name == name)
        return Counter((each.labels.get("process"), each.value) for each in samples)

    def processes(self):
        return psutil.Process(self.agent.process.pid).children(recursive=True)

    def listening(self, port):
        processes = []
        for process in self.processes():
            with suppress(psutil.Error):
                ports = (it.laddr.port for it in process.net_connections() if it.status == "LISTEN")
                processes += [process] * (port in ports)
        return processes

    def events(self, *names):
        lines = (json.loads(it) for it in self.agent.log.read_text().splitlines() if it[0] == "{")
        return [line for line in lines if line["event"] in names]


@asynccontextmanager
async def stopped_service(shards=1):
    async with (
        LocalRing([], settings={"ring": {"shards": shards, "machines": []}}) as ring,
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True)) as session,
    ):
        await ring.add("eu", start=False)
        service = Service(ring, session)
        manual, _ = fences(page("docs/operations/readers.md"))
        for section, settings in tomllib.loads(manual.body).items():
            service.agent.settings[section] |= settings
        ring.change("eu", "agent", "readers_listen", f"127.0.0.1:{service.port}")
        yield service


@asynccontextmanager
async def running_service(shards=1):
    async with stopped_service(shards) as service:
        await service.ring.start("eu")
        await eventually(service.is_healthy, poll_s=0.1)
        assert await service.call("PUT", "/v1/boards/cup", {"rule": "sum"})
        yield service


@pytest.mark.parametrize("shards", [1, 2])
async def test_every_process_is_restarted_and_totals_stay_exact(shards):
    async with running_service(shards) as service:
        agent = service.agent
        redis_port = agent.settings["redis"]["port"]
        for turn, port in enumerate((service.port, agent.port, redis_port, None)):
            victim = (
                service.listening(port)[0] if port else service.listening(redis_port)[0].parent()
            )
            writes = [asyncio.create_task(service.add(20 * turn + each)) for each in range(20)]
            await asyncio.wait(writes, return_when=asyncio.FIRST_COMPLETED)
            victim.kill()
            await eventually(partial(has_exited, victim))
            await asyncio.gather(*writes, service.add(100 + turn))
            await eventually(service.scores, equals=service.totals, poll_s=0.1)
            await eventually(service.is_healthy, poll_s=0.1)
        died = [each["process"].split()[0] for each in service.events("process_died")]
        assert died == ["reader", "agent" if shards == 1 else "shard", "valkey"]
        assert {each["reader"] for each in service.events("reader_started")} == {0, 1}

        for url in (agent.url, service.url):
            builds = partial(service.samples, f"{url}/metrics?shard=all", "tallyring_build_info")
            await eventually(builds, equals={(None, 1): shards, ("0", 1): 1, ("1", 1): 1})
        status = await Cli(agent).call("status")
        assert f"of 2 healthy, on port {service.port}" in status.stdout

        processes = service.processes()
        service.ring.kill("eu")
        await eventually(lambda: all(map(has_exited, processes)))


async def test_frozen_reader_raises_an_alarm_and_does_not_block_a_stop():
    async with running_service() as service:
        await service.add(0)
        await eventually(service.scores, equals=service.totals)
        frozen = service.listening(service.port)[0]
        frozen.suspend()
        try:
            async with following_advice("readers", "restart the agent", service.alarms):
                assert (await service.status())["readers"]["healthy"] == 1
                assert (await Cli(service.agent).call("status")).exit_code == 1
                up = await service.samples(f"{service.agent.url}/metrics", "tallyring_process_up")
                assert sorted(value for _, value in up) == [0, 1]
                assert await service.ring.stop("eu") == 0
                assert has_exited(frozen)
                await service.ring.start("eu")
        finally:
            with suppress(psutil.Error):
                frozen.kill()
        order = ["reader_stopped", "agent_stopped", "ranks_saved"]
        assert [each["event"] for each in service.events(*order)] == order
        await eventually(service.is_healthy, poll_s=0.1)
        await eventually(service.scores, equals=service.totals)


async def test_readers_that_cannot_reach_their_agent_are_never_healthy():
    async with stopped_service() as service:
        service.ring.change("eu", "ring", "machines", [f"http://127.0.0.1:{free_port()}"])
        await service.ring.start("eu")
        assert "waiting for the readers" in (await service.status())["pending"]
        async with following_advice("readers", "fix ring.machines and restart", service.alarms):
            service.ring.change("eu", "ring", "machines", [service.agent.url])
            await service.ring.stop("eu")
            await service.ring.start("eu")
        await eventually(service.is_healthy, poll_s=0.1)


async def test_readers_can_be_removed_and_added_without_a_rebuild():
    async with running_service() as service:
        await service.add(0)
        await eventually(service.scores, equals=service.totals)
        identity = (await service.status())["identity"]
        for readers in (0, 2):
            assert await service.ring.stop("eu") == 0
            service.ring.change("eu", "agent", "readers", readers)
            await service.ring.start("eu")
            status = await service.status()
            assert status["identity"]["incarnation"] == identity["incarnation"]
            assert (status["readers"] is None) == (readers == 0)
        assert len(service.events("saved_ranks_loaded")) == 2
        await eventually(service.scores, equals=service.totals)


async def test_second_start_disturbs_nothing_and_leaving_stops_everything(tmp_path):
    async with running_service() as service:
        ports = service.port, service.agent.port, service.agent.settings["redis"]["port"]
        processes = [process for port in ports for process in service.listening(port)]
        second = AgentProcess(service.agent.config, tmp_path / "second.log")
        assert await asyncio.to_thread(second.wait, 100) == 2
        assert "another agent is running" in (tmp_path / "second.log").read_text()
        assert not any(map(has_exited, processes))

        await service.ring.add("us")
        await Cli().says("ring", "leave", "--url", service.url)
        await eventually(lambda: service.agent.process.returncode, equals=0)
        await eventually(lambda: all(map(has_exited, processes)))


async def test_killing_a_supervisor_waits_for_its_slow_children():
    """Until they have exited, they hold the data folder and the ports that a restart needs."""
    async with running_service() as service:
        await service.add(0)
        children = psutil.Process(service.agent.process.pid).children()
        for delay_s, child in enumerate(reversed(children), start=1):
            child.suspend()
            Timer(delay_s / 2, child.resume).start()

        service.ring.kill("eu")
        assert all(map(has_exited, children))

        await service.ring.start("eu")
        await eventually(service.scores, equals=service.totals, poll_s=0.1)


@pytest.mark.parametrize("setting", ["agent.listen", "agent.readers_listen"])
async def test_port_in_use_ends_the_service(setting):
    async with stopped_service() as service:
        port = service.agent.port if setting == "agent.listen" else service.port
        with socket.create_server(("127.0.0.1", port), reuse_port=True):
            assert await asyncio.to_thread(service.ring.launch("eu").wait, 100) == 2
        assert f"{setting}: 127.0.0.1:{port}" in service.agent.log.read_text()
