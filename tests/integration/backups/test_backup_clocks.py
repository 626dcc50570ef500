"""`latest` has the newest writes, or an alarm says why not, after an agent's clock was wrong."""

import shutil

import pytest

from agent.backups.restoring import choose_backup
from tests.integration.fixtures.chain_rig import START_MS, Site, totals

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
NOON_MS = START_MS + 12 * HOUR_MS


@pytest.fixture(params=["continuous", "periodic"])
def site(request, tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch, is_continuous=request.param == "continuous")
    site.now_ms = NOON_MS
    site.start(2)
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


def set_clock(site, hours, restarts):
    site.now_ms += 20 * MINUTE_MS
    site.errors_ms["eu"] = hours * HOUR_MS
    if restarts:
        for shard in site.shards:
            shard.kill()
        site.start(len(site.shards))


def latest_scores(site, at_ms=None):
    backup = choose_backup(site.bucket, site.bucket.objects(), "ring", "eu", at_ms, print)
    scores = set()
    for part, shard in zip(backup.parts, site.shards, strict=True):
        with site.restore(part, shard.config) as store:
            scores.add(totals(store)["ann"])
    return scores


def alarms(site):
    return {"clock" in shard.backups.error for shard in site.shards}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("hours", [2, 50, -2, -30 * 24])
async def test_a_wrong_clock_deletes_nothing_and_hides_no_write(site, hours, restarts):
    site.errors_ms["store"] = -2 * MINUTE_MS
    for _ in range(3):
        site.now_ms += 24 * HOUR_MS
        await add_and_back_up(site, 1)
    stored = {*site.bucket.folder.rglob("*")}
    for error_hours, amount, total in ((hours, 10, 13), (0, 100, 113)):
        set_clock(site, error_hours, restarts)
        await add_and_back_up(site, amount)
        assert {*site.bucket.folder.rglob("*")} > stored
        assert (latest_scores(site), alarms(site)) == ({total}, {False})


async def test_a_time_selects_no_backup_that_a_wrong_clock_has_dated(site):
    times_ms = {}
    for total, error_hours in enumerate((0, 1, 0, 0, 0, 0, -48), 1):
        set_clock(site, error_hours, restarts=False)
        await add_and_back_up(site, 1)
        if not error_hours:
            times_ms[total] = site.now_ms
    for total, at_ms in times_ms.items():
        assert latest_scores(site, at_ms) == {total}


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
    site.now_ms += 2 * HOUR_MS
    await add_and_back_up(site, 1_000)
    assert (latest_scores(site), alarms(site)) == ({1_101}, {False})
