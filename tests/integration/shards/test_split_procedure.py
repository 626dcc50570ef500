"""What the commands say and reject around a split, on real processes."""

import shutil
from contextlib import suppress

import aiohttp
import pytest

from tests.alarms import following_advice
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.sharded_finals_rig import rows
from tests.integration.shards.test_bridge import shows, split_region, splittable, until_status
from tests.integration.shards.test_split import split
from tests.waiting import eventually

SCORES = {"ann": 3, "bob": 2, "cy": 1}


def configure(ring, name, shards):
    ring.change(name, "ring", "shards", shards)
    ring.change(name, "ring", "machines", [ring[name].url] if shards > 1 else [])
    ring[name].shards = shards


async def readiness(regions, name):
    """The status of each shard's own probe; None while one does not listen."""
    statuses = set()
    with suppress(aiohttp.ClientError):
        for url in regions.ring[name].urls:
            async with regions.session.get(f"{url}/readyz") as response:
                statuses.add(response.status)
        return statuses


@pytest.mark.parametrize(("peers", "is_killed"), [(2, False), (2, True), (1, True)])
async def test_an_empty_agent_names_the_shard_count_of_its_peer(peers, is_killed):
    async with splittable(("eu", "us"), 1) as regions:
        ring, us = regions.ring, regions.ring["us"]
        init = "ring", "init", "--config", us.config
        await regions.board("cup")
        await regions.play("eu", "cup", SCORES)
        await split_region(regions, "eu" if peers == 2 else "us", 2)
        await shows(regions, "cup", SCORES)
        ring.kill("us")
        shutil.rmtree(us.data_dir)
        await Cli().says(*init)
        ring.launch("us")

        await eventually(lambda: readiness(regions, "us"), equals={503})
        advice = f"ring.shards = {peers}"
        status = await until_status(regions, "us", advice)
        assert ("ring init" in status, "ring.seeds" in status) == (False, False), status
        assert advice in await Cli().fails(*init)
        await eventually(lambda: not any(us.data_dir.rglob("new-ring")))
        assert await readiness(regions, "us") == {503}

        read = regions.alarm_reader("us")
        async with following_advice("shard_count", f"set {advice} and restart this agent", read):
            if is_killed:
                ring.kill("us")
            await ring.stop("us")
            assert "has not joined" in await Cli().fails(
                "ring", "split", "--config", us.config, "--to", 4
            )
            ring.change("us", "ring", "shards", peers)
            us.shards = peers
            await regions.start("us")
        await shows(regions, "cup", SCORES)
        await until_status(regions, "us", "Healthy")
        await Cli().says("ring", "split", "--config", us.config, "--clean")
        assert sorted(us.data_dir.rglob("tallyring.db")) == us.databases


async def test_a_peer_that_stops_to_split_is_awaited_and_not_to_be_removed():
    async with splittable(("eu", "us"), 1) as regions:
        certify = "certify", "--all", "--without", "us"
        await regions.board("cup")
        await regions.play("eu", "cup", SCORES)
        await split_region(regions, "eu", 2)
        await until_status(regions, "eu", "the next region may stop")
        assert "No window is waiting" in await Cli(regions.ring["eu"]).says(*certify)
        day = await regions.next_day()
        await regions.ring.stop("us")

        status = await until_status(regions, "eu", "us is down")
        assert "remove" not in status
        result = await Cli(regions.ring["eu"]).call(*certify)
        assert result.exit_code == 1, result.output
        assert (day in result.output, "finish the split" in result.output) == (True, True)

        await split_region(regions, "us", 2)
        assert rows(await regions.final("eu", "cup", day)) == [*SCORES.items()]


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_region_that_lacks_lists_is_in_progress_and_does_not_split(shards):
    async with splittable(("eu", "us"), shards) as regions:
        ring, us = regions.ring, regions.ring["us"]
        line = "ring", "split", "--config", us.config, "--to", 4
        await regions.board("cup")
        await regions.play("eu", "cup", SCORES)
        day = await regions.next_day()
        for name in ("eu", "us"):
            await regions.final(name, "cup", day)
        for name in ("eu", "us"):  # no agent can provide the list for now
            await ring.stop(name)
            (ring[name].data_dir / "finals").rename(ring[name].folder / "finals")
        for name in ("eu", "us"):
            await regions.start(name)
        await until_status(regions, "us", "In progress", "fetching 1 list of final standings")

        await ring.stop("us")
        for options in ((), ("--dry-run",)):
            assert "lacks 1 list" in await Cli().fails(*line, *options)
        assert not any(us.data_dir.glob("shard-*-of-4"))
        await Cli().says(*line, "--force")
        configure(ring, "us", 4)
        await regions.start("us")
        await until_status(regions, "us", "stop no region yet", "fetching 1 list")

        await ring.stop("eu")
        shutil.copytree(
            ring["eu"].folder / "finals", ring["eu"].data_dir / "finals", dirs_exist_ok=True
        )
        await regions.start("eu")
        assert rows(await regions.final("us", "cup", day)) == [*SCORES.items()]
        assert "fetching" not in await until_status(regions, "us", "the next region may stop")


@pytest.mark.parametrize("shards", [1, 2])
async def test_status_names_the_command_that_lets_an_erasure_finish(shards):
    async with splittable(("eu",), shards) as regions:
        eu = regions.ring["eu"]
        clean = "ring", "split", "--config", eu.config, "--clean"
        await regions.board("cup")
        await regions.play("eu", "cup", SCORES | {"mallory": 9})
        day = await regions.next_day()
        await regions.final("eu", "cup", day)
        await split(regions.ring, "eu", 4)
        await regions.send("eu", "DELETE", "/v1/members/mallory")
        await until_status(regions, "eu", "tallyring ring split --config FILE --clean")

        assert (await Cli().answers(*clean))["deleted"]
        await until_status(regions, "eu", "Healthy")

        async def is_erased():
            return (await regions.send("eu", "GET", "/v1/members/mallory"))["complete"]

        await eventually(is_erased)
        assert sorted(eu.data_dir.rglob("tallyring.db")) == eu.databases
        assert rows(await regions.final("eu", "cup", day))[1:] == [*SCORES.items()]
        await regions.ring.stop("eu")
        await regions.start("eu")
        await shows(regions, "cup", SCORES)
