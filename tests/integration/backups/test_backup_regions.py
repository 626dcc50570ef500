"""The ring knows which regions back up and archive, and does not lose the last one unnoticed."""

import time
from datetime import datetime

import aiohttp
import pytest

from cluster.local_ring.ring import LocalRing
from tests.integration.commands.test_status_command import until_status
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask, ring_of
from tests.waiting import eventually


async def restart(ring, name, store, *, archive):
    await ring.stop(name)
    ring.change(name, "backup", "to", str(store))
    ring.change(name, "backup", "every", "2s")
    ring.change(name, "archive", "enabled", archive)
    await ring.start(name)


async def until_all_show(ring, *lines):
    for agent in ring.agents.values():
        await until_status(("status", "--url", agent.url), "", *(f"{line}\n" for line in lines))


@pytest.mark.timeout(240)
@pytest.mark.parametrize("shards", [1, 2])
async def test_the_last_region_that_backs_up_or_archives_needs_force_to_leave(shards, tmp_path):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": shards}}
    store = tmp_path / "store"
    async with (
        LocalRing(("eu", "us"), settings=settings) as ring,
        aiohttp.ClientSession() as session,
    ):
        eu, us = Cli(ring["eu"]), Cli(ring["us"])

        async def verified(*options):
            result = await Cli().answers("backups", "verify", store, "latest", *options)
            return {each["region"]: each for each in result["backups"]}

        async def retired():
            return {region: each["retired"] for region, each in (await verified()).items()}

        async def has_backup(name):
            return (await ring_of(session, ring[name]))["backup"]["taken_at"]

        await restart(ring, "eu", store, archive=True)
        await eventually(lambda: has_backup("eu"))
        both = "--region=us", "--region=eu"
        assert "of region 'us'" in await Cli().fails("backups", "verify", store, "latest", *both)
        assert "backup.to" in await eu.fails("ring", "leave", "--dry-run")
        assert "backup.to" in await eu.says("ring", "leave", "--force", "--dry-run")
        await until_all_show(ring, "Backups: eu; none in us", "Archive: eu; none in us")
        status, problem = await ask(session, "POST", f"{ring['eu'].url}/v1/ring/leave", {})
        assert (status, problem["code"]) == (409, "ring_conflict")
        assert (await ring_of(session, ring["eu"]))["leaving"] is None
        assert "backup.to" not in await us.says("ring", "leave", "--force", "--dry-run")
        removal = await us.says("ring", "remove", "eu", "--force", "--dry-run")
        assert ("backup.to" in removal, "archive.enabled" in removal) == (True, True)

        await restart(ring, "us", store, archive=False)
        await until_all_show(ring, "Backups: eu, us", "Archive: eu; none in us")
        error = await eu.fails("ring", "leave")
        assert ("backup.to" in error, "archive.enabled" in error) == (False, True)

        await restart(ring, "us", store, archive=True)
        await until_all_show(ring, "Backups: eu, us", "Archive: eu, us")
        await eventually(lambda: has_backup("us"))
        assert await retired() == {"eu": False, "us": False}
        assert (await verified(*both)).keys() == {"eu", "us"}
        output = await eu.says("ring", "leave", "--force")
        assert ("backup.to" in output, "archive.enabled" in output) == (False, False)
        await until_status(("status", "--url", ring["us"].url), "", "Backups: us\n")
        await eventually(retired, equals={"eu": True, "us": False}, poll_s=0.2)
        await ring.stop("eu")

        before_ms = time.time_ns() // 1_000_000
        last = (await verified("--region=eu"))["eu"]
        taken_ms = round(datetime.fromisoformat(last["taken_at"]).timestamp() * 1_000)
        assert before_ms <= taken_ms + last["age_ms"] <= time.time_ns() // 1_000_000
        assert last["retired"]
        output = await Cli().says("backups", "verify", store, "latest")
        assert (output.count(" old"), output.count("retired")) == (2, 1)
