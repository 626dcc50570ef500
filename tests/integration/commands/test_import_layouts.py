"""The importers of scores, profiles and tiers read ordinary files, and read them alike."""

import json
from itertools import count

import pytest
import pytest_asyncio
from tallyring import AsyncClient

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()
STANDINGS = [{"member": "ann", "VALUE": "5"}, {"member": "bob", "VALUE": "3"}]
BOTH = {"ann": "5", "bob": "3"}
PLACES = "place,member,score\n1,ann,300\n2,bob,300\n3,cy,300\n"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    async with LocalRing(["eu"]) as ring:
        yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module")
async def game(agent):
    async with AsyncClient(agent.url, timeout_s=60) as client:
        yield client


@pytest.fixture
def cli(agent):
    return Cli(agent)


@pytest.fixture
def file(tmp_path):
    return tmp_path / "in.txt"


async def new_board(game, *tiers, **options):
    league = {"name": "league", "size": 30, "tiers": [{"name": name} for name in tiers]}
    board, groups = f"b{next(NUMBERS)}", [league] if tiers else []
    await game.define(board, rule="sum", windows=["all", "year"], groups=groups, **options)
    return board


@pytest_asyncio.fixture(loop_scope="module", params=["score", "name", "tier"])
async def importer(request, game, cli, file):
    """Import a text whose column VALUE holds scores, names or tiers; returns them, or the error."""
    column, board = request.param, await new_board(game, "0", "3", "5")
    command = {"score": ["board", "import", board], "name": ["profile", "import"]}.get(
        column, ["tier", "import", board, "league"]
    )
    for member in BOTH:
        await game.delete_profile(member)

    async def run(text, *options):
        file.write_text(text.replace("VALUE", column))
        result = await cli.call(*command, file, *options)
        if result.exit_code:
            return " ".join(result.stderr.split())
        if column == "score":
            return {row.member: str(row.score) for row in await game.top(board)}
        if column == "name":
            return {member: profile.name async for member, profile in game.profiles()}
        page = await game.request("GET", f"/v1/boards/{board}/groups/league/tiers")
        return {row["member"]: row["tier"] for row in page["tiers"]}

    return run


@pytest.mark.parametrize(
    "text",
    [
        "member,VALUE,country\nann,5,DE,\nbob,3,FR,\n",
        'member,VALUE,note\nann,5,"Hi!\nI like cats, dogs, chess"\nbob,3,\n',
        "member,VALUE,note\nann,5,x\nbob,3\n",
        json.dumps({"standings": STANDINGS}),
        json.dumps({"name": "Cup", "data": {"tags": [1], "rows": STANDINGS}, "n": 2}, indent=2),
        json.dumps({"prizes": [{"coins": 1}], "standings": STANDINGS}),
        "\n".join(json.dumps(row, indent=2) for row in STANDINGS),
    ],
)
async def test_ordinary_files_need_no_option(importer, text):
    assert await importer(text) == BOTH


@pytest.mark.parametrize(
    ("text", "option"),
    [
        ("member,VALUE,country\nann,5,DE,\nbob,3,FR\n", ["--uneven-rows"]),
        ('member,VALUE,note\nann,5,"Ace\nbob,3,Cy"\n', ["--quotes", "literal"]),
        (json.dumps({"old": STANDINGS[:1], "a": {"new": STANDINGS}}), ["--json-key", "a.new"]),
    ],
)
async def test_file_with_two_readings_names_the_deciding_option(importer, text, option):
    assert option[0] in await importer(text)
    assert await importer(text, *option) == BOTH


@pytest.mark.parametrize(
    ("text", "options", "warns"),
    [
        (PLACES, {}, True),
        (PLACES, {"ties": "shared"}, True),
        (PLACES, {"order": "low"}, False),
        ("Rank,member,score\n2nd,bob,300\n9th,dee,1\n1st,ann,300\n", {}, True),
        ("rank,member,score\n1,bob,300\n2,ann,300\n", {"ties": "member"}, False),
        ("rank,member,score\n1,ann,300\n1,bob,300\n3,cy,1\n", {}, False),
        ("rank,rank,member,score\n-,x,ann,300\n,,bob,300\n", {}, False),
    ],
)
async def test_warning_when_ties_lose_their_places(game, cli, file, text, options, warns):
    file.write_text(text)
    summary = await cli.answers("board", "import", await new_board(game, **options), file)
    assert ["`at`" in warning for warning in summary["warnings"]] == [True] * warns


async def test_times_keep_the_places_as_the_warning_says(game, cli, file):
    header, *rows = PLACES.split()
    timed = (f"{row},2026-01-01T00:0{row[0]}:00Z" for row in rows)
    file.write_text("\n".join([f"{header},at", *timed]))
    board = await new_board(game)
    assert (await cli.answers("board", "import", board, file))["warnings"] == []
    assert [row.member for row in await game.top(board)] == ["ann", "bob", "cy"]


@pytest.mark.parametrize("column", ["tier", "League", "groups.league"])
async def test_tiers_among_scores_point_to_tier_import(game, cli, file, column):
    board = await new_board(game, "bronze", "gold")
    file.write_text(f"member,score,{column}\nann,50,Gold\n")
    (warning,) = (await cli.answers("board", "import", board, file, "--window=year"))["warnings"]
    assert "tier import" in warning
    await cli.says("tier", "import", board, "league", file, "--tier-column", column)

    async def seat():
        own = await game.rank(board, "ann", window="year", group="league")
        return own.tier, own.score

    await eventually(seat, equals=("gold", 50))


async def test_tier_rows_that_conflict_are_empty_or_differ_in_case(game, cli, file):
    board = await new_board(game, "bronze", "silver", "gold", "pro", "PRO")
    command = ("tier", "import", board, "league", file)

    async def tiers():
        return [(await game.tier(board, "league", each)).tier for each in ("ann", "bob", "cy")]

    for rows, line in (("ann,gold\nann,silver", 3), ("ann,gold\ncy,Pro", 3), ("ann,Golden", 2)):
        file.write_text(f"member,tier\n{rows}\n")
        assert f"in.txt:{line}: tier:" in await cli.fails(*command)
    file.write_text("member,tier\nbob,\n")
    assert "--tier-column" in await cli.fails(*command)
    assert await tiers() == ["bronze"] * 3

    await game.set_tier(board, "league", "bob", "silver")
    file.write_text("member,tier\nann,Gold\nann,gold\nbob,\ndee,NULL\ncy,PRO\n")
    summary = await cli.answers(*command)
    assert (summary["rows"], summary["changed"], summary["skipped"]) == (2, 2, 2)
    assert await tiers() == ["gold", "silver", "PRO"]
