"""Agent processes back up continuously, lose their disks, and restore."""

import asyncio
import shutil
import time
from contextlib import suppress
from functools import partial

import aiohttp
import pytest

from agent.backups.bucket import Bucket
from agent.backups.catalog import finished_parts
from agent.backups.lineage import History
from agent.entry import rfc3339
from tests.integration.backups.test_backup_rings import ALARM, running
from tests.integration.backups.test_restores import site_of
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SUM,
    add,
    all_uploaded,
    assert_no_traceback,
    define,
    members,
    metric,
    scores,
    send,
    show,
)
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.s3 import s3_server
from tests.waiting import eventually

CONTINUOUS = {"continuous": True, "upload_every": "1s", "full_every": "14d", "restore": "latest"}
PENDING = "tallyring_backup_pending_seconds"
ANN, BOB = (members(shard, 1)[0] for shard in (0, 1))


def continuous_site(names, shards, tmp_path, **sections):
    return site_of(names, shards, tmp_path, "15m", {"backup": CONTINUOUS} | sections)


def now_ms():
    return time.time_ns() // 1_000_000


async def uploaded(url, *regions):
    """Wait until every shard has a point with all writes so far; returns a time after those."""
    bucket, since_ms = Bucket(str(url)), now_ms()

    def points():
        newest = {each.region: each for each in History(bucket, bucket.objects()).backups}
        return [
            each
            for each in map(newest.get, regions)
            if each and each.scheduled_ms > since_ms and all(part.number for part in each.parts)
        ]

    await eventually(lambda: len(points()), equals=len(regions), poll_s=0.1)
    return now_ms()


def lose_disk(ring, name):
    ring.kill(name)
    shutil.rmtree(ring[name].data_dir)


@pytest.fixture
def s3(tmp_path):
    with s3_server(tmp_path, "_journal") as url:
        yield url


async def test_a_disk_that_is_lost_under_load_loses_only_the_last_writes(s3):
    url, acknowledged = s3, 0
    async with running("eu", backup={"to": url} | CONTINUOUS) as (ring, session):
        agent = ring["eu"]
        await define(session, ring, SUM)

        async def write():
            nonlocal acknowledged
            with suppress(aiohttp.ClientError):
                while True:
                    await add(session, agent, ANN, 1)
                    acknowledged += 1
                    await asyncio.sleep(0.02)

        writer = asyncio.create_task(write())
        await eventually(lambda: Bucket(url).objects(), poll_s=0.1)
        await uploaded(url, "eu")
        in_full_copy = acknowledged
        await eventually(lambda: acknowledged > in_full_copy + 5)
        certain = acknowledged
        await uploaded(url, "eu")
        assert "Continuous backup of eu: " in (await Cli(agent).call("status")).output
        lose_disk(ring, "eu")
        await writer
        assert "continuous backup of shard 0" in await Cli().says("backups", "verify", url)
        await ring.start("eu")
        await eventually(partial(scores, session, agent))
        restored = (await scores(session, agent))[ANN]
        assert certain <= restored <= acknowledged + 1

        # A clean stop loses nothing.
        await all_uploaded(session, agent)
        await add(session, agent, BOB, 7)
        assert await ring.stop("eu") == 0
        shutil.rmtree(agent.data_dir)
        await ring.start("eu")
        await show(session, ring, {ANN: restored, BOB: 7})
        assert_no_traceback(agent.log)


async def test_two_regions_rewind_by_time_and_merge_their_last_pieces(tmp_path):
    async with continuous_site(("eu", "us"), 2, tmp_path) as site:
        ring, session, cli = site.ring, site.session, Cli(site.ring["eu"])

        async def play(amount):
            for name, member in (("eu", ANN), ("us", BOB)):
                await add(session, ring[name], member, amount)
            await settled(ring)
            played_ms = now_ms()
            return played_ms, await uploaded(site.store, "eu", "us")

        _, start_ms = await play(42)
        end_ms, _ = await play(1_000)
        await play(8)
        interval = "--from", rfc3339(start_ms), "--to", rfc3339(end_ms)
        # On a busy machine a point may not know yet that it has the other region's writes.
        await cli.says("board", "rewind", "b", *interval, "--allow-incomplete")
        await show(session, ring, {ANN: 50, BOB: 50})

        await ring.stop("us")
        await add(session, ring["eu"], ANN, 100)
        await all_uploaded(session, ring["eu"])
        lose_disk(ring, "eu")
        await ring.start("us")
        await add(session, ring["us"], BOB, 200)
        await all_uploaded(session, ring["us"])
        lose_disk(ring, "us")
        await ring.start("eu")
        await eventually(partial(scores, session, ring["eu"]), equals={ANN: 150, BOB: 250})


