"""The console shows groups and leagues."""

import re

import pytest
from playwright.async_api import expect

from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.clients.test_console_form import definition_of, fill, part, submit
from tests.integration.clients.test_console_operations import download
from tests.integration.fixtures.api_finals_rig import (
    CLOSED,
    DAY,
    add,
    certifying_api,
    final,
    set_clock,
)
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.waiting import eventually

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
MARKUP = "<b>A&B</b>"


async def test_a_group_is_chosen_from_its_grouping(tmp_path, page):  # noqa: F811
    async with running_api(tmp_path) as api:
        await api.define("b", rule="sum", groups=[{"name": "clan"}])
        clans = {"ann": MARKUP, "bob": MARKUP, "cy": "other"}
        entries = [
            {"member": name, "add": score, "groups": {"clan": clan}}
            for score, (name, clan) in enumerate(clans.items(), 1)
        ]
        await api.post("/v1/boards/b/entries", {"entries": entries})
        await ranks(api, "b")
        await page.goto(f"{api.url}/#/boards/b")
        await page.get_by_label("Grouping").select_option("clan")
        await page.locator("select").nth(2).select_option(label=f"{MARKUP} (2 players)")
        await expect(page.get_by_role("rowheader")).to_have_text(["bob", "ann"])
        await page.get_by_label("Player on this board").fill("ann")
        await page.keyboard.press("Enter")
        await expect(page.get_by_text(f"ann: 2 of 2 in clan {MARKUP}")).to_be_visible()
        await page.goto("about:blank")


async def test_a_league_shows_tiers_and_moves_and_survives_an_edit(tmp_path, page):  # noqa: F811
    tiers = [{"name": "low", "promote": 1}, {"name": MARKUP, "relegate": 1}]
    league = {"name": "league", "size": 2, "tiers": tiers, "min_score": 1, "window": "day"}
    groups = [league, {"name": "clan", "lock": True}]
    async with certifying_api(tmp_path) as api:
        await api.define("b", rule="sum", windows=[{"name": "all"}, {"name": "day"}], groups=groups)
        await add(api, ann=9, bob=5)
        await set_clock(api, CLOSED)
        await final(api)
        await add(api, ann=1, bob=1, cy=2, dee=3)

        async def seated() -> int:
            listed = await api.get("/v1/boards/b/groups/league?window=day")
            return sum(group["size"] for group in listed.body.get("groups", ()))

        await eventually(seated, equals=4)
        await page.goto(f"{api.url}/#/boards/b")
        await expect(page.get_by_label("Grouping").get_by_role("option")).to_have_text(
            ["none", "clan"]
        )
        assert len(await download(page)) == 4  # a window without the league
        await page.get_by_text("Tiers of league").click()
        rows = page.locator("details tbody tr")
        await expect(rows).to_have_text([f"{MARKUP}11200", "low32220"])
        await rows.get_by_role("link", name="low").click()
        await expect(page.locator("article tbody tr")).to_contain_text(["↑ up", ""])
        assert [row["league.move"] for row in await download(page)] == ["up", ""]

        await page.goto(f"{api.url}/#/player/ann")
        tier = page.get_by_role("article").filter(has_text="Tiers")
        await expect(tier).to_contain_text(f"league{MARKUP}a certified result")
        past = page.get_by_role("article").filter(has_text="Past results")
        await expect(past).to_contain_text("1 of 2 ↑ up")

        await api.call("PUT", f"/v1/boards/b/windows/{DAY}/disqualifications/ann", {})
        await page.goto(f"{api.url}/#/boards/b?window={DAY}")
        await page.get_by_text("Revise the final standings").click()
        await expect(page.get_by_role("row", name="bob changes")).to_have_text(
            re.compile(r"2 of 2\s+rank 1 .*1 of 1\s+↑ up")
        )

        await page.get_by_text("Change or reset").click()
        await fill(part(page, "grouping league"), {"Division size": "3"})
        await submit(page, "Change b")
        assert (await definition_of(api, "b"))["groups"] == [league | {"size": 3}, groups[1]]

        await api.call("PATCH", "/v1/boards/b", {"bands": [{"name": "newer", "top": 1}]})
        await page.get_by_text("More options").click()
        await page.get_by_label("Apply the board's current").check()
        await expect(page.get_by_role("row", name="bob changes")).to_contain_text("newer")
        await page.goto("about:blank")
