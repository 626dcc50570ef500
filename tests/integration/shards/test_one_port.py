"""Sharded regions that expose one port each, with built-in TLS or behind the shipped proxies."""

import os
import signal
from contextlib import ExitStack
from functools import partial

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tallyring import AsyncClient
from tallyring.redis import AsyncReader

from cluster.local_ring.agent import free_port, has_loopback_addresses
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import process_at
from tests.integration.fixtures.proxy_rig import ALL_BUILDS, reverse_proxy
from tests.integration.fixtures.tls_rig import POLL_S, one_port_ring, ranked
from tests.waiting import eventually


async def by_shard(rig, name, metric):
    status, text = await rig.request(name, "GET", "/metrics?shard=all")
    assert status == 200, text
    families = list(text_string_to_metric_families(text))
    assert len(families) == len({family.name for family in families})
    samples = [sample for family in families for sample in family.samples]
    assert all("shard" in sample.labels for sample in samples)
    return {int(s.labels["shard"]): s.value for s in samples if s.name == f"tallyring_{metric}"}


async def check_readers(rig, name, totals):
    """The HTTP client and the direct reader both agree with plain Python."""
    expected = ranked(totals)

    async def top(reader):
        return [(row.rank, row.member, row.score) for row in await reader.top("b", limit=100)]

    async with (
        AsyncClient([rig.url(name)], ca_file=rig.ca_file) as client,
        AsyncReader(rig.ring[name].redis_url) as direct,
    ):
        assert await top(direct) == expected
        await eventually(partial(top, client), equals=expected)  # the agent caches it for a second
        for reader in (client, direct):
            for rank, member, score in expected[::11]:
                row = await reader.rank("b", member)
                assert (row.rank, row.score) == (rank, score)


@pytest.mark.skipif(not has_loopback_addresses(), reason="partitions need source addresses")
async def test_three_tls_regions_stay_exact_through_a_partition_and_killed_shards(tmp_path):
    names = ("eu", "us", "ap")
    async with one_port_ring(tmp_path, names, shards=4) as rig:
        ring = rig.ring
        for name in names:
            rig.enable_tls(name, mutual=True)
            ring.change(name, "ring", "seeds", [rig.url("eu")])
        await rig.start(*names)
        await rig.define("eu")
        before = await rig.write("us")
        await rig.converged()

        for name in ("eu", "us"):
            ring["ap"].proxy.cut([ring[name].source])
            ring[name].proxy.cut([ring["ap"].source])
        isolated = await rig.write("ap")
        await rig.write("us")
        os.kill(process_at(ring["ap"].port), signal.SIGKILL)  # the shard that owns the port
        os.kill(process_at(ring["us"].port + 2), signal.SIGKILL)
        isolated += await rig.write("ap")
        await rig.write("us")
        await rig.write("eu")
        await rig.converged("ap", totals=before + isolated)
        await rig.converged("eu", "us", totals=rig.totals - isolated)
        assert ring.refused[0] > 0
        assert await by_shard(rig, "ap", "boot") == {0: 2, 1: 1, 2: 1, 3: 1}
        assert await by_shard(rig, "us", "boot") == {0: 1, 1: 1, 2: 2, 3: 1}

        await check_readers(rig, "ap", before + isolated)

        ring.heal()
        await rig.converged()
        for name in names:
            await check_readers(rig, name, rig.totals)


async def test_a_ring_switches_to_mutual_tls_one_agent_at_a_time(tmp_path):
    async with one_port_ring(tmp_path, ("eu", "us"), shards=2) as rig:
        await rig.start("eu", "us")
        await rig.define("eu")
        for name in ("eu", "us"):
            assert await rig.ring.stop(name) == 0
            rig.enable_tls(name, mutual=True)
            await rig.start(name)
            await rig.write("eu")
            await rig.write("us")
            await rig.converged()

        await rig.write("us")
        options = ("--url", rig.url("us"), "--ca-file", rig.ca_file)
        await Cli().says("ring", "leave", "--force", *options)
        await rig.converged("eu")
        await eventually(lambda: rig.ring["us"].process.returncode, equals=0)


