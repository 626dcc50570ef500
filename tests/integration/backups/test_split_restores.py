"""A merge of backups that were taken with different shard counts."""

import shutil
from functools import partial

import pytest

from cluster.local_ring.agent import free_port
from tests.integration.backups.test_backup_rings import ALARM
from tests.integration.backups.test_merged_restores import REGIONS, ann, is_exact, lose_disks
from tests.integration.backups.test_restores import fails_with, site_of
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.local_ring_rig import add, metric, scores, send, show
from tests.integration.shards.test_split import split
from tests.waiting import eventually

CROWD = {f"p{number}": number + 1 for number in range(200)}


def splittable(shards, tmp_path, every="14d"):
    """With chunks that are much smaller than the data."""
    settings = {"gossip": {"chunk_rows_max": 16, "replicated_s": 0.5}}
    ports = {name: free_port(count=4) for name in REGIONS}
    return site_of(REGIONS, shards, tmp_path, every, settings, ports=ports)


async def play(site, name, scores, board="b"):
    entries = [{"member": member, "add": score} for member, score in scores.items()]
    path = f"/v1/boards/{board}/entries"
    await send(site.session, site.ring[name], "POST", path, {"entries": entries})


@pytest.mark.parametrize(("before", "after", "first"), [(1, 2, "eu"), (1, 4, "us"), (2, 4, "eu")])
async def test_a_backup_from_before_a_split_is_merged_whole(before, after, first, tmp_path):
    async with splittable(before, tmp_path) as site:
        ring, session, us = site.ring, site.session, site.ring["us"]
        await send(
            session,
            us,
            "PUT",
            "/v1/boards/hot",
            {"rule": "trend", "members": "players", "half_life": "7d"},
        )
        await add(session, us, "ann", 42)
        await settled(ring)
        await ring.stop("us")
        await split(ring, "eu", after)
        await site.restart_for_a_backup("eu")
        await ring.stop("eu")
        await ring.start("us")
        await play(site, "us", {"ann": 1_000, **CROWD})
        await play(site, "us", {"song": 5}, "hot")
        await site.restart_for_a_backup("us")
        await ring.stop("us")
        ring.change("us", "ring", "shards", after)
        ring.change("us", "ring", "machines", [us.url])
        us.shards = after

        lose_disks(ring, *REGIONS)
        await ring.start(first)
        assert await ann(site, first) == 1_042
        await ring.start("us" if first == "eu" else "eu")
        assert await is_exact(site, 1_042, **CROWD)

        async def trending(name):
            page = await send(session, ring[name], "GET", "/v1/boards/hot/entries")
            return [row["member"] for row in page["entries"]]

        for name in REGIONS:
            await eventually(partial(trending, name), equals=["song"])


async def test_rows_that_only_crossed_the_bridge_are_merged(tmp_path):
    async with splittable(1, tmp_path, "2s") as site:
        ring = site.ring
        await add(site.session, ring["eu"], "ann", 42)
        await settled(ring)
        await split(ring, "eu", 2)
        await site.restart_for_a_backup("eu")
        await play(site, "eu", {"ann": 1_000, **CROWD})
        await show(site.session, ring, {"ann": 1_042, **CROWD})
        await site.next_backup("us", is_complete=False)
        await site.stop()

        lose_disks(ring, "eu")
        await ring.start("eu")
        await eventually(partial(scores, site.session, ring["eu"]), equals={"ann": 1_042, **CROWD})


@pytest.mark.parametrize("remedy", ["split", "move"])
async def test_a_skipped_backup_raises_the_alarm_until_it_is_remedied(remedy, tmp_path):
    async with splittable(1, tmp_path) as site:
        ring, eu = site.ring, site.ring["eu"]
        await add(site.session, eu, "ann", 42)
        await settled(ring)
        await site.restart_for_a_backup("eu")
        await ring.stop("eu")
        await split(ring, "us", 2)
        await add(site.session, ring["us"], "ann", 1_000)
        await site.restart_for_a_backup("us")
        await ring.stop("us")

        assert "restore that region too" in await site.restore("eu", "latest")
        await ring.start("eu")
        await eventually(lambda: fails_with(site.session, eu, "ring.shards = 2"))
        await site.restart_for_a_backup("eu")  # backups continue, and the alarm stays
        assert await fails_with(site.session, eu, "ring.shards = 2")
        assert await ann(site, "eu") == 42

        if remedy == "split":
            await split(ring, "eu", 2)
            await eventually(lambda: ann(site, "eu"), equals=1_042, poll_s=0.1)
        else:
            shutil.move(site.store / "local/us", tmp_path)
            await site.restart_for_a_backup("eu")
        await eventually(partial(metric, site.session, eu, ALARM), equals=0)
