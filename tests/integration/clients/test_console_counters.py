"""The console's Counters view, and items whose IDs are also those of players."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

from agent.store.manual_clock import ManualClock
from tests.integration.clients.test_console import INJECTED, browser, page  # noqa: F401
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.projection_rig import valkey

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

NOON_MS, DAY_MS = 2_209_118_400_000, 86_400_000  # 2040-01-02


@pytest_asyncio.fixture(loop_scope="module")
async def api(tmp_path, page):  # noqa: F811
    async with (
        valkey(tmp_path / "redis") as redis,
        running_api(tmp_path, redis.url, ManualClock(NOON_MS)) as api,
    ):
        yield api
        await page.goto("about:blank")


async def test_search_by_prefix_and_set_a_counter(api, page):  # noqa: F811
    await api.post("/v1/counters", {f"solves:{n:02}": n + 1 for n in range(30)} | {INJECTED: 1})
    await ranks(api, "counters")
    await page.goto(f"{api.url}/#/counters")
    rows = page.locator("tbody tr")
    await expect(rows.first).to_contain_text(INJECTED)
    await page.get_by_label("Name begins with").fill("solves:")
    await expect(rows.first).to_have_text("solves:001")
    await page.get_by_role("button", name="Next").click()
    await expect(rows).to_have_count(5)
    await page.get_by_role("link", name="solves:29").click()
    await page.get_by_text("Correct this score").click()
    await page.get_by_label("New score").fill("0")
    await page.get_by_label("Reason").fill("a test run")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("30 → 0")).to_be_visible()
    await expect(page.get_by_role("main")).not_to_contain_text("player", ignore_case=True)


async def test_item_has_a_history_and_is_not_its_namesake(api, page):  # noqa: F811
    await api.define("views", rule="sum", members="items", windows=[{"name": "day", "grace": "3d"}])
    await api.define("xp", rule="sum")
    views = [{"member": "42", "add": 900 + n, "at": NOON_MS - n * DAY_MS} for n in (0, 2)]
    for board in ("views", "xp"):
        await api.post(f"/v1/boards/{board}/entries", {"entries": views})
        await ranks(api, board)
    await page.goto(f"{api.url}/#/player/42")
    await expect(page.get_by_text("Ranked on 1 board")).to_be_visible()
    await page.goto(f"{api.url}/#/boards/views")
    await page.get_by_role("link", name="42").click()
    await expect(page.locator("canvas")).to_be_visible()
    await page.get_by_text("History as a table").click()
    days = ["day 2040-01-02900", "day 2040-01-010", "day 2039-12-31902"]
    await expect(page.locator("details tbody tr")).to_contain_text(days)
    main = page.get_by_role("main")
    await expect(main).not_to_contain_text("player", ignore_case=True)
    await expect(main).not_to_contain_text("Erase")
    await page.get_by_text("Ban this item").click()
    await page.get_by_label("Reason (shown").fill("spam")
    await page.keyboard.press("Enter")
    await expect(main).to_contain_text("hidden on views")
    await page.get_by_role("link", name="← views").click()
    await expect(page.locator("article", has_text="Banned items")).to_contain_text("42: hidden")
    await page.set_viewport_size({"width": 360, "height": 800})
    assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    await page.goto(f"{api.url}/#/player")
    await expect(main).to_contain_text("No active bans")


async def test_form_suggests_items_for_likes(api, page):  # noqa: F811
    await page.goto(f"{api.url}/#/boards")
    await page.get_by_text("Define a new board").click()
    await page.get_by_label("Name", exact=True).fill("likes")
    await page.get_by_label("Scoring rule").select_option("distinct")
    await expect(page.get_by_text("choose items")).to_be_visible()
    await page.get_by_label("Members are").select_option("items")
    await page.get_by_role("button", name="Preview").click()
    await page.get_by_role("button", name="Define likes").click()
    await expect(page.get_by_role("heading", name="likes")).to_be_visible()
    assert (await api.get("/v1/boards/likes")).body["definition"]["members"] == "items"


async def test_download_has_a_counter_that_overtook_its_cursor(api, page):  # noqa: F811
    await api.post("/v1/counters", {f"c{n}": n + 1 for n in range(1100)})
    await ranks(api, "counters")

    async def overtake(route):
        await api.post("/v1/counters", {"c0": 5000})
        await ranks(api, "counters")
        await route.continue_()

    await page.route(lambda url: "/entries" in url and "cursor=" in url, overtake)
    await page.goto(f"{api.url}/#/boards/counters")
    async with page.expect_download() as started:
        await page.get_by_role("button", name="Download CSV").click()
    _, *lines = (await (await started.value).path()).read_text().splitlines()
    assert (len(lines), lines[0].split(",")[:3]) == (1100, ["1", "c0", "5001"])
