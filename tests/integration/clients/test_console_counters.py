"""The console's Counters view, and items whose IDs are also those of players."""

import re
from urllib.parse import quote

import pytest
import pytest_asyncio
from playwright.async_api import expect

from agent.store.manual_clock import ManualClock
from tests.integration.api.test_api_auth import TOKENS
from tests.integration.api.test_api_auth import token as token_entry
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
NONE = "\N{EN DASH}"
MISSING = "No such counter"


@pytest_asyncio.fixture(loop_scope="module")
async def api(tmp_path, page):  # noqa: F811
    async with (
        valkey(tmp_path / "redis") as redis,
        running_api(tmp_path, redis.url, ManualClock(NOON_MS)) as api,
    ):
        yield api
        await page.goto("about:blank")


async def value_of(api, name):
    return (await api.get(f"/v1/counters/{quote(name, safe='')}")).body["value"]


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
    await expect(page.get_by_label("Current value")).to_have_text("30")
    await page.get_by_label("New value").fill("-4")
    await page.get_by_label("Reason").fill("a test run")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("30 → -4")).to_be_visible()
    await expect(page.get_by_label("Current value")).to_have_text("-4")
    assert await value_of(api, "solves:29") == -4
    await page.get_by_text("Value by region").click()
    main = page.get_by_role("main")
    await expect(main).to_contain_text("a test run")
    await expect(main).not_to_contain_text(re.compile("player|just ahead|ban|erase", re.IGNORECASE))


async def test_delete_a_counter_after_confirmation(api, page):  # noqa: F811
    name = f"{INJECTED}/?#%{'w' * 100}"
    await api.post("/v1/counters", {name: 1234, "other": 1})
    await page.set_viewport_size({"width": 360, "height": 800})
    await page.goto(f"{api.url}/#/counters")
    await page.get_by_role("link", name=name).click()
    await expect(page.get_by_role("heading", level=1)).to_have_text(name)
    await page.get_by_role("button", name="Delete…").click()
    await expect(page.get_by_role("listitem")).to_contain_text("1,234")
    assert await value_of(api, name) == 1234
    assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    await page.get_by_role("button", name="Delete this counter").click()
    await expect(page.get_by_label("Current value")).to_have_text(MISSING)
    await expect(page.get_by_text("Deleted. The value was 1,234.")).to_be_visible()
    await expect(page.get_by_role("button", name="Delete this counter")).to_have_count(0)
    await page.get_by_role("link", name="← counters").click()
    await expect(page.locator("tbody tr")).to_have_text(["other1"])


async def test_set_rejects_invalid_values(api, page):  # noqa: F811
    await api.post("/v1/counters", {"visits": 7})
    await page.goto(f"{api.url}/#/counters/visits")
    for text in ("1.5", "ten", " ", "1e3", "0x10", "1,000", str(2**53 + 1), str(-(2**53))):
        await page.get_by_label("New value").fill(text)
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("alert")).to_contain_text(f"“{text.strip()}” is")
    assert await value_of(api, "visits") == 7
    await page.get_by_label("New value").fill(f" {2**53 - 1} ")
    await page.get_by_label("Reason").fill("é" * 200)  # the limit is in bytes
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("alert")).to_contain_text("reason")
    await page.get_by_label("Reason").fill("")
    await page.keyboard.press("Enter")
    await expect(page.get_by_label("Current value")).to_have_text(f"{2**53 - 1:,}")
    await expect(page.get_by_role("alert")).to_have_count(0)


async def test_values_beyond_53_bits_are_not_rounded(api, page):  # noqa: F811
    """Only concurrent increments in several regions produce such a value, so it is substituted."""

    async def enlarge(route):
        response = await route.fetch()
        body = re.sub(r":7654321\b", f":{2**53 + 1}", await response.text())
        await route.fulfill(response=response, body=body)

    await api.post("/v1/counters", {"visits": 7654321})
    await page.route(re.compile("/v1/(counters|explain)"), enlarge)
    await page.goto(f"{api.url}/#/counters")
    exact = f"{2**53 + 1:,}"
    await expect(page.locator("tbody td")).to_have_text(exact)
    await page.get_by_role("link", name="visits").click()
    await expect(page.get_by_label("Current value")).to_have_text(exact)
    await page.get_by_text("Value by region").click()
    await expect(page.locator("tbody")).to_contain_text(exact)
    await page.get_by_label("New value").fill("0")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text(f"{exact} → 0")).to_be_visible()
    await page.unroute_all(behavior="ignoreErrors")


