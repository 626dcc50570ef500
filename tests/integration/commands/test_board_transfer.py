"""`board import` and `board export` on two regions of two shards, and the migration guide."""

import asyncio
import csv
import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import AsyncExitStack
from itertools import count
from urllib.parse import quote

import aiohttp
import pytest
import pytest_asyncio
from redis.asyncio import Redis

from bench.rank_servers import start_server
from cluster.commands.common import http
from cluster.commands.common.api import Api
from cluster.commands.common.terminal import CommandError
from cluster.commands.transfer import group_columns, importing, live_rows
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met, members
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, at, path
from tests.unit.documents import fences, page, sections
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

NAMES = ["=1+1", "'=1+1", "'t", "007", "9223372036854775807", " x ", 'a,"b"\r\nc', "zoë", "1E+18"]
NAMES += ["x;=1+1;y", "1.5e+018"]
COLUMNS = [
    {"name": "points", "min": 0, "max": 9},
    {"name": "lap_time", "min": -9, "max": 99, "order": "low", "decimals": 3},
]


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


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def old_redis(tmp_path_factory):
    async with AsyncExitStack() as stack:
        server = await start_server(stack, tmp_path_factory.mktemp("old") / "valkey")
        url = f"redis://127.0.0.1:{server.port}/0"
        yield url, await stack.enter_async_context(Redis.from_url(url))


@pytest.fixture
def cli(regions):
    return Cli(regions.ring["a"])


@pytest.fixture
def file(tmp_path):
    return tmp_path / "in.csv"


async def entries(regions, board, window="all"):
    """A whole window, which must be the same in both regions."""
    await settled(regions.ring)
    rows = {"a": [], "b": []}
    for name, read in rows.items():
        url = path("boards", board, "entries") + f"?window={window}&limit=1000&offset="
        while batch := (await regions.send(name, "GET", f"{url}{len(read)}"))["entries"]:
            read.extend(batch)
    assert rows["a"] == rows["b"]
    return rows["a"]


async def scores(regions, board, window="all"):
    return {row["member"]: row["score"] for row in await entries(regions, board, window)}


async def regional_sets(url):
    urls = {"EU_REDIS": f"{url[:-1]}1", "US_REDIS": f"{url[:-1]}2"}
    for each, score in zip(urls.values(), (700, 30), strict=True):
        async with Redis.from_url(each) as redis:
            await redis.zadd("leaderboard:coins", {"traveler": score})
    return urls


async def test_migration_guide_under_live_writes(regions, old_redis, tmp_path):
    url, redis = old_redis
    define, switch, load, compare, *others = sections(
        page("docs/guides/migrating-from-redis.md"), 2
    ).values()
    variables = {"OLD_REDIS": url, "TALLYRING_URL": regions.ring["a"].url, "START": at(days=-1)}
    variables |= {"TODAY": at()[:10], "WEEK": "week:2026-W49"} | await regional_sets(url)
    old, live = Counter({f"{n:04}": n for n in range(2_100)}, ann=100), Counter(ann=5)
    await redis.zadd("leaderboard:coins", old)
    await redis.zadd("leaderboard:coins:week", old_week := Counter(ann=20, bob=7))
    switched, stopped, turns = set(), asyncio.Event(), count()

    async def follow(section):
        for block in fences(section):
            script = f'tallyring() {{ "$0" -m cluster.cli "$@"; }}\n{block.body}'
            script = f'python() {{ "$0" "$@"; }}\n{script}'
            done = await asyncio.to_thread(
                subprocess.run,
                ["bash", "-euc", script, sys.executable],
                cwd=tmp_path,
                env=os.environ | variables,
                capture_output=True,
            )
            assert done.returncode == 0, (done.stdout, done.stderr)

    async def play(region):
        while not stopped.is_set():
            member = f"{next(turns) * 37 % 2_200:04}"
            if region in switched:
                await regions.write(region, "coins", member=member, add=3)
                live[member] += 3
            else:
                await redis.zincrby("leaderboard:coins", 3, member)
                old[member] += 3
            await asyncio.sleep(0.02)

    async with asyncio.TaskGroup() as group:
        for region in "ab":
            group.create_task(play(region))
        await follow(define)
        await settled(regions.ring)
        switched.add("a")
        await follow(switch)
        switched.add("b")
        before = live.total()
        await follow(load)
        assert live.total() > before
        stopped.set()
    expected = {member: old[member] + live[member] for member in {*old, *live}}
    assert await scores(regions, "coins") == expected
    rerun = ("board", "import", "coins", url, "--redis-key=leaderboard:coins")
    assert (await Cli(regions.ring["b"]).answers(*rerun))["unchanged"] == len(old)
    assert await scores(regions, "coins", "day") == live

    assert await scores(regions, "coins", "week") == live + old_week

    await follow(compare)
    exported = map(json.loads, (tmp_path / "coins.jsonl").read_text().splitlines())
    assert {row["member"]: row["score"] for row in exported} == expected
    await redis.zadd("leaderboard:coins", {"ann": 10**6, "late": 1})
    with pytest.raises(AssertionError, match=r"2 of \d+ members"):
        await follow(compare.partition("Then compare")[2])

    await follow(
        "".join(others) + sections(page("docs/guides/boards.md"), 2)["Move a season's end"]
    )
    assert (await scores(regions, "coins"))["traveler"] == 730
    assert await scores(regions, "drivers", "year") == {"007": 13.5}
    assert await scores(regions, "cup", "season:s1") == {"ann": 42}


