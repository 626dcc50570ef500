"""`latest` has the newest writes, or an alarm says why not, after an agent's clock was wrong."""

import os
import shutil

import pytest

from agent.backups.restoring import choose_backup
from tests.integration.fixtures.chain_rig import START_MS, Site, totals

HOUR_MS = 3_600_000
NOON_MS = START_MS + 12 * HOUR_MS


@pytest.fixture(params=["continuous", "periodic"])
def site(request, tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch, is_continuous=request.param == "continuous")
    site.now_ms = NOON_MS
    site.start(2 if site.is_continuous else 1)  # a periodic backup waits for the other shards
    yield site
    site.close()


async def add_and_back_up(site, amount):
    for shard in site.shards:
        shard.add("ann", amount)
    for _ in range(2):  # the first cut after the clock is set back ends the chain
        for shard in site.shards:
            await shard.copy()
        if site.is_continuous:
            await site.tick()
    for path in (site.folder / "store").rglob("*"):  # the store's clock stays right
        os.utime(path, (NOON_MS / 1_000,) * 2)


def set_clock(site, hours, restarts):
    site.now_ms += round(hours * HOUR_MS)
    if restarts:
        for shard in site.shards:
            shard.kill()
        site.start(len(site.shards))


def latest_scores(site):
    backup = choose_backup(site.bucket, site.bucket.objects(), "ring", "eu", None, print)
    scores = set()
    for part, shard in zip(backup.parts, site.shards, strict=True):
        with site.restore(part, shard.config) as store:
            scores.add(totals(store)["ann"])
    return scores


def alarms(site):
    return {"clock" in shard.backups.error for shard in site.shards}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("hours", [2, 50])
async def test_backups_from_a_clock_that_was_ahead_are_replaced(site, hours, restarts):
    await add_and_back_up(site, 1)
    set_clock(site, hours, restarts)
    await add_and_back_up(site, 10)
    set_clock(site, 0.3 - hours, restarts)
    await add_and_back_up(site, 100)
    assert (latest_scores(site), alarms(site)) == ({111}, {False})


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("hours", [2, 50])
async def test_a_clock_that_is_behind_deletes_nothing_and_raises_the_alarm(site, hours, restarts):
    await add_and_back_up(site, 1)
    stored = site.bucket.objects().keys()
    set_clock(site, -hours, restarts)
    await add_and_back_up(site, 10)
    assert site.bucket.objects().keys() > stored
    assert (latest_scores(site), alarms(site)) == ({1}, {True})
    set_clock(site, hours + 0.3, restarts)
    await add_and_back_up(site, 100)
    assert (latest_scores(site), alarms(site)) == ({111}, {False})


async def test_a_misdated_backup_with_writes_that_the_agent_lacks_is_kept(site):
    await add_and_back_up(site, 1)
    site.close()
    earlier = shutil.copytree(data := site.folder / "data", site.folder / "earlier")
    site.now_ms += 2 * HOUR_MS
    site.start(len(site.shards))
    for shard in site.shards:  # one commit more than the earlier database will have
        shard.add("ann", 4)
    await add_and_back_up(site, 6)
    site.close()
    shutil.rmtree(data)
    earlier.rename(data)
    site.now_ms -= round(1.7 * HOUR_MS)
    site.start(len(site.shards))
    await add_and_back_up(site, 100)
    assert (latest_scores(site), alarms(site)) == ({11}, {True})
