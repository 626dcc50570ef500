"""The console shows the agent's figures for a player: scores, final standings and erasure."""

import csv
import re

import pytest
import pytest_asyncio
from playwright.async_api import expect

from agent.shards import shard_of
from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.history_rig import running_history

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
HONEST = {f"p{number}": 100 + number for number in range(24)}
SHARDS = 2


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def region(tmp_path_factory):
    async with running_history(tmp_path_factory.mktemp("region"), SHARDS) as running:
        yield running


async def test_an_outlier_is_disqualified_from_a_window_held_beyond_its_keep(region, page):  # noqa: F811
    assert shard_of(b"eve", SHARDS) == 1
    await region.board("xp", review="manual")
    await region.send("a", "PUT", "/v1/profiles/eve", {"name": "Shadow"})
    await region.enter("xp", HONEST | {"eve": 9_000})
    day = await region.close_day("xp")
    await region.next_day(10)

    await page.goto(f"{region.urls[1]}/#/boards/xp?window={day}")
    await expect(page.get_by_text("The review is overdue.")).to_be_visible()
    await page.get_by_text("Outliers", exact=True).click()
    outliers = page.locator("details", has_text="1 outlier among 25 players")
    await expect(outliers.get_by_role("rowheader")).to_have_text("Shadow eve")
    await page.get_by_role("button", name="Disqualify eve").click()
    await expect(page.get_by_text("eve has 9,000 in")).to_be_visible()
    await page.get_by_label("Reason for the disqualification").fill("a bot")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("eve was disqualified")).to_be_visible()
    await page.reload()
    await page.get_by_text("Outliers", exact=True).click()
    await expect(outliers.get_by_role("rowheader")).to_contain_text("banned or disqualified")


@pytest.mark.parametrize("rule", ["best", "latest"])
async def test_score_by_region_equals_a_corrected_score(region, page, rule):  # noqa: F811
    await region.define(rule, rule=rule)
    await region.enter(rule, {rule: 100}, field="score")
    await page.goto(f"{region.urls[0]}/#/player/{rule}")
    await page.get_by_text(f"Details on {rule}").click()
    shares = page.locator("td[data-title='score by region']")
    await expect(shares).to_have_text("a 100")
    await page.get_by_text("Correct this score").click()
    await page.get_by_label("New score").fill("60000")
    await page.get_by_label("Reason", exact=True).fill("a typo")
    await page.get_by_role("button", name="Set score").click()
    await expect(shares).to_have_text("a 60,000")
    await region.send("a", "DELETE", f"/v1/boards/{rule}/entries/{rule}")
    await page.reload()
    await page.get_by_text("Other boards").click()
    await page.get_by_text(f"Details on {rule}").click()
    await expect(shares).to_have_text("\N{EN DASH}")


async def test_final_csv_has_erased_and_disqualified_winners(region, page, tmp_path):  # noqa: F811
    await region.board("cup", bands=[{"name": "podium", "top": 3}])
    await region.enter("cup", {"gone": 40, "left": 30, "cheat": 20, "fair": 10})
    day = await region.close_day("cup")
    for member in ("gone", "left"):
        await region.send("a", "DELETE", f"/v1/members/{member}")
    await region.send("a", "PUT", f"/v1/boards/cup/windows/{day}/disqualifications/cheat", {})

    await page.goto(f"{region.urls[0]}/#/boards/cup?window={day}")
    on_screen = ["erased", "erased", "cheat banned or disqualified", "fair"]
    await expect(page.get_by_role("rowheader")).to_have_text(on_screen)
    async with page.expect_download() as download:
        await page.get_by_role("button", name="Download CSV").click()
    file = tmp_path / "cup.csv"
    await (await download.value).save_as(file)
    columns = "rank", "member", "score", "band", "erased", "banned"
    rows = csv.DictReader(file.read_text("utf-8-sig").splitlines())
    assert [tuple(map(row.get, columns)) for row in rows] == [
        ("1", "", "40", "podium", "true", ""),
        ("2", "", "30", "podium", "true", ""),
        ("3", "cheat", "20", "podium", "", "true"),
        ("4", "fair", "10", "", "", ""),
    ]

    await region.define("copy", rule="sum")
    summary = await Cli(region.ring["a"]).answers("board", "import", "copy", file)
    assert (summary["rows"], summary["imported"], summary["erased"]) == (4, 2, 2)


async def test_erasure_shows_the_whole_preview_and_then_the_receipt(region, page):  # noqa: F811
    await region.define("gems", rule="sum")
    await region.define("likes", rule="distinct", members="items")
    await region.enter("gems", {"guest": 5, "zoe": 7})
    await region.send("a", "POST", "/v1/members/guest/merge", {"into": "zoe"})
    await region.send("a", "PUT", "/v1/profiles/zoe", {"name": "Zoe"})
    await region.send("a", "PUT", "/v1/bans/zoe", {})
    await region.send("a", "POST", "/v1/counters/zoe", {"by": 1})

    await page.goto(f"{region.urls[1]}/#/player/zoe")
    await page.get_by_text("Erase this player").click()
    await page.get_by_role("button", name="Preview data loss").click()
    preview = page.get_by_role("status").filter(has_text="Permanently lost")
    for loss in ("data on gems", "the profile", "merged accounts", "bans", "final standings"):
        await expect(preview.get_by_role("listitem").filter(has_text=loss)).to_have_count(1)
    await expect(preview).to_contain_text("Any likes that it gave on likes keep counting")
    await expect(preview).to_contain_text("The counter zoe is kept.")

    await page.get_by_role("button", name="Erase zoe").click()
    await expect(page.get_by_role("heading", name="This player was erased")).to_be_in_viewport()
    await expect(page.get_by_role("alert")).to_contain_text("Erase that ID too.")
    await expect(page.get_by_role("list", name="Receipt")).to_contain_text(
        "Every agent has deleted"
    )
    receipt = await region.send("a", "GET", "/v1/members/zoe")
    times = [receipt["erased_at"], receipt["confirmations"][0]["confirmed_at"]]
    await expect(page.locator("time").first).to_have_attribute("datetime", times[0])
    await expect(page.locator("tbody time")).to_have_attribute("datetime", times[1])


async def test_a_revision_is_not_labelled_as_an_override(region, page, tmp_path):  # noqa: F811
    """The feed omits version 0 of a window that was revised while it was held."""
    cli = Cli(region.ring["a"])
    await region.board("duel", review="manual")
    await region.enter("duel", {"ann": 2, "bob": 1})
    day = await region.close_day("duel")
    await cli.says("disqualify", "duel", day, "ann")
    await cli.says("certify", "duel", day, "--revise")
    revised = (await region.final("a", "duel", day, version=1))["certificate"]
    assert (revised["mode"], revised["revision"]) == ("override", True)
    await cli.says("approve", "duel", day)

    await page.goto(f"{region.urls[0]}/#/finals?board=duel")
    status = page.locator("td[data-title='status']", has_text="version 1")
    await expect(status).to_have_text("current version 1 revised")
    await page.goto(f"{region.urls[0]}/#/boards/duel?window={day}")
    version = page.get_by_role("listitem").filter(has_text="Version 1")
    await expect(version).to_have_text(re.compile("Version 1 current revised"))

    assert f"{revised['hash']} (revised)" in await cli.says("final", "duel", day, "--version", "0")
    exported = await cli.says("final", "duel", day, "--output", tmp_path / "duel.jsonl")
    assert "version 1 (revised)" in exported
