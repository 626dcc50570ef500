"""A held week is reviewed in the console, and the guide's job never pays the cheater."""

import shlex

import pytest
from playwright.async_api import expect

from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.clients.test_console_operations import TABLES_FIT
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.history_rig import running_history
from tests.integration.fixtures.payout_rig import Job
from tests.unit.documents import fences, sections
from tests.unit.documents import page as document

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
REVIEW = sections(document("docs/guides/prizes.md"), 2)["Review before you pay"]
HOLD, *_, APPROVE = (shlex.split(each.body)[1:] for each in fences(REVIEW))
BANDS = [{"name": "winner", "top": 1}, {"name": "podium", "top": 3}]
HONEST = {"ann": 600, "bob": 500, "cy": 400, "dee": 300} | {f"p{n}": 100 + n for n in range(25)}


async def close_week(region, scores):
    await region.enter("xp", scores)
    await region.next_day(7)
    return (await region.final("a", "xp", "previous:week"))["window"]


@pytest.mark.parametrize(("width", "shards"), [(390, 1), (1100, 2)])
async def test_review_from_a_held_week_to_its_payment(tmp_path, page, width, shards):  # noqa: F811, PLR0915
    async def press(name):
        """Click a button that is in view without scrolling."""
        button = page.get_by_role("button", name=name, exact=True)
        await expect(button).to_be_in_viewport()
        await button.click()

    async with running_history(tmp_path, shards) as region:
        cli, url = Cli(region.ring["a"]), region.urls[0]
        await region.define("xp", "a", rule="sum", windows=[{"name": "week"}], bands=BANDS)
        await cli.says(*HOLD)
        await close_week(region, HONEST | {"eve": 30})
        await cli.says(*APPROVE)
        week = await close_week(region, HONEST | {"eve": 9_000})
        job = Job(tmp_path, url, url, first=week)
        await job.run()
        assert job.payments() == []

        await page.set_viewport_size({"width": width, "height": 800})
        await page.goto(f"{url}/#/finals")
        await expect(page.locator("tbody tr").first).to_contain_text("held")
        await page.locator("tbody tr").first.get_by_role("link").click()
        review = page.get_by_role("article", name="Review")
        await expect(review).to_contain_text("1 jump to review")
        await expect(page.get_by_role("rowheader").first).to_have_text("eve jump")
        await press("Review jumps")
        await page.locator("details").get_by_role("button", name="Disqualify eve").click()
        reason = page.get_by_label("Reason for the disqualification")
        await expect(reason).to_be_in_viewport()
        await reason.fill("a bot")
        await page.keyboard.press("Enter")
        await expect(review).to_contain_text("Revision needed")
        await press("Continue to the revision")
        await expect(page.get_by_text("Gains: ann (winner), cy (podium)")).to_be_in_viewport()

        await cli.says("disqualify", "xp", week, "ann")  # by a colleague
        await page.get_by_label("Reason for version 1").fill("eve used a bot")
        await press("Revise")
        await expect(page.get_by_role("alert")).to_contain_text("nothing was revised")
        await expect(page.get_by_text("Leaves: eve (winner), ann (podium)")).to_be_visible()
        await cli.says("disqualify", "xp", week, "ann", "--undo")
        await page.get_by_role("button", name="Refresh preview").click()
        await expect(page.get_by_text("Gains: ann (winner), cy (podium)")).to_be_visible()
        await page.get_by_label("Reason for version 1").fill("eve used a bot")
        await page.keyboard.press("Enter")

        await expect(review).to_contain_text("Ready to approve")
        await expect(page.get_by_role("rowheader").first).to_have_text("ann")
        await expect(review.get_by_role("button", name="Reinstate eve")).to_be_in_viewport()
        await job.run()
        assert job.payments() == []
        await press("Approve version 1")
        await press("Confirm: pay these winners")
        await expect(review.get_by_text("Released for payment")).to_be_in_viewport()
        assert await page.evaluate(TABLES_FIT)
        await job.run()
        assert job.payments() == [("ann", 100), ("bob", 20), ("cy", 20)]

        await press("Reinstate eve")
        await expect(page.get_by_text("Gains: eve (winner)")).to_be_in_viewport()
        await expect(page.get_by_text("Loses: ann (winner), cy (podium)")).to_be_visible()
        await review_a_winner_who_has_signed_in(region, page)
        await page.goto("about:blank")