@pytest.mark.parametrize(
    ("board", "suffix", "definition", "score"),
    [
        ("laps", "csv", {"decimals": 3, "ties": "first"}, lambda n: (61_234 + n % 2) / 1000),
        ("wide", "csv", {}, lambda n: n + 1 - 2**53),
        ("table", "csv", {"columns": COLUMNS}, lambda n: {"points": n % 2, "lap_time": -n / 8}),
        ("lines", "jsonl", {"columns": COLUMNS}, lambda n: {"points": n % 2, "lap_time": n / 8}),
    ],
)
async def test_round_trip(regions, cli, tmp_path, board, suffix, definition, score):
    for name in (board, f"{board}-copy"):
        await regions.define(name, rule="best", **definition)
    for n, member in enumerate(NAMES):
        await regions.write("a", board, member=member, score=score(n), at=at(hours=-n))
    original, output = await entries(regions, board), tmp_path / f"out.{suffix}"
    assert (await cli.answers("board", "export", board, "--output", output))["rows"] == len(NAMES)
    assert ",=" not in output.read_text()
    await cli.says("board", "import", f"{board}-copy", output)
    assert await entries(regions, f"{board}-copy") == original


@pytest.mark.parametrize("rule", ["best", "latest"])
@pytest.mark.parametrize(
    ("suffix", "options"), [("csv", []), ("jsonl", []), ("csv", ["--results"])]
)
async def test_data_round_trips(regions, cli, tmp_path, rule, suffix, options):
    board, file = f"karts-{rule}-{suffix}-{len(options)}", tmp_path / f"out.{suffix}"
    for name in (board, f"{board}-copy"):
        await regions.define(name, rule=rule)
    for n, data in enumerate([{"kart": "é;=1"}, "NULL", "", 0, None, ["x" * 900]]):
        await regions.write("a", board, member=f"m{n}", score=n, data=data, at=at(days=-99))
    original = await entries(regions, board)
    await cli.says("board", "export", board, "--output", file)
    await cli.says("board", "import", f"{board}-copy", file, *options)
    assert await entries(regions, f"{board}-copy") == original
    assert (await cli.answers("board", "import", f"{board}-copy", file, *options))["unchanged"] == 6


async def test_data_that_cannot_be_stored_is_reported(regions, cli, file):
    await regions.define("no-data", rule="sum")
    await regions.define("some-data", rule="best")
    file.write_text("member,score,data\nann,1,2026-11-30\n")
    assert len((await cli.answers("board", "import", "no-data", file))["warnings"]) == 1
    board = "some-data"
    assert "--no-data" in await cli.fails("board", "import", board, file)
    assert not (await cli.answers("board", "import", board, file, "--at-column=Data"))["warnings"]
    file.write_text(json.dumps([{"member": "ann", "score": 2, "data": "x" * 1_000}]))
    assert "--no-data" in await cli.fails("board", "import", board, file)
    await cli.says("board", "import", board, file, "--no-data")
    assert await scores(regions, board) == {"ann": 2}


