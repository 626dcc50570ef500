"""Ranks that outgrow the embedded server's memory block no write, and `status` names the remedy."""

import os
import signal
from functools import partial
from pathlib import Path

import pytest

from agent.projection import oom_kills
from agent.ranks import saved_files
from agent.service.admin.alarms import region_alarms
from cluster.local_ring.board_spec import BoardSpec
from cluster.local_ring.ring import LocalRing
from tests.alarms import Alarms, alarms_at, following_advice
from tests.integration.fixtures.api_rig import is_ready, page, running_api
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    answer,
    define,
    process_at,
    scores,
    send,
)
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually

LARGE = {
    f"{batch}-{n}".ljust(120, "x"): 1_000 * batch + n for batch in range(25) for n in range(1_000)
}


def limited_ring(maxmemory):
    settings = SETTINGS | {"ring": {"shards": 2}, "redis": {"maxmemory": maxmemory}}
    return LocalRing(["eu"], settings=settings)


async def fill_large_board(session, ring):
    await define(session, ring, SUM, BoardSpec("large", "sum"))
    entries = [{"member": member, "add": amount} for member, amount in LARGE.items()]
    for start in range(0, len(entries), 1_000):
        batch = {"entries": entries[start : start + 1_000]}
        await send(session, ring["eu"], "POST", "/v1/boards/large/entries", batch)


async def serves_large_board(session, agent):
    _, top = await answer(session, agent, "GET", "/v1/boards/large/entries?limit=1")
    return top.get("total") == len(LARGE) and top["entries"][0]["score"] == max(LARGE.values())


async def restart_with(ring, maxmemory):
    assert await ring.stop("eu") == 0
    ring.change("eu", "redis", "maxmemory", maxmemory)
    await ring.start("eu")


async def test_full_server_blocks_no_write_and_recovers_when_a_board_is_retired(session):
    async with limited_ring("5mb") as ring:
        eu = ring["eu"]
        alarms = partial(alarms_at, session, *eu.urls)
        await fill_large_board(session, ring)
        await add(session, eu, "ann", 7)
        async with following_advice("ranks", "retire boards", alarms):
            await Cli(eu).says("board", "retire", "large")
        await eventually(partial(scores, session, eu), equals={"ann": 7})
        await eventually(alarms, equals=Alarms(set(), []))


async def test_one_restart_applies_a_higher_or_lower_limit(session):
    async with limited_ring("5mb") as ring:
        eu = ring["eu"]
        alarms = partial(alarms_at, session, *eu.urls)
        await fill_large_board(session, ring)
        advice = "raise redis.maxmemory or add memory, and restart the agent"
        async with following_advice("ranks", advice, alarms):
            await restart_with(ring, "50mb")
        await eventually(partial(serves_large_board, session, eu))

        await restart_with(ring, "5mb")
        await add(session, eu, "ann", 7)
        await eventually(partial(scores, session, eu), equals={"ann": 7})
        assert "they exceed redis.maxmemory" in eu.log.read_text()
        advice = "increase redis.maxmemory (currently 5,242,880 bytes) and restart the agent"
        async with following_advice("redis_full", advice, alarms):
            await restart_with(ring, "50mb")
        await eventually(partial(serves_large_board, session, eu))

        await restart_with(ring, "40mb")
        assert "saved_ranks_loaded" in eu.log.read_text().rpartition("ranks_saved")[2]


async def test_rebuild_after_a_kill_serves_the_windows_that_fit(session):
    async with limited_ring("5mb") as ring:
        eu = ring["eu"]
        await fill_large_board(session, ring)
        await add(session, eu, "ann", 7)
        server = process_at(eu.settings["redis"]["port"])
        assert Path(f"/proc/{server}/oom_score_adj").read_text() == "1000\n"  # noqa: ASYNC240
        os.kill(server, signal.SIGKILL)
        await eventually(partial(scores, session, eu), equals={"ann": 7})

        alarms = partial(alarms_at, session, *eu.urls)
        async with following_advice("redis_full", "retire boards", alarms):
            await Cli(eu).says("board", "retire", "large")
        await add(session, eu, "ann", 1)
        await eventually(partial(scores, session, eu), equals={"ann": 8})
        await eventually(alarms, equals=Alarms(set(), []))


@pytest.mark.parametrize(
    ("value", "needed_bytes"),
    [(b"\xc2\x00\x00\x50\x00", 5 * 2**20), (b"\x0a5000000000", 5 * 10**9), (b"", 0)],
    ids=["small", "over 2 GiB", "truncated"],
)
def test_the_header_of_a_copy_has_its_size_in_memory(tmp_path, value, needed_bytes):
    (tmp_path / saved_files.SAVED).write_bytes(b"REDIS0011\xfa\x08used-mem" + value)
    assert saved_files.needed_bytes(tmp_path) == needed_bytes


async def test_repeated_kills_by_the_kernel_raise_an_alarm_and_delay_the_rebuild(
    tmp_path, monkeypatch
):
    kernel_kills = []
    monkeypatch.setattr(oom_kills, "oom_kills", lambda: len(kernel_kills))
    monkeypatch.setattr(oom_kills, "WAIT_MIN_S", 600.0)
    async with valkey(tmp_path) as server, running_api(tmp_path, server.url) as api:
        projector = api.services.projector
        projector.memory.is_embedded = True
        await api.define("b", rule="sum")
        await eventually(lambda: is_ready(api))

        async def kill_and_wait_for_rebuild():
            rebuilds = projector.status().counts.rebuilds
            os.kill(server.pid, signal.SIGKILL)
            await eventually(lambda: projector.status().counts.rebuilds > rebuilds)
            await page(api, "b")

        await kill_and_wait_for_rebuild()
        assert "redis_full" not in region_alarms(api.services)

        kernel_kills.append(server.pid)
        await kill_and_wait_for_rebuild()
        assert "redis.maxmemory" in region_alarms(api.services)["redis_full"]

        kernel_kills.append(server.pid)
        os.kill(server.pid, signal.SIGKILL)
        await eventually(lambda: "2 times" in region_alarms(api.services)["redis_full"])
        assert (await api.post("/v1/boards/b/entries", {"member": "ann", "add": 7})).status == 200
        assert (await api.get("/v1/boards/b/entries/ann")).body["code"] == "rebuilding"
        assert not projector.follows

        monkeypatch.setattr(projector.memory.kills, "_retry_s", 0.0)
        assert (await page(api, "b"))["entries"][0]["score"] == 7
