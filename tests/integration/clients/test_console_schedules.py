"""The console shows a repeating season between occurrences, and compares friends."""

import pytest
from playwright.async_api import expect

from tests.integration.clients.test_console import INJECTED, browser, page  # noqa: F401
from tests.integration.fixtures.api_finals_rig import NOON, add, certifying_api, set_clock
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.console_rig import CHROMIUM

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


async def test_gap_shows_the_latest_occurrence(tmp_path, page):  # noqa: F811
    cup = {"name": "season:cup", "start": NOON, "every": "7d", "duration": "2d", "certify": False}
    async with certifying_api(tmp_path) as api:
        await api.define("b", rule="sum", add={"min": 0, "max": 500}, windows=[cup])
        await add(api, ann=3, bob=5, cy=9)
        await set_clock(api, "2026-12-04T00:00:00Z")
        await ranks(api, "b")
        await page.goto(f"{api.url}/#/boards/b")
        for text in (
            "An entry adds at least 0 and at most 500. The season cup repeats every 7d for 2d",
            "The next season cup opens",
            "Top of 3 players",
        ):
            await expect(page.get_by_text(text)).to_be_visible()
        await expect(page.get_by_label("Window")).to_have_value("season:cup:2026-11-30")

        await page.get_by_text("Compare friends").click()
        await page.get_by_label("Names, one per line").fill(f"ann\n{INJECTED}\nbob\n")
        await page.get_by_role("button", name="Compare").click()
        friends = page.locator("details", has_text="Compare friends")
        await expect(friends.get_by_role("rowheader")).to_have_text(["bob", "ann"])
        await expect(friends.get_by_text(f"Not ranked: {INJECTED}")).to_be_visible()

        await page.goto(f"{api.url}/#/player/ann")
        await expect(page.get_by_role("row", name="season cup, 2026-11-30 3 of 3")).to_be_visible()
        await page.goto("about:blank")
