"""A family and its boards in the console."""

import re

import pytest
import pytest_asyncio
from playwright.async_api import expect
from tallyring import AsyncClient, BoardRetired, Entry

from tests.integration.api.test_api_auth import token
from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.console_rig import CHROMIUM

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

TRACKS = [f"track.t{number:02}" for number in range(30)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def url(tmp_path_factory):
    folder = tmp_path_factory.mktemp("agent")
    tokens = folder / "tokens.toml"
    tokens.write_text(
        token("root", "read write admin") + token("few", "read write admin", "track.t0*")
    )
    async with running_api(folder, tokens_file="tokens.toml") as api:
        yield api.url


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def game(url):
    async with AsyncClient(url, token="root", timeout_s=60, after_s=30) as game:
        await game.create("track.*", rule="best", order="low", windows=["all", "day"])
        await game.create("track.featured", rule="best")
        await game.create("gallery.*", rule="sum", members="items")
        entries = [Entry(board, "bob", score=50) for board in TRACKS]
        entries += [Entry(board, "ann", score=60) for board in (*TRACKS[:2], "track.featured")]
        entries += [Entry("gallery.a", "ann", add=7)]
        await game.top(TRACKS[0], after=await game.write(*entries))
        yield game


@pytest_asyncio.fixture(loop_scope="module")
async def visit(url, game, page):  # noqa: F811, ARG001
    async def go(place, name="root"):
        await page.add_init_script(f"sessionStorage.setItem('tallyring.token', '{name}')")
        await page.goto(f"{url}/#/{place}")

    return go


def button(page, name):  # noqa: F811
    return page.get_by_role("button", name=name, exact=True)


async def test_list_search_and_open_boards(visit, page):  # noqa: F811
    await visit("boards")
    await page.get_by_role("link", name="track.*").click()
    rows = page.locator("tbody tr")
    await expect(rows).to_have_count(25)
    await expect(rows.first).to_have_text("track.t002")
    await button(page, "Next").click()
    await expect(rows.first).to_contain_text("track.t25")
    for text in ("t1", "track.t1"):
        await page.get_by_label("Board name").fill(text)
        await expect(rows).to_have_count(10)
    await page.get_by_label("Board name").fill("t01")
    await button(page, "Open").click()
    await expect(rows).to_contain_text(["bob", "ann"])
    main = page.get_by_role("main")
    await expect(main).not_to_contain_text(re.compile("date range|Disqualify|Change or reset"))
    await page.get_by_label("Window").select_option(index=1)
    await page.get_by_text("Outliers").click()
    await expect(main).to_contain_text("this window has 2")
    await expect(main).not_to_contain_text("Sudden jumps")
    await visit("boards/track.unplayed")
    await expect(page.get_by_role("heading", name="Top of 0 players")).to_be_visible()


async def test_player_page_shows_played_boards_and_bans_on_the_family(visit, page, game):  # noqa: F811
    await visit("player/ann")
    await expect(page.get_by_role("heading", name="Ranked on 3 boards")).to_be_visible()
    await expect(page.locator("tbody tr")).to_have_count(5)
    await page.get_by_text("Details on track.t01").click()
    await expect(page.get_by_role("main")).to_contain_text("bob with 50")
    await expect(page.get_by_role("alert")).to_have_count(0)
    await page.get_by_text("Ban this player").click()
    await page.locator("select[name=board]").select_option("track.*")
    await page.get_by_label("Reason (shown").fill("bot")
    await button(page, "Ban ann").click()
    await expect(page.get_by_role("heading", name="Ranked on 1 board")).to_be_visible()
    await game.ban("ann", board="gallery.a")  # an item with the player's ID
    await visit("player")
    await expect(page.get_by_role("listitem")).to_contain_text(["hidden on track.*"])
    await expect(page.get_by_role("listitem")).to_have_count(1)
    await game.unban("ann", board="gallery.a")
    await visit("player/ann")
    await button(page, "Lift this ban").click()
    await expect(page.get_by_role("heading", name="Ranked on 3 boards")).to_be_visible()


async def test_moderate_one_board_with_a_token_for_part_of_the_family(visit, page, game):  # noqa: F811
    await game.top("track.t09", after=await game.score("track.t09", "cy", 1))
    await visit("boards/track.t09?member=cy", "few")
    await page.get_by_text("Details of cy").click()
    await page.get_by_text("Correct this score").click()
    await page.get_by_label("New score").fill("70")
    await page.get_by_label("Reason", exact=True).fill("shortcut")
    await button(page, "Set score").click()
    await expect(page.get_by_role("heading", name="cy: 2 of 2")).to_be_visible()
    await page.get_by_text("Ban this player").click()
    await expect(page.locator("select[name=board] option")).to_have_text(["track.t09"])
    await page.get_by_label("Reason (shown").fill("bot")
    await button(page, "Ban cy").click()
    await expect(button(page, "Lift this ban")).to_be_visible()
    assert (await game.ban_status("cy", board="track.t09")).banned
    await button(page, "Lift this ban").click()
    await expect(button(page, "Lift this ban")).to_have_count(0)


async def test_disqualify_in_a_window_of_the_family(visit, page, game):  # noqa: F811
    await visit("boards/track.*")
    await page.get_by_text("Disqualify or reinstate").click()
    await page.get_by_label("ID of the player").fill("dee")
    await button(page, "Show").click()
    await page.get_by_label("Reason for the").fill("bot")
    await button(page, "Disqualify dee").click()
    await expect(button(page, "Reinstate dee")).to_be_visible()
    assert [row.board async for row in game.disqualifications(member="dee")] == ["track.*"]
    await button(page, "Reinstate dee").click()
    await expect(button(page, "Disqualify dee")).to_be_visible()


async def test_reset_retire_and_reopen_one_board(visit, page, game):  # noqa: F811
    async def confirm(card, action):
        await page.get_by_text(card).click()
        await page.locator("details[open]").get_by_text("Preview data loss").click()
        await button(page, f"{action} track.z").click()

    await game.top("track.z", after=await game.score("track.z", "eve", 1))
    await visit("boards/track.z")
    await confirm("Reset this board", "Reset")
    await expect(page.get_by_role("heading", name="Top of 0 players")).to_be_visible()
    await visit("boards")
    await visit("boards/track.z")
    await confirm("Retire this board", "Retire")
    await expect(page.get_by_role("heading", level=1)).to_have_text("track.*")
    with pytest.raises(BoardRetired):
        await game.score("track.z", "eve", 1)
    await visit("boards/track.z")
    await confirm("Reopen this board", "Reopen")
    await expect(page.get_by_role("heading", name="Top of 0 players")).to_be_visible()
    assert (await game.top(TRACKS[0])).total == 2


async def test_define_and_change_a_family(visit, page, game):  # noqa: F811
    await visit("boards")
    await page.get_by_text("Define a new board").click()
    await page.get_by_label("Name", exact=True).fill("level.*")
    await expect(page.locator("form.definition")).not_to_contain_text(
        re.compile("Bands|Groups|Review|sliding|unique")
    )
    await button(page, "Preview").click()
    await button(page, "Define level.*").click()
    await page.get_by_text("Change or reset this family").click()
    await button(page, "Add week").click()
    await button(page, "Preview").click()
    await button(page, "Change level.*").click()
    await expect(page.get_by_text("level.* was changed")).to_be_visible()
    assert [window.name for window in (await game.board("level.1")).windows] == ["all", "week"]


async def test_other_views_work_with_families(visit, page):  # noqa: F811
    failed = []
    page.on("response", lambda it: it.status >= 400 and failed.append(it.url))
    for place, text in (
        ("boards", "1 player"),
        ("finals", "track.featured"),
        ("counters", "No counters found"),
        ("player", "No active bans"),
        ("boards/gallery.*", "Banned items"),
    ):
        await visit(place)
        await expect(page.get_by_role("main")).to_contain_text(text)
    await page.get_by_role("link", name="gallery.a").click()
    await page.get_by_role("link", name="ann").click()
    await page.get_by_text("Ban this item").click()
    await expect(page.locator("select[name=board] option")).to_have_text(["gallery.a", "gallery.*"])
    await expect(page.get_by_role("main")).to_contain_text("just ahead")
    assert failed == []
