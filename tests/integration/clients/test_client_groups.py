"""Groups in the Python client, the direct reader and the CLI, on a ring with two shards."""

import asyncio
from datetime import UTC, datetime
from random import Random

import pytest
import pytest_asyncio
from tallyring import AsyncClient, Entry, Malformed, NotRanked
from tallyring.redis import AsyncReader, Reader

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS
from tests.integration.shards.test_split import split

pytestmark = pytest.mark.asyncio(loop_scope="module")
GROUPS = [{"name": "country"}, {"name": "league", "size": 4, "bands": [{"name": "up", "top": 2}]}]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring():
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(["eu"], settings=settings) as running:
        yield running


def rows(entries):
    return [(entry.rank, entry.member, entry.score, entry.band) for entry in entries]


@pytest.mark.parametrize(
    "options", [{}, {"order": "low", "ties": "last"}, {"ties": "shared", "decimals": 1}]
)
async def test_the_direct_reader_agrees_with_the_api(ring, options):
    board, random = f"b{len(options)}{options.get('ties', '')}", Random(1)
    async with AsyncClient(ring["eu"].url) as game, AsyncReader(ring["eu"].redis_url) as reader:
        await game.define(
            board, rule="sum", groups=GROUPS, bands=[{"name": "all", "top": 999}], **options
        )
        groups = [{"country": random.choice("AAAB"), "league": "x"} for _ in range(400)]
        at = datetime.now(UTC)  # only the API could order different times within a minute
        await game.send_later(
            *(
                Entry(board, f"m{n}", add=random.randint(-9, 9), groups=each, at=at)
                for n, each in enumerate(groups)
            )
        )
        await game.add(board, "loner", 1)
        await game.flush()
        await settled(ring)
        sizes = {each.value: each.size async for each in game.groups(board, "country")}
        assert sizes == {name: sum(each["country"] == name for each in groups) for name in "AB"}
        for group, offset in (("A", 0), ("A", 250), ("B", 7), ("B", 900), ("C", 0)):
            pages = [
                await source.top(board, group=f"country:{group}", offset=offset)
                for source in (game, reader)
            ]
            assert len({(tuple(rows(page)), page.total, page.group) for page in pages}) == 1
        for number in range(12):
            member, grouping = f"m{number}", ("country", "league")[number % 2]
            api, direct = [
                await source.rank(board, member, group=grouping, around=number % 3)
                for source in (game, reader)
            ]
            assert rows([api, *api.neighbors]) == rows([direct, *direct.neighbors])
            assert (api.total, api.group) == (direct.total, direct.group)
        for source in (game, reader):
            for member, group in (("loner", "country"), ("m0", "country:C")):
                with pytest.raises(NotRanked):
                    await source.rank(board, member, group=group)
            for group in ("country", "clan:x"):
                with pytest.raises(Malformed):
                    await source.top(board, group=group)
        paged = [
            row async for page in game.pages(board, group="country:B", limit=40) for row in page
        ]
        assert len(paged) == sizes["B"]


async def test_the_direct_reader_lists_groups_like_the_api(ring, monkeypatch):
    monkeypatch.setattr("tallyring.redis.reader.GROUPS_PAGE", 3)
    values = ["a", "a/b", "a:b", "ab", "b", "é", "\uffff", "😀", "z" * 64]
    async with AsyncClient(ring["eu"].url) as game, AsyncReader(ring["eu"].redis_url) as reader:
        await game.define("listed", rule="mean", min_entries=2, groups=[*GROUPS, {"name": "c"}])
        members = [(value, f"m{n}-{k}") for n, value in enumerate(values) for k in range(n + 1)]
        entries = [
            Entry("listed", member, add=1, groups={"country": value, "league": "x/y"})
            for value, member in members * 2
        ]
        unranked = [Entry("listed", f"u{n}", add=1, groups={"country": f"0{n}"}) for n in range(4)]
        await game.send_later(*entries, *unranked)
        await game.flush()
        await settled(ring)
        listed = {}
        for grouping in ("country", "league", "c"):
            listed[grouping] = [each async for each in reader.groups("listed", grouping)]
            assert listed[grouping] == [each async for each in game.groups("listed", grouping)]
        for grouping in ("clan", "country:a", ""):
            with pytest.raises(Malformed):
                await anext(reader.groups("listed", grouping))
    assert [(each.value, each.size) for each in listed["country"]] == sorted(
        (value, n + 1) for n, value in enumerate(values)
    )
    assert {each.tier for each in listed["league"]} == {"x/y"}

    def list_synchronously():
        with Reader(ring["eu"].redis_url) as blocking:
            return list(blocking.groups("listed", "league"))

    assert await asyncio.to_thread(list_synchronously) == listed["league"]


