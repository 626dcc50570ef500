"""`board import --past` against agent processes: its guide, its refusals, and a kill."""

import asyncio
import json
import os
import re
import shlex
import subprocess
import sys
from collections import Counter
from datetime import date, datetime, timedelta
from itertools import count

import aiohttp
import pytest
import pytest_asyncio
from tallyring import AsyncClient

from bench.past import migrate
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import SETTINGS, Regions
from tests.unit.documents import fences, page
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()
NOW = "2040-03-03T12:00:00Z"  # a Saturday in week 9
HEADER = "date,member,score\n"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 2}}
    async with LocalRing(("eu",), settings=settings) as ring, aiohttp.ClientSession() as session:
        await Regions(ring, session).set_clock(NOW)
        yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module")
async def game(agent):
    async with AsyncClient(agent.url) as client:
        yield client


class Board:
    """A board of its own for each test."""

    def __init__(self, agent, folder):
        self.name, self.cli, self._folder = f"b{next(NUMBERS)}", Cli(agent), folder

    async def define(self, options):
        await self.cli.says("board", "define", self.name, *options.split())

    def command(self, rows, *options, header=HEADER):
        (file := self._folder / f"{next(NUMBERS)}.csv").write_text(header + rows)
        return "board", "import", self.name, file, *options

    async def load(self, rows, *options, **file):
        return await self.cli.answers(*self.command(rows, "--results", "--past", *options, **file))

    async def refusal(self, rows, *options, header=HEADER):
        result = await self.cli.call(
            *self.command(rows, "--past", "--json", *options, header=header)
        )
        assert result.exit_code == 1, result.output
        return json.loads(result.stdout)["error"]

    async def shows(self, window, *options, **expected):
        async def top():
            shown = await self.cli.answers("top", self.name, "--window", window, *options)
            return {row["member"]: row["score"] for row in shown["entries"]}

        await eventually(top, equals=expected)


@pytest.fixture
def board(agent, tmp_path):
    return Board(agent, tmp_path)


def causes(document):
    return [(each["name"], each["cause"], each["rows"]) for each in document["missed"]]


async def test_the_guide(agent, board, game, tmp_path):
    script = 'tallyring() { "$0" -m cluster.cli "$@"; }\npython() { "$0" "$@"; }\n'
    script += "\n".join(block.body for block in fences(page("docs/guides/import-history.md")))
    await asyncio.to_thread(
        subprocess.run,
        ["bash", "-euc", script, sys.executable],
        cwd=tmp_path,
        env=os.environ | {"TALLYRING_URL": agent.url},
        check=True,
    )
    board.name = "pageviews"
    assert [day.score for day in await game.history("pageviews", "/home", limit=3)] == [0, 30, 25]
    for window, views in (("month", 55), ("last:30d", 95), ("all", 795)):
        await board.shows(window, **{"/home": views, "/about": 8})
    await board.shows("day:2038-11-20", **{"/home": 700})
    explained = await board.cli.answers("explain", "pageviews", "/home")
    assert explained["sums"] == {"imported history": 790, "added": 5}
    board.name = "docviews"
    await board.shows("all", **{"/docs": 37, "/blog": 9, "007": 10})
    await board.shows("day:2040-02-02", **{"/docs": 12})


@pytest.mark.parametrize(
    ("rule", "last_week", "in_year"),
    [("sum", 12, 15), ("best", 7, 7), ("latest", 5, 3), ("sum --keep-results", 12, 15)],
)
async def test_a_weekly_board_of_each_rule(board, game, rule, last_week, in_year):
    await board.define(f"--window week --window year --group country --rule {rule}")
    rows = "20.02.2040;ann;7;de\n21.02.2040;ann;5;de\n01.03.2040;ann;3;fr\n"
    header = "Date;Member;Score;groups.country\n"
    for is_repeat in (False, True):
        summary = await board.load(rows, header=header)
        assert (summary["imported"] == 0) is is_repeat
        assert summary["warnings"][-1].endswith("week:2040-W09, year:2040")
        await board.shows("previous:week", "--group", "country:de", ann=last_week)
        await board.shows("year", "--group", "country:fr", ann=in_year)
    assert (await game.top(board.name, window="week", compare="previous:week")).total == 1


async def test_a_merge_moves_a_guests_history_once(board, game):
    await board.define("--rule sum --window all --window week --window last:30d")
    rows = "2040-02-20,guest,7\n2040-03-01,guest,3\n2040-03-01,user,100\n"
    for more, added in (("", 0), ("", 0), ("2040-03-02,guest,20\n", 20)):
        await board.load(rows + more)
        await game.merge_member("guest", into="user", boards=[board.name])
        await board.shows("all", user=110 + added)
        await board.shows("last:30d", user=110 + added)
        await board.shows("week", user=103 + added)
    await board.shows("previous:week", guest=7)
    await board.cli.says(*board.command("user,500\n", header="member,score\n"))
    await board.shows("all", user=500)
    await board.load("2040-03-02,other,60\n")
    await game.merge_member("other", into="user", boards=[board.name])
    await board.shows("last:30d", user=190)
    await board.shows("all", user=500)
    await board.cli.says("audit")


async def test_a_kept_result_of_the_past_can_be_retracted(board, game):
    await board.define("--rule best --keep-results --window week")
    rows = "r1,2040-02-20,ann,7\nr2,2040-02-21,ann,900\n"
    await board.load(rows, "--id-column", "id", header=f"id,{HEADER}")
    await board.shows("previous:week", ann=900)
    await game.request("DELETE", f"/v1/boards/{board.name}/results/ann/r2")
    await board.shows("previous:week", ann=7)


