"""The console in a real browser: each view, writes, refusals, outages, and what it never runs."""

from __future__ import annotations

import csv
import re
import signal
import time
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio
from playwright.async_api import Browser, ConsoleMessage, Page, Route, expect

from agent.store.lock import DATABASE
from cluster.local_ring.ring import LocalRing
from tests.integration.api.test_api_auth import TOKENS
from tests.integration.fixtures.api_finals_rig import certified, certifying_api, raw_export
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.console_rig import CHEATER, CHROMIUM, running_browser, small_game
from tests.integration.fixtures.local_ring_rig import answer, send, serves
from tests.integration.fixtures.tls_rig import one_port_ring

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

WAIT_MS = 30_000
INJECTED = '<img src="x" onerror="document.title = 1">'
expect.set_options(timeout=WAIT_MS)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    async with aiohttp.ClientSession() as opened:
        yield opened


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring(session: aiohttp.ClientSession) -> AsyncIterator[LocalRing]:
    async with small_game(session) as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser() -> AsyncIterator[Browser]:
    async with running_browser() as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def page(browser: Browser) -> AsyncIterator[Page]:
    """A page that must not violate its policy, nor raise errors."""
    context = await browser.new_context()
    page = await context.new_page()
    page.set_default_timeout(WAIT_MS)
    wrong: list[str] = []

    def logged(message: ConsoleMessage) -> None:
        if "Content Security Policy" in message.text:
            wrong.append(message.text)

    page.on("console", logged)
    page.on("pageerror", lambda error: wrong.append(str(error)))
    yield page
    await context.close()
    assert wrong == []


async def test_the_ring_in_one_sentence(ring: LocalRing, page: Page) -> None:
    await page.goto(ring["eu"].url)
    await expect(page.get_by_role("heading", level=1)).to_have_text(
        re.compile(r"2 regions, all in sync; ranks .* old\.")
    )
    await page.get_by_text("Show as table").click()
    await expect(page.get_by_role("row", name=re.compile(r"^us [\d.]+\ss$"))).to_be_visible()


async def test_console_and_status_warn_until_a_certificate_is_renewed(
    browser: Browser, tmp_path: Path
) -> None:
    async with (
        one_port_ring(tmp_path, ("eu",), shards=2) as rig,
        await browser.new_context(ignore_https_errors=True) as context,
    ):
        rig.enable_tls("eu")
        renew = ("tls", "init", "eu", "--dir", tmp_path, "--renew")
        status = ("status", "--url", rig.url("eu"), "--ca-file", rig.ca_file)
        await Cli().says(*renew, "--days", 1)
        await rig.start("eu")
        page = await context.new_page()
        await page.goto(rig.url("eu"))
        warning = page.get_by_role("article").filter(has_text="tls.cert_file")
        await expect(warning).to_contain_text("--renew")
        assert "tls.cert_file" in await Cli().says(*status)
        report = await Cli().answers(*status)
        assert (report["ok"], len(report["warnings"])) == (True, 1)

        await Cli().says(*renew)
        await expect(warning).to_have_count(0)
        assert (await Cli().answers(*status))["warnings"] == []


async def test_one_search_box_finds_boards_by_any_part_of_the_name(
    ring: LocalRing, page: Page
) -> None:
    await page.goto(f"{ring['eu'].url}/#/boards")
    search = page.get_by_role("main").get_by_role("searchbox")
    await expect(search).to_have_count(1)
    for text in ("Troph", "rophies"):
        await search.fill("medals")
        await expect(page.get_by_role("status")).to_have_text("0 boards found")
        await search.fill(text)
        await expect(page.get_by_role("status")).to_have_text("1 board found")
        await expect(page.get_by_role("link", name="trophies")).to_be_visible()