async def test_edited_export_needs_replace(regions, cli, file):
    await regions.define("edited", rule="sum", windows=[{"name": "all"}, {"name": "day"}])
    file.write_text(f"member,score,at\nann,400,{at(days=-1)}\ncy,9,{at(days=-1)}\n")
    await cli.says("board", "import", "edited", file)
    assert (await cli.answers("board", "import", "edited", file))["unchanged"] == 2
    for member, amount in {"ann": 100, "bob": 70}.items():
        await regions.write("a", "edited", member=member, add=amount, at=at(minutes=-5))
    ann = (await entries(regions, "edited"))[0]
    await cli.says("board", "export", "edited", "--output", file)
    file.write_text(file.read_text().replace(",70,", ",75,") + "4,dee,1,\n")
    assert "--replace" in await cli.fails("board", "import", "edited", file)
    preview = await cli.answers("board", "import", "edited", file, "--replace", "--dry-run")
    assert (preview["imported"], preview["unchanged"]) == (2, 2)
    assert await scores(regions, "edited") == {"ann": 500, "bob": 70, "cy": 9}
    async with regions.parted("b"):
        for region in "ab":
            await Cli(regions.ring[region]).says("board", "import", "edited", file, "--replace")
    assert await scores(regions, "edited") == {"ann": 500, "bob": 75, "cy": 9, "dee": 1}
    assert (await entries(regions, "edited"))[0] == ann
    assert await scores(regions, "edited", "day") == {"ann": 100, "bob": 70}


@pytest.mark.parametrize(("rule", "order"), [("best", "high"), ("best", "low"), ("latest", "high")])
async def test_replace_overrides_entries_and_corrections(regions, cli, file, rule, order):
    board = f"replaced-{rule}-{order}"
    await regions.define(board, rule=rule, order=order)
    await regions.write("a", board, member="ann", score=50)
    for score, data in ((40, 1), (60, 2), (60, 3)):
        file.write_text(f"member,score,data\nann,{score},{data}\n")
        await cli.says("board", "import", board, file, "--replace")
        assert [(r["score"], r["data"]) for r in await entries(regions, board)] == [(score, data)]


async def test_file_order_breaks_ties_on_latest(regions, cli, file):
    await regions.define("elo", rule="latest", windows=[{"name": "all"}, {"name": "day"}])
    rows = [("ann", 1510, "2026-11-30"), ("bob", 9, "2026-11-29T23:59:59.999Z")]
    rows += [("bob", 8, rows[1][2]), ("cy", 1, at(milliseconds=-9))]
    rows += [("cy", score, at(milliseconds=-10)) for score in (7, 8, 9)]
    for score in (1500, 1520, 1500):
        rows.append(("ann", score, "2026-11-30"))
        file.write_text("member,score,at\n" + "".join(f"{m},{n},{t}\n" for m, n, t in rows))
        summary = await cli.answers("board", "import", "elo", file, "--results")
        assert summary["imported"] + summary["unchanged"] + summary["superseded"] == len(rows)
        assert await scores(regions, "elo") == {"ann": score, "bob": 8, "cy": 1}
    assert await scores(regions, "elo", "day") == {"ann": 1500, "cy": 1}


