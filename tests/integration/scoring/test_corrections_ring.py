"""Corrections and imports in two regions of two shards each, as real processes."""

import aiohttp
import pytest
import pytest_asyncio

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.file_damage import edit
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, at, path
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

DAY = "day:2026-11-30"
FIELDS = {"sum": "add", "best": "score", "latest": "score"}
SOURCE = {"ann": 100, "bob": 200, "cy": 300, "di": 400, "banned": 500, "erased": 600}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def regions():
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 2}}
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("a", "b"), links=True, settings=settings) as ring,
    ):
        regions = Regions(ring, session)
        await regions.set_clock(regions.now)
        await all_met(session, ring)
        await settled(ring)
        yield regions


async def load(regions, name, board, scores):
    rows = [{"member": member, "score": score} for member, score in scores.items()]
    url = path("boards", board, "import", "scores") + "?window=day"
    return await regions.send(name, "POST", url, {"entries": rows})


async def damage_and_repair(regions):
    await settled(regions.ring, flushed=True)
    agent = regions.ring["b"]
    await Cli(agent).says("audit")
    for statement, member in (
        ("UPDATE cells SET body = x'00' WHERE member = ?", b"di"),
        ("DELETE FROM cells WHERE slot IN (x'4f', x'50') AND member = ?", b"cy"),
        ("UPDATE totals SET slots = 2 WHERE member = ?", b"bob"),
    ):
        assert sum(edit(file, statement, member) for file in agent.databases)

    async def audit_exit_code():
        await Cli(agent).call("audit", "--repair")
        return (await Cli(agent).call("audit")).exit_code

    await eventually(audit_exit_code, equals=0)


async def test_commands(regions):
    cli = Cli(regions.ring["a"])
    week = "week,zone=Europe/Berlin"
    created = await cli.says(
        "board", "define", "xp", "--rule=sum", "--window=all", "--window", week
    )
    assert "xp: created" in created
    assert "week: removed" in await cli.says("board", "define", "xp", "--rule=sum", "--dry-run")
    updated = await cli.answers("board", "update", "xp", "--ties=shared", "--max=900")
    assert {change["field"] for change in updated["changes"]} == {"ties", "score"}
    updated = await cli.answers("board", "update", "xp", "--window=week,keep=99d", "--window=day")
    _, week, day = updated["definition"]["windows"]
    assert (week["zone"], week["keep"], day["name"]) == ("Europe/Berlin", "99d", "day")
    updated = await cli.answers("board", "update", "xp", "--remove-window=day", "--unset=ties")
    assert (len(updated["windows"]), updated["definition"]["ties"]) == (2, "first")
    assert "month" in await cli.fails("board", "update", "xp", "--remove-window=month")
    await cli.fails("board", "update", "xp")

    line = ("board", "set-score", "xp", "ann", "-5", "--window=all", "--reason=penalty")
    assert "-5" in await cli.says(*line)
    assert "penalty" in await cli.says("explain", "xp", "ann")
    removed = await cli.answers("board", "remove-score", "xp", "ann", "--window=all")
    assert (removed["previous"], removed["score"]) == ({"all": -5}, {"all": None})


async def test_results_count_once_across_shards_and_regions(regions):
    await regions.define(
        "matches", rule="sum", results="keep", windows=[{"name": "month"}], decimals=1
    )
    rows = [
        {"member": f"m{n}", "score": 0.5, "at": at(days=-20), "key": "k", "data": {"n": n}}
        for n in range(8)
    ]
    url, body = path("boards", "matches", "import", "results"), {"entries": rows}
    assert (await regions.send("a", "POST", url, body))["imported"] == 8
    await settled(regions.ring)
    rows += [row | {"score": 2**70} for row in rows]
    summary = await regions.send("b", "POST", url, body)
    assert (summary["imported"], summary["unchanged"]) == (0, 8)
    assert [error["index"] for error in summary["refused"]] == [*range(8, 16)]


async def test_life_of_a_window_with_imports_and_corrections(regions, tmp_path):
    for rule in FIELDS:
        await regions.define(rule, rule=rule, windows=[{"name": "day", "keep": "1d"}])
    await regions.define("timed", rule="best", ties="first", windows=[{"name": "day"}])
    await load(regions, "a", "timed", {"ann": 5})
    await regions.write("a", "timed", member="bob", score=5)
    await regions.send("a", "PUT", path("bans", "banned"), {})
    async with regions.parted("a"):
        for rule, field in FIELDS.items():
            await regions.write("b", rule, member="ann", **{field: 50})
            for name in "ab":
                await load(regions, name, rule, SOURCE)
            await load(regions, "a", rule, {"ann": 30})
            for name, member in (("a", "bob"), ("b", "bob"), ("b", "cy")):
                await regions.send(name, "DELETE", path("boards", rule, "entries", member))
            await regions.write("b", rule, member="cy", **{field: 20})
            for member in ("di", "erased"):
                body = {"score": 7, "reason": "refund"}
                await regions.send("a", "PUT", path("boards", rule, "entries", member), body)
    await regions.send("a", "DELETE", path("members", "erased"))
    expected = {
        rule: {DAY: {"ann": 80 if rule == "sum" else 50, "cy": 20, "di": 7}} for rule in FIELDS
    }
    await regions.holds(expected)
    summary = await load(regions, "b", "sum", SOURCE | {"ann": 30})
    assert (summary["imported"], summary["unchanged"], summary["superseded"]) == (0, 2, 3)
    assert [error["code"] for error in summary["refused"]] == ["member_erased"]

    await regions.send("b", "DELETE", path("bans", "banned"))
    await regions.write("b", "best", member="banned", score=1)
    for windows in expected.values():
        windows[DAY]["banned"] = 500
    await settled(regions.ring, flushed=True)
    await regions.holds(expected)
    config = regions.ring["b"].config
    await Cli().says("backup", tmp_path / "backup", "--config", config)
    await regions.kill("b")
    regions.lose_disk("b")
    await Cli().says("restore", tmp_path / "backup", "--config", config)
    await regions.start("b")
    await regions.holds_after_rebuild(expected)
    await damage_and_repair(regions)
    await regions.holds(expected)

    await regions.set_clock(at(days=1))
    for board, windows in (expected | {"timed": {DAY: {"ann": 5, "bob": 5}}}).items():

        async def final_scores(board=board):
            _, final = await regions.ask("b", "GET", path("boards", board, "windows", DAY, "final"))
            return {row["member"]: row["score"] for row in final.get("entries", ())}

        await eventually(final_scores, equals=windows[DAY])
        url = path("boards", board, "entries", "ann") + f"?window={DAY}"
        assert (await regions.ask("b", "DELETE", url))[1]["code"] == "window_closed"
    await Cli(regions.ring["b"]).says("final", "show", "timed", DAY, "--output", tmp_path / "final")

    await regions.set_clock(at(days=5))
    await eventually(lambda: regions.cells_of("a", "cy"), equals=0)
