"""The console previews the true losses of a change, and applies only what it has previewed."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.clients.test_console_form import fill, open_form, part
from tests.integration.fixtures.api_finals_rig import certifying_api, set_clock
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.waiting import eventually

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
OUTDATED = "The losses have changed since the preview"


@pytest_asyncio.fixture(loop_scope="module")
async def api(tmp_path, page):  # noqa: F811
    async with certifying_api(tmp_path) as running:
        yield running
        await page.goto("about:blank")


def button(page, name):  # noqa: F811
    return page.get_by_role("button", name=name, exact=True)


def losses(page):  # noqa: F811
    return part(page, "Losses").get_by_role("listitem")


async def play(api, *members, **fields):
    entries = [{"member": member, "add": 1, **fields} for member in members]
    assert (await api.post("/v1/boards/cup/entries", {"entries": entries})).status == 200


async def test_outdated_preview_of_a_retirement_is_shown_again(api, page):  # noqa: F811
    await api.define("cup", rule="sum")
    await page.goto(f"{api.url}/#/boards/cup")
    await page.get_by_text("Retire this board").click()
    await button(page, "Preview data loss").click()
    await button(page, "Cancel").click()
    await expect(button(page, "Retire cup")).to_have_count(0)
    await button(page, "Preview data loss").click()
    await expect(page.get_by_text("It has no scores")).to_be_visible()

    await play(api, "ann")
    await button(page, "Retire cup").click()
    await expect(page.get_by_role("alert")).to_contain_text(OUTDATED)
    await expect(losses(page)).to_contain_text(["all (1 member)"])
    assert (await api.get("/v1/boards/cup")).status == 200

    await play(api, "ann")  # another entry of the same member leaves the preview true
    await button(page, "Retire cup").click()
    await expect(page.get_by_text("cup was retired.")).to_be_in_viewport()
    assert (await api.get("/v1/boards/cup")).code == "unknown_board"


@pytest.mark.parametrize("verb", ["Reset", "Change"])
async def test_outdated_preview_of_a_change_is_shown_again(api, page, verb):  # noqa: F811
    defined = await api.define("cup", rule="sum", windows=[{"name": "all"}, {"name": "day"}])
    await open_form(page, api, "cup")
    await page.get_by_role("switch", name="Reset").set_checked(verb == "Reset")
    await part(page, "day").get_by_role("button", name="Remove").click()
    await button(page, "Preview").click()
    await expect(button(page, f"{verb} cup")).to_be_visible()

    await play(api, "ann")
    await button(page, f"{verb} cup").click()
    await expect(page.get_by_role("alert")).to_contain_text(OUTDATED)
    await expect(losses(page).first).to_contain_text("(1 member)")
    assert (await api.get("/v1/boards/cup")).body["definition"] == defined.body["definition"]

    await button(page, f"{verb} cup").click()
    outcome = "cup was reset." if verb == "Reset" else "cup was changed."
    await expect(page.get_by_text(outcome)).to_be_in_viewport()
    assert len((await api.get("/v1/boards/cup")).body["windows"]) == 1


async def test_lower_keep_does_not_list_held_scores_as_deleted(api, page):  # noqa: F811
    await set_clock(api, "2040-01-01T12:00:00Z")
    await api.define("cup", rule="sum", windows=[{"name": "day"}], review="manual")
    await play(api, "ann")
    await set_clock(api, "2040-01-05T12:00:00Z")

    async def final_status():
        return (await api.get("/v1/boards/cup/windows/day:2040-01-01/final")).status

    await eventually(final_status, equals=200)
    await open_form(page, api, "cup")
    await fill(part(page, "day"), {"Keep scores for": "1d"})
    await button(page, "Preview").click()
    await expect(losses(page)).to_contain_text(["kept until the final standings are released"])
    await expect(part(page, "Losses")).not_to_contain_text("deleted")
    await button(page, "Change cup").click()
    await expect(page.get_by_text("cup was changed.")).to_be_visible()
    assert (await api.get("/v1/boards/cup")).body["definition"]["windows"][0]["keep"] == "1d"


async def test_reset_does_not_count_an_erased_member(api, page):  # noqa: F811
    groups = [{"name": "league", "size": 30, "tiers": [{"name": "gold"}]}]
    await api.define("cup", rule="sum", windows=[{"name": "day"}], groups=groups)
    await play(api, *(f"p{number}" for number in range(9)))
    assert (await api.call("DELETE", "/v1/members/p0")).status < 300
    await open_form(page, api, "cup")
    await page.get_by_role("switch", name="Reset").check()
    await button(page, "Preview").click()
    await expect(losses(page).first).to_contain_text("(8 members)")
