"""Bands, certified lookups and the feed in both clients and the direct reader."""

import asyncio
import shutil
from dataclasses import replace

import pytest
from tallyring import AsyncClient, FinalChanged, NotCertified
from tallyring.redis import AsyncReader

from agent.finals import previews
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.api_finals_rig import DAY, certifying_api
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.rewards_rig import certified_cup
from tests.unit.client_types import FOLDER
from tests.waiting import eventually

NODE = shutil.which("node")


@pytest.fixture
async def api(tmp_path):
    async with certifying_api(tmp_path) as running:
        await certified_cup(running)
        yield running


async def test_python_client(api):
    async with AsyncClient(api.url, timeout_s=60) as game:
        own = await game.final_rank("b", "previous:day", "cy", group="team")
        assert (own.window, own.group, own.rank, own.band) == (DAY, "team:red", 2, "down")
        page = await game.final_top("b", DAY, group=own.group)
        assert [(row.member, row.band) for row in page] == [("ann", "up"), ("cy", "down")]
        (ann,) = await game.read([{"board": "b", "window": DAY, "member": "ann", "final": True}])
        assert (ann.band, ann.groups["team"].total) == ("gold", 2)
        await game.set_profile("ann", "Ann")

        async def names():
            own = await game.final_rank("b", DAY, "ann", profiles=True)
            (first,) = await game.final_top("b", DAY, limit=1, profiles=True)
            return [each.profile and each.profile.name for each in (own, first)]

        await eventually(names, equals=["Ann", "Ann"])
        with pytest.raises(NotCertified):
            await game.final_rank("b", "day", "cy")

        feed = await game.finals(board="b")
        (final,) = feed
        rows = [row async for page in game.final_pages(final, limit=3) for row in page]
        assert [row.member for row in rows] == ["ann", "bob", "cy", "dee"]
        assert (rows[0].groups, rows[3].groups) == (ann.groups, {})
        assert not (await game.finals(feed.next, board="b")).finals
        with pytest.raises(FinalChanged):
            await anext(game.final_pages(replace(final, hash="0")))
        with pytest.raises(FinalChanged):  # the feed could not see the conflict yet
            final.checked(replace(await game.final_top("b", DAY), conflict=True))


async def test_slow_preview_is_awaited(api, monkeypatch):
    monkeypatch.setattr(previews, "WAIT_S", 0.001)
    path = f"/v1/boards/b/windows/{DAY}/certify"
    async with AsyncClient(api.url, timeout_s=60) as game:
        await game.disqualify("b", DAY, "ann")
        first = await game.request("POST", path, {"revise": True}, {"dry_run": "true"})
        assert (first["changes"]["ready"], first["changes"]["members"]) == (False, [])
        changes = (await game.revise("b", DAY, dry_run=True)).changes
    moved = {each.member: each.after and each.after.groups["team"].band for each in changes.members}
    assert moved == {"ann": None, "bob": "up", "cy": "up"}


async def test_conflicting_version_is_skipped_until_its_revision(api, monkeypatch):
    async with AsyncClient(api.url, timeout_s=60) as game:
        finals, store = game.finals, {}

        async def conflicting(*arguments, **options):
            feed = await finals(*arguments, **options)
            return replace(feed, finals=[replace(each, conflict=not each.version) for each in feed])

        async def results():
            return [(each.key, each.previous) async for each in game.final_results(store)]

        monkeypatch.setattr(game, "finals", conflicting)
        assert await results() == []
        await game.revise("b", DAY)
        expected = [(f"b/0/{DAY}/1/{name}", None) for name in ("ann", "bob", "cy", "dee")]
        await eventually(results, equals=expected)


@pytest.mark.skipif(NODE is None, reason="node is not installed")
async def test_typescript_client(api):
    node = await asyncio.create_subprocess_exec(
        NODE, str(FOLDER / "test/rewards.test.js"), api.url, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await node.communicate()
    assert node.returncode == 0, output.decode()


async def test_direct_reader_has_the_bands_of_the_api():
    async with (
        LocalRing(["eu"], settings={"ring": {"shards": 2}}) as ring,
        AsyncClient(ring["eu"].url, timeout_s=60) as game,
        AsyncReader(ring["eu"].redis_url) as reader,
    ):
        bands = [{"name": "gold", "top": 1}, {"name": "last", "bottom_percent": 40}]
        await game.define("cup", rule="sum", bands=bands)
        await game.import_scores("cup", {f"m{number}": 9 - number for number in range(5)})
        await settled(ring)
        for source in (game, reader):
            page = await source.top("cup")
            assert [row.band for row in page] == ["gold", None, None, "last", "last"]
            own = await source.rank("cup", "m3", around=1)
            assert (own.band, [row.band for row in own.neighbors]) == ("last", [None, "last"])
            assert [row.band for row in await source.among("cup", ["m3"])] == [None]
        await game.update("cup", bands=[{"name": "new", "top": 9}])

        async def band():
            return (await reader.rank("cup", "m3")).band

        await eventually(band, equals="new")