async def test_expired_rows_stop_the_import_unless_it_is_partial(board):
    await board.define("--rule sum --window all --window day --window last:3d")
    days = [date(2040, 3, 3) - timedelta(days=age) for age in range(50)]
    rows = "".join(f"{day},m{number},1\n" for day in days for number in range(90))  # two requests

    async def missed():
        return causes(await board.refusal(rows, "--dry-run"))

    await eventually(missed, equals=[("day", "deleted", 41 * 90)])
    assert "--window day,keep=79d" in (await board.refusal(rows))["errors"][0]
    await board.shows("all")
    summary = await board.load(rows, "--partial")
    assert (summary["imported"], len(summary["closed"])) == (4_500, 41)
    await board.shows("all", "--limit", 100, **{f"m{number}": 50 for number in range(90)})


async def test_an_edited_file_needs_replace_and_keeps_live_entries(board):
    await board.define("--rule sum --window all --window day,certify=false")
    await board.cli.says("add", board.name, "ann", 100)
    rows = "2040-03-01,ann,2\n2040-03-02,ann,1\n" + "2040-03-03,ann,4\n" * 2
    summary = await board.load(rows, "--sum-rows")
    assert (summary["imported"], summary["combined"], summary["warnings"]) == (3, 1, [])
    edited = "2040-03-01,ann,1\n2040-03-03,ann,4\n2040-03-03,bob,9\n"
    (error,) = (await board.refusal(edited))["errors"]
    assert "--replace" in error
    await board.shows("all", ann=111)
    await board.load(edited, "--replace")
    await board.shows("all", ann=105, bob=9)
    await board.shows("previous:day")


@pytest.mark.parametrize(
    ("rule", "rows", "options", "advice"),
    [
        ("sum", "01/03/2040,ann,1\n", ["--past"], "--date-order"),
        ("sum", "2040-03-01,bob,1\n2040-03-05,ann,1\n", ["--past"], ".csv:3"),
        ("sum", "2040-03-01,ann,1\n", ["--results"], "--past"),
        ("sum", "2040-03-01,ann,1\n2040-03-02,ann,2\n", [], "--past --at-column date"),
        ("best", "2040-03-01,ann,1\n", ["--past", "--replace"], "replace"),
        ("mean", "2040-03-01,ann,1\n", ["--past"], "keep"),
        ("distinct", "2040-03-01,ann,1\n", ["--past"], "rule 'sum'"),
    ],
)
async def test_a_mistake_names_its_remedy_and_writes_nothing(board, rule, rows, options, advice):
    await board.define(f"--rule {rule} --members players --window all --window day")
    assert advice in await board.cli.fails(*board.command(rows, *options))
    await board.shows("all")


async def test_a_member_has_a_limit_of_ids(board):
    await board.define("--rule sum")
    rows = [f"{number},{2_000_000_000 + number},ann,1\n" for number in range(10_001)]
    options, header = ("--id-column", "id"), f"id,{HEADER}"
    command = board.command("".join(rows), "--past", *options, header=header)
    assert "10,000" in await board.cli.fails(*command)
    await board.load("".join(rows[:-1]), *options, header=header)
    await board.load(rows[-1], *options, header=header)
    await board.shows("all", ann=10_001)


async def test_a_member_that_outgrows_the_limit_of_times_counts_once(board):
    """Without a longer window, only each day's first and last time can reveal the overlap."""
    await board.define("--rule sum --window day,certify=false,zone=Asia/Tokyo")
    start = datetime.fromisoformat("2040-02-29T06:00:00+09:00")
    times = [start + timedelta(seconds=20 * number) for number in range(10_500)]
    rows = [f"{time.isoformat()},ann,2\n" for time in times]
    await board.load("".join(rows[:10_000]))
    assert "--replace" in (await board.refusal("".join(rows)))["errors"][0]
    summary = await board.load("".join(rows), "--replace")
    assert summary["imported"] + summary["combined"] == summary["rows"] == 10_500
    assert (await board.load("".join(reversed(rows))))["imported"] == 0
    for day, plays in Counter(time.date() for time in times).items():
        await board.shows(f"day:{day}", ann=2 * plays)


async def test_the_suggested_keep_and_a_partition_on_one_shard(tmp_path):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    async with (
        LocalRing(("eu", "us"), settings=settings, links=True) as ring,
        aiohttp.ClientSession() as session,
    ):
        regions, board = Regions(ring, session), Board(ring["eu"], tmp_path)
        await all_met(session, ring)
        await regions.set_clock(NOW)
        await regions.define(board.name, "eu", rule="sum", windows=[{"name": "day"}])
        refusal = await board.refusal("2040-01-01,ann,1\n")
        assert causes(refusal) == [("day", "expired", 1)]
        await board.cli.says(*shlex.split(re.search("board update [^']*", refusal["errors"][0])[0]))
        await regions.knows("us", board.name, 2)
        await board.load("2040-01-01,ann,1\n")
        await board.shows("day:2040-01-01", ann=1)

        ring.cut_off("us")
        await regions.write("us", board.name, member="bob", add=5)
        await regions.set_clock("2040-03-04T12:00:00Z")
        assert causes(await board.refusal("2040-03-03,ann,9\n")) == [("day", "unconfirmed", 1)]
        ring.heal()
        await board.shows("previous:day", bob=5)
        assert causes(await board.refusal("2040-03-03,ann,9\n")) == [("day", "certified", 1)]


async def test_two_regions_of_two_shards_equal_plain_sums_through_a_kill(tmp_path):
    assert await migrate(tmp_path, items=800, days=40, kills=True)
