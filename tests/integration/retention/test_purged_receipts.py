"""A receipt says `purged` only once the name is in no file of any agent."""

from __future__ import annotations

import time
from itertools import count

import aiohttp
import pytest

from agent.retention.older_copies import older_copies
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.file_damage import bytes_of
from tests.integration.fixtures.local_ring_rig import SETTINGS, send
from tests.waiting import eventually

NAME = "the-name-of-somebody-9f31"


def has_name(agent):
    return NAME.encode() in bytes_of(path for path in agent.data_dir.rglob("*") if path.is_file())


@pytest.mark.timeout(300)
async def test_purged_waits_for_every_file_of_every_shard_during_a_stream():
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(["eu", "us"], settings=settings) as ring, aiohttp.ClientSession() as http:
        eu, us, others = ring["eu"], ring["us"], count()
        await send(http, eu, "PUT", "/v1/boards/cup", {"rule": "sum"})
        entries = [{"member": NAME, "add": 1, "key": "match-1", "at": time.time_ns() // 1_000_000}]
        await send(http, eu, "POST", "/v1/boards/cup/entries", {"entries": entries})
        await send(http, eu, "PUT", f"/v1/bans/{NAME}", {"reason": "bot"})
        await eventually(lambda: has_name(eu) and has_name(us), poll_s=0.1)
        copy = us.databases[1].with_name("tallyring.db.before-restore-1")
        copy.write_text(NAME)
        assert not (await send(http, eu, "DELETE", f"/v1/members/{NAME}"))["purged"]

        async def receipt():
            await send(http, eu, "DELETE", f"/v1/members/other-{next(others)}")
            return await send(http, eu, "GET", f"/v1/members/{NAME}")

        async def waits_for_the_copy():
            answer = await receipt()
            assert not answer["purged"]
            return answer["complete"] and "purge_waits_for_copies" in us.log.read_text()

        async def is_purged():
            return (await receipt())["purged"]

        await eventually(waits_for_the_copy, poll_s=0.05)
        copy.unlink()
        await eventually(is_purged, poll_s=0.05)
        assert not has_name(eu)
        assert not has_name(us)


def test_snapshots_and_replaced_databases_are_older_copies(tmp_path):
    older = [
        "shard-0-of-2/snapshots/snapshot-1",
        "shard-0-of-2/tallyring.db",
        "shard-1-of-4/snapshots/snapshot-1",
        "shard-1-of-4/tallyring.db.before-restore-1",
        "tallyring.db",
    ]
    for name in (*older, "shard-0-of-4/tallyring.db", "shard-1-of-4/tallyring.db"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    database = tmp_path / "shard-1-of-4/tallyring.db"
    assert older_copies(database) == [tmp_path / name for name in older]
    assert older_copies(tmp_path / "tallyring.db") == []