async def test_a_board_shows_its_top_as_it_changes(
    ring: LocalRing, page: Page, session: aiohttp.ClientSession
) -> None:
    await page.goto(ring["eu"].url)
    await page.get_by_role("link", name="Boards").click()
    await page.get_by_label("Search").fill("troph")
    await expect(page.get_by_role("status")).to_have_text("1 board found")
    await page.get_by_role("link", name="trophies").click()
    first = page.get_by_role("row").nth(1)
    await expect(first).to_contain_text(f"1{CHEATER}900")
    entry = {"member": INJECTED, "add": 5_000}
    await send(session, ring["us"], "POST", "/v1/boards/trophies/entries", entry)
    await expect(first).to_contain_text(f"1{INJECTED}5,000")
    await page.get_by_label("Player on this board").fill(CHEATER)
    await page.keyboard.press("Enter")
    await expect(page.locator("tr[aria-current]")).to_contain_text(f"2{CHEATER}900")
    await first.get_by_role("link").click()
    await expect(page.get_by_role("heading", level=1)).to_have_text(INJECTED)
    assert await page.title() == f"{INJECTED} · Tallyring"


async def test_a_cheater_is_found_banned_and_shown_again(
    ring: LocalRing, page: Page, session: aiohttp.ClientSession
) -> None:
    await page.goto(f"{ring['eu'].url}/#/player")
    await page.get_by_label("Player").fill(CHEATER)
    await page.get_by_role("button", name="Show").click()
    await page.locator("summary", has_text="duels").click()
    duels = page.get_by_role("row", name="duels season s4")
    await expect(duels).to_contain_text("1 of 23 1,204")
    await page.get_by_role("row", name="duel-101").get_by_role("button").click()
    await page.get_by_role("button", name="Retract permanently").click()
    await expect(duels).to_contain_text("1 of 23 802")

    await page.get_by_text("Ban this player").click()
    await expect(page.get_by_role("alert")).to_have_count(0)  # the ID is known
    await page.locator("select[name=days]").select_option("7 days")
    await page.get_by_label("Reason").fill("an aimbot")
    await page.get_by_role("button", name=f"Ban {CHEATER}").click()
    await expect(page.get_by_text("Not ranked on any board")).to_be_visible()
    _, ban = await answer(session, ring["eu"], "GET", f"/v1/bans/{CHEATER}")
    assert (ban["banned"], ban["reason"]) == (True, "an aimbot")
    assert ban["until"] is not None

    await page.get_by_role("button", name="Lift this ban").click()
    await expect(page.get_by_text("Ranked on 2 boards")).to_be_visible()
    await expect(page.get_by_role("listitem")).to_have_count(2)  # the history of the ban


async def test_a_board_is_defined_changed_and_reset_after_a_preview(
    ring: LocalRing, page: Page, session: aiohttp.ClientSession
) -> None:
    await page.goto(f"{ring['eu'].url}/#/boards")
    await page.get_by_text("Define a new board").click()
    await page.get_by_label("Name", exact=True).fill("medals")
    await page.get_by_label("Add month").click()
    await page.get_by_role("button", name="Preview").click()
    await expect(page.get_by_text("medals will be created")).to_be_visible()
    assert (await answer(session, ring["eu"], "GET", "/v1/boards/medals"))[0] == 404
    await page.get_by_role("button", name="Define medals").click()
    await expect(page.get_by_role("heading", level=1)).to_have_text("medals")
    _, board = await answer(session, ring["eu"], "GET", "/v1/boards/medals")
    assert [window["name"] for window in board["windows"]] == ["all", "month"]

    await page.get_by_text("Change or reset").click()
    await page.get_by_text("Edit as JSON").click()
    await page.get_by_label("Definition", exact=True).fill('{"rule": "best"}')
    await page.get_by_role("button", name="Preview").click()
    refusal = page.get_by_role("alert")
    await expect(refusal).to_contain_text(re.compile("rule.*'sum'"))
    await expect(refusal).to_contain_text("reset")  # the hint
    await page.get_by_label("Reset: clear").check()
    await page.get_by_role("button", name="Preview").click()
    await expect(page.get_by_text("This cannot be undone.")).to_be_visible()
    await page.get_by_role("button", name="Reset medals").click()
    await expect(page.get_by_text("keeps the best score; higher is better")).to_be_visible()


