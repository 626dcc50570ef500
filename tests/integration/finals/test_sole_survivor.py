"""A restored agent certifies again once its lost peers are removed."""

import shutil

import pytest

from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.sharded_finals_rig import rows, running_finals
from tests.integration.shards.test_bridge import until_status


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_restored_agent_certifies_after_its_only_seed_is_removed(shards, tmp_path):
    async with running_finals(("eu", "us"), shards) as regions:
        ring, us, backup = regions.ring, regions.ring["us"], tmp_path / "us.backup"
        await regions.board("cup")
        await regions.play("us", "cup", {"ann": 2, "bob": 1})
        await Cli().says("backup", backup, "--config", us.config)
        for name in ("eu", "us"):
            ring.kill(name)
            shutil.rmtree(ring[name].data_dir)
        await Cli().says("restore", backup, "--config", us.config)
        await regions.start("us")
        day = await regions.next_day()

        await until_status(regions, "us", "read the log of eu", "ring remove")
        await regions.assert_absent("us", "cup", day)
        result = await Cli(us).call("certify", "--all", "--without", "eu")
        assert (result.exit_code, day in result.output) == (1, True), result.output
        assert "ring remove" in result.output

        await Cli(us).says("ring", "remove", "eu", "--force")
        await until_status(regions, "us", "Healthy")
        assert rows(await regions.final("us", "cup", day)) == [("ann", 2), ("bob", 1)]

        await ring.stop("us")  # a later backup has the removal, while the seed is still configured
        await Cli().says("backup", backup, "--config", us.config, "--force")
        shutil.rmtree(us.data_dir)
        await Cli().says("restore", backup, "--config", us.config)
        await regions.start("us")
        await until_status(regions, "us", "Healthy")
