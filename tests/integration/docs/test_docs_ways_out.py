"""The ways out on the page "Decide before launch" that no other recipe covers."""

import csv

import pytest
import pytest_asyncio

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
SUM = ("--rule=sum", "--window=all", "--window=day")
POINTS = "--column=points,min=0,max=100"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cli():
    async with LocalRing(("eu",)) as ring:
        yield Cli(ring["eu"])


async def assert_top(cli, board, expected):
    async def has_expected_scores():
        top = await cli.answers("top", board, "--window=all")
        return [(row["member"], row["score"]) for row in top["entries"]] == expected

    await eventually(has_expected_scores)


@pytest.mark.parametrize(
    ("board", "options", "expected"),
    [
        ("order", [*SUM, "--order=low"], [("bob", 20), ("ann", 30)]),
        ("rule", ["--rule=best", "--window=all", "--window=day"], [("ann", 30), ("bob", 20)]),
        ("decimals", [*SUM, "--decimals=2"], [("ann", 30), ("bob", 20)]),
        ("members", [*SUM, "--members=items"], [("ann", 30), ("bob", 20)]),
    ],
)
async def test_copy_corrects_a_fixed_option(cli, tmp_path, board, options, expected):
    await cli.says("board", "create", board, *SUM)
    await cli.says("add", board, "ann", 30)
    await cli.says("add", board, "bob", 20)
    assert "board_conflict" in await cli.fails("board", "define", board, *options)

    await cli.says("board", "create", f"{board}-2", *options)
    await cli.says("board", "export", board, "--past", "--output", tmp_path / "days.csv")
    await cli.says("board", "export", board, "--window=all", "--output", tmp_path / "totals.csv")
    await cli.says("board", "import", f"{board}-2", tmp_path / "days.csv", "--past")
    await cli.says("board", "import", f"{board}-2", tmp_path / "totals.csv")
    await assert_top(cli, f"{board}-2", expected)


async def test_copy_adds_a_column(cli, tmp_path):
    goals = "--column=goals,min=0,max=100"
    await cli.says("board", "create", "table", "--rule=sum", POINTS)
    await cli.says("add", "table", "ajax", "points=3")
    assert "board_conflict" in await cli.fails("board", "update", "table", POINTS, goals)

    await cli.says("board", "create", "table-2", "--rule=sum", POINTS, goals)
    path = tmp_path / "totals.csv"
    await cli.says("board", "export", "table", "--output", path)
    with path.open(newline="", encoding="utf-8-sig") as file:
        header, row = csv.reader(file)
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([[*header, "goals"], [*row, 4]])
    await cli.says("board", "import", "table-2", path)
    await assert_top(cli, "table-2", [("ajax", {"points": 3, "goals": 4})])


async def test_players_keep_a_renamed_tier(cli, tmp_path):
    league = "--rule=sum", "--window=week", "--group=league,size=10", "--tier=bronze,promote=1"
    path = tmp_path / "tiers.csv"
    await cli.says("board", "create", "ladder", *league, "--tier=gold,relegate=1")
    await cli.says("tier", "set", "ladder", "league", "ann", "gold")
    await cli.says("tier", "export", "ladder", "league", "--output", path)

    await cli.says("board", "update", "ladder", *league, "--tier=master,relegate=1")
    assert (await cli.answers("tier", "show", "ladder", "league", "ann"))["tier"] == "bronze"
    path.write_text(path.read_text().replace("gold", "master"))
    await cli.says("tier", "import", "ladder", "league", path)
    assert (await cli.answers("tier", "show", "ladder", "league", "ann"))["tier"] == "master"
