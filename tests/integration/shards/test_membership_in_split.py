"""During a split no agent is added or leaves, but a dead one can be removed."""

import pytest

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.command_rig import Cli
from tests.integration.shards.test_bridge import shows, split_region, splittable, until_status


def add_command(ring, seed, shards):
    return (
        *("ring", "add", "ap", "--region=ap", "--ring=local", f"--shards={shards}"),
        *("--seed", ring[seed].url, "--secret-file", ring.folder / "ring.secret"),
        *(f"--listen=127.0.0.1:{free_port(count=shards)}", "--config", ring.folder / "ap.toml"),
    )


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 4)])
async def test_add_and_leave_wait_for_the_end_of_a_split(before, after):
    async with splittable(("eu", "us"), before) as regions:
        ring = regions.ring
        await split_region(regions, "eu", after)
        for name, shards in (("eu", after), ("us", before)):
            await until_status(regions, name, "the next region may stop")
            assert "split is in progress" in await Cli().fails(*add_command(ring, name, shards))
            status, problem = await regions.ask(name, "POST", "/v1/ring/leave", {"force": True})
            assert (status, problem.get("code")) == (409, "ring_conflict")
            assert "split is in progress" in problem["detail"]
            for shard in range(shards):
                view = await regions.send(name, "GET", f"/v1/ring?shard={shard}")
                assert view["leaving"] is None
        assert not (ring.folder / "ap.toml").exists()

        await split_region(regions, "us", after)
        for name in ("eu", "us"):
            await until_status(regions, name, "Healthy: 2 regions")
        await Cli().says(*add_command(ring, "eu", after))
        await Cli(ring["us"]).says("ring", "leave", "--force", "--dry-run")
        removal = await Cli(ring["eu"]).says("ring", "remove", "us", "--force", "--dry-run")
        assert "trend" not in removal


@pytest.mark.parametrize(("survivor", "dead"), [("eu", "us"), ("us", "eu")])
async def test_removing_a_dead_region_ends_the_split(survivor, dead):
    async with splittable(("eu", "us"), 1) as regions:
        cli = Cli(regions.ring[survivor])
        await regions.board("cup")
        await split_region(regions, "eu", 2)
        await regions.play(dead, "cup", {"ann": 1, "bob": 2})
        await shows(regions, "cup", {"ann": 1, "bob": 2})
        await until_status(regions, survivor, "the next region may stop")
        await regions.kill(dead)
        if survivor == "eu":  # after a restart it has no bridge, and only shard 1 can tell
            await regions.kill("eu")
            await regions.start("eu")
            assert "split is in progress" in await cli.fails("ring", "leave", "--force")

        for options in (["--dry-run"], []):
            output = await cli.says("ring", "remove", dead, "--force", *options)
            assert output.count("trend scores") == 1
        await until_status(regions, survivor, "Healthy: 1 region")
        await shows(regions, "cup", {"ann": 1, "bob": 2})


async def test_a_removal_during_a_split_is_repeated_at_the_other_count():
    async with splittable(("eu", "us", "ap"), 1) as regions:
        await split_region(regions, "eu", 2)
        for name in ("eu", "ap"):
            await until_status(regions, name, "the next region may stop")
        await regions.kill("us")
        for name, other in (("eu", "ap"), ("ap", "eu")):
            result = await Cli(regions.ring[name]).call(
                "ring", "remove", "us", "--force", "--wait=0"
            )
            assert result.exit_code == 1
            assert f"repeat the removal at {other}" in result.stdout
        await until_status(regions, "ap", "shards: ap 1, eu 2)", "the next region may stop")
        await split_region(regions, "ap", 2)
        for name in ("eu", "ap"):
            await until_status(regions, name, "Healthy: 2 regions")
        await Cli(regions.ring["eu"]).says("ring", "remove", "us")
