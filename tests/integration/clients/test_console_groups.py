"""The console shows one group's ranks, and a player within its group."""

import pytest
from playwright.async_api import expect

from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.console_rig import CHROMIUM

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
        await expect(page.get_by_text(f"ann: 2 of 2 in clan:{MARKUP}")).to_be_visible()
        await page.goto("about:blank")
