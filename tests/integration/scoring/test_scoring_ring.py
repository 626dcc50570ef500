"""Decimals, columns, `best_of` and calendars through the API and CLI of two sharded regions."""

import json
from datetime import datetime, timedelta
from functools import partial

import aiohttp
import pytest
import pytest_asyncio

from cluster.commands.finals.export import ExportError, verify
from cluster.local_ring.ring import SHARDS, LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.api_rig import Answer, check_documented
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import SETTINGS, Regions
from tests.waiting import eventually

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(300)]

LEAGUE = "--rule sum --column points,min=0,max=9 --column cards,min=0,max=5,order=low"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def regions():
    settings = SETTINGS | {
        "ring": SETTINGS["ring"] | {"shards": max(2, SHARDS)},
        "keeping": SETTINGS["keeping"] | {"clock_settle_s": 0.1},
    }
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("a", "b"), links=True, settings=settings) as ring,
    ):
        opened = Regions(ring, session)
        await opened.set_clock(opened.now)
        await all_met(session, ring)
        yield opened


async def run(regions, command):
    """A command's output with single spaces between words, once its effect is everywhere."""
    output = await Cli(regions.ring["a"]).says(*command.split())
    await settled(regions.ring)
    return " ".join(output.split())


async def read(regions, path, region="a"):
    body = await regions.send(region, "GET", f"/v1/{path}")
    headers = {"Content-Type": "application/json"}
    check_documented("GET", f"/v1/{path}", Answer(status=200, headers=headers, body=body))
    return body


def table(page):
    return {row["member"]: (row["rank"], row["score"]) for row in page["entries"]}


def team(points, cards):
    return {"points": points, "cards": cards}


async def test_decimals_are_exact_in_every_response(regions):
    await run(regions, "board define d --rule sum --decimals 2 --ties shared --min -0.5 --max 99")
    async with regions.parted("b"):
        for region in "ab":
            await regions.write(region, "d", member="x", add=0.1, key="k", at=regions.now)
        assert (await regions.write("b", "d", member="x", add=0.2))["score"] == {"all": 0.3}
        await regions.write("a", "d", member="y", add=0.1 + 0.2)
    assert "z: -0.25" in await run(regions, "add d z -0.25")
    assert await regions.refuses("a", "d", member="z", add=-0.26) == (422, "out_of_range")
    assert await regions.refuses("a", "d", member="z", add=0.125) == (400, "malformed")

    expected = {"x": (1, 0.3), "y": (1, 0.3), "z": (3, -0.25)}
    for region in "ab":
        assert table(await read(regions, "boards/d/entries", region)) == expected
    among = await regions.send("a", "POST", "/v1/boards/d/among", {"members": [*"xyz"]})
    assert table(among) == expected
    async with regions.session.get(f"{regions.ring['a'].url}/v1/boards/d/live") as stream:
        await stream.content.readuntil(b"data:")
        assert table(json.loads(await stream.content.readline())) == expected
    assert (await read(regions, "boards/d"))["score"] == {"min": -0.5, "max": 99}
    assert (await read(regions, "boards/d/rank?score=0.29"))["rank"] == 3
    explained = await read(regions, "explain/d/x")
    assert (explained["score"], explained["sums"]) == (0.3, {"added": 0.4, "counted twice": -0.1})
    assert [key["amount"] for key in explained["keys"]] == [0.1, 0.1]


async def test_a_mean_of_decimals(regions):
    await run(regions, "board define stars --rule mean --decimals 1")
    await run(regions, "add stars x 4.5")
    assert "x: 4.25" in await run(regions, "add stars x 4")
    assert (await read(regions, "explain/stars/x"))["sums"] == {"added": 8.5, "entries": 2}


async def test_a_retraction_restores_a_dropped_result(regions):
    options = "--keep-results --best-of 2 --decimals 1 --window year --window last:2d,reset_hour=4"
    await run(regions, f"board define f --rule sum {options}")
    async with regions.parted("b"):
        for region, key, points in zip("abab", "pqrs", (9, 6, 4.5, 1), strict=True):
            await regions.write(region, "f", member="x", add=points, key=key, at=regions.now)
    assert table(await read(regions, "boards/f/entries", "b")) == {"x": (1, 15)}
    retracted = await regions.send("b", "DELETE", "/v1/boards/f/results/x/p")
    assert retracted["score"] == {"year:2026": 10.5}
    await settled(regions.ring)
    assert (await read(regions, "explain/f/x"))["sums"] == {"result": 10.5}
    results = (await read(regions, "boards/f/results/x"))["results"]
    assert [each["score"] for each in results] == [9, 6, 4.5, 1]

    async def sliding():
        return table(await read(regions, "boards/f/entries?window=last:2d"))

    await eventually(sliding, equals={"x": (1, 10.5)})