@pytest.mark.parametrize("keyed", [False, True])
async def test_dates_count_in_their_windows_and_0_2_0_imports_once(regions, cli, file, keyed):
    board, options = f"shifts-{keyed:d}", ["--results", *["--id-column=id"] * keyed]
    windows = [{"name": name, "reset_hour": 4, "grace": "7d"} for name in ("day", "month")]
    await regions.define(board, rule="sum", results="keep", windows=windows)
    rows = "id,member,score,at,data\nr1,ann,5,2026-11-30,\nr2,bob,7,2026-11-30T09:00Z,1\n"
    recorded = [  # what 0.2.0 sends for these rows
        {
            "member": "ann",
            "score": 5,
            "at": 1795996800000,
            "key": "import-1795996800000-b6dffc9a4844f823-1",
        },
        {
            "member": "bob",
            "score": 7,
            "at": 1796029200000,
            "key": "import-1796029200000-7577f3ce35c16172-1",
        },
    ]
    if keyed:
        recorded[0]["key"], recorded[1]["key"] = "r1", "r2"
    await regions.send(
        "a", "POST", path("boards", board, "import", "results"), {"entries": recorded}
    )
    file.write_text(f"{rows}r3,ann,20,2026-11-30,2\n")
    for imported in (1, 0):
        summary = await cli.answers("board", "import", board, file, *options)
        assert (summary["imported"], summary["unchanged"]) == (imported, 3 - imported)
        assert await scores(regions, board, "month") == {"ann": 25, "bob": 7}
        assert await scores(regions, board, "day:2026-11-30") == {"ann": 20, "bob": 7}
        assert await scores(regions, board, "day:2026-11-29") == {"ann": 5}


async def test_dates_count_in_their_cup_and_0_3_0_imports_once(regions, cli, file):
    cup = {"name": "season:cup", "start": "2026-11-20T09:00:00Z", "every": "1d", "grace": "7d"}
    await regions.define("cups", rule="sum", results="keep", windows=[{"name": "year"}, cup])
    recorded = {"member": "ann", "score": 5, "at": 1795996800000, "key": "r1", "data": 1}
    url = path("boards", "cups", "import", "results")
    await regions.send("a", "POST", url, {"entries": [recorded]})  # as 0.3.0 sends the first row
    file.write_text("id,member,score,at,data\nr1,ann,5,2026-11-30,1\nr2,bob,7,2026-11-30,\n")
    command = ("board", "import", "cups", file, "--results", "--id-column=id")
    for imported in (1, 0):
        assert (await cli.answers(*command))["imported"] == imported
    file.write_text("id,member,score,at\nr3,cy,2,2026-11-30\n")
    await cli.says(*command, "--time-of-day=08:00")
    assert await scores(regions, "cups", "year") == {"ann": 5, "bob": 7, "cy": 2}
    assert await scores(regions, "cups", "season:cup:2026-11-30") == {"bob": 7}
    assert await scores(regions, "cups", "season:cup:2026-11-29") == {"ann": 5, "cy": 2}


async def test_results_warn_of_one_member_in_two_spellings(regions, cli, file):
    await regions.define("spellings", rule="best")
    for other, warnings in {
        "Zoé": 0,
        "Zoë": 0,
        "ZOË": 1,
        "Zoe\u0308": 1,
        "Zoë.": 1,
        "\uff3aoë": 1,
    }.items():
        file.write_text(f"member,score,at\nZoë,1,{at()}\n{other},2,{at()}\n", encoding="utf-8")
        summary = await cli.answers("board", "import", "spellings", file, "--results", "--dry-run")
        assert len(summary["warnings"]) == warnings


async def test_standard_input_with_nulls_durations_and_a_total(regions):
    await regions.define("piped", rule="best", order="low", decimals=2)
    rows = "member;score;at\nann;59,900;NULL\nbob;1:23,456;\\N\nGesamt;2:23,356;\n"
    command = [sys.executable, "-m", "cluster.cli", "board", "import", "piped", "-"]
    command += ["--url", regions.ring["a"].url]
    for option in ("--durations", "--round", "--total-row", None):
        done = await asyncio.to_thread(
            subprocess.run, command, input=rows, text=True, capture_output=True
        )
        assert done.returncode == (option is not None)
        if option is not None:
            assert option in done.stderr
            command += [option, "skip"] if option == "--total-row" else [option]
    assert await scores(regions, "piped") == {"ann": 59.9, "bob": 83.46}