async def test_a_board_is_retired_and_a_player_erased_once_it_was_said_what_is_lost(
    ring: LocalRing, page: Page, session: aiohttp.ClientSession
) -> None:
    to_come = {"start": "2090-01-01T00:00:00Z", "end": "2090-02-01T00:00:00Z"}
    windows = [{"name": "all"}, {"name": "season:s9", **to_come}]
    for board in ("old-cup", "new-cup"):
        definition = {"rule": "sum", "windows": windows}
        await send(session, ring["eu"], "PUT", f"/v1/boards/{board}", definition)
        await serves(session, ring["eu"], board)
        for name in ("Gone", "Stays"):
            entry = {"member": name, "add": 1}
            await send(session, ring["eu"], "POST", f"/v1/boards/{board}/entries", entry)
    await page.goto(f"{ring['eu'].url}/#/boards/old-cup")
    await page.get_by_text("Retire this board").click()
    await expect(page.get_by_role("button", name="Retire old-cup")).to_have_count(0)
    await page.get_by_role("button", name="Preview data loss").click()
    await expect(page.get_by_role("listitem").first).to_contain_text("all (2 members)")
    assert (await answer(session, ring["eu"], "GET", "/v1/boards/old-cup"))[0] == 200
    changed = {"rule": "sum", "windows": windows, "rate": {"per_member": 100, "per_s": 1}}
    await send(session, ring["eu"], "PUT", "/v1/boards/old-cup", changed)
    await expect(page.get_by_role("button", name="Retire old-cup")).to_have_count(0)
    await page.get_by_role("button", name="Preview data loss").click()
    await page.get_by_role("button", name="Retire old-cup").click()
    await expect(page.get_by_role("heading", level=1)).to_have_text("Boards")
    assert (await answer(session, ring["eu"], "GET", "/v1/boards/old-cup"))[0] == 404

    await page.goto(f"{ring['eu'].url}/#/player/Gone")
    await page.get_by_text("Erase this player").click()
    await page.get_by_role("button", name="Preview data loss").click()
    await expect(page.get_by_text("data on new-cup")).to_be_visible()
    assert (await answer(session, ring["eu"], "GET", "/v1/members/Gone"))[0] == 404
    await page.get_by_role("button", name="Erase Gone").click()
    await expect(page.get_by_role("heading", level=2)).to_have_text("This player was erased")
    status, receipt = await answer(session, ring["eu"], "GET", "/v1/members/Gone")
    assert (status, receipt["member"]) == (200, "Gone")
    await page.reload()
    await expect(page.get_by_role("heading", level=2)).to_have_text("This player was erased")
    await expect(page.get_by_text(re.compile("Every agent has|Not yet confirmed"))).to_be_visible()
    await expect(page.get_by_role("alert")).to_have_count(0)


async def test_a_whole_board_is_counted_paged_and_downloaded(ring, page, session, tmp_path):
    names = ["=1+1", 'a,"b"', "'@x", " pad", "007", *(f"p{n}" for n in range(999))]
    names.append("x;=1+1;y")
    scores = [(20_001 - 10 * n) / 10_000 for n in range(len(names))]
    await send(session, ring["eu"], "PUT", "/v1/boards/large", {"rule": "sum", "decimals": 4})
    entries = [{"member": name, "add": add} for name, add in zip(names, scores, strict=True)]
    await send(session, ring["eu"], "POST", "/v1/boards/large/entries", {"entries": entries})
    await settled(ring)
    await page.goto(f"{ring['eu'].url}/#/boards")
    await page.get_by_role("link", name=re.compile("large.*1,005 players")).click()
    first = page.get_by_role("row").nth(1)
    await expect(first).to_contain_text("2.0001")
    for button, row in (("Next", "26p20"), ("Next", "51p45"), ("Previous", "26p20")):
        await page.get_by_role("button", name=button).click()
        await expect(first).to_contain_text(row)
    async with page.expect_download() as download:
        await page.get_by_role("button", name="Download CSV").click()
    await (await download.value).save_as(tmp_path / "large.csv")
    rows = list(csv.DictReader((tmp_path / "large.csv").read_text("utf-8-sig").splitlines()))
    members = ["'=1+1", 'a,"b"', "''@x", "' pad", *names[4:-1], "'x;'=1+1;y"]
    assert [row["member"] for row in rows] == members
    assert [float(row["score"]) for row in rows] == scores


