"""Tokens and IDs that were pasted into the console from a document or a chat."""

import pytest
from playwright.async_api import expect

from tests.integration.api.test_api_auth import TOKENS
from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.projection_rig import valkey

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


@pytest.mark.parametrize("token", ["“reader”", "пароль", "wrong", "read\x01er"])
async def test_invalid_token_is_reported_without_api_advice(tmp_path, page, token):  # noqa: F811
    (tmp_path / "tokens.toml").write_text(TOKENS)
    async with running_api(tmp_path, tokens_file="tokens.toml") as api:
        await page.goto(f"{api.url}/#/boards")
        await page.get_by_label("Token").fill(token)
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("alert").locator("strong")).to_have_text("Invalid token")
        await expect(page.get_by_role("alert")).not_to_contain_text("Bearer")
        await page.get_by_label("Token").fill(" reader\N{NO-BREAK SPACE}")
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("heading", level=1)).to_have_text("Boards")
        await page.goto("about:blank")


async def test_ids_are_trimmed_and_those_with_spaces_stay_reachable(tmp_path, page):  # noqa: F811
    async with valkey(tmp_path / "redis") as redis, running_api(tmp_path, redis.url) as api:
        await api.define("cup", rule="sum")
        entries = [{"member": "ann", "add": 111}, {"member": " bob ", "add": 222}]
        await api.post("/v1/boards/cup/entries", {"entries": entries})
        await ranks(api, "cup")
        await page.goto(f"{api.url}/#/boards/cup")
        search = page.get_by_label("Player on this board")
        found = page.locator("tr[aria-current]")
        await search.fill("\tann ")
        await page.keyboard.press("Enter")
        await expect(found).to_contain_text("111")
        await expect(search).to_have_value("ann")
        await search.fill(" bob ")
        await page.get_by_role("button", name="Search with the spaces").click()
        await expect(found).to_contain_text("222")

        await page.get_by_text("Compare friends").click()
        await page.get_by_label("Names, one per line").fill("ann \n \n bob \n cy")
        await page.get_by_role("button", name="Compare").click()
        await expect(page.locator("details tbody tr")).to_contain_text(["222", "111"])
        await expect(page.get_by_text("Not ranked:")).to_have_text("Not ranked: cy")
        await page.goto("about:blank")