async def test_bad_input_and_dry_runs_write_nothing(regions, cli, file, old_redis):
    await regions.define("strict", rule="sum", grow_only=True)
    for row, place in {
        "bob,1.5,": "3: XP",
        "bob,-1,": "3: XP",
        "bob,-,": "3: XP",
        "..,1,": "3: Member",
        "ann,2,": "3: member",
        "Total,1,": "3",
        "bob,1,2099-01-01": "3: at",
    }.items():
        file.write_text(f"Member,XP,at\nann,1,\n{row}\n")
        error = await cli.fails("board", "import", "strict", file, "--score-column=xp")
        assert f"in.csv:{place}" in error
    url, redis = old_redis
    await redis.zadd("bad", {"ann": 1, "bob": "inf", b"\xff": 2})
    await redis.set("text", 1)
    for key, problems in {"bad": 2, "text": 1, "absent": 1}.items():
        result = await cli.call("board", "import", "strict", url, "--redis-key", key, "--json")
        assert json.loads(result.stdout)["error"]["count"] == problems
    with_password = url.replace("//", "//user:hunter2@")
    assert "hunter2" not in await cli.fails(
        "board", "import", "strict", with_password, "--redis-key=bad"
    )
    file.write_text("member,score\nann,1\nann,1\n")
    summary = await cli.answers("board", "import", "strict", file, "--dry-run", "--pages")
    assert (summary["rows"], summary["imported"], summary["duplicates"]) == (2, 1, 1)
    assert await scores(regions, "strict") == {}


async def test_interrupted_import_resumes_in_another_region(regions, cli, file, monkeypatch):
    await regions.define("resumed", rule="sum")
    expected = {f"m{n}": n + 1 for n in range(10)}
    file.write_text("member,score\n" + "".join(f"{m},{n}\n" for m, n in expected.items()))
    send = Api.send

    def lose_responses(api, method, url, body, query):
        response = send(api, method, url, body, query)
        if method == "POST" and not query["dry_run"]:
            raise CommandError("connection reset")
        return response

    with monkeypatch.context() as patch:
        patch.setattr(importing, "BATCH_ROWS", 2)
        patch.setattr(http, "DELAYS_S", (0,))
        patch.setattr(Api, "send", lose_responses)
        await cli.fails("board", "import", "resumed", file)
    assert 0 < len(await scores(regions, "resumed")) < len(expected)
    await Cli(regions.ring["b"]).says("board", "import", "resumed", file)
    assert await scores(regions, "resumed") == expected


async def test_results_count_once_across_a_partition(regions, cli, file):
    await regions.define(
        "races", rule="sum", results="keep", decimals=1, windows=[{"name": "year"}]
    )
    regions.ring.cut_off("b")
    file.write_text("member,score,at\nann,4.5,2026-05-17\nann,4.5,2026-05-17\nbob,1,2026-05-17\n")
    await cli.says("board", "import", "races", file, "--results")
    file.write_text("Date;Member;Score\n17.5.26;cy;0\n" + "17.5.26;ann;4,50\n" * 3)
    summary = await Cli(regions.ring["b"]).answers("board", "import", "races", file, "--results")
    regions.ring.heal()
    assert summary["imported"] == 4
    assert await scores(regions, "races", "year") == {"ann": 13.5, "bob": 1, "cy": 0}

    keyed = ("board", "import", "races", file, "--results", "--id-column=id")
    file.write_text("id,member,score,at\n1,bob,1,2026-05-18\n")
    await cli.says(*keyed)
    file.write_text("id,member,score,at\n1,al,1,2026-05-18\n1,bob,2,2026-05-18\n")
    assert "key_conflict" in await cli.fails(*keyed)
    assert await scores(regions, "races", "year") == {"ann": 13.5, "bob": 2, "cy": 0}


async def test_export_finds_a_member_that_overtakes_the_cursor(regions, cli, file, monkeypatch):
    await regions.define("moving", rule="best")
    for n in range(5):
        await regions.write("a", "moving", member=f"m{n}", score=n)
    await settled(regions.ring)
    get = Api.get

    def overtake(api, url, **query):
        if query.get("cursor"):
            api.send("POST", "/v1/boards/moving/entries", {"member": "m3", "score": 9})
        return get(api, url, **query)

    monkeypatch.setattr(live_rows, "PAGE_MEMBERS_MAX", 2)
    monkeypatch.setattr(Api, "get", overtake)
    await cli.says("board", "export", "moving", "--output", file)
    rows = csv.DictReader(file.read_text().splitlines())
    assert [row["member"] for row in rows] == ["m3", "m4", "m2", "m1", "m0"]