async def test_outliers_use_the_first_column(regions):
    columns = "--column time,min=0,max=99,order=low,decimals=1 --column gems,min=0,max=99"
    await run(regions, f"board define laps --rule best {columns}")
    entries = [{"member": f"m{n}", "score": {"time": 50, "gems": n}} for n in range(20)]
    entries.append({"member": "edge", "score": {"time": 35, "gems": 99}})
    await regions.send("b", "POST", "/v1/boards/laps/entries", {"entries": entries})
    await run(regions, "score laps cheat time=34.9,gems=0")
    await settled(regions.ring)
    outliers = await read(regions, "boards/laps/outliers")
    assert table(outliers) == {"cheat": (1, {"time": 34.9, "gems": 0})}
    assert outliers["rule"].items() >= {"column": "time", "order": "low", "fence": 35}.items()


async def test_concurrent_writes_beyond_a_range_stay_exact_and_raise_an_alarm(regions):
    async def alarmed():
        return any("'cards'" in alarm for alarm in (await read(regions, "ring"))["alarms"])

    await run(regions, f"board define over {LEAGUE}")
    async with regions.parted("b"):
        for region in "ab":
            await regions.write(region, "over", member="x", add=team(1, 5))
        assert not await alarmed()
    assert table(await read(regions, "boards/over/entries")) == {"x": (1, team(2, 10))}
    await eventually(alarmed)
    await regions.kill("a")
    await regions.start("a")
    await eventually(alarmed)
    assert await regions.refuses("b", "over", member="x", add={"cards": 1}) == (422, "out_of_range")
    alarms = partial(alarms_at, regions.session, *regions.ring["a"].urls)
    async with following_advice("column_range", "Correct the score", alarms):
        await regions.write("b", "over", member="x", add={"cards": -5})
    assert table(await read(regions, "boards/over/entries")) == {"x": (1, team(2, 5))}

    async with regions.parted("b"):
        for region in "ab":
            await regions.write(region, "over", member="y", add=team(1, 5))
    async with following_advice("column_range", "reset the board with wider ranges", alarms):
        await run(regions, f"board reset over {LEAGUE.replace('max=5', 'max=20')}")
    await regions.write("a", "over", member="y", add=team(2, 10))
    await settled(regions.ring)
    assert table(await read(regions, "boards/over/entries")) == {"y": (1, team(2, 10))}
    assert "process_died" not in regions.ring["a"].log.read_text()


async def test_final_standings_keep_their_columns_after_a_reset(regions, tmp_path):
    await run(regions, f"board define cup {LEAGUE} --window week,week_start=tuesday,reset_hour=4")
    board = await read(regions, "boards/cup")
    week, end = board["windows"][0]["window"], board["windows"][0]["end"]
    assert (week, end) == ("week:2026-11-24", "2026-12-01T04:00:00.000Z")
    assert not (await regions.send("a", "PUT", "/v1/boards/cup", board["definition"]))["changed"]
    expected = {
        "v": (1, team(4, 5)),
        "w": (2, team(3, 0)),
        "x": (3, team(3, 1)),
        "y": (3, team(3, 1)),
        "z": (5, team(0, 2)),
    }
    async with regions.parted("b"):
        for member, (_, score) in expected.items():
            await regions.write("a", "cup", member=member, add={"points": score["points"]})
            await regions.write("b", "cup", member=member, add={"cards": score["cards"]})
    assert table(await read(regions, "boards/cup/entries")) == expected
    assert (await read(regions, "boards/cup/rank?score=points=3,cards=2"))["rank"] == 5
    assert (await read(regions, "explain/cup/v"))["sums"] == {"added": team(4, 5)}
    assert "rank 2" in await run(regions, "rank cup --score points=3,cards=0")
    assert "member points cards" in await run(regions, "top cup")
    assert "points=4,cards=5" in await run(regions, "explain cup v")

    await regions.set_clock((datetime.fromisoformat(end) + timedelta(hours=1)).isoformat())
    final = f"boards/cup/windows/{week}/final?generation=0"

    async def status():
        return (await regions.ask("a", "GET", f"/v1/{final}"))[0]

    await eventually(status, equals=200)
    _, unranked = await regions.read("a", "/v1/boards/cup/entries/v?previous=true")
    assert unranked["previous"]["score"] == team(4, 5)
    await run(regions, "board reset cup --rule sum")
    assert table(await read(regions, final)) == expected
    assert "1 v 4 5" in await run(regions, f"final cup {week} --generation 0")
    await regions.send("a", "PUT", "/v1/boards/cup/bans/w", {"reason": "test"})
    late = await read(regions, final.replace("final", "late"))
    assert late["banned_entries"][0]["score"] == team(3, 0)

    export = tmp_path / "final.jsonl"
    await Cli(regions.ring["a"]).says("final", "cup", week, "--generation", 0, "--output", export)
    rows = map(json.loads, export.read_text().splitlines()[1:-1])
    assert {row["member"]: (row["rank"], row["value"]) for row in rows} == expected
    export.write_text(export.read_text().replace('"points":4', '"points":5'))
    with pytest.raises(ExportError, match="line 2"):
        verify(export)
