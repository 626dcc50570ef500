"""The console's tools for live operations: ranks, jumps, outliers, the feed and CSV downloads."""

import csv
import re

import pytest
import pytest_asyncio
from playwright.async_api import expect

from tests.integration.clients.test_console import INJECTED, browser, page  # noqa: F401
from tests.integration.fixtures.api_finals_rig import (
    CLOSED,
    DAY,
    DAYS,
    certified,
    certifying_api,
    final,
    late_row,
    listed_late,
    raw_export,
    set_clock,
)
from tests.integration.fixtures.api_rig import page as ranks
from tests.integration.fixtures.console_rig import CHROMIUM

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
FORMULA = "=1+1"
MEMBERS = 120  # more than one batch of reads
LEAGUE = {"name": "league", "size": 100, "bands": [{"name": "@up", "top": 1}]}
TABLES_FIT = "[...document.querySelectorAll('.wide')].every(b => b.scrollWidth <= b.clientWidth)"


def score_of(rank):
    return 50_000 if rank == 1 else 1_000 - rank


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    """Board `b` with a certified day. Member pN has rank N, and the odd ones have a clan."""
    async with certifying_api(tmp_path_factory.mktemp("operations")) as running:
        bands, groups = [{"name": "+gold", "top": 2}], [{"name": "clan"}, LEAGUE]
        await running.define("b", rule="sum", windows=DAYS, bands=bands, groups=groups)
        entries = [
            {
                "member": f"p{rank}",
                "add": score_of(rank),
                "groups": {"clan": FORMULA} if rank % 2 else {"league": "a/b"},
            }
            for rank in range(1, MEMBERS + 1)
        ]
        await running.post("/v1/boards/b/entries", {"entries": entries})
        await running.call("PUT", "/v1/profiles/p1", {"name": INJECTED})
        await set_clock(running, CLOSED)
        await final(running)
        await ranks(running, "b", "window=all")
        yield running


async def download(page):  # noqa: F811
    async with page.expect_download() as started:
        await page.get_by_role("button", name="Download CSV").click()
    text = (await (await started.value).path()).read_text("utf-8-sig")
    return list(csv.DictReader(text.splitlines()))


async def test_a_players_ranks_are_a_table(api, page):  # noqa: F811
    await page.set_viewport_size({"width": 360, "height": 640})
    await page.goto(f"{api.url}/#/player/p2")
    place = r"2 of 120 \+gold998league a/b, division \w{4}-1 · 1 of 60 @up"
    await expect(page.locator("tbody tr")).to_have_text(
        [re.compile(f"^ball time{place}"), re.compile(f"^bday 2026-11-30{place}")]
    )
    await expect(page.get_by_role("heading", level=2)).to_have_text(
        ["Ranked on 1 board", "Past results"]
    )
    assert await page.evaluate(TABLES_FIT)
    await page.get_by_role("link", name="a/b, division").first.click()
    await expect(page.get_by_text("Top of 60 players")).to_be_visible()


async def test_final_standings_fit_a_phone_with_whole_names(api, page):  # noqa: F811
    await api.call("PUT", "/v1/profiles/p4", {"name": "Wolfeschlegelsteinhausen"})
    await api.call("PUT", "/v1/profiles/p6", {"name": "W" * 60})
    await page.set_viewport_size({"width": 360, "height": 640})
    await page.goto(f"{api.url}/#/boards/b?window={DAY}")
    name = page.get_by_role("link", name="Wolfe")
    assert await name.evaluate("link => link.getClientRects().length") == 1
    assert await page.evaluate(TABLES_FIT)


async def test_banning_an_unknown_id_warns(api, page):  # noqa: F811
    await page.goto(f"{api.url}/#/player/P2")
    await expect(page.get_by_text("case-sensitive ID, not by display name")).to_be_visible()
    await page.get_by_text("Ban this player").click()
    await expect(page.get_by_role("alert")).to_contain_text("Check its spelling")


async def test_the_age_of_the_last_backup(api, page, monkeypatch):  # noqa: F811
    await page.goto(api.url)
    await expect(page.get_by_text("no scheduled backups")).to_be_visible()
    monkeypatch.setattr(api.services.backups, "every_s", 3_600)
    await page.reload()
    await expect(page.get_by_text("No complete backup")).to_be_visible()
    monkeypatch.setattr(api.services.backups, "taken_ms", api.services.now_ms() - 750_000)
    await page.reload()
    await expect(page.get_by_text("backup of this region is 12 minutes old")).to_be_visible()


