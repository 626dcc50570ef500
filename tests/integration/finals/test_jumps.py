"""The list of sudden jumps, on each shard and through a reader."""

import re
from operator import itemgetter

import pytest

from agent.store.lists.index import Index
from tests.integration.finals.test_rank_change import region  # noqa: F401
from tests.integration.fixtures.api_finals_rig import certified, certifying_api
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import at
from tests.unit.documents import fences, page, sections

pytestmark = pytest.mark.asyncio(loop_scope="module")

TIME = {"name": "time", "min": 0, "max": 600, "order": "low", "decimals": 1}
# A board's options, and per member: two earlier scores (the best first), today's, and the percent.
FORMATS = {
    "high": ({}, [(10, 1, 30, 200), (10, 1, 29, None), (90, 80, 1, None), (7, 7, 7, None)]),
    "low": ({"order": "low"}, [(60, 90, 48, 25), (60, 90, 49, None), (10, 20, 500, None)]),
    "signs": (
        {},
        [
            (-30, -40, -10, 200),
            (-10, -11, -90, None),
            (0, -1, 5, 500),
            (0, 0, 0, None),
            (-5, -9, 20, 500),
        ],
    ),
    "golf": ({"order": "low"}, [(-4, 2, -6, 50), (-4, 2, -3, None), (3, 4, 0, 300)]),
    "decimals": ({"decimals": 2}, [(0.1, 0.05, 0.3, 200), (0.1, 0.05, 0.29, None)]),
    "columns": (
        {"columns": [TIME, {"name": "gems", "min": 0, "max": 99}]},
        [
            ({"time": 60.5, "gems": 9}, {"time": 70, "gems": 99}, {"time": 48.4, "gems": 0}, 25),
            ({"time": 60.5, "gems": 1}, {"time": 70, "gems": 1}, {"time": 60, "gems": 99}, None),
        ],
    ),
}


def listed(response):
    figures = itemgetter("score", "best", "percent")
    assert all(row["new"] == (row["best"] is None) for row in response["entries"])
    return {row["member"]: figures(row) for row in response["entries"]}


@pytest.mark.parametrize("board", FORMATS)
async def test_open_certified_and_expired_windows(region, board):  # noqa: F811
    options, cases = FORMATS[board]
    members = {f"m{number}": case for number, case in enumerate(cases)}
    await region.board(board, "best", **options)
    for column in (1, 0, 1):
        await region.enter(board, {name: case[column] for name, case in members.items()}, "score")
        await region.close_day(board)
    today = {name: case[2] for name, case in members.items()} | {"zoe": cases[0][2]}
    await region.enter(board, today, "score")
    expected = {name: (now, best, gain) for name, (best, _, now, gain) in members.items() if gain}
    expected["zoe"] = today["zoe"], None, None
    path = f"/v1/boards/{board}/jumps?window={region.today}"
    assert await region.everywhere(path, listed) == expected
    await region.close_day(board)
    assert await region.everywhere(path, listed) == expected
    await region.next_day(5)
    assert listed(await region.send("a", "GET", path)) == expected


async def test_options_and_the_top_1000(region):  # noqa: F811
    await region.board("wide")
    path, counts = "/v1/boards/wide/jumps", itemgetter("reviewed", "members", "flagged", "total")
    await region.enter("wide", {"m1": 5_000})
    assert await region.everywhere(path, itemgetter("history", "entries")) == ([], [])
    first = await region.close_day("wide")
    await region.next_day()  # a day without entries is never certified
    await region.enter("wide", {f"m{rank}": 100 for rank in range(2, 1_101)})
    second = await region.close_day("wide")
    await region.enter("wide", {f"m{rank}": 2_000 - rank for rank in range(1, 1_101)})
    path += f"?window={region.today}"
    for version in (None, 0):
        used = await region.everywhere(path, itemgetter("history", "version"))
        assert used == ([second, first], version)
        assert await region.everywhere(path, counts) == (1_000, 1_100, 999, 999)
        assert await region.everywhere(f"{path}&history=2", counts) == (1_000, 1_100, 999, 1_000)
        assert await region.everywhere(f"{path}&percent=1890", counts) == (1_000, 1_100, 9, 9)
        assert await region.everywhere(f"{path}&offset=998", listed) == {"m1000": (1_000, 100, 900)}
        if version is None:
            await region.close_day("wide")
    for query in ("window=all", "history=0", "history=17", "percent=0"):
        status, problem = await region.at_url(region.urls[-1], f"/v1/boards/wide/jumps?{query}")
        assert (status, problem["detail"].partition(":")[0]) == (400, query.partition("=")[0])


async def test_single_seasons_follow_each_other(region):  # noqa: F811
    bounds = [at(days=region.days + day, hours=-1) for day in range(4)]
    windows = [{"name": f"season:{n}", "start": bounds[n], "end": bounds[n + 1]} for n in range(3)]
    await region.define("cups", rule="sum", windows=windows)
    for number, score in enumerate((1, 5, 50)):
        await region.play("a", "cups", {"ann": score})
        await region.next_day()
        await region.final("a", "cups", f"season:{number}")
    path = "/v1/boards/cups/jumps?window=season:1"
    assert await region.everywhere(path, listed) == {"ann": (5, 1, 400)}
    path = "/v1/boards/cups/entries?window=season:2&compare=previous"
    assert await region.everywhere(path, lambda each: each["compared"]["window"]) == "season:1"


async def test_guide_and_moderation(region):  # noqa: F811
    cli = Cli(region.ring["a"])
    section = sections(page("docs/guides/prizes.md"), 3)["Look for sudden jumps"]
    command, output = (each.body for each in fences(section))

    async def close_week():
        await region.next_day(7)
        await region.final("a", "xp", "previous:week")

    await region.define("xp", rule="sum", windows=[{"name": "week"}])
    await region.enter("xp", {"eve": 30, "ann": 500})
    assert "no recent certified window" in await cli.says("jumps", "xp")
    await close_week()
    await region.enter("xp", {"eve": 900, "ann": 600, "zoe": 400})
    await close_week()
    printed = await cli.says(*command.split()[1:])
    assert re.sub(r"week:[\dW-]+", "", printed) == re.sub(r"week:[\dW-]+", "", output)
    await cli.says("disqualify", "xp", "previous:week", "eve", "--reason", "a bot")
    await region.send("a", "DELETE", "/v1/members/zoe")
    (row,) = (await cli.answers("jumps", "xp", "--window", "previous:week"))["entries"]
    assert (row["member"], row["banned"]) == ("eve", True)
    await region.enter("xp", {"\x1b[2J": 9, "bob": 1})
    printed = await cli.says("jumps", "xp", "--limit", 1)
    assert "\\x1b[2J" in printed
    assert "--offset 1" in printed


async def test_an_unreadable_list_makes_nobody_new(tmp_path, monkeypatch):
    def corrupt(*_):
        raise ValueError("the index of the final standings is corrupt")

    async with certifying_api(tmp_path) as api:
        await certified(api, ann=1)
        written = await api.post("/v1/boards/b/entries", {"member": "ann", "add": 9})
        query = f"compare=previous&after={written.body['position']}"
        with monkeypatch.context() as patch:
            patch.setattr(Index, "candidates", corrupt)
            assert (await ranks(api, "b", query))["compared"]["state"] == "unavailable"
            assert (await api.get("/v1/boards/b/jumps")).code == "busy"
        assert listed((await api.get("/v1/boards/b/jumps")).body) == {"ann": (9, 1, 800)}