ENDS = [{"name": "=up", "top": 1}, {"name": "down", "bottom": 1}]
GROUPED = {
    "rule": "best",
    "bands": [{"name": "@gold", "top": 2}],
    "groups": [{"name": "a-b"}, {"name": "a_b"}, {"name": "league", "size": 50, "bands": ENDS}],
}


def read_csv(file):
    with file.open(encoding="utf-8-sig", newline="") as text:
        return [*csv.DictReader(text)]


async def group_members(regions, board, grouping):
    """The members by group, or by tier."""
    await settled(regions.ring)
    members = {}
    for each in (await regions.send("a", "GET", path("boards", board, "groups", grouping)))[
        "groups"
    ]:
        url = path("boards", board, "entries") + f"?group={quote(each['group'], safe='')}"
        rows = (await regions.send("a", "GET", url))["entries"]
        members.setdefault(each.get("tier", each["value"]), set()).update(r["member"] for r in rows)
    return members


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
async def test_groups_round_trip(regions, cli, tmp_path, suffix, monkeypatch):
    monkeypatch.setattr(group_columns, "TOP_MAX", 2)
    monkeypatch.setattr(group_columns, "GROUPS_AT_ONCE", 5)
    board, file, values = f"clans-{suffix}", tmp_path / f"out.{suffix}", [*NAMES, "NULL", "x/1-2"]
    for name in (board, f"{board}-copy"):
        await regions.define(name, **GROUPED)
    named = {f"m{n}": {"a-b": values[n % len(values)], "league": f"={n % 2}/t"} for n in range(40)}
    named |= {"loner": {}, "other": {"a_b": "only"}}
    rows = [{"member": m, "score": n, "groups": named[m]} for n, m in enumerate(named)]
    await regions.send("a", "POST", path("boards", board, "entries"), {"entries": rows})
    original = await entries(regions, board)
    await cli.says("board", "export", board, "--output", file)
    assert not any(start in file.read_text() for start in (",=", ',"=', ",@", ',"@'))
    await cli.says("board", "import", f"{board}-copy", file)
    assert await entries(regions, f"{board}-copy") == original
    for grouping in ("a-b", "a_b", "league"):
        expected = {}
        for member, groups in named.items():
            if grouping in groups:
                expected.setdefault(groups[grouping], set()).add(member)
        assert await group_members(regions, f"{board}-copy", grouping) == expected


async def test_null_in_a_named_group_column_is_no_group(regions, cli, file):
    await regions.define("dump", rule="best", groups=[{"name": "country"}])
    file.write_text("member,score,country\nann,1,NA\nbob,2,NULL\ncy,3,\\N\n")
    await cli.says("board", "import", "dump", file, "--group-column", "country")
    assert await group_members(regions, "dump", "country") == {"NA": {"ann"}}


async def test_groups_are_never_dropped_silently(regions, cli, file):
    await regions.define("typos", rule="best", groups=[{"name": "country"}])
    command = ("board", "import", "typos", file)
    for text in (
        '{"member": "ann", "score": 1, "groups": {"contry": "DE"}}',
        "member,score,groups.contry\nann,1,DE",
    ):
        file.write_text(text)
        assert "in.csv:1: groups.contry" in await cli.fails(*command)
    assert await scores(regions, "typos") == {}
    assert not (await cli.answers(*command, "--no-groups"))["warnings"]
    file.write_text("rank,member,score,reached_at,groups.clan\n1,ann,1,,x")
    (warning,) = (await cli.answers(*command))["warnings"]
    assert "'groups.clan'" in warning
    for text, column in {
        '{"member": "ann", "score": 1, "groups": ["country:DE"]}': "groups",
        "member,score,Country\nann,1,DE": "Country",
    }.items():
        file.write_text(text)
        assert repr(column) in await cli.fails(*command)
    assert not (await cli.answers(*command, "--group-column=country"))["warnings"]
    assert await group_members(regions, "typos", "country") == {"DE": {"ann"}}


