"""Exports of tiers, counts of dropped tiers and lists of disqualifications, on 1 and 2 shards."""

import asyncio
import json
import os
import signal

import pytest
import pytest_asyncio

from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import members, process_at
from tests.integration.fixtures.sharded_finals_rig import running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
ANN, BOB, CY, DEE = (*members(0, 2), *members(1, 2))
TIERS = {ANN: "gold", BOB: "silver", CY: "gold", DEE: "bronze"}
DEFINITION = ("--rule=sum", "--window=day", "--group=league,size=30")
BRONZE, SILVER, GOLD = "--tier=bronze,promote=1", "--tier=silver", "--tier=gold"


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=(1, 2), ids="{} shards".format)
async def finals(request):
    async with running_finals(["eu"], request.param) as running:
        yield running


@pytest.fixture
def cli(finals):
    return Cli(finals.ring["eu"])


async def league(cli, game, board, tiers=TIERS):
    await cli.says("board", "define", board, *DEFINITION, BRONZE, SILVER, GOLD)
    await game.import_tiers(board, "league", tiers)


def dropped(answer):
    return {each["tier"]: each["members"] for each in answer.get("dropped_tiers", ())}


async def listed(finals, board, limit):
    rows, query = [], ""
    while query is not None:
        path = f"/v1/boards/{board}/groups/league/tiers?limit={limit}{query}"
        page = await finals.send("eu", "GET", path)
        rows += [(row["member"], row["tier"]) for row in page["tiers"]]
        query = page["next"] and f"&cursor={page['next']}"
    return rows


async def test_changes_count_the_tiers_that_they_drop(cli, game):
    await league(cli, game, "drop")
    everyone = {"bronze": 1, "silver": 1, "gold": 2}
    define, reset = ("board", "define", "drop", *DEFINITION), ("board", "reset", "drop")
    assert dropped(await cli.answers(*define, BRONZE, SILVER, GOLD, "--ties=shared")) == {}
    assert "board_conflict" in await cli.fails(*define)
    update = ("board", "update", "drop")
    without_gold = (*update, "--group=league", BRONZE, SILVER)
    assert dropped(await cli.answers(*update, "--remove-tiers=league", "--dry-run")) == everyone
    assert dropped(await cli.answers(*reset, "--dry-run")) == everyone
    assert "the tiers of 4 members" in await cli.says(*reset, "--dry-run")
    assert "the tiers of 2 members" in await cli.says(*without_gold, "--dry-run")
    assert (await game.tier("drop", "league", ANN)).tier == "gold"
    assert "2 members are lost (gold 2)" in await cli.says(*without_gold)
    assert dropped(await cli.answers(*reset, "--dry-run")) == {"bronze": 1, "silver": 1}


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
async def test_export_restores_the_tiers_after_a_reset(finals, cli, game, tmp_path, suffix):
    names = ("=1+1", "'@_@'", " padded ", 'a,"b"', "1.2E+15", "NULL", "007", "x;=y", "李")
    board, file = f"keep-{suffix}", tmp_path / f"tiers.{suffix}"
    tiers = dict.fromkeys(names, "gold") | {f"p{number}": "silver" for number in range(2_100)}
    await league(cli, game, board, tiers | {f"erased-{suffix}": "gold"})
    await game.erase(f"erased-{suffix}")
    await finals.play("eu", board, {"promoted": 1})
    await finals.final("eu", board, await finals.next_day())

    async def export():
        return await cli.answers("tier", "export", board, "league", "--output", file)

    await eventually(export, equals={"rows": len(tiers) + 1, "pending": False})
    await cli.says("board", "reset", board, "--yes")
    assert await listed(finals, board, 10) == []
    await cli.says("tier", "import", board, "league", file)
    assert await listed(finals, board, 1_000) == sorted((tiers | {"promoted": "silver"}).items())


async def test_tiers_are_paged_and_report_an_uncertified_window(finals, cli, game, tmp_path):
    await cli.says("board", "define", "late", *DEFINITION[::2], "--window=day,grace=2d", GOLD)
    await game.import_tiers("late", "league", dict.fromkeys(TIERS, "gold"))
    await finals.play("eu", "late", {CY: 1})
    await finals.next_day()
    assert await listed(finals, "late", 1) == [(member, "gold") for member in sorted(TIERS)]
    output = tmp_path / "tiers.csv"
    result = await cli.call("tier", "export", "late", "league", "--output", output, "--json")
    assert (json.loads(result.stdout)["pending"], "warning" in result.stderr) == (True, True)


async def test_disqualifications_are_listed_by_member_and_window(finals, cli, game, monkeypatch):
    monkeypatch.setattr("tallyring.methods.base.PAGE", 1)
    for board in "one", "two":
        await finals.board(board)
    day = await finals.next_day()
    everything = [(ANN, "one", "all"), (ANN, "one", day), (ANN, "two", day), (CY, "one", day)]
    for member, board, window in (*everything, (BOB, "one", day)):
        await game.disqualify(board, window, member, reason="bot\x1b[2J")
    await game.reinstate("one", day, BOB)
    await game.ban(DEE, board="one")

    async def rows(**filters):
        return [
            (row.member, row.board, row.window) async for row in game.disqualifications(**filters)
        ]

    assert await rows() == sorted(everything)
    assert await rows(member=ANN) == everything[:3]
    assert await rows(board="one", window="previous:day") == sorted(everything[1::2])
    assert await rows(member=CY, board="two") == []
    table = await cli.says("disqualifications", "--board=one", f"--window={day}")
    assert (CY in table, "bot" in table, "\x1b[2J" in table) == (True, True, False)
    status, problem = await finals.ask("eu", "GET", "/v1/disqualifications?window=day")
    assert (status, problem["code"]) == (400, "malformed")
    await cli.says("board", "reset", "one", "--yes")
    assert await rows() == [(ANN, "two", day)]


async def test_unresponsive_shard_is_unknown():
    async with running_finals(["eu"], 2) as finals:
        agent, path = finals.ring["eu"], "/v1/boards/xp/groups/league/tiers"
        await Cli(agent).says("board", "define", "xp", *DEFINITION, BRONZE, GOLD)
        await finals.send("eu", "PUT", f"{path}/{CY}", {"tier": "gold"})
        os.kill(second_shard := process_at(agent.port + 1), signal.SIGSTOP)
        try:
            update = ("board", "update", "xp", "--remove-tiers=league")
            line = (*update, "--dry-run", "--url", agent.first_url)
            listing = asyncio.create_task(finals.ask("eu", "GET", path))
            answer, text = await Cli().answers(*line), await Cli().says(*line)
            status, problem = await listing
        finally:
            os.kill(second_shard, signal.SIGCONT)
    assert (status, problem["code"]) == (503, "busy")
    assert dropped(answer) == {"bronze": None, "gold": None}
    assert "unknown number" in text
