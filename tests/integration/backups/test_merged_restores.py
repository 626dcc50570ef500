"""An agent that starts from nothing regains the writes in every region's backup."""

import shutil
from functools import partial

import pytest

from agent.entry import rfc3339
from tests.integration.backups.test_backup_rings import ALARM
from tests.integration.backups.test_restores import bad_day, fails_with, site_of
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import add, answer, metric, send, show
from tests.waiting import eventually

pytestmark = pytest.mark.parametrize("shards", [1, 2])
REGIONS = "eu", "us"


async def outage(site, *, in_eu=0):
    """Ann has 42, and earns 1,000 in `us` while `eu` is down. Returns a time after all backups."""
    ring, session = site.ring, site.session
    await add(session, ring["eu"], "ann", 42)
    await settled(ring)
    await ring.stop("us")
    if in_eu:
        await add(session, ring["eu"], "ann", in_eu)
    await site.next_backup("eu", is_complete=False)
    await ring.stop("eu")
    await ring.start("us")
    await add(session, ring["us"], "ann", 1_000)
    await site.next_backup("us", is_complete=False)
    await ring.stop("us")
    return rfc3339(site.backups("us")[-1].taken_ms)


def lose_disks(ring, *names, restore="latest"):
    for name in names:
        shutil.rmtree(ring[name].data_dir)
        ring.change(name, "backup", "restore", restore)


async def ann(site, name):
    return (await send(site.session, site.ring[name], "GET", "/v1/boards/b/entries/ann"))["score"]


async def is_exact(site, score, **others):
    await show(site.session, site.ring, {"ann": score, **others})
    await settled(site.ring)
    for name in REGIONS:
        # After the outage, backups are overdue until the next one has been uploaded.
        await eventually(partial(metric, site.session, site.ring[name], ALARM), equals=0)
        assert "covered_changed" not in site.ring[name].log.read_text()
    return (await Cli(site.ring["eu"]).call("audit")).exit_code == 0


@pytest.mark.parametrize("first", ["eu", "us", "both"])
async def test_latest_restores_the_newest_writes_in_any_order(shards, first, tmp_path):
    async with site_of(REGIONS, shards, tmp_path, "2s") as site:
        await outage(site)
        lose_disks(site.ring, *REGIONS)
        if first == "both":
            await site.start()
        else:
            await site.ring.start(first)
            assert await ann(site, first) == 1_042
            await site.ring.start("us" if first == "eu" else "eu")
        assert await is_exact(site, 1_042)


@pytest.mark.parametrize("source", ["latest", "time", "command"])
async def test_backups_from_a_partition_are_combined(shards, source, tmp_path):
    async with site_of(REGIONS, shards, tmp_path, "2s") as site:
        end = await outage(site, in_eu=500)
        if source == "command":
            assert "region us" in await site.restore("eu", "latest")
            lose_disks(site.ring, "us", restore="")
        else:
            lose_disks(site.ring, *REGIONS, restore=end if source == "time" else source)
        await site.ring.start("eu")
        assert await ann(site, "eu") == 1_542
        await site.ring.start("us")
        assert await is_exact(site, 1_542)
        await eventually(site.abandoned, equals=set(), poll_s=0.2)


async def test_an_empty_agent_merges_writes_that_its_seed_lacks(shards, tmp_path):
    async with site_of(REGIONS, shards, tmp_path, "2s") as site:
        await outage(site)
        lose_disks(site.ring, "us")
        await site.ring.start("eu")
        await site.ring.start("us")
        assert await is_exact(site, 1_042)


async def test_a_corrupt_backup_raises_the_alarm_until_it_is_merged(shards, tmp_path):
    async with site_of(REGIONS, shards, tmp_path, "2s") as site:
        ring, eu = site.ring, site.ring["eu"]
        await outage(site)
        files = [site.store / part.data_key for part in site.backups("us")[-1].parts]
        contents = {file: file.read_bytes() for file in files}
        for file, content in contents.items():
            file.write_bytes(content[:-1])
        lose_disks(ring, *REGIONS)
        before = site.backups("eu")
        for _ in range(2):  # a restart does not forget the merge
            await ring.stop("eu")
            await ring.start("eu")
            await eventually(lambda: fails_with(site.session, eu, "corrupt"))
        assert (await ann(site, "eu"), site.backups("eu")) == (42, before)

        for file, content in contents.items():
            file.write_bytes(content)
        await eventually(lambda: ann(site, "eu"), equals=1_042, poll_s=0.1)
        await site.next_backup("eu", is_complete=False)


