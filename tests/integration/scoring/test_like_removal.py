"""`remove-likes` in two regions: the outcomes in concurrent-updates.md."""

import shlex
from collections import Counter
from datetime import datetime, timedelta
from itertools import product

import aiohttp
import pytest
import pytest_asyncio

from cluster.commands.common.api import Api
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, path
from tests.unit.documents import fences, page
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

BOTS = ["bot-1", "bot-2", "bot-3"]
ITEMS = [f"item-{number}" for number in range(900)]


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def regions(request):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": request.param}}
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("a", "b"), links=True, settings=settings) as ring,
    ):
        regions = Regions(ring, session)
        await regions.set_clock(regions.now)
        await all_met(session, ring)
        yield regions


async def like(regions, board, likes, region="a"):
    entries = [{"member": item, "actor": actor} for item, actor in likes]
    await regions.send(region, "POST", path("boards", board, "entries"), {"entries": entries})


async def create(regions, board, likes, window="all", **options):
    """Create a board with likes in both regions, and return its window's ID."""
    windows = [{"name": window}]
    await regions.define(board, rule="distinct", members="items", windows=windows, **options)
    await like(regions, board, likes)
    await settled(regions.ring)
    return (await regions.page_of("a", board))["window"]


def next_week(regions):
    return (datetime.fromisoformat(regions.now) + timedelta(days=7)).isoformat()


async def test_banned_voters_do_not_decide_the_certified_first_place(regions):
    cli = Cli(regions.ring["a"])
    assert not (await cli.call("ban", "eve", "--board=counters")).stderr
    likes = [*product(["spam"], BOTS), ("song", "ann"), ("song", "bob")]
    week = await create(regions, "votes", likes, "week")
    for bot in BOTS:
        banned = await cli.call("ban", bot)
        assert "remove-likes" in banned.stderr
        assert "remove-likes" not in banned.stdout
    assert "'votes'" in (await cli.call("erase", "bot-1", "--dry-run")).stderr
    (recipe,) = (it.body for it in fences(page("docs/guides/moderation.md")) if "bot-1" in it.body)
    for line, spam in zip(recipe.replace(" likes ", " votes ").splitlines(), (3, 0), strict=True):
        assert (await cli.says(*shlex.split(line)[1:])).split()[-2:] == [week, "3"]
        await regions.holds({"votes": {week: {"spam": spam, "song": 2}}})

    await regions.set_clock(next_week(regions))
    assert [*(await cli.answers("remove-likes", "votes", "ann"))["likes"].values()] == [0]

    async def standings():
        _, final = await regions.ask("b", "GET", path("boards", "votes", "windows", week, "final"))
        return [(row["rank"], row["member"], row["score"]) for row in final.get("entries", ())]

    await eventually(standings, equals=[(1, "song", 2), (2, "spam", 0)])


async def test_removals_in_two_regions_subtract_once_and_spare_unseen_likes(regions, tmp_path):
    a, b = (Cli(regions.ring[name]) for name in "ab")
    honest = [*product(ITEMS, ["ann"]), *product(ITEMS[::3], ["zoe"])]
    await create(regions, "split", [*honest, *product(ITEMS, BOTS)])
    (file := tmp_path / "bots.csv").write_text("\r\n".join(["actor", *BOTS, "bot-1"]))
    unseen, later = [("item-1", "bot-3"), ("new", "bot-3")], [("item-2", "bot-1")]
    async with regions.parted("a"):
        await like(regions, "split", unseen, "b")
        assert (await b.answers("remove-likes", "split", "bot-1"))["likes"] == {"all": 900}
        removed = await a.answers("remove-likes", "split", "--file", file)
        assert (removed["likes"], removed["actors"]) == ({"all": 2_700}, BOTS)
        await like(regions, "split", later)
    await regions.holds({"split": {"all": Counter(item for item, _ in honest + unseen + later)}})
    for count in (3, 0):
        assert (await a.answers("remove-likes", "split", *BOTS))["likes"] == {"all": count}
    await regions.holds({"split": {"all": {"new": 0, **Counter(item for item, _ in honest)}}})


async def test_removal_ignores_bans_and_rates_but_not_a_known_erasure(regions):
    a, b = (Cli(regions.ring[name]) for name in "ab")
    likes = product(["spam"], ["early", "concurrent", "late"])
    await create(regions, "limited", likes, rate={"per_member": 3, "per_s": 3_600})
    assert await regions.refuses("a", "limited", member="spam", actor="x") == (429, "rate_limited")
    assert "like_boards" not in await a.answers("ban", "spam", "--board=limited")
    assert "remove-likes" in (await a.call("erase", "early")).stderr
    async with regions.parted("a"):
        await b.says("erase", "concurrent")
        removed = await a.answers("remove-likes", "limited", "early", "concurrent", "late")
        assert (removed["likes"], removed["erased"]) == ({"all": 2}, ["early"])
        await a.says("erase", "late")
    await a.says("unban", "spam", "--board=limited")
    await regions.holds({"limited": {"all": {"spam": 1}}})


async def test_sliding_ranks_lose_the_likes_of_closed_days(regions):
    await create(regions, "recent", product(["spam"], [*BOTS, "ann"]), "last:30d")
    await regions.set_clock(next_week(regions))
    await regions.holds({"recent": {"last:30d": {"spam": 4}}})
    await Cli(regions.ring["a"]).says("remove-likes", "recent", *BOTS)
    await regions.holds({"recent": {"last:30d": {"spam": 1}}})


async def test_command_fails_if_a_window_closes_during_the_scan(regions, monkeypatch):
    week = await create(regions, "closing", product(ITEMS, BOTS), "week")
    send, later = Api.send, next_week(regions)

    def send_and_close(api, *arguments, **options):
        response = send(api, *arguments, **options)
        send(api, "POST", "/v1/clock", {"now": later})
        return response

    monkeypatch.setattr(Api, "send", send_and_close)
    assert week in await Cli(regions.ring["a"]).fails("remove-likes", "closing", *BOTS)
    await regions.set_clock(later)