async def test_a_score_is_set_and_removed(ring, page, session):
    columns = [{"name": name, "min": 0, "max": 99} for name in ("points", "goals")]
    await send(session, ring["eu"], "PUT", "/v1/boards/league", {"rule": "sum", "columns": columns})
    entry = {"member": "Rovers", "add": {"points": 3, "goals": 2}}
    await send(session, ring["eu"], "POST", "/v1/boards/league/entries", entry)
    await settled(ring)
    await page.goto(f"{ring['eu'].url}/#/player/Rovers")
    await expect(page.locator("summary").first).to_contain_text("league")  # above ban and erase
    await page.locator("summary").first.click()
    await page.get_by_text("Correct this score").click()
    for label, value in (("New points", "1"), ("New goals", "0"), ("Reason", INJECTED)):
        await page.get_by_label(label).fill(value)
    await page.get_by_role("button", name="Set score").click()
    await expect(page.get_by_role("row", name="1 of 1 points 1, goals 0")).to_be_visible()
    await expect(page.get_by_text(INJECTED)).to_be_visible()
    await page.get_by_label("Remove the score").check()
    await page.get_by_role("button", name="Remove score").click()
    await expect(page.get_by_role("status")).to_contain_text("points 1, goals 0 → no score")
    status, _ = await answer(session, ring["eu"], "GET", "/v1/boards/league/entries/Rovers")
    assert status == 200
    await page.get_by_role("button", name="Confirm: remove the score").click()
    await expect(page.get_by_text("Not ranked on any board")).to_be_visible()


async def test_views_fit_on_a_phone(ring: LocalRing, page: Page) -> None:
    await page.set_viewport_size({"width": 360, "height": 640})
    for view, heading in {
        "ring": "2 regions",
        "boards": "Boards",
        "boards/trophies": "trophies",
        "player/Ada": "Ada",
        "finals": "Final standings",
        "graphs": "last hour",
    }.items():
        await page.goto(f"{ring['eu'].url}/#/{view}")  # only the hash changes: nothing is loaded
        await expect(page.get_by_role("heading", level=1)).to_contain_text(heading)
        assert await page.evaluate("document.documentElement.scrollWidth") <= 360, view


async def test_the_page_is_used_by_keyboard(ring: LocalRing, page: Page) -> None:
    await page.goto(ring["eu"].url)
    await page.get_by_role("link", name="Tallyring").focus()
    await page.keyboard.press("Tab")
    await page.keyboard.press("Tab")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("heading", level=1)).to_have_text("Boards")
    await page.keyboard.press("Tab")  # goes on in the new view
    await expect(page.get_by_label("Search")).to_be_focused()


async def test_a_page_behind_a_proxys_path(ring: LocalRing, page: Page) -> None:
    url = ring["eu"].url

    async def forward(route: Route) -> None:
        await route.continue_(url=route.request.url.replace("/games/tally/", "/"))

    await page.route(f"{url}/**", lambda route: route.abort())
    await page.route(f"{url}/games/tally/**", forward)
    await page.goto(f"{url}/games/tally/#/boards/trophies")
    await expect(page.get_by_role("row").nth(1)).to_be_visible()