async def review_a_winner_who_has_signed_in(region, page):  # noqa: F811
    week, url = await close_week(region, HONEST), region.urls[0]
    await region.enter("xp", {"ann": 1})
    await region.send("a", "POST", "/v1/members/ann/merge", {"into": "account"})
    alert = page.get_by_role("alert").filter(has_text="merged")

    await page.goto(f"{url}/#/player/account")
    await page.get_by_text("Ban this player").click()
    await page.get_by_label("Reason (shown to operators)").fill("a bot")
    await page.keyboard.press("Enter")
    await expect(alert).to_contain_text("Another ID was merged into this one. Ban that ID too.")
    await page.get_by_text("Erase this player").click()
    await page.get_by_role("button", name="Preview data loss").click()
    await expect(alert.last).to_contain_text("Erase that ID too.")
    await page.goto(f"{url}/#/player/bob")
    await expect(page.get_by_role("heading", level=1, name="bob")).to_be_visible()
    await expect(alert).to_have_count(0)

    await page.goto(f"{url}/#/boards/xp?window={week}")
    review = page.get_by_role("article", name="Review")
    await expect(review).to_contain_text("1 flagged winner to review")
    await expect(review.get_by_role("listitem")).to_have_text(
        ["ann: 600, winner merged out", "bob: 500, podium", "cy: 400, podium"]
    )
    await page.get_by_role("button", name="Disqualify ann").dispatch_event("click")
    await page.get_by_label("Reason for the disqualification").fill("a bot")
    await page.keyboard.press("Enter")
    await expect(alert).to_contain_text("merged into another one. Disqualify that ID too.")


async def test_winners_of_an_overdue_week_are_named_and_flagged(tmp_path, page):  # noqa: F811
    async with running_history(tmp_path, 1) as region:
        cli, url = Cli(region.ring["a"]), region.urls[0]
        windows = [{"name": "week", "keep": "8d"}]
        await region.define("xp", "a", rule="sum", windows=windows, bands=BANDS)
        await close_week(region, HONEST)
        await cli.says(*HOLD)
        await region.send("a", "PUT", "/v1/profiles/eve", {"name": "Evelyn"})
        week = await close_week(region, HONEST | {"eve": 90_000})
        await region.next_day(21)

        await page.goto(f"{url}/#/")
        await expect(page.locator(".verdict")).to_contain_text("prizes are held")
        await expect(page.locator(".verdict")).not_to_contain_text("No action needed")
        await page.get_by_role("link", name="1 window to review").click()
        await page.locator("tbody tr", has_text="overdue").get_by_role("link").click()
        review = page.get_by_role("article", name="Review")
        winner = review.get_by_role("listitem").first
        await expect(review).to_contain_text("1 flagged winner to review")
        await expect(winner).to_have_text("Evelyn eve: 90,000, winner new")
        await review.get_by_role("button", name="Approve version 0").click()
        await review.get_by_role("button", name="Cancel").click()

        await cli.says("disqualify", "xp", week, "p0")  # who has no prize
        await page.reload()
        await expect(review).to_contain_text("Revision needed")
        await expect(review.get_by_role("button", name="Approve version 0")).to_be_visible()

        await region.send("a", "PUT", "/v1/bans/eve", {})
        await page.reload()
        await expect(review).to_contain_text("Revision needed")
        await expect(review.get_by_role("button", name="Approve version 0")).to_be_hidden()
        await expect(winner).to_contain_text("banned")
        await review.get_by_role("button", name="Preview the revision").click()
        await expect(page.get_by_text("Leaves: Evelyn eve (winner)")).to_be_visible()
        await page.goto("about:blank")