@pytest.mark.parametrize(("token", "may_write"), [("reader", False), ("editor", True)])
async def test_changing_a_counter_needs_the_write_scope(tmp_path, page, token, may_write):  # noqa: F811
    (tmp_path / "tokens.toml").write_text(TOKENS + token_entry("editor", "read write", "counters"))
    async with running_api(tmp_path, tokens_file="tokens.toml") as api:
        await page.goto(f"{api.url}/#/counters/visits")
        await page.get_by_label("Token").fill(token)
        await page.keyboard.press("Enter")
        await expect(page.get_by_label("Current value")).to_have_text(MISSING)
        buttons = page.get_by_role("main").get_by_role("button")
        await expect(buttons).to_have_count(int(may_write))
        if may_write:
            await page.get_by_label("New value").fill("5")
            await page.keyboard.press("Enter")
        else:
            editor = {"Authorization": "Bearer editor"}
            await api.call("PUT", "/v1/counters/visits", {"value": 5}, headers=editor)
        await expect(page.get_by_label("Current value")).to_have_text("5")
        await expect(buttons).to_have_count(2 * may_write)
        await page.goto("about:blank")


async def test_ban_of_a_counter_can_be_lifted(api, page):  # noqa: F811
    await api.call("PUT", "/v1/boards/counters/bans/visits", {"reason": "spam"})
    await page.goto(f"{api.url}/#/counters/visits")
    await page.get_by_role("button", name="Lift this ban").click()
    await expect(page.get_by_text("hidden on counters")).to_have_count(0)
    assert (await api.get("/v1/bans")).body["bans"] == []


@pytest.mark.parametrize(
    ("rule", "field", "values"),
    [("sum", "add", ["0", "0", "5"]), ("best", "score", [NONE, NONE, "5", NONE, "0"])],
)
async def test_history_starts_at_its_first_value(api, page, rule, field, values):  # noqa: F811
    """A sum of 0 means no entries, but a best score of 0 is a value."""
    days = {"name": "day", "grace": "7d", "keep": "90d"}
    await api.define("views", rule=rule, members="items", windows=[days])
    entries = [
        {"member": "42", field: n, "at": NOON_MS - ago * DAY_MS} for n, ago in ((0, 4), (5, 2))
    ]
    await api.post("/v1/boards/views/entries", {"entries": entries})
    await page.goto(f"{api.url}/#/counters/42?board=views")
    await page.get_by_text("History as a table").click()
    await expect(page.locator("details tbody td")).to_have_text(values)
    await page.goto(f"{api.url}/#/counters/43?board=views")
    await expect(page.get_by_text("No values in the last 90 periods.")).to_be_visible()
    await expect(page.locator("canvas")).to_have_count(0)


async def test_item_has_a_history_and_is_not_its_namesake(api, page):  # noqa: F811
    await api.define("views", rule="sum", members="items", windows=[{"name": "day", "grace": "3d"}])
    await api.define("xp", rule="sum")
    views = [{"member": "42", "add": 900 + n, "at": NOON_MS - n * DAY_MS} for n in (0, 2)]
    for board in ("views", "xp"):
        await api.post(f"/v1/boards/{board}/entries", {"entries": views})
        await ranks(api, board)
    await page.goto(f"{api.url}/#/player/42")
    await expect(page.get_by_text("Ranked on 1 board")).to_be_visible()
    await api.call("PUT", "/v1/bans/42", {"reason": "a bot"})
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
    await expect(page.locator("select[name=board] option")).to_have_text(["views"])
    await expect(main).not_to_contain_text("all boards")
    await api.call("DELETE", "/v1/bans/42")
    await page.get_by_label("Reason (shown").fill("spam")
    await page.keyboard.press("Enter")
    await expect(main).to_contain_text("hidden on views")
    await expect(main).to_contain_text("The history is hidden")
    await page.get_by_role("link", name="← views").click()
    await expect(page.locator("article", has_text="Banned items")).to_contain_text("42: hidden")
    await page.set_viewport_size({"width": 360, "height": 800})
    assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    await page.goto(f"{api.url}/#/player")
    await expect(main).to_contain_text("No active bans")


async def test_form_requires_a_choice_of_members_for_likes(api, page):  # noqa: F811
    await page.goto(f"{api.url}/#/boards")
    await page.get_by_text("Define a new board").click()
    await page.get_by_label("Name", exact=True).fill("likes")
    await page.get_by_label("Scoring rule").select_option("distinct")
    await expect(page.get_by_label("Members are")).to_have_value("")
    await page.get_by_role("button", name="Preview").click()
    await expect(page.get_by_role("alert")).to_contain_text("members")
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


async def test_missing_counter_differs_from_zero(api, page):  # noqa: F811
    await page.goto(f"{api.url}/#/counters/visits")
    value = page.get_by_label("Current value")
    await expect(value).to_have_text(MISSING)
    await expect(page.get_by_role("button", name="Delete…")).to_have_count(0)
    await page.get_by_label("New value").fill("0")
    await page.keyboard.press("Enter")
    await expect(value).to_have_text("0")
    for amount in (1, -1):
        await api.post("/v1/counters", {"balance": amount})
    await page.goto(f"{api.url}/#/counters")
    await page.get_by_label("Name begins with").fill(" balance ")
    await expect(page.locator("tbody tr")).to_have_text(["balance0"])
    await page.get_by_role("link", name="balance").click()
    await expect(value).to_have_text("0")