@pytest.mark.parametrize("shards", [1, 2])
async def test_finals_approvals_and_erasures_after_the_full_copy_are_restored(shards, tmp_path):
    sections = {"agent": {"clock": "manual"}, "keeping": {"interval_s": 0.2}}
    async with continuous_site(("eu",), shards, tmp_path, **sections) as site:
        ring, agent = site.ring, site.ring["eu"]
        call, cli = partial(send, site.session, agent), Cli(agent)
        await call("POST", "/v1/clock", {"now": at()})
        await all_uploaded(site.session, agent)
        copies = finished_parts(Bucket(str(site.store)).objects())
        definition = {"rule": "sum", "windows": [{"name": "day"}], "review": "manual"}
        await call("PUT", "/v1/boards/cup", definition)
        entries = [{"member": name, "add": n} for n, name in enumerate((ANN, BOB, "erased-eve"), 1)]
        await call("POST", "/v1/boards/cup/entries", {"entries": entries})
        await call("POST", "/v1/clock", {"now": at(days=1)})
        window = f"day:{at()[:10]}"

        async def approve():
            return (await cli.call("approve", "cup", window)).exit_code

        await eventually(approve, equals=0, poll_s=0.2)
        feed = await call("GET", "/v1/finals")
        await all_uploaded(site.session, agent)  # the list is stored with the name
        await call("DELETE", "/v1/members/erased-eve")

        async def is_purged():
            return (await call("GET", "/v1/members/erased-eve"))["purged"]

        await eventually(is_purged, poll_s=0.2)
        final = await call("GET", f"/v1/boards/cup/windows/{window}/final")
        await all_uploaded(site.session, agent)
        assert finished_parts(Bucket(str(site.store)).objects()) == copies
        lose_disk(ring, "eu")

        await ring.start("eu")
        await call("POST", "/v1/clock", {"now": at(days=1)})
        restored = await call("GET", f"/v1/boards/cup/windows/{window}/final")
        assert [row["member"] for row in restored["entries"]] == [None, BOB, ANN]
        assert restored["certificate"] == final["certificate"]
        assert (await call("GET", "/v1/finals"))["finals"] == feed["finals"] != []
        assert (await call("GET", f"/v1/finals?cursor={feed['next']}"))["finals"] == []

        def files_with_name():
            with suppress(FileNotFoundError):
                files = [path for path in agent.data_dir.rglob("*") if path.is_file()]
                return [path.name for path in files if b"erased-eve" in path.read_bytes()]

        await eventually(files_with_name, equals=[], poll_s=0.2)


async def test_an_unreachable_store_raises_the_alarm_and_blocks_no_write(tmp_path):
    backup = {"to": str(store := tmp_path / "store"), "pending_bytes_max": 5_000} | CONTINUOUS
    async with running("eu", backup=backup | {"restore": ""}) as (ring, session):
        agent, total = ring["eu"], 0
        await define(session, ring, SUM)
        await all_uploaded(session, agent)
        (link := tmp_path / "blocked").symlink_to(tmp_path / "missing")
        (store / "_journal").rename(tmp_path / "journal")
        link.rename(store / "_journal")
        earlier_log = agent.log.read_text()  # a slow start of the uploader drops pieces too

        async def has_dropped_pieces():
            nonlocal total
            await add(session, agent, ANN, 1)
            total += 1
            return "backup_pieces_dropped" in agent.log.read_text().removeprefix(earlier_log)

        await eventually(has_dropped_pieces, poll_s=0.1)
        assert await metric(session, agent, ALARM) == 1
        assert await metric(session, agent, PENDING) > 0
        assert "are not uploaded" in (await Cli(agent).call("status")).output
        (store / "_journal").unlink()
        await all_uploaded(session, agent)
        await eventually(lambda: metric(session, agent, ALARM), equals=0)
        lose_disk(ring, "eu")
        await Cli().says("restore", store, "latest", "--config", agent.config)
        await ring.start("eu")
        await show(session, ring, {ANN: total})


async def test_an_emptied_store_is_noticed_and_filled_again(tmp_path):
    async with continuous_site(("eu",), 2, tmp_path) as site:
        ring, session, agent = site.ring, site.session, site.ring["eu"]
        for member in (ANN, BOB):
            await add(session, agent, member, 41)
        await all_uploaded(session, agent)
        site.store.rename(tmp_path / "unmounted")
        await eventually(
            lambda: agent.log.read_text().count("backup_objects_lost") >= 2, poll_s=0.2
        )
        await all_uploaded(session, agent)
        await eventually(lambda: metric(session, agent, ALARM), equals=0, poll_s=0.2)
        lose_disk(ring, "eu")
        await ring.start("eu")
        await show(session, ring, {ANN: 41, BOB: 41})


@pytest.mark.parametrize("shards", [1, 2])
async def test_writes_return_that_only_one_agent_of_a_region_has_uploaded(shards, tmp_path):
    async with continuous_site(("a", "b"), shards, tmp_path, agent={"region": "eu"}) as site:
        ring, session = site.ring, site.session
        await ring.stop("b")
        for member in (ANN, BOB):
            await add(session, ring["a"], member, 20)
        await all_uploaded(session, ring["a"])
        lose_disk(ring, "a")
        await ring.start("b")
        await add(session, ring["b"], ANN, 1)
        await all_uploaded(session, ring["b"])
        diverged_at = rfc3339(now_ms())
        await ring.start("a")
        await show(session, ring, {ANN: 21, BOB: 20})

        await add(session, ring["a"], ANN, 1_000)
        await site.stop()
        await site.restore("b", diverged_at)
        await ring.start("b")
        await eventually(partial(scores, session, ring["b"]), equals={ANN: 21, BOB: 20})
        assert [each.name for each in site.store.glob("local/*")] == ["eu"]