async def test_the_policy_stops_what_is_injected(ring: LocalRing, browser: Browser) -> None:
    page = await browser.new_page()
    await page.goto(ring["eu"].url)
    async with page.expect_console_message(lambda its: "Content Security" in its.text):
        await page.evaluate("""() => {
            const script = document.createElement("script");
            script.textContent = "document.title = 'injected'";
            document.body.append(script);
        }""")
    assert "injected" not in await page.title()
    await page.close()


async def test_a_token_that_may_read_sees_no_buttons_that_write(tmp_path: Path, page: Page) -> None:
    (tmp_path / "tokens.toml").write_text(TOKENS)
    async with running_api(tmp_path, tokens_file="tokens.toml") as api:
        boss = {"Authorization": "Bearer boss"}
        for name in ("eu-1", "other"):
            path = f"/v1/boards/{name}"
            assert (await api.call("PUT", path, {"rule": "sum"}, headers=boss)).status == 200

        async def enter(token: str) -> None:
            await page.get_by_label("Token").fill(token)
            await page.get_by_role("button", name="Sign in").click()

        await page.goto(f"{api.url}/#/boards")
        await enter("wrong")
        await expect(page.get_by_role("alert")).to_contain_text("invalid or revoked token")
        await enter("reader")
        await expect(page.get_by_role("link", name="other")).to_be_visible()
        await expect(page.get_by_text("Define a new board")).to_have_count(0)
        await page.reload()  # the token is kept
        await page.get_by_role("link", name="other").click()
        await expect(page.get_by_text("No scores")).to_be_visible()  # the live stream
        await expect(page.get_by_text("Change or reset")).to_have_count(0)
        await expect(page.get_by_text("Disqualify")).to_have_count(0)
        await page.goto(f"{api.url}/#/player/ann")
        await expect(page.get_by_text("Not ranked on any board")).to_be_visible()
        await expect(page.get_by_text("Ban this player")).to_have_count(0)

        await page.get_by_role("button", name="Sign out").click()
        await enter("eu")
        await page.get_by_role("link", name="Boards").click()
        await expect(page.get_by_role("link", name="eu-1")).to_be_visible()
        await expect(page.get_by_text("Define a new board")).to_have_count(1)
        await expect(page.get_by_role("link", name="other")).to_have_count(0)
        await expect(page.get_by_role("link", name="Ring", exact=True)).to_have_count(0)
        await page.get_by_role("link", name="Finals").click()  # this token must name a board
        await expect(
            page.get_by_text("No window has been certified and released yet.")
        ).to_be_visible()
        await page.goto("about:blank")  # its calls end before the agent does


async def test_a_final_is_shown_and_downloaded(tmp_path: Path, page: Page) -> None:
    async with certifying_api(tmp_path) as api:
        await certified(api, ann=3, bob=9)
        await page.goto(f"{api.url}/#/boards/b")
        await page.get_by_label("Window").select_option("day 2026-11-30")
        await expect(page.get_by_text("Final standings of 2 players")).to_be_visible()
        await expect(page.get_by_role("row").nth(1)).to_contain_text("1bob9")
        async with page.expect_download() as downloading:
            await page.get_by_role("button", name="Download export").click()
        file = await (await downloading.value).path()
        assert file.read_bytes() == (await raw_export(api))[1]
        await page.goto("about:blank")