async def test_unreadable_ranks_are_not_reported_as_unranked(api, page):  # noqa: F811
    async def fail(route):
        problem = {"status": 503, "code": "rank_store_down", "detail": "Redis is unreachable"}
        await route.fulfill(json={"reads": [problem] * len(route.request.post_data_json["reads"])})

    await page.route("**/v1/ranks", fail)
    await page.goto(f"{api.url}/#/player/p2")
    await expect(page.get_by_role("alert")).to_have_text(["Redis is unreachable"] * 2)
    await expect(page.get_by_text("Not ranked")).to_have_count(0)
    await page.goto(f"{api.url}/#/boards/b?window=all")
    await page.get_by_role("button", name="Download CSV").click()
    await expect(page.get_by_role("alert")).to_have_text("Redis is unreachable")


@pytest.mark.parametrize("window", ["all", DAY])
async def test_jump_to_a_rank(api, page, window):  # noqa: F811
    async def jump(rank):
        await page.get_by_label("Go to rank").fill(str(rank))
        await page.keyboard.press("Enter")

    await page.goto(f"{api.url}/#/boards/b?window={window}")
    first = page.get_by_role("rowheader").first
    await jump(60)
    await expect(page.locator("tr[aria-current]")).to_contain_text("60p60940")
    for button, member in (("Next", "p85"), ("Previous", "p60"), ("Previous", "p35")):
        await page.get_by_role("button", name=button).click()
        await expect(first).to_have_text(member)
    await jump(MEMBERS + 1)
    await expect(page.get_by_text("The ranking ends at position 120.")).to_be_visible()
    await page.get_by_role("button", name="Top", exact=True).click()
    await expect(first).to_have_text(f"{INJECTED} p1")


async def test_outliers(api, page):  # noqa: F811
    await page.goto(f"{api.url}/#/boards/b?window=all")
    await page.get_by_text("Outliers").click()
    card = page.locator("details", has_text="Outliers")
    await expect(card).to_contain_text("1 outlier among 120 players")
    await expect(card.locator("tbody tr")).to_contain_text([f"1{INJECTED} p150,000"])
    await page.get_by_label("Window").select_option("day 2026-12-01")
    await expect(card).to_contain_text("needs 20 players; this window has 0")