@pytest.mark.parametrize(("width", "shards"), [(390, 1), (1100, 2)])
async def test_score_is_corrected_revised_and_paid(tmp_path, page, width, shards):  # noqa: F811
    async with running_history(tmp_path, shards) as region:
        cli, url = Cli(region.ring["a"]), region.urls[0]
        await region.define("xp", "a", rule="sum", windows=[{"name": "week"}], bands=BANDS)
        await cli.says(*HOLD)
        week = await close_week(region, {"bob": 2_500, "ann": 100, "cy": 50, "bot": 60})
        await page.set_viewport_size({"width": width, "height": 800})
        await page.goto(f"{url}/#/boards/xp?window={week}")
        review = page.get_by_role("article", name="Review")
        await page.get_by_text("Correct a score").click()
        await page.get_by_label("ID of the player to correct").fill("bob")
        await page.keyboard.press("Enter")
        await page.get_by_label("New score").fill("69")
        await page.get_by_label("Reason", exact=True).fill("a bug")
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("2,500 → 69")).to_be_visible()
        await expect(review).to_contain_text("Revision needed")
        await expect(review.get_by_role("button", name="Approve version 0")).to_be_hidden()

        await page.goto(f"{url}/#/boards/xp?window={week}&member=bot")
        await expect(page.get_by_text("Give bot the right score")).to_be_visible()
        await page.get_by_label("Remove the score instead").check()
        await page.get_by_label("Reason", exact=True).fill("a test account")
        await page.get_by_role("button", name="Remove score").click()
        preview = page.get_by_text("This removes the score of bot")
        await expect(preview).to_contain_text("60 → no score")
        explained = await region.send("a", "GET", f"/v1/explain/xp/bot?window={week}")
        assert explained["score"] == 60
        await page.get_by_role("button", name="Confirm: remove the score").click()

        await page.get_by_role("button", name="Continue to the revision").click()
        await expect(page.get_by_text("Gains: ann (winner)")).to_be_in_viewport()
        await page.get_by_label("Reason for version 1").fill("a bug")
        await page.keyboard.press("Enter")
        await review.get_by_role("button", name="Approve version 1").click()
        await review.get_by_role("button", name="Confirm: pay these winners").click()
        await expect(review).to_contain_text("Released for payment")
        await expect(page.get_by_text("Correct a score")).to_be_hidden()
        await (job := Job(tmp_path, url, url, first=week)).run()
        assert job.payments() == [("ann", 100), ("bob", 20), ("cy", 20)]
        await page.goto("about:blank")


async def test_revision_by_a_colleague_clears_the_rejected_approval(tmp_path, page):  # noqa: F811
    async with running_history(tmp_path, 1) as region:
        cli, url = Cli(region.ring["a"]), region.urls[0]
        await region.define("xp", "a", rule="sum", windows=[{"name": "week"}], bands=BANDS)
        await cli.says(*HOLD)
        week = await close_week(region, HONEST)
        await page.goto(f"{url}/#/boards/xp?window={week}")
        review = page.get_by_role("article", name="Review")
        await review.get_by_role("button", name="Approve version 0").click()
        await cli.says("disqualify", "xp", week, "ann")
        await review.get_by_role("button", name="Confirm: pay these winners").click()
        await expect(review.get_by_role("alert")).to_contain_text("needs a revision")

        await cli.says("certify", "xp", week, "--revise", "--reason", "a bot")
        approval = review.get_by_role("button", name="Approve version 1")
        await expect(approval).to_be_visible(timeout=30_000)
        await expect(review).not_to_contain_text("revision")
        await page.goto("about:blank")
