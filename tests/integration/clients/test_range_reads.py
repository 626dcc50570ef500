"""The CLI, both clients and the console read ranges of days from an agent with two shards."""

import asyncio
import csv
import json
import re
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
import pytest_asyncio
from playwright.async_api import expect
from tallyring import AsyncClient, Client, Malformed, UnknownWindow
from tallyring.redis import AsyncReader

from cluster.local_ring.ring import LocalRing
from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.node_rig import needs_node, node
from tests.integration.fixtures.scripted_region import scripted_region
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")

ZONE = ZoneInfo("Pacific/Kiritimati")  # its date differs from UTC's for most of the day
NOW = datetime.now(ZONE)
SCORES_BY_DAYS_AGO = {
    4: {"cy": 100},
    3: {"ann": 5, "bob": 7},
    2: {"ann": 4, "cy": 1},
    1: {"bob": 50},
}
FIRST, LAST, EXPIRED = (str(NOW.date() - timedelta(days)) for days in (3, 2, 60))
RANGE, DATES = f"day:{FIRST}..{LAST}", ("--from", FIRST, "--to", LAST)
ROWS = [("ann", 9), ("bob", 7), ("cy", 1)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    """The board `b` has groups and arrows, which its ranges lack."""
    day = {"name": "day", "zone": ZONE.key, "grace": "7d", "keep": "8d"}
    week = {"name": "week", "zone": ZONE.key, "keep_yesterday": True}
    settings = {"ring": {"shards": 2}, "projection": {"sliding_s": 0.2}}
    async with LocalRing(("eu",), settings=settings) as ring, AsyncClient(ring["eu"].url) as game:
        await game.create(
            "b", rule="sum", windows=[day, week], key_retention="7d", groups=[{"name": "country"}]
        )
        for days, scores in SCORES_BY_DAYS_AGO.items():
            for member, amount in scores.items():
                at = NOW - timedelta(days)
                await game.add("b", member, amount, at=at, groups={"country": "DE"})
        yield ring["eu"]


def rows_of(document):
    return [(row["member"], row["score"]) for row in document["entries"]]


async def test_commands(agent):
    cli = Cli(agent)
    top = await cli.answers("top", "b", *DATES)
    assert (top["window"], rows_of(top)) == (RANGE, ROWS)
    assert rows_of(await cli.answers("top", "b", "--window", RANGE)) == ROWS
    assert (await cli.answers("rank", "b", "bob", *DATES))["rank"] == 2
    assert (await cli.answers("rank", "b", "--score", 8, *DATES))["rank"] == 2
    assert rows_of(await cli.answers("among", "b", "cy", "bob", *DATES)) == ROWS[1:]
    assert (await cli.answers("explain", "b", "ann", *DATES))["score"] == 9
    assert "unknown_window" in await cli.fails("top", "b", "--from", EXPIRED)
    assert "compared" not in await cli.answers("top", "b", "--from", NOW.strftime("%G-W%V"))


async def test_from_alone_ends_today_in_the_zone_of_the_board(agent):
    top = await Cli(agent).answers("top", "b", "--from", LAST)
    assert top["window"] in {f"day:{LAST}..{now.date()}" for now in (NOW, datetime.now(ZONE))}
    assert rows_of(top) == [("bob", 50), ("ann", 4), ("cy", 1)]


async def test_export(agent, tmp_path):
    output = tmp_path / "range.csv"
    summary = await Cli(agent).answers("board", "export", "b", *DATES, "--output", output)
    assert summary["window"] == RANGE
    rows = [*csv.DictReader(output.read_text("utf-8-sig").splitlines())]
    assert [*rows[0]] == ["rank", "member", "score", "reached_at"]
    assert [(row["member"], int(row["score"])) for row in rows] == ROWS


@pytest.mark.parametrize(
    "arguments",
    [
        "top b --to 2026-12-01",
        "top b --from 2026-12-01 --window day",
        "top b --from 2026-12-01 --to 2026-12",
        "top b --from 1.12.2026",
        "rank b ann --from 2026-12-01 --previous",
        "board export b --from 2026-12 --to 2026-12 --final --output b.csv",
        "board export b --window day:2026-12-01..2026-12-02 --past --output b.csv",
    ],
)
async def test_usage_errors(agent, arguments):
    assert (await Cli(agent).call(*arguments.split())).exit_code == 2


@pytest.mark.parametrize(
    ("kind", "date"),
    [("hour", "2026-12-01T08"), ("week", "2026-W49"), ("month", "2026-12"), ("year", "2026")],
)
async def test_command_infers_the_kind_and_waits_for_the_computation(kind, date, monkeypatch):
    monkeypatch.setattr("cluster.commands.common.api.RANGE_RETRY_S", 0.01)
    windows = []
    async with scripted_region() as eu:
        eu.held = lambda request: windows.append(request.query["window"])
        eu.errors["/v1/boards/b/entries"] = (503, "rebuilding")
        command = asyncio.create_task(Cli(eu).call("top", "b", "--from", date, "--to", date))
        await eventually(lambda: len(windows) > 1 or command.done())
        eu.errors.clear()
        assert (await command).exit_code == 0
    assert {*windows} == {f"{kind}:{date}..{date}"}


async def test_dry_run_while_the_first_window_has_not_begun(agent):
    cli = Cli(agent)
    await cli.says("board", "define", "added", "--rule", "sum")
    await cli.says(
        *["board", "define", "added", "--rule", "sum", "--window", "year", "--window", "all"]
    )
    assert "unknown_window" in await cli.fails("top", "added")
    assert (await cli.answers("board", "reset", "added", "--dry-run"))["members"] == 0


async def test_python_clients(agent):
    async with AsyncClient(agent.url) as game:
        ranks = await asyncio.gather(*(game.rank("b", name, window=RANGE) for name, _ in ROWS))
        assert [(each.member, each.score) for each in ranks] == ROWS
        pages = [each async for each in game.pages("b", window=RANGE, limit=2)]
        assert [(row.member, row.score) for each in pages for row in each.entries] == ROWS
        (among,) = await game.read([{"board": "b", "window": RANGE, "members": ["bob", "cy"]}])
        assert (among.window, among.total) == (RANGE, 2)
        with pytest.raises(UnknownWindow):
            await game.top("b", window=f"day:{EXPIRED}..{LAST}")
    with Client(agent.url) as blocking:
        assert blocking.rank_of_score("b", 8, window=RANGE).rank == 2
        assert next(blocking.live("b", window=RANGE)).total == len(ROWS)


async def test_direct_reader_rejects_a_range_that_is_in_redis(agent):
    await Cli(agent).says("top", "b", *DATES)
    async with AsyncReader(agent.redis_url) as reader:
        with pytest.raises(Malformed):
            await reader.top("b", window=RANGE)


@needs_node
async def test_typescript_client(agent):
    program = """
        import { Client } from "tallyring-client";
        const [url, window] = process.argv.slice(1);
        const game = new Client([url]);
        const ranks = ["ann", "bob", "cy"].map((id) => game.rank("b", id, { window }));
        const entries = await Promise.all(ranks);
        const pages = [{ entries }, await game.top("b", { window })];
        for await (const page of game.live("b", { window })) {
          pages.push(page);
          break;
        }
        console.log(JSON.stringify(pages));
        await game.close();
    """
    pages = json.loads(await node("--input-type=module", "-e", program, agent.url, RANGE))
    assert [*map(rows_of, pages)] == [ROWS] * 3


@needs_chromium
async def test_console(agent, page):  # noqa: F811
    async def choose(first):
        await page.get_by_label("First day").fill(first)
        await page.get_by_label("Last day").fill(LAST)
        await page.get_by_role("button", name="Rank these days").click()

    await page.goto(f"{agent.url}/#/boards/b?group=country:DE")
    await page.get_by_label("Window").select_option("range")
    reads = re.compile(r"/entries\?")
    problem = {"content_type": "application/problem+json", "json": {"code": "rebuilding"}}
    await page.route(reads, lambda route: route.fulfill(status=503, **problem))
    async with page.expect_response(reads):
        await choose(FIRST)
    await expect(page.get_by_role("status")).to_have_attribute("aria-busy", "true")
    await expect(page.get_by_role("alert")).to_have_count(0)
    await page.unroute(reads)
    await expect(page.get_by_role("rowheader")).to_have_text(["ann", "bob", "cy"])

    await page.reload()
    await expect(page.get_by_label("First day")).to_have_value(FIRST)
    await expect(page.get_by_role("combobox")).to_have_value(
        "range"
    )  # and there is none for groups
    await expect(page.get_by_text("Disqualify or reinstate")).to_have_count(0)
    async with page.expect_download() as download:
        await page.get_by_role("button", name="Download CSV").click()
    lines = (await (await download.value).path()).read_text("utf-8-sig").splitlines()
    assert [(row["member"], int(row["score"])) for row in csv.DictReader(lines)] == ROWS

    await choose(EXPIRED)
    await expect(page.get_by_role("alert")).to_contain_text("keep")
    await page.goto("about:blank")


@needs_chromium
async def test_console_corrects_a_sliding_window_through_its_day(agent, page):  # noqa: F811
    async with AsyncClient(agent.url) as game:
        await game.create("recent", rule="sum", windows=["last:7d"])
        await game.add("recent", "dee", 900, rank=True)

        async def score():
            return [row.score for row in (await game.top("recent")).entries]

        await eventually(score, equals=[900])
        await page.goto(f"{agent.url}/#/player/dee")
        await page.get_by_text("Details on recent").click()
        await page.get_by_text("Correct this score").click()
        await page.get_by_label("New score").fill("12")
        await page.get_by_label("Reason", exact=True).fill("refund")
        await page.get_by_role("button", name="Set score").click()
        await eventually(score, equals=[12])
    await page.goto("about:blank")
