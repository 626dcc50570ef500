"""The console shows the agent's figures for a player: scores, final standings and erasure."""

import pytest
from playwright.async_api import expect

from agent.shards import shard_of
from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.history_rig import running_history

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
HONEST = {f"p{number}": 100 + number for number in range(24)}


async def test_an_outlier_is_disqualified_from_a_window_held_beyond_its_keep(tmp_path, page):  # noqa: F811
    cheater = next(name for name in ("eve", "ivy", "mal", "zed") if shard_of(name.encode(), 2))
    async with running_history(tmp_path, 2) as region:
        await region.board("xp", review="manual")
        await region.send("a", "PUT", f"/v1/profiles/{cheater}", {"name": "Shadow"})
        await region.enter("xp", HONEST | {cheater: 9_000})
        day = await region.close_day("xp")
        await region.next_day(10)

        await page.goto(f"{region.urls[1]}/#/boards/xp?window={day}")
        await expect(page.get_by_text("The review is overdue.")).to_be_visible()
        await page.get_by_text("Outliers", exact=True).click()
        outliers = page.locator("details", has_text="1 outlier among 25 players")
        await expect(outliers.get_by_role("rowheader")).to_have_text(f"Shadow {cheater}")
        await page.get_by_role("button", name=f"Disqualify {cheater}").click()
        await expect(page.get_by_text(f"{cheater} has 9,000 in")).to_be_visible()
        await page.get_by_label("Reason for the disqualification").fill("a bot")
        await page.keyboard.press("Enter")
        await expect(page.get_by_text(f"{cheater} was disqualified")).to_be_visible()
        await expect(outliers.get_by_role("rowheader")).to_contain_text("banned or disqualified")
        await page.goto("about:blank")
