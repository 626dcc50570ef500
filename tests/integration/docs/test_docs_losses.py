"""The boards guide's example of a deployment that lowers `keep` after an import."""

from datetime import date, timedelta

import aiohttp

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import SETTINGS, Regions
from tests.unit.documents import fences, page, sections
from tests.unit.shown_output import assert_shown

MONDAY = date(2040, 3, 5)
DEFINE = ("board", "define", "steps", "--rule=sum", "--window=day")
UPDATE = ("board", "update", "steps", "--window=day,keep=8d")


async def test_dry_runs_name_an_imported_history(tmp_path):
    (shown,) = fences(sections(page("docs/guides/boards.md"), 2)["See what a change loses"])
    days = [MONDAY - timedelta(days=age) for age in range(1, 60)]
    history = tmp_path / "history.csv"
    rows = "".join(f"{day},p{number},5\n" for day in days for number in range(12))
    history.write_text(f"date,member,score\n{rows}")
    async with LocalRing(("eu",), settings=SETTINGS) as ring, aiohttp.ClientSession() as session:
        await Regions(ring, session).set_clock(f"{MONDAY}T12:00:00Z")
        cli = Cli(ring["eu"])
        await cli.says(*DEFINE)
        await cli.says("board", "update", "steps", "--window=day,keep=131d")
        await cli.says("board", "import", "steps", history, "--past")

        assert "board_conflict" in await cli.fails(*DEFINE)
        assert_shown(shown.body, (await cli.call(*UPDATE, "--dry-run")).stdout)
        (advice,) = (await cli.answers(*UPDATE, "--dry-run"))["losses"]["advice"]
        _, *export, _ = advice.split("'")[1].split()
        assert (await cli.answers(*export, tmp_path / "copy.csv"))["rows"] == 59 * 12
        for command in ("reset", "retire"):
            planned = await cli.says("board", command, "steps", "--dry-run")
            assert f"day:{days[-1]} to day:{days[0]} (59 windows, at least 12 members)" in planned
        assert "loss: day:" in (await cli.call("board", "reset", "steps")).stderr
