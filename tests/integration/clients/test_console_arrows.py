"""The console adds `keep_yesterday` to a window, and shows its arrows."""

import pytest
from playwright.async_api import expect

from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.api_finals_rig import add, certifying_api, set_clock
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.console_rig import CHROMIUM

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


async def test_arrows_since_yesterday(tmp_path, page):  # noqa: F811
    async with certifying_api(tmp_path) as api:
        await api.define("b", rule="sum", windows=[{"name": "week"}])
        await add(api, ann=100, bob=50, cy=10)
        await set_clock(api, "2026-12-01T12:00:00Z")
        await page.goto(f"{api.url}/#/boards/b")
        await expect(page.get_by_text("Top of 3 players")).to_be_visible()
        await expect(page.get_by_role("rowheader")).to_have_text(["ann", "bob", "cy"])

        await page.get_by_text("Change or reset this board").click()
        await page.get_by_label("Rank changes").select_option(label="since yesterday")
        await page.get_by_role("button", name="Preview").click()
        await page.get_by_role("button", name="Change b").click()
        late = page.get_by_text("Today's rank changes count from")
        await expect(late).to_be_visible()

        await set_clock(api, "2026-12-02T00:00:00Z")
        await add(api, cy=60, zoe=1)
        await ranks(api, "b")
        await expect(page.get_by_role("row", name="2 cy up 1 70")).to_be_visible()
        await expect(page.get_by_role("row", name="3 bob down 1 50")).to_be_visible()
        await expect(page.get_by_role("row", name="4 zoe new 1")).to_be_visible()
        await expect(late).to_have_count(0)
        await page.goto("about:blank")