@pytest.mark.parametrize("options", [[], ["--results"]])
async def test_second_import_applies_or_reports_a_changed_group(regions, cli, file, options):
    board, groups = f"regrouped-{len(options)}", [{"name": "clan"}, {"name": "league", "size": 9}]
    kind = {"results": "keep", "windows": [{"name": "year"}]} if options else {}
    await regions.define(board, rule="sum", groups=groups, **kind)

    async def outcome(clan, tier):
        file.write_text(f"member,score,at,groups.clan,groups.league\nann,1,{at()},{clan},{tier}")
        summary = await cli.answers("board", "import", board, file, *options)
        assert len(summary["warnings"]) == summary["groups_kept"]
        return summary["imported"], summary["groups_kept"]

    assert await outcome("", "bronze") == (1, 0)
    assert await outcome("a", "bronze") == (1, 0)
    assert await outcome("a", "bronze") == (0, 0)
    assert await outcome("a", "gold") == (0, 1)
    assert await outcome("b", "bronze") == ((0, 1) if options else (1, 0))
    assert await group_members(regions, board, "clan") == {"a" if options else "b": {"ann"}}
    assert await group_members(regions, board, "league") == {"bronze": {"ann"}}
    if not options:
        await regions.write("a", board, member="ann", add=1, groups={"clan": "live"})
        assert await outcome("c", "bronze") == (0, 1)


async def test_score_columns_named_like_added_columns_round_trip(regions, cli, file):
    columns = [{"name": name, "min": 0, "max": 9} for name in ("band", "name", "groups")]
    for board in ("clash", "clash-copy"):
        await regions.define(board, columns=columns, **GROUPED)
    await regions.write("a", "clash", member="ann", score={"band": 1, "name": 2, "groups": 3})
    original = await entries(regions, "clash")
    await cli.says("board", "export", "clash", "--output", file, "--profiles")
    await cli.says("board", "import", "clash-copy", file)
    assert await entries(regions, "clash-copy") == original


async def test_export_finds_a_member_that_moves_between_groups(regions, cli, file, monkeypatch):
    await regions.define("movers", rule="best", groups=[{"name": "clan"}])
    for score, (member, clan) in enumerate((("ann", "a"), ("bob", "b"), ("cy", "b"))):
        await regions.write("a", "movers", member=member, score=score, groups={"clan": clan})
    await settled(regions.ring)
    get = Api.get

    def move(api, url, **query):
        if url.endswith("/groups/clan") and query["cursor"] == "a":
            entry = {"member": "cy", "score": 0, "groups": {"clan": "a"}}
            query["after"] = api.send("POST", "/v1/boards/movers/entries", entry)["position"]
        return get(api, url, **query)

    monkeypatch.setattr(group_columns, "GROUPS_AT_ONCE", 1)
    monkeypatch.setattr(Api, "get", move)
    await cli.says("board", "export", "movers", "--output", file)
    assert [row["groups.clan"] for row in read_csv(file)] == ["a", "b", "a"]


async def test_failed_group_read_is_not_exported_as_no_group(regions, cli, file, monkeypatch):
    await regions.define("shed", **GROUPED)
    await regions.write("a", "shed", member="ann", score=1, groups={"a-b": "x"})
    await settled(regions.ring)
    send, failures = Api.send, [{"code": "busy", "detail": "overloaded"}]

    def shed_once(api, *request):
        response = send(api, *request)
        if "reads" in response and failures:
            response["reads"][0] = failures.pop()
        return response

    monkeypatch.setattr(Api, "send", shed_once)
    await cli.says("board", "export", "shed", "--output", file)
    assert (failures, read_csv(file)[0]["groups.a-b"]) == ([], "x")


async def test_bands_that_never_match_are_named(cli):
    medals = [f"--band={name},top=4,group=league" for name in ("gold", "silver", "bronze")]
    options = ["--rule=sum", "--group=league", "--band=a,top=100", "--band=b,top=1", *medals]
    warnings = (await cli.answers("board", "define", "medals", *options))["warnings"]
    fields = [text.partition(":")[0] for text in warnings]
    assert fields == ["bands[1]", "groups[0].bands[1]", "groups[0].bands[2]"]
    for command, *rest in (
        ("define", *options),
        ("update", "--ties=shared"),
        ("reset", "--dry-run"),
        ("reset",),
        ("show",),
    ):
        output = await cli.says("board", command, "medals", *rest)
        assert all(f"warning: {text}" in output for text in warnings)
    fixed = ("--band=b,top=1", "--band=a,top=100", "--remove-group=league")
    assert "warnings" not in await cli.answers("board", "update", "medals", *fixed)


