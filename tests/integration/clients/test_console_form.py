"""The console's board form sets options without JSON, and keeps those that it does not show."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.console_rig import CHROMIUM

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
SEASON = {"name": "season:cup", "start": "2087-03-06T00:00:07.250+01:00", "every": "7d"}
WEEK = {"name": "week", "zone": "Asia/Kolkata", "week_start": "sunday", "reset_hour": 4}
UNUSUAL = {
    "sum": {
        "grow_only": True,
        "decimals": 2,
        "ties": "last",
        "key_retention": "2d",
        "rate": {"per_member": 5, "per_s": 60},
        "score": {"min": 0, "max": 999.99},
        "add": {"max": 0.25},
        "windows": [
            WEEK | {"grace": "0s", "keep": "9d", "certify_after": "6h"},
            SEASON | {"zone": "Europe/Berlin", "duration": "36h", "certify": False},
        ],
        "groups": [{"name": "league", "size": 30, "bands": [{"name": "up", "top_percent": 0.5}]}],
    },
    "mean": {"results": "keep", "best_of": 5, "min_entries": 2, "windows": [WEEK]},
    "best": {"columns": [{"name": "ms", "min": 0, "max": 9.5, "order": "low", "decimals": 1}]},
    "trend": {"members": "items", "half_life": "6h"},
    "distinct": {
        "members": "players",
        "windows": [{"name": "last:7d", "zone": "America/Chicago", "reset_hour": 3}],
    },
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    async with running_api(tmp_path_factory.mktemp("form")) as running:
        yield running


async def definition_of(api, board):
    return (await api.get(f"/v1/boards/{board}")).body["definition"]


async def open_form(page, api, board=""):  # noqa: F811
    await page.goto(f"{api.url}/#/boards/{board}")
    await expect(page.get_by_role("heading", level=1)).to_have_text(board or "Boards")
    await page.get_by_text("Change or reset" if board else "Define a new board").click()


async def fill(part, values):
    """Type each value key by key, as a user does, or select it."""
    for label, value in values.items():
        control = part.get_by_role("combobox", name=label).or_(part.get_by_label(label, exact=True))
        kind = await control.get_attribute("type")
        if await control.evaluate("control => control.tagName") == "SELECT":
            await control.select_option(value)
        elif kind == "datetime-local":
            await control.fill(value)
        else:
            await control.clear()
            await control.press_sequentially(value)


async def submit(page, button):  # noqa: F811
    await page.get_by_role("button", name="Preview", exact=True).click()
    async with page.expect_response(
        lambda response: (
            response.request.method in ("PATCH", "POST")
            and "preview" not in response.url
            and "/v1/boards/" in response.url
        )
    ) as saved:
        await page.get_by_role("button", name=button).click()
    assert (await saved.value).status == 200


def part(page, name):  # noqa: F811
    return page.get_by_role("region", name=name, exact=True)


async def test_a_game_board_is_defined_on_a_phone_without_json(api, page):  # noqa: F811
    await page.set_viewport_size({"width": 360, "height": 640})
    await open_form(page, api)
    limits = {"Lowest score": "-1000", "Highest score": "200000000", "Least per entry": "0"}
    await fill(page, {"Name": "xp", "Most per entry": "500", **limits})
    await part(page, "all time").get_by_role("button", name="Remove").click()
    await page.get_by_label("Add season").click()
    await part(page, "season").get_by_label("Season name").fill("cup")
    cup = {"Start": "2087-03-06T00:00", "Time zone": "Europe/Berlin", "Repeat every": "7d"}
    await fill(part(page, "season cup"), cup | {"Each lasts": "2d"})
    await page.get_by_label("Add season").click()
    await part(page, "season").get_by_label("Season name").fill("s1")
    once = {"Time zone": "America/New_York", "Start": "2030-01-01T09:00", "End": "2030-07-01T09:00"}
    await fill(part(page, "season s1"), once)
    await page.get_by_label("Add week").click()
    week = {"Time zone": "Asia/Tokyo", "Reset hour": "04:00", "First day": "Sunday"}
    await fill(part(page, "week"), week)
    await part(page, "week").get_by_role("button", name="Make default").click()
    for number, values in enumerate(
        (
            {"Band": "silver", "Covers": "top percent", "Percent": "1.05"},
            {"Band": "gold", "Ranks": "3"},
        ),
        1,
    ):
        await page.get_by_label("Add band").click()
        await fill(part(page, f"band {number}"), values)
    await part(page, "band 2").get_by_role("button", name="Move up").click()
    for name in ("country", "league"):
        await page.get_by_label("Add grouping").click()
        await part(page, "grouping").get_by_label("Grouping name").fill(name)
    league = part(page, "grouping league")
    await league.get_by_label("Add band").click()
    relegated = {"Band": "relegated", "Ranks": "5", "Covers": "bottom ranks"}
    await fill(league, {"Division size": "30", **relegated})
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360
    await submit(page, "Define xp")

    await api.define(
        "expected",
        rule="sum",
        score={"min": -1_000, "max": 200_000_000},
        add={"min": 0, "max": 500},
        windows=[
            WEEK | {"zone": "Asia/Tokyo"},
            SEASON
            | {"start": "2087-03-06T00:00:00+01:00", "zone": "Europe/Berlin", "duration": "2d"},
            {"name": "season:s1", "start": "2030-01-01T14:00:00Z", "end": "2030-07-01T13:00:00Z"},
        ],
        bands=[{"name": "gold", "top": 3}, {"name": "silver", "top_percent": 1.05}],
        groups=[
            {"name": "country"},
            {"name": "league", "size": 30, "bands": [{"name": "relegated", "bottom": 5}]},
        ],
    )
    assert await definition_of(api, "xp") == await definition_of(api, "expected")


@pytest.mark.parametrize("rule", UNUSUAL)
async def test_an_edit_changes_no_other_option(api, page, rule):  # noqa: F811
    await api.define(rule, rule=rule, **UNUSUAL[rule])
    before = await definition_of(api, rule)
    await open_form(page, api, rule)
    await page.get_by_role("button", name="Preview", exact=True).click()
    await expect(page.get_by_text("Nothing would change.")).to_be_visible()
    await page.get_by_label("Add band").first.click()
    await expect(page.get_by_text("Nothing would change.")).to_have_count(0)
    await fill(part(page, "band 1").first, {"Band": "gold", "Ranks": "3"})
    last = page.get_by_role("group", name="Time windows").get_by_role("region").last
    title = await last.get_attribute("aria-label")
    await last.get_by_role("button", name="Remove").click()
    await page.get_by_label(f"Add {title}", exact=True).click()  # it returns with its options
    await submit(page, f"Change {rule}")
    assert await definition_of(api, rule) == before | {"bands": [{"name": "gold", "top": 3}]}


async def test_limits_per_column_and_a_reset_to_another_rule(api, page):  # noqa: F811
    columns = [{"name": name, "min": 0, "max": 99} for name in ("wins", "goals")]
    await api.define("table", rule="sum", columns=columns, add={"max": {"wins": 1}})
    await open_form(page, api, "table")
    await fill(page, {"Most goals per entry": "9"})
    await submit(page, "Change table")
    assert (await definition_of(api, "table"))["add"] == {"max": {"wins": 1, "goals": 9}}

    await api.define("plain", rule="sum", windows=[{"name": "day", "keep": "3d"}])
    await open_form(page, api, "plain")
    await expect(page.get_by_label("Reset hour")).to_be_disabled()
    await page.get_by_label("Reset: clear").check()
    await fill(page, {"Scoring rule": "distinct", "Reset hour": "05:00"})
    await submit(page, "Reset plain")
    after = await definition_of(api, "plain")
    (day,) = after["windows"]
    assert (after["rule"], day["keep"], day["reset_hour"]) == ("distinct", "3d", 5)


async def test_season_end_moves_without_a_reset(api, page):  # noqa: F811
    season = {"name": "season:s1", "start": "2090-01-01T00:00:00Z", "end": "2090-02-01T00:00:00Z"}
    await api.define("longer", rule="sum", windows=[season])
    await open_form(page, api, "longer")
    await fill(page, {"End": "2090-03-01T00:00"})
    await submit(page, "Change longer")
    assert (await definition_of(api, "longer"))["windows"][0]["end"].startswith("2090-03-01")


@pytest.mark.parametrize("rule", ["sum", "best"])
async def test_board_created_after_the_preview_is_kept(api, page, rule):  # noqa: F811
    board = f"raced-{rule}"
    await open_form(page, api)
    await fill(page, {"Name": board})
    await page.get_by_role("button", name="Preview", exact=True).click()
    define = page.get_by_role("button", name=f"Define {board}")
    await expect(define).to_be_visible()
    colleague = await api.define(board, rule=rule, windows=[{"name": "all"}, {"name": "day"}])
    await define.click()
    await expect(page.get_by_role("alert")).to_contain_text(f"{board} already exists")
    assert await definition_of(api, board) == colleague.body["definition"]


async def test_edit_removes_a_window_and_single_options(api, page):  # noqa: F811
    options = {"review": "manual", "add": {"min": 0, "max": 9}}
    await api.define("trimmed", rule="sum", windows=[{"name": "day"}, {"name": "all"}], **options)
    await api.post("/v1/boards/trimmed/entries", {"member": "ann", "add": 1})
    await open_form(page, api, "trimmed")
    await part(page, "all time").get_by_role("button", name="Remove").click()
    await fill(page, {"Review before payment": "", "Least per entry": ""})
    await submit(page, "Change trimmed")
    after = await definition_of(api, "trimmed")
    assert (len(after["windows"]), after.get("review"), after["add"]) == (1, None, {"max": 9})


async def test_mistakes_are_reported_and_replace_no_board(api, page):  # noqa: F811
    await api.define("taken", rule="sum", rate={"per_member": 5})
    await open_form(page, api)
    preview = page.get_by_role("button", name="Preview", exact=True)
    await fill(page, {"Name": "taken"})
    await preview.click()
    await expect(page.get_by_role("alert")).to_contain_text("taken already exists")
    await expect(page.get_by_role("button", name="Change taken")).to_have_count(0)
    await fill(page, {"Name": "free", "Least per entry": "9", "Most per entry": "1"})
    await preview.click()
    await expect(page.get_by_role("alert")).to_contain_text("add.min: 9 is greater than add.max")
    await page.get_by_text("Edit as JSON").click()
    for text in ("{", "[]", '{"windows": [null]}', '{"groups": [{"name": "a", "bands": 1}]}'):
        await page.get_by_label("Definition", exact=True).fill(text)
        await expect(page.get_by_text("not a valid definition")).to_be_visible()


@pytest.mark.parametrize(
    ("wall", "instant"),
    [
        ("2026-10-25T02:30", "2026-10-25T00:30:00Z"),  # occurs twice
        ("2026-03-29T02:30", "2026-03-29T01:30:00Z"),  # is skipped
        ("2026-03-29T12:00", "2026-03-29T10:00:00Z"),
    ],
)
async def test_wall_clock_times_around_daylight_saving(api, page, wall, instant):  # noqa: F811
    await page.goto(api.url)
    convert = (
        "async wall => (await import('/console/zones.js')).fromWallClock(wall, 'Europe/Berlin')"
    )
    assert await page.evaluate(convert, wall) == instant


async def test_preview_warns_of_a_band_that_never_matches(api, page):  # noqa: F811
    await open_form(page, api)
    await fill(page, {"Name": "medals"})
    for number, (name, ranks) in enumerate((("finalist", "100"), ("winner", "1")), 1):
        await page.get_by_label("Add band").click()
        await fill(part(page, f"band {number}"), {"Band": name, "Ranks": ranks})
    preview = page.get_by_role("button", name="Preview", exact=True)
    await preview.click()
    await expect(page.get_by_role("alert")).to_contain_text("bands[1]: 'winner'")
    await part(page, "band 2").get_by_role("button", name="Move up").click()
    await preview.click()
    await expect(page.get_by_role("button", name="Define medals")).to_be_visible()
    await expect(page.get_by_role("alert")).to_have_count(0)


async def test_preview_of_a_reset_counts_the_tiers_that_it_drops(api, page):  # noqa: F811
    league = {"name": "league", "size": 30, "tiers": [{"name": "gold"}]}
    await api.define("tiered", rule="sum", windows=[WEEK], groups=[league])
    await api.call("PUT", "/v1/boards/tiered/groups/league/tiers/ann", {"tier": "gold"})
    await open_form(page, api, "tiered")
    await page.get_by_role("switch", name="Reset").check()
    await page.get_by_role("button", name="Preview", exact=True).click()
    await expect(page.get_by_text("the tiers of 1 member are lost (gold 1)")).to_be_visible()


async def test_previews_show_the_agents_statement_of_losses(api, page):  # noqa: F811
    await api.define("steps", rule="sum", windows=[{"name": "all"}, {"name": "year"}])
    await api.post("/v1/boards/steps/entries", {"member": "ann", "add": 1})
    listed = page.get_by_role("region", name="Losses").get_by_role("listitem")

    async def expect_statement(method, body=None):
        planned = (await api.call(method, "/v1/boards/steps?preview=true", body)).body
        assert planned["losses"]["items"]
        await expect(listed).to_have_text([loss["message"] for loss in planned["losses"]["items"]])

    await open_form(page, api, "steps")
    await page.get_by_text("Edit as JSON").click()
    await page.get_by_label("Definition", exact=True).fill('{"rule": "sum"}')
    await page.get_by_role("button", name="Preview", exact=True).click()
    await expect_statement("PATCH", {"windows": [{"name": "all"}]})
    await expect(page.get_by_role("alert")).to_have_count(0)  # the warnings would repeat them
    await expect(page.get_by_role("button", name="Change steps")).to_have_class("danger")

    await page.get_by_text("Change or reset").click()
    await page.get_by_text("Retire this board").click()
    await page.get_by_role("button", name="Preview data loss").click()
    await expect_statement("DELETE")
    assert len((await definition_of(api, "steps"))["windows"]) == 2


async def test_preview_lists_windows_and_success_is_reported(api, page):  # noqa: F811
    await open_form(page, api)
    await fill(page, {"Name": "zoned"})
    await page.get_by_label("Add week").click()
    await page.get_by_label("Add month").click()
    week = {"Time zone": "Asia/Tokyo", "Reset hour": "04:00", "Keep scores for": "90d"}
    await fill(part(page, "week"), week)
    await page.get_by_role("button", name="Preview", exact=True).click()
    await expect(part(page, "Windows").get_by_role("listitem")).to_have_text(
        [
            "all time",
            "week: time zone Asia/Tokyo, grace 10m, keep 90d, reset_hour 4",
            "month: time zone UTC, grace 10m, keep 400d",
        ]
    )
    await page.get_by_role("button", name="Define zoned").click()
    await expect(page.get_by_text("zoned was created.")).to_be_in_viewport()
    assert (await definition_of(api, "zoned"))["windows"][1]["keep"] == "90d"
    await page.get_by_role("link", name="all boards").click()
    await expect(page.get_by_text("zoned was created.")).to_have_count(0)


@pytest.mark.parametrize("after_preview", [False, True])
async def test_cancel_discards_the_edits(api, page, after_preview):  # noqa: F811
    before = (await api.define("kept", rule="sum")).body["definition"]
    await open_form(page, api, "kept")
    await fill(page, {"Most per entry": "9"})
    if after_preview:
        await page.get_by_role("button", name="Preview", exact=True).click()
        await expect(page.get_by_role("button", name="Change kept")).to_be_visible()
    await page.get_by_role("button", name="Cancel").click()
    await expect(page.get_by_label("Most per entry")).to_have_count(0)
    await page.get_by_text("Change or reset").click()
    await expect(page.get_by_label("Most per entry")).to_have_value("")
    assert await definition_of(api, "kept") == before


async def test_turning_reset_off_restores_only_the_disabled_options(api, page):  # noqa: F811
    season = {"name": "season:s1", "start": "2090-01-01T00:00:00Z", "end": "2090-02-01T00:00:00Z"}
    await api.define("undone", rule="sum", ties="last", windows=[WEEK, season])
    before = await definition_of(api, "undone")
    await open_form(page, api, "undone")
    reset = page.get_by_role("switch", name="Reset")
    await reset.check()
    await fill(page, {"Most per entry": "9", "Rank first": "low", "Scoring rule": "distinct"})
    await fill(
        part(page, "week"), {"Time zone": "UTC", "Reset hour": "00:00", "First day": "Friday"}
    )
    await fill(part(page, "season s1"), {"Time zone": "Asia/Tokyo", "Repeat every": "7d"})
    await reset.uncheck()
    await expect(page.get_by_label("Scoring rule")).to_have_value("sum")
    await expect(part(page, "season s1").get_by_label("Start")).to_have_value("2090-01-01T00:00")
    await submit(page, "Change undone")
    assert await definition_of(api, "undone") == before | {"add": {"max": 9}}