@pytest.mark.parametrize("window", ["all", DAY])
async def test_csv_has_groups_and_bands_as_text(api, page, window):  # noqa: F811
    await page.goto(f"{api.url}/#/boards/b?window={window}")
    rows = await download(page)
    fields = ("member", "band", "clan", "clan.rank", "league", "league.rank", "league.band")
    assert [tuple(row[field] for field in fields) for row in rows] == [
        (
            f"p{rank}",
            "'+gold" if rank <= 2 else "",
            *((f"'{FORMULA}", str(rank // 2 + 1)) if rank % 2 else ("", "")),
            *(("", "") if rank % 2 else ("a/b", str(rank // 2))),
            "'@up" if rank == 2 else "",
        )
        for rank in range(1, MEMBERS + 1)
    ]
    division = rows[1]["league.division"]
    await page.goto(f"{api.url}/#/boards/b?window={window}&group=league:{division}")
    await expect(page.get_by_role("heading", name="60 players")).to_be_visible()
    rows = await download(page)
    assert {row["league.division"] for row in rows} == {division}
    assert [(row["rank"], row["band"]) for row in rows[:2]] == [("1", "'@up"), ("2", "")]


async def test_final_standings_link_to_groups_and_certified_results(api, page):  # noqa: F811
    await page.goto(f"{api.url}/#/boards/b?window={DAY}")
    first = page.get_by_role("row").nth(1)
    await expect(first).to_contain_text(f"50,000+gold{FORMULA} · 1 of 60")
    await first.get_by_role("link", name=FORMULA).click()
    await expect(page.get_by_role("row").nth(2)).to_contain_text("2p3997")
    await page.get_by_label("Player on this board").fill("p2")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("p2: certified rank 2 of 120")).to_be_visible()
    await expect(first).to_contain_text("1 of 60 @up")


async def test_counters_and_items_are_not_called_players(api, page):  # noqa: F811
    await api.define("likes", rule="distinct", members="players")
    await api.post("/v1/boards/likes/entries", {"member": "clip", "actor": "ann"})
    await api.post("/v1/boards/counters/entries", {"member": "visits", "add": 7})
    for board, member, noun in (("counters", "visits", "counter"), ("likes", "clip", "item")):
        await ranks(api, board)
        await page.goto(f"{api.url}/#/boards")
        await page.get_by_role("link", name=re.compile(f"^{board}.*1 {noun},")).click()
        await expect(page.get_by_text(f"Top of 1 {noun}")).to_be_visible()
        await expect(page.get_by_role("main")).not_to_contain_text("player", ignore_case=True)
        await page.get_by_role("link", name=member).click()
        await expect(
            page.get_by_text("Delete…" if noun == "counter" else "Erase this item")
        ).to_be_visible()


async def test_clamped_scores_are_marked(api, page):  # noqa: F811
    """test_clamped_reads.py covers when the API sets the mark, which takes a partition."""

    async def clamp(route):
        body = await (await route.fetch()).json()
        for row in body.get("entries") or body["reads"]:
            if row.get("member") == "p60" and "hash" not in row:
                row["clamped"] = True
        await route.fulfill(json=body)

    await page.route(re.compile(r"/v1/ranks|/entries\?"), clamp)
    await page.goto(f"{api.url}/#/boards/b?window=all")
    await page.get_by_label("Go to rank").fill("59")
    await page.keyboard.press("Enter")
    marked = page.get_by_role("row").filter(has_text="clamped")
    await expect(marked).to_contain_text(["60p60≥ 940 clamped"])
    assert [row["member"] for row in await download(page) if row["clamped"]] == ["p60"]
    await marked.get_by_role("link").click()
    await expect(marked).to_contain_text(["60 of 120 ≥ 940 clamped"])
    await expect(page.get_by_text("Widen the board's score range")).to_be_visible()
    await page.unroute_all(behavior="ignoreErrors")


async def test_a_winner_is_disqualified_and_the_window_revised(tmp_path, page):  # noqa: F811
    async with certifying_api(tmp_path) as api:
        await certified(api, ann=3, eve=9)
        await late_row(api, "bob", 5)
        await listed_late(api, 1)
        await page.goto(f"{api.url}/#/boards/b?window={DAY}")
        await page.get_by_text("Disqualify or reinstate").click()
        await page.get_by_label("ID of the player").fill("Eve")
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("Eve has no score")).to_be_visible()
        await page.get_by_label("Player on this board").fill("eve")
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("eve has 9")).to_be_visible()
        await page.get_by_text("Revise the final standings").click()
        for button, leaving in (("Disqualify", 1), ("Reinstate", 0), ("Disqualify", 1)):
            if leaving:
                await page.get_by_label("Reason for the disqualification").fill(INJECTED)
            await page.get_by_role("button", name=f"{button} eve").click()
            await expect(page.get_by_text(f"1 entering, {leaving} leaving")).to_be_visible()
            await expect(page.get_by_text("banned or disqualified")).to_have_count(leaving)
        await expect(page.get_by_text(f"“{INJECTED}”")).to_be_visible()
        await expect(page.locator("details tbody tr")).to_have_text(
            ["bobentersnot listedrank 1 with 5", "eveleavesrank 1 with 9 not listed"]
        )
        await page.get_by_role("button", name="top ranks").click()
        await page.get_by_label("Reason for version 1").fill(INJECTED)
        await page.get_by_role("button", name="Revise", exact=True).click()
        await expect(page.get_by_role("rowheader")).to_have_text(["bob", "ann"])
        await expect(page.get_by_role("listitem")).to_have_text(
            [re.compile(f"1 current revised by loopback .*{INJECTED}"), re.compile("0 certified")]
        )
        await page.get_by_role("link", name="Version 0").click()
        await expect(page.get_by_role("status")).to_contain_text("Version 0 was replaced")
        await expect(page.get_by_role("rowheader")).to_contain_text(["eve", "ann"])
        async with page.expect_download() as started:
            await page.get_by_role("button", name="Download export").click()
        exported = (await (await started.value).path()).read_bytes()
        assert exported == (await raw_export(api, "version=0"))[1]

        first, revised = (each["id"] for each in (await api.get("/v1/finals")).body["finals"])
        await page.goto(f"{api.url}/#/finals")
        rows = page.locator("tbody tr")
        await expect(rows).to_have_text(
            [
                re.compile(f"2 memberscurrent version 1 revised.*{revised}"),
                re.compile(f"2 membersreplaced.*{first}"),
            ]
        )
        await rows.get_by_role("link").last.click()
        await expect(page.get_by_role("status")).to_contain_text("Version 0 was replaced")
        await page.goto("about:blank")


async def test_a_row_of_final_standings_opens_its_disqualification(tmp_path, page):  # noqa: F811
    async with certifying_api(tmp_path) as api:
        await certified(api, ann=3, eve=9)
        await page.goto(f"{api.url}/#/boards/b?window={DAY}")
        actions = page.locator("tbody").get_by_role("button")
        await expect(actions).to_have_text(["Disqualify", "Disqualify"])
        await page.get_by_role("button", name="Disqualify eve").click()
        await expect(page.get_by_text("Disqualify or reinstate")).to_be_focused()
        await page.get_by_label("Reason for the disqualification").fill("a bot")
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("eve was disqualified")).to_be_visible()
        (row,) = (await api.get("/v1/disqualifications?board=b")).body["disqualifications"]
        assert (row["member"], row["window"], row["reason"]) == ("eve", DAY, "a bot")

        await page.get_by_text("Disqualify or reinstate").click()
        await page.get_by_role("button", name="top ranks").click()
        await expect(actions).to_have_text(["Review", "Disqualify"])
        await actions.first.click()
        await expect(page.get_by_role("button", name="Reinstate eve")).to_be_visible()
        await page.goto("about:blank")


async def test_player_page_lists_disqualifications(tmp_path, page):  # noqa: F811
    async with certifying_api(tmp_path) as api:
        await certified(api, ann=3, eve=9)
        for window, member in ((DAY, "eve"), ("all", "eve"), ("day", "ann")):
            path = f"/v1/boards/b/windows/{window}/disqualifications/{member}"
            await api.call("PUT", path, {"reason": INJECTED})
        await page.goto(f"{api.url}/#/player/eve")
        card = page.locator("article", has=page.get_by_role("heading", name="Disqualifications"))
        await expect(card.get_by_role("link")).to_have_text(["all time", "day 2026-11-30"])
        await expect(card.locator("td:last-child")).to_have_text([INJECTED] * 2)
        await card.get_by_role("link").last.click()
        await expect(page.get_by_text("Revise the final standings")).to_be_visible()

        await page.route("**/v1/disqualifications?*", lambda route: route.fulfill(status=503))
        await page.goto(f"{api.url}/#/player/ann")
        await expect(card.get_by_role("alert")).to_contain_text("503")
        await page.goto("about:blank")


async def test_a_slow_preview_is_awaited_and_lists_members_kept_out(api, page):  # noqa: F811
    """The API needs a very large window for the first, and an expired ban for the second."""

    async def compare(route):
        preview = await (await route.fetch()).json()
        is_repeated = "comparison=slow" in route.request.url
        preview["changes"] |= {"id": "slow", "ready": is_repeated, "kept_out": ["p9"] * is_repeated}
        await route.fulfill(json=preview)

    await page.route("**/certify?*", compare)
    await page.goto(f"{api.url}/#/boards/b?window={DAY}")
    await page.get_by_text("Revise the final standings").click()
    async with page.expect_response("**/disqualifications/p9") as sent:
        await page.get_by_role("button", name="Reinstate").click()
    response = await sent.value  # the page does not read the body, so Chromium may discard it
    assert (response.request.method, response.status) == ("DELETE", 200)
    await page.unroute_all(behavior="ignoreErrors")


async def test_a_long_feed_shows_its_end(api, page):  # noqa: F811
    (item,) = (await api.get("/v1/finals?board=b")).body["finals"]
    feed = [item | {"id": f"id-{number}."} for number in range(2_450)]

    async def serve(route):
        cursor = re.search(r"cursor=(\d+)", route.request.url)
        start = int(cursor[1]) if cursor else 0
        await route.fulfill(json={"finals": feed[start : start + 200], "next": str(start + 200)})

    await page.route("**/v1/finals?*", serve)
    await page.goto(f"{api.url}/#/finals")
    await expect(page.locator("tbody code")).to_have_text([each["id"] for each in feed[:-201:-1]])


async def test_the_feed_does_not_link_deleted_standings(api, page):  # noqa: F811
    (item,) = (await api.get("/v1/finals?board=b")).body["finals"]
    feed = {"finals": [item | {"id": "old", "deleted": True}, item], "next": "end"}
    await page.route("**/v1/finals?*", lambda route: route.fulfill(json=feed))
    await page.goto(f"{api.url}/#/finals")
    rows = page.locator("tbody tr:has(code)")
    await expect(rows.locator(".tag")).to_have_text(["current", "deleted"])
    await expect(rows.get_by_role("link")).to_have_count(1)