async def test_final_standings_are_merged_without_erased_names(shards, tmp_path):
    settings = {"agent": {"clock": "manual"}, "keeping": {"interval_s": 0.2}}
    async with site_of(REGIONS, shards, tmp_path, "2s", settings) as site:
        ring, session, (eu, us) = site.ring, site.session, site.ring.agents.values()
        final = "/v1/boards/cup/windows/day:2089-01-05/final"

        async def set_clocks(now):
            for agent in (eu, us):
                await send(session, agent, "POST", "/v1/clock", {"now": now})

        async def members(agent):
            _, page = await answer(session, agent, "GET", final)
            return [row["member"] for row in page.get("entries", ())]

        await site.next_backup("eu")
        await ring.stop("eu")
        ring.change("eu", "backup", "to", "")
        await ring.start("eu")
        await set_clocks("2089-01-05T12:00:00Z")
        board = {"rule": "sum", "windows": [{"name": "day"}]}
        await send(session, us, "PUT", "/v1/boards/cup", board)
        entries = [{"member": "ann", "add": 2}, {"member": "mallory", "add": 1}]
        await send(session, us, "POST", "/v1/boards/cup/entries", {"entries": entries})
        await set_clocks("2089-01-06T12:00:00Z")
        await eventually(lambda: members(us), equals=["ann", "mallory"], poll_s=0.1)
        await site.next_backup("us")
        await ring.stop("us")
        ring.change("us", "backup", "every", "14d")
        shutil.copytree(site.store, before := tmp_path / "before")
        await ring.start("us")
        await send(session, us, "DELETE", "/v1/members/mallory")
        await eventually(lambda: any(site.store.glob("*/us/erasures/us")))
        await site.stop()
        shutil.copytree(site.store / "local/us/erasures", before / "local/us/erasures")

        lose_disks(ring, "eu")
        ring.change("eu", "backup", "to", str(before))
        await ring.start("eu")
        await eventually(lambda: members(eu), equals=["ann", None], poll_s=0.1)
        (stored,) = eu.data_dir.glob("finals/*.list")
        assert b"ann" in stored.read_bytes()
        assert b"mallory" not in stored.read_bytes()


async def test_an_abandoned_backup_is_not_merged(shards, tmp_path):
    async with site_of(REGIONS, shards, tmp_path, "2s") as site:
        good_at, _ = await bad_day(site)
        await site.restore("eu", good_at)
        lose_disks(site.ring, "us")
        await site.ring.start("eu")
        await site.ring.start("us")
        await eventually(lambda: site.ring["us"].log.read_text().count("is abandoned") >= shards)
        assert await is_exact(site, 42)


@pytest.mark.parametrize("first_time", ["too late", "right"])
async def test_the_first_attempt_of_a_rollback_is_not_merged(shards, first_time, tmp_path):
    async with site_of(REGIONS, shards, tmp_path, "2s") as site:
        ring = site.ring
        good_at, bad = await bad_day(site)
        for name in REGIONS:
            await site.restore(name, good_at if first_time == "right" else max(at for _, at in bad))
        await site.start()
        if first_time == "right":  # but the bad deploy is still running
            await add(site.session, ring["us"], "ann", 1_000_000)
        await show(site.session, ring, {"ann": 1_000_042})
        await site.restart_for_a_backup()
        await site.stop()

        await site.restore("eu", good_at)
        lose_disks(ring, "us")
        await ring.start("eu")
        await ring.start("us")
        await eventually(lambda: ring["us"].log.read_text().count("is abandoned") >= shards)
        assert await is_exact(site, 42)
