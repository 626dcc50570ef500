"""Ranks that outgrow the embedded server's memory block no write, and `status` names the remedy."""

import os
import signal
from functools import partial
from pathlib import Path

import aiohttp

from agent.projection import oom_kills
from agent.service.admin.alarms import region_alarms
from cluster.expected import BoardSpec
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.api_rig import is_ready, page, running_api
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    define,
    process_at,
    scores,
    send,
)
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually


async def test_full_server_blocks_no_write_and_recovers_when_a_board_is_retired():
    settings = SETTINGS | {"ring": {"shards": 2}, "redis": {"maxmemory": "5mb"}}
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as session:
        eu = ring["eu"]

        async def status_has(text):
            return text in (await Cli(eu).call("status")).output

        await define(session, ring, SUM, BoardSpec("large", "sum"))
        for batch in range(25):
            entries = [{"member": f"{batch}-{n}".ljust(120, "x"), "add": n} for n in range(1_000)]
            await send(session, eu, "POST", "/v1/boards/large/entries", {"entries": entries})
        await eventually(partial(status_has, "raise redis.maxmemory"), poll_s=0.5)
        await add(session, eu, "ann", 7)

        server = process_at(eu.settings["redis"]["port"])
        assert Path(f"/proc/{server}/oom_score_adj").read_text() == "1000\n"  # noqa: ASYNC240
        os.kill(server, signal.SIGKILL)  # the rebuild serves the windows that fit
        await eventually(partial(status_has, "increase redis.maxmemory"), poll_s=0.5)
        await eventually(partial(scores, session, eu), equals={"ann": 7})

        await send(session, eu, "DELETE", "/v1/boards/large")
        await add(session, eu, "ann", 1)
        await eventually(partial(scores, session, eu), equals={"ann": 8})
        await eventually(partial(status_has, "Healthy"), poll_s=0.5)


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
