"""The console's main jobs on a sharded ring, in a partition, and behind a proxy's path prefix."""

import asyncio
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pytest
from playwright.async_api import Page, expect

from agent.store.manual_clock import ManualClock
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from cluster.sample_game import game
from tests.integration.api.test_api_auth import token
from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.clients.test_console_form import fill, part
from tests.integration.fixtures.api_finals_rig import ms
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.projection_rig import valkey
from tests.integration.fixtures.proxy_rig import NGINX, reverse_proxy
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import running_finals
from tests.unit.documents import fences, sections
from tests.unit.documents import page as document
from tests.waiting import eventually

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]
WINNER, CHEATER = (members(shard, 1)[0] for shard in range(2))
DAY = f"day:{at()[:10]}"


@dataclass
class Operator:
    """Works in the console at `url`. The game's requests go to the same address."""

    page: Page
    url: str
    headers: dict[str, str] = field(default_factory=dict)

    async def call(self, method: str, path: str, body: Any = None) -> Any:
        send = partial(self.page.request.fetch, method=method, headers=self.headers)
        return await (await send(self.url + path, data=body)).json()

    async def play(self, member: str, amount: int) -> None:
        written = await self.call(
            "POST", "/v1/boards/cup/entries", {"member": member, "add": amount}
        )
        assert "position" in written, written

    async def press(self, *buttons: str) -> None:
        for name in buttons:
            await self.page.get_by_role("button", name=name, exact=True).click()

    async def visit(self, view: str) -> None:
        await self.page.goto(f"{self.url}/#/{view}")

    async def define_and_watch_a_board(self) -> None:
        await self.visit("boards")
        await self.page.get_by_text("Define a new board").click()
        await part(self.page, "all time").get_by_role("button", name="Remove").click()
        await self.press("Add day")
        await fill(self.page, {"Name": "cup", "Review before payment": "manual"})
        await self.press("Preview", "Define cup")
        await expect(self.page.get_by_text("No scores")).to_be_visible()
        await self.play(WINNER, 10)
        await self.play(CHEATER, 900)
        await expect(self.page.get_by_role("rowheader")).to_have_text([CHEATER, WINNER])
        await expect(self.page.locator(".live")).to_be_visible()
        async with self.page.expect_download() as download:
            await self.press("Download CSV")
        assert len((await (await download.value).path()).read_text().splitlines()) == 3

    async def ban_the_cheater(self) -> None:
        await self.page.get_by_role("link", name=CHEATER, exact=True).click()
        await self.page.get_by_text("Ban this player").click()
        await self.page.get_by_label("Reason (shown to operators)").fill("a bot")
        await self.press(f"Ban {CHEATER}")
        await expect(self.page.get_by_text("Not ranked on any board")).to_be_visible()
        await self.visit("boards/cup")
        await expect(self.page.get_by_role("rowheader")).to_have_text([WINNER])

    async def set_counters(self) -> None:
        for name in (WINNER, CHEATER):
            await self.visit(f"counters/{name}")
            await expect(self.page.get_by_label("Current value")).to_have_text("No such counter")
            await self.page.get_by_label("New value").fill("7")
            await self.press("Set")
            await expect(self.page.get_by_label("Current value")).to_have_text("7")
        await self.visit("counters")
        await expect(self.page.get_by_role("rowheader")).to_have_text(sorted([WINNER, CHEATER]))

    async def do_daily_jobs(self) -> None:
        await self.define_and_watch_a_board()
        await self.ban_the_cheater()
        await self.set_counters()
        await expect(self.page.get_by_role("alert")).to_have_count(0)

    async def approve_the_day(self) -> None:
        async def is_held() -> bool:
            final = await self.call("GET", f"/v1/boards/cup/windows/{DAY}/final")
            return bool(final.get("held"))

        await eventually(is_held, poll_s=0.1)
        await self.visit("finals")
        await self.page.get_by_role("row").filter(has_text="held").get_by_role("link").click()
        await expect(self.page.get_by_role("rowheader")).to_contain_text([WINNER])
        await self.press("Approve version 0", "Confirm: pay these winners")
        await expect(self.page.get_by_text("Released for payment")).to_be_visible()

    async def retire_the_board(self) -> None:
        await self.visit("boards/cup")
        await self.page.get_by_text("Retire this board").click()
        await self.press("Preview data loss")
        await expect(part(self.page, "Losses")).to_contain_text(f"{DAY} (2 members)")
        await self.play(CHEATER, 1)
        await self.press("Retire cup")
        await expect(part(self.page, "Losses")).to_contain_text("2 windows")
        await self.press("Retire cup")
        await expect(self.page.get_by_text("cup was retired.")).to_be_visible()
        assert (await self.call("GET", "/v1/boards/cup"))["code"] == "unknown_board"
        await self.page.goto("about:blank")