async def test_import_lists_the_rows_whose_tier_was_kept(ring, monkeypatch):
    monkeypatch.setattr("tallyring.importing.BATCH_ROWS", 1)
    await Cli(ring["eu"]).says("board", "define", "tiers", "--rule=best", "--group=league,size=9")
    rows = [
        {"member": "ann", "score": 1, "at": 1_700_000_000_000, "groups": {"league": tier}}
        for tier in ("bronze", "gold")
    ]
    async with AsyncClient(ring["eu"].url, timeout_s=60) as game:
        assert (await game.import_results("tiers", rows)).groups_kept == [1]


async def test_the_cli_defines_writes_imports_and_reads_groups(ring, tmp_path):
    cli, file = Cli(ring["eu"]), tmp_path / "scores.csv"
    await cli.says("board", "define", "cli", "--rule", "sum", "--group", "country", "--group", "x")
    await cli.says("board", "update", "cli", "--group", "league,size=30", "--remove-group", "x")
    definition = (await cli.answers("board", "show", "cli"))["definition"]
    assert definition["groups"] == [{"name": "country"}, {"name": "league", "size": 30}]
    file.write_text("member,score,land\nbo,7,DE\ncy,9,FR\ndan,3,\n")
    assert "--group-column" in await cli.fails(
        "board", "import", "cli", file, "--group-column", "x"
    )
    await cli.says("board", "import", "cli", file, "--group-column", "country=land")
    await cli.says("add", "cli", "ann", 5, "--group", "country:DE", "--group", "league:\x1b[2J")
    await settled(ring)
    page = await cli.answers("top", "cli", "--group", "country:DE")
    assert [row["member"] for row in page["entries"]] == ["bo", "ann"]
    assert (await cli.answers("rank", "cli", "ann", "--group", "country"))["rank"] == 2
    for line in (("groups", "cli", "league"), ("rank", "cli", "ann", "--group", "league")):
        output = await cli.says(*line)
        assert "league:" in output
        assert "[2J" in output
    listed = await cli.answers("groups", "cli", "country", "--after", "DE")
    assert [(each["value"], each["size"]) for each in listed["groups"]] == [("FR", 1)]
    sizes = [await Cli().answers("size", "--players", "1M", "--groupings", n) for n in (0, 1)]
    assert sizes[1]["redis_bytes"] > 2 * sizes[0]["redis_bytes"]


async def test_groups_survive_a_restart_and_a_split():
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 1}}
    async with (
        LocalRing(["eu"], settings=settings, ports={"eu": free_port(count=2)}) as ring,
        AsyncClient(ring["eu"].url, timeout_s=60) as game,
    ):

        async def seat(numbers):
            for number in numbers:
                await game.add("xp", f"m{number}", number, groups={"league": "x"})
            await settled(ring)
            return {
                each.group: rows(await game.top("xp", group=each.group))
                async for each in game.groups("xp", "league")
            }

        await game.define("xp", rule="sum", groups=GROUPS)
        await seat(range(6))
        await ring.stop("eu")
        await ring.start("eu")
        before = await seat(range(6, 11))
        assert max(map(len, before.values())) == 4
        await split(ring, "eu", 2)
        after = await seat(range(11, 20))
        assert before.items() <= after.items()
        assert (sum(map(len, after.values())), max(map(len, after.values()))) == (20, 4)