async def test_deadline_absent_agents_and_doubts_are_shown(tmp_path: Path, page: Page) -> None:
    async def by_deadline(route):
        final = await (await route.fetch()).json()
        final["certificate"] |= {"mode": "deadline", "without": ["us"]}
        final["entries"][0]["rank_uncertain"] = final["conflict"] = True
        await route.fulfill(json=final)

    async with certifying_api(tmp_path) as api:
        await certified(api, ann=3)
        windows = [{"name": "day", "keep": "2d", "certify_after": "6h"}, {"name": "all"}]
        await api.define("b", rule="sum", ties="member", windows=windows)
        await page.route("**/final?*", by_deadline)
        await page.goto(f"{api.url}/#/boards/b")
        await expect(page.get_by_text("certifies each day 6h after it closes")).to_be_visible()
        await page.get_by_label("Window").select_option("day 2026-11-30")
        await expect(page.get_by_text("by eu-1 without us after the deadline")).to_be_visible()
        await expect(page.get_by_role("row").nth(1)).to_contain_text("1 rank uncertain")
        await expect(page.get_by_role("alert")).to_contain_text("conflicting certificates")
        await page.unroute_all(behavior="ignoreErrors")
        await page.goto("about:blank")


async def test_the_last_hour_in_graphs(ring: LocalRing, page: Page) -> None:
    await page.goto(f"{ring['eu'].url}/#/graphs")
    await expect(page.locator("canvas")).to_have_count(5)
    await expect(page.get_by_role("article").filter(has_text="Memory")).to_contain_text("MB")


async def test_display_names_are_shown_as_text_edited_and_downloaded(ring, page, session, tmp_path):
    await send(session, ring["eu"], "PUT", "/v1/boards/named", {"rule": "sum"})
    entries = [{"member": f"u{number}", "add": 9 - number} for number in (1, 2, 3)]
    await send(session, ring["eu"], "POST", "/v1/boards/named/entries", {"entries": entries})
    await send(session, ring["eu"], "PUT", "/v1/profiles/u1", {"name": INJECTED, "data": [1]})
    await send(session, ring["eu"], "PUT", "/v1/profiles/u2", {"name": "Bea"})
    await settled(ring)
    await page.goto(f"{ring['eu'].url}/#/boards")
    await page.get_by_role("link", name=re.compile("named.*3 players")).click()
    await expect(page.get_by_role("rowheader")).to_have_text([f"{INJECTED} u1", "Bea u2", "u3"])
    await page.get_by_role("link", name=INJECTED).click()
    await page.get_by_text("Edit the profile").click()
    await page.get_by_label("Display name").fill("=1+1")
    await page.get_by_role("button", name="Save name").click()
    await expect(page.get_by_text("Display name: =1+1 [1]")).to_be_visible()
    await settled(ring)
    await page.go_back()
    async with page.expect_download() as download:
        await page.get_by_role("button", name="Download CSV").click()
    await (await download.value).save_as(tmp_path / "named.csv")
    rows = csv.DictReader((tmp_path / "named.csv").read_text("utf-8-sig").splitlines())
    assert [row["name"] for row in rows] == ["'=1+1", "Bea", ""]
    await page.get_by_role("link", name="Bea").click()
    await page.get_by_text("Edit the profile").click()
    await page.get_by_role("button", name="Delete profile").click()
    await expect(page.get_by_text("Display name: Bea")).to_be_hidden()
    assert (await answer(session, ring["eu"], "GET", "/v1/profiles/u2"))[0] == 404