@pytest.mark.parametrize(("other", "exported"), [("all", "all"), ("week", "day:2026-11-30")])
async def test_export_defaults_to_all_or_the_first_window(regions, cli, file, other, exported):
    board = f"default-{other}"
    await regions.define(board, rule="sum", windows=[{"name": "day"}, {"name": other}])
    await regions.write("a", board, member="ann", add=1)
    await settled(regions.ring)
    summary = await cli.answers("board", "export", board, "--output", file)
    assert (summary["window"], summary["rows"]) == (exported, 1)
    assert "not_certified" in await cli.fails("board", "export", board, "--output", file, "--final")


async def test_final_standings_export_and_never_change(regions, cli, file, tmp_path):
    windows = [{"name": "hour"}]
    await regions.define("hourly", rule="best", decimals=1, ties="first", windows=windows)
    await regions.define("leagues", windows=windows, **GROUPED)
    seated = members(0, 3)
    for score, member in enumerate(seated):
        groups = {"league": "bronze", "a-b": "DE"} | ({} if score else {"a_b": "x/1-2"})
        await regions.write("a", "leagues", member=member, score=score, groups=groups)
    rows = "".join(f"m{n},{n // 4}.5,{at(hours=-n) if n % 3 else ''}\n" for n in range(12))
    file.write_text(f"member,score,at\n{rows}")
    window = (await cli.answers("board", "import", "hourly", file, "--window=hour"))["window"]
    await settled(regions.ring)
    live, final, signed = (tmp_path / name for name in ("live.csv", "final.csv", "signed.jsonl"))
    export = ("board", "export", "hourly", "--window", window, "--output")
    await cli.says(*export, live)
    assert live.read_bytes().startswith(b"\xef\xbb\xbfrank,member,score,reached_at\r\n")
    grouped, export_groups = tmp_path / "grouped.csv", ("board", "export", "leagues", "--window")
    await cli.says(*export_groups, window, "--output", grouped)
    own = await cli.answers("rank", "leagues", seated[0], "--group", "league")
    division = own["group"].removeprefix("league:")
    assert [[*row.values()][4:] for row in read_csv(grouped)] == [
        ["'@gold", "DE", "", "bronze", division, "'=up"],
        ["'@gold", "DE", "", "bronze", division, ""],
        ["", "DE", "x/1-2", "bronze", division, "down"],
    ]
    assert "not_certified" in await cli.fails(*export, live, "--final")
    await regions.set_clock(at(hours=3))

    async def exit_code():
        return (await cli.call("final", "hourly", window, "--output", signed)).exit_code

    await eventually(exit_code, equals=0, poll_s=0.2)
    assert "window_closed" in await cli.fails("board", "import", "hourly", file, "--window", window)
    file.write_text(f"member,score,at\nlate,99,{at()}\n")
    assert "no row counts" in await cli.fails("board", "import", "hourly", file, "--results")
    await cli.says(*export, final, "--final")
    assert final.read_bytes() == live.read_bytes()

    async def certified_groups():
        result = await cli.call(*export_groups, window, "--output", final, "--final")
        return result.exit_code == 0 and read_csv(final)

    await eventually(certified_groups, poll_s=0.2)
    assert read_csv(final) == read_csv(grouped)
    await cli.says("board", "retire", "leagues", "--yes")
    assert [row["divisions.league"] for row in await certified_groups()] == [division] * 3

    header, *rows, trailer = map(json.loads, signed.read_text().splitlines())
    places = [{"row": n, "rank": n + 1, "shard_rank": n + 1} for n in range(len(rows))]
    lines = [header, *(row | place for row, place in zip(rows[::-1], places, strict=True)), trailer]
    signed.write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines))
    assert "not match" in await Cli().fails("final", "verify", signed)
