"""An agent that starts empty serves nothing until it has a peer's full log."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from contextlib import closing, suppress
from functools import partial

import aiohttp
import pytest

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    answer,
    define,
    members,
    process_at,
    send,
    show,
)
from tests.waiting import eventually

ENTRIES = "/v1/boards/b/entries"
MEMBERS = 2_000


async def start_unready(session, ring, name, path, reasons):
    """Start an agent, and wait for this first reason from its readiness probe."""
    ring.launch(name)

    async def reported():
        with suppress(aiohttp.ClientError):
            return (await answer(session, ring[name], "GET", path))[1]["reasons"][:1]

    await eventually(reported, equals=reasons)


async def is_ready(session, agent):
    return (await answer(session, agent, "GET", "/readyz"))[0] == 200


async def assert_busy(session, agent, member):
    for method, path, body in (
        ("POST", ENTRIES, {"member": member, "add": 1}),
        ("POST", f"/v1/counters/{member}", {"by": 1}),
        ("GET", f"{ENTRIES}/{member}", None),
        ("GET", f"/v1/counters/{member}", None),
    ):
        status, problem = await answer(session, agent, method, path, body)
        assert status == 503, (path, problem)
        assert problem["definite"]
        assert problem["code"] == "busy" or (agent.shards > 1 and problem["code"] == "rebuilding")


async def test_empty_agent_is_busy_until_it_has_a_full_log(session):
    settings = SETTINGS | {
        "ring": {**SETTINGS["ring"], "shards": 1},
        "gossip": {**SETTINGS["gossip"], "chunk_rows_max": 50},
    }
    async with LocalRing(["a"], links=True, settings=settings) as ring:
        await define(session, ring, SUM)
        entries = [{"member": f"m{number}", "add": 1} for number in range(MEMBERS)]
        await send(session, ring["a"], "POST", ENTRIES, {"entries": entries})
        new = await ring.add("z", start=False)
        ring.cut_off("a")
        for _ in range(2):  # a restart does not end the wait
            await start_unready(session, ring, "z", "/readyz", ["writes: joining"])
            await assert_busy(session, new, "m0")
            assert "joining" in (await send(session, new, "GET", "/v1/ring"))["refuses"]
            ring.kill("z")

        async def first_page():
            with suppress(aiohttp.ClientError):
                status, page = await answer(session, new, "GET", ENTRIES)
                assert status == 503 or page["total"] == MEMBERS, page
                return status == 200

        ring.heal()
        await asyncio.gather(ring.start("z"), eventually(first_page))

        for name in "az":
            ring.kill(name)
        await ring.start("z")
        await send(session, new, "POST", ENTRIES, {"member": "m0", "add": 1})


async def test_new_ring_forms_through_a_seed_that_first_leads_an_agent_to_itself(session):
    settings = SETTINGS | {"ring": {**SETTINGS["ring"], "shards": 1}}
    called_itself = asyncio.Event()

    async def copy(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(2**16):
                writer.write(data)
                if data.startswith(b"HTTP/1.1 409"):
                    called_itself.set()

    async def balance(reader, writer):
        port = ring["b" if called_itself.is_set() else "a"].port
        with closing(writer), suppress(OSError):
            replies, requests = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(copy(reader, requests), copy(replies, writer))

    async with (
        await asyncio.start_server(balance, "127.0.0.1") as balancer,
        LocalRing([], settings=settings) as ring,
    ):
        seed = f"http://127.0.0.1:{balancer.sockets[0].getsockname()[1]}"
        for name in "ab":
            agent = await ring.add(name, start=False)
            agent.settings["ring"]["seeds"] = [seed]
            agent.write_config()
        await start_unready(session, ring, "a", "/readyz", ["writes: joining"])
        await called_itself.wait()
        await ring.start("b")
        await eventually(partial(is_ready, session, ring["a"]))


async def test_shard_that_has_joined_does_not_forward_to_one_that_has_not(session):
    settings = SETTINGS | {"ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(["a"], settings=settings) as ring:
        await define(session, ring, SUM)
        paused = process_at(ring["a"].port + 1)
        os.kill(paused, signal.SIGSTOP)
        try:
            new = await ring.add("z", start=False)
            await start_unready(
                session, ring, "z", "/readyz?shard=all", ["shard 1: writes: joining"]
            )
            await assert_busy(session, new, members(1, 1)[0])
            await send(session, new, "POST", ENTRIES, {"member": members(0, 1)[0], "add": 1})
        finally:
            os.kill(paused, signal.SIGCONT)


@pytest.mark.parametrize("shards", [1, 2])
async def test_new_ring_starts_one_agent_at_a_time_after_init(session, shards):
    settings = SETTINGS | {"ring": {**SETTINGS["ring"], "shards": shards}}
    async with LocalRing([], settings=settings) as ring:
        first, second = [await ring.add(name, start=False) for name in "ab"]
        for name in "ab":
            ring.change(name, "ring", "seeds", [first.url, second.url])
        seed = f"127.0.0.1:{second.port}"

        async def waits_for_its_seed():
            await start_unready(session, ring, "a", "/readyz", ["writes: joining"])
            _, probe = await answer(session, first, "GET", "/readyz")
            assert probe["reasons"][1:] == [f"seeds: waiting for {seed}"]

        await waits_for_its_seed()
        await eventually(
            lambda: f'"waiting_for_seeds", "seeds": ["{seed}"]' in first.log.read_text()
        )
        status = (await Cli(first).call("status")).output
        assert (seed in status, "ring init" in status) == (True, True)

        await Cli().says("ring", "init", "--config", first.config)

        async def all_shards_are_ready():
            return (await answer(session, first, "GET", "/readyz?shard=all"))[0] == 200

        await eventually(all_shards_are_ready)
        await send(session, first, "PUT", "/v1/boards/b", SUM.document())
        await send(session, first, "POST", ENTRIES, {"member": "ann", "add": 42})
        await ring.start("b")
        await show(session, ring, {"ann": 42})

        for name in "ab":
            ring.kill(name)
        shutil.rmtree(first.data_dir)
        await waits_for_its_seed()  # the declaration is lost with the disk