async def test_a_pending_window_is_certified_without_a_region(ring, page, session):
    eu, path, at_ms = ring["eu"], "/v1/boards/cup", round(time.time() - 86_400) * 1_000
    day = {"name": "day", "grace": "3d", "keep": "9d"}
    await send(session, eu, "PUT", path, {"rule": "sum", "windows": [day]})
    await send(session, eu, "POST", f"{path}/entries", {"member": "Cy", "add": 1, "at": at_ms})
    await settled(ring)
    ring["us"].process.send_signal(signal.SIGSTOP)
    try:
        day |= {"grace": "0s", "certify_after": "2d"}
        await send(session, eu, "PATCH", path, {"windows": [day]})
        await page.goto(eu.url)
        row = page.get_by_role("row").filter(has_text="cup")
        await expect(row.get_by_role("cell").nth(1)).to_have_text("us")
        (pending,) = (await answer(session, eu, "GET", "/v1/finals/pending"))[1]["windows"]
        await expect(row.locator("time")).to_have_attribute("datetime", pending["deadline"])
        await expect(page.get_by_text("cannot be certified")).to_have_count(0)
        await expect(row.get_by_role("cell").nth(2)).to_have_text("waiting")
        sorting = {"windows": [pending | {"progress": {"stage": "sorting", "percent": 40}}]}
        await page.route("**/v1/finals/pending", lambda route: route.fulfill(json=sorting))
        await page.get_by_role("link", name="Finals").click()
        await expect(row.get_by_role("cell").nth(2)).to_have_text("sorting, 40%")
        await page.unroute("**/v1/finals/pending")
        await row.get_by_role("link").click()
        await expect(page.get_by_role("heading", name="Top of")).to_have_text(
            "Top of 1 player closed"
        )
        await page.get_by_text("Certify without a region").click()
        await page.get_by_label("eu in region eu").check()
        await expect(page.get_by_role("status")).to_contain_text("cannot exclude itself")
        await page.get_by_label("eu in region eu").uncheck()
        await page.get_by_label("us in region us").check()
        await page.get_by_label("Reason for version 1").fill("a fire")
        await page.get_by_role("button", name="Certify without us").click()
        await expect(page.get_by_role("listitem")).to_have_text(
            [re.compile("Version 1 current override by loopback without us .*a fire")]
        )
        await page.get_by_role("link", name="Finals").click()
        await expect(row).to_contain_text(["current version 1 by override"])
    finally:
        ring["us"].process.send_signal(signal.SIGCONT)
    await settled(ring)


async def test_outages_of_a_peer_and_of_the_agent_itself(ring: LocalRing, page: Page) -> None:
    await page.goto(ring["eu"].url)
    heading = page.get_by_role("heading", level=1)
    await expect(heading).to_contain_text("all in sync")
    database = ring["us"].data_dir / DATABASE
    moved = database.rename(database.with_name("moved"))  # as bad as a full disk
    await expect(page.get_by_text("us rejects writes")).to_be_visible()
    await page.goto(ring["us"].url)
    await expect(page.get_by_role("alert")).to_have_count(0)
    await expect(page.locator(".problem")).to_have_count(1)
    await expect(page.locator(".problem")).to_contain_text("us rejects writes")
    moved.rename(database)
    await page.goto(ring["eu"].url)
    await expect(page.locator(".problem")).to_have_count(0)
    process = ring["us"].process
    assert process is not None
    process.send_signal(signal.SIGSTOP)
    await expect(heading).to_contain_text("but us cannot be reached")
    await expect(page.get_by_text(re.compile("us (has not responded|is down)"))).to_be_visible()
    await expect(page.get_by_text("No action needed")).to_have_count(0)
    await expect(page.locator(".map .behind")).to_have_count(1)
    await expect(page.get_by_text("Notices")).to_have_count(0)  # the diagram shows the lag
    process.send_signal(signal.SIGCONT)
    await expect(heading).to_contain_text("all in sync")
    board = await page.context.new_page()
    await board.goto(f"{ring['eu'].url}/#/boards/trophies")
    old = board.get_by_text(re.compile(r"last updated \d+(\.\d)?\ss ago"))
    process = ring["eu"].process
    assert process is not None
    await expect(board.locator(".live")).to_be_visible()
    process.send_signal(signal.SIGSTOP)  # the stream stays open, and says nothing
    await expect(old).to_be_visible()
    await expect(board.locator(".live")).to_have_count(0)
    process.send_signal(signal.SIGCONT)
    await expect(board.locator(".live")).to_be_visible()
    ring.kill("eu")
    await expect(old).to_be_visible()
    await expect(heading).to_have_text("This agent is not responding.")
    await expect(page.get_by_text("Check that the agent is running")).to_be_visible()