async def test_main_jobs_on_a_sharded_ring(page):  # noqa: F811
    async with running_finals(["a"], shards=2) as region:
        operator = Operator(page, region.ring["a"].urls[1])  # shard 0 owns boards and reviews
        await operator.visit("ring")
        await expect(page.get_by_text("No action needed")).to_be_visible()
        await operator.do_daily_jobs()
        await region.next_day()
        await operator.approve_the_day()
        await operator.retire_the_board()


async def test_main_jobs_in_a_partition(page):  # noqa: F811
    async with running_finals(["a", "b"], shards=1) as regions:
        operator = Operator(page, regions.ring["a"].url)
        async with regions.parted("b"):
            await operator.do_daily_jobs()
            await operator.visit("ring")
            await expect(page.get_by_role("heading", level=1)).to_contain_text(
                "b cannot be reached"
            )
            await regions.next_day()
            await operator.visit(f"boards/cup?window={DAY}")
            await expect(page.get_by_text("Certify without a region")).to_be_visible()
            await expect(page.get_by_role("button", name="Approve")).to_have_count(0)
            assert (await regions.ask("b", "GET", "/v1/boards/cup"))[0] == 404
        other = Operator(page, regions.ring["b"].url)
        await other.approve_the_day()
        async with regions.parted("b"):
            await other.retire_the_board()
        assert (await regions.ask("a", "GET", "/v1/boards/cup"))[1]["code"] == "unknown_board"


@pytest.mark.parametrize("program", [NGINX])
async def test_main_jobs_behind_the_guides_proxy(tmp_path, page, program):  # noqa: F811
    (location,) = fences(sections(document("docs/guides/console.md"), 2)["Access"])
    another_site = "location / { proxy_pass http://127.0.0.1:7501; }"
    site = f"server {{ listen 443; {location.body} {another_site} }}"
    (tmp_path / "tokens.toml").write_text(token("operator", "read write admin"))
    options = {"keeps": True, "tokens_file": "tokens.toml"}
    port = free_port()
    url = f"http://127.0.0.1:{port}/tally"
    operator = Operator(page, url, {"Authorization": "Bearer operator"})
    requested = set()
    page.on("request", lambda request: requested.add(request.url))

    async def is_listening():
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
        except ConnectionRefusedError:
            return False
        writer.close()
        return True

    async with (
        valkey(tmp_path / "redis") as redis,
        running_api(tmp_path, redis.url, ManualClock(ms(at())), **options) as api,
    ):
        ports = {"agent_port": int(api.url.rpartition(":")[2]), "reader_port": free_port()}
        with reverse_proxy(program, None, site=site, port=port, **ports):
            await eventually(is_listening)
            await page.goto(url)  # without the final slash
            await page.get_by_label("Token").fill("operator")
            await operator.press("Sign in")
            await expect(page.get_by_role("heading", level=1)).to_contain_text("1 region")
            await operator.do_daily_jobs()
            await operator.call("POST", "/v1/clock", {"now": at(days=1)})
            await operator.approve_the_day()
            await operator.retire_the_board()
    assert {each for each in requested if not each.startswith((url, "blob:"))} == set()


async def test_sample_game_leaves_time_to_read_the_advice_on_an_outage(page):  # noqa: F811
    async with LocalRing(game.REGIONS) as ring, asyncio.TaskGroup() as group:
        restarting = group.create_task(game._keep_up(ring, "us", print))
        await page.goto(ring["eu"].url)
        await expect(page.get_by_role("heading", level=1)).to_contain_text("all in sync")
        ring["us"].process.kill()
        advice = page.get_by_text("start the agent or restore connectivity")
        await expect(advice).to_be_visible(timeout=1_000 * game.AWAY_S)
        restarting.cancel()
        await page.goto("about:blank")