async def test_a_region_spans_machines_under_mutual_tls(tmp_path):
    """The second machine does not run shard 0, so its first shard takes the base port."""
    async with one_port_ring(tmp_path, ("eu", "eu2", "us"), shards=2) as rig:
        ring = rig.ring
        machines = [ring[name].url.replace("http:", "https:") for name in ("eu", "eu2")]
        ring["eu"].settings["agent"] |= {"run": "0"}
        ring["eu2"].settings["agent"] |= {"run": "1", "region": "eu", "listen_base": True}
        ring["eu2"].settings["redis"] = {"url": ring["eu"].redis_url}
        for name in ("eu", "eu2"):
            ring[name].settings["ring"]["machines"] = machines
        for name in ring.agents:
            rig.enable_tls(name, mutual=True)  # the seeds remain http:// URLs
        await rig.start(*ring.agents)
        await rig.define("eu2")
        for name in ring.agents:
            await rig.write(name)
        await rig.converged()
        assert await by_shard(rig, "eu2", "shard_up") == {1: 1}
        status, problem = await rig.request("eu", "GET", "/readyz?shard=1")
        assert (status, problem["code"]) == (400, "malformed")


async def test_probes_report_an_unresponsive_shard_only_on_request(tmp_path, monkeypatch):
    monkeypatch.setenv("TALLYRING_API_SHARD_READ_S", "0.5")
    async with one_port_ring(tmp_path, ("eu",), shards=2) as rig:
        await rig.start("eu")
        get, pid = partial(rig.request, "eu", "GET"), process_at(rig.ring["eu"].port + 1)
        os.kill(pid, signal.SIGSTOP)
        try:
            status, readiness = await get("/readyz?shard=all")
            assert (status, readiness["reasons"]) == (503, ["shard 1: unreachable"])
            assert await by_shard(rig, "eu", "shard_up") == {0: 1, 1: 0}
            assert (await get("/readyz"))[0] == (await get("/readyz?shard=0"))[0] == 200
            assert 'shard="' not in (await get("/metrics"))[1]
        finally:
            os.kill(pid, signal.SIGCONT)
        up = partial(by_shard, rig, "eu", "shard_up")
        await eventually(up, equals={0: 1, 1: 1}, poll_s=POLL_S)


@pytest.mark.parametrize("program", ALL_BUILDS)
async def test_all_shards_replicate_behind_the_shipped_proxy(program, tmp_path):
    with ExitStack() as proxies:
        async with one_port_ring(tmp_path, ("eu", "us"), shards=2) as rig:
            for name, agent in rig.ring.agents.items():
                port = agent.proxy.address[1]
                await agent.proxies.pop().stop()
                ports = {"port": port, "agent_port": agent.port, "reader_port": free_port()}
                proxy = reverse_proxy(program, tmp_path / name, has_tokens=False, **ports)
                proxies.enter_context(proxy)
                rig.ring.change(name, "ring", "advertise", f"https://127.0.0.1:{port}")
                rig.ring.change(name, "ring", "seeds", [rig.url("eu")])
                rig.ring.change(name, "tls", "ca_file", str(rig.ca_file))
            await rig.start("eu", "us")
            await rig.define("eu")
            await rig.write("eu")
            await rig.write("us")
            await rig.converged()
            assert await by_shard(rig, "us", "shard_up") == {0: 1, 1: 1}


async def test_the_bridge_needs_only_the_base_port(tmp_path):
    async with one_port_ring(tmp_path, ("eu", "us"), shards=4) as rig:
        for name in ("eu", "us"):
            rig.enable_tls(name, mutual=True)
            rig.ring.change(name, "ring", "seeds", [rig.url("eu")])
            rig.ring.change(name, "ring", "shards", 2)
        await rig.start("eu", "us")
        await rig.define("eu")
        for name in ("eu", "us"):
            await rig.ring.stop(name)
            rig.ring.change(name, "ring", "shards", 4)
            await Cli().says("ring", "split", "--config", rig.ring[name].config)
            await rig.start(name)
            await rig.write("eu")
            await rig.write("us")
            await rig.converged()
