"""Reviewing sudden jumps in the console, up to a disqualification."""

import pytest
from playwright.async_api import expect

from tests.integration.clients.test_console import INJECTED, browser, page  # noqa: F401
from tests.integration.clients.test_console_operations import TABLES_FIT
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.history_rig import running_history

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


async def test_review_and_disqualify(tmp_path, page):  # noqa: F811
    async with running_history(tmp_path, 1) as region:
        await region.board("xp")
        await region.send("a", "PUT", "/v1/profiles/eve", {"name": "Evelyn"})
        await region.enter("xp", {"eve": 30, "ann": 500})
        first = await region.close_day("xp")
        await region.enter("xp", {"eve": 900, "ann": 600, INJECTED: 400})
        second = await region.close_day("xp")
        await page.goto(f"{region.urls[0]}/#/boards/xp?window={first}")
        await page.get_by_text("Sudden jumps").click()
        card = page.locator("details", has_text="Sudden jumps")
        await expect(card).to_contain_text("no recent certified window")

        await page.get_by_label("Window").select_option(second)
        rows = card.locator("tbody tr")
        eve = "1Evelyn eve90030 in day 2026-11-302,900%"
        await expect(rows).to_contain_text([eve, f"3{INJECTED}400new"])
        await card.get_by_label("Least improvement").fill("20")
        await card.get_by_role("button", name="Set threshold").click()
        await expect(card).to_contain_text("2 jumps of 20% or more and 1 new player")

        await card.get_by_role("button", name="Disqualify eve").click()
        await page.get_by_label("Reason for the disqualification").fill("a bot")
        await page.keyboard.press("Enter")
        await expect(rows.first).to_contain_text("banned or disqualified")
        await expect(rows).to_have_count(3)
        await page.set_viewport_size({"width": 390, "height": 800})
        assert await page.evaluate(TABLES_FIT)
        await page.get_by_label("Window").select_option("all")
        await expect(card).to_have_count(0)
        await page.goto("about:blank")
