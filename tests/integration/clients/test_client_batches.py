"""One write of several entries, in both clients, on two regions with two shards each."""

import json

import aiohttp
import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tallyring import AsyncClient, Busy, Entry, OutOfRange, Unreachable

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.local_ring_rig import SETTINGS
from tests.integration.fixtures.node_rig import needs_node, node

pytestmark = pytest.mark.asyncio(loop_scope="module")
PATIENT = {"timeout_s": 60, "after_s": 30}
UNSENT_AMOUNT = 10


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring():
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(("eu", "us"), settings=settings) as running:
        await settled(running)
        async with AsyncClient(running["eu"].url, **PATIENT) as game:
            await game.define("xp", rule="sum", add={"min": 0, "max": 99})
            for board, rule in (("coins", "sum"), ("hot", "trend"), ("viral", "trend")):
                await game.define(board, rule=rule, members="players")
            await game.define("likes", rule="distinct", members="players")
        await settled(running)
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def pairs(ring):
    """Pairs of unused members, to pop. The two of a pair are in different shards."""
    by_shard = {}
    async with AsyncClient(ring["eu"].url, **PATIENT) as game:
        for number in range(64):
            written = await game.count(f"m{number}")
            by_shard.setdefault(written.position.partition(":")[0], []).append(written.member)
    return list(zip(*by_shard.values(), strict=False))


@pytest_asyncio.fixture(loop_scope="module")
async def half_down(ring):
    """The URL of `eu` as it responds if it stores the first entry of a batch, and no others.

    The error of an entry is definite only if it adds UNSENT_AMOUNT.
    """

    async def respond(request):
        problem = {"code": "busy", "detail": "shard 1 did not respond"}
        first, *others = (await request.json()).get("entries", [None])
        if first is None:
            return web.json_response(problem | {"definite": False}, status=503)
        async with session.post(ring["eu"].url + "/v1/entries", json={"entries": [first]}) as sent:
            response = await sent.json()
        if sent.status == 200:
            response["entries"] += [None] * len(others)
            response["refused"] = [
                problem | {"index": index, "definite": each["add"] == UNSENT_AMOUNT}
                for index, each in enumerate(others, 1)
            ]
        return web.json_response(response, status=sent.status)

    async with aiohttp.ClientSession() as session, RawTestServer(respond) as server:
        yield str(server.make_url(""))


async def scores(game, board, members, after):
    page = await game.among(board, members, after=after)
    assert page.includes_after
    return {row.member: row.score for row in page}


async def test_entries_of_several_boards_and_shards_count_once(ring, pairs):
    ann, bob = pairs.pop()
    entries = [Entry("xp", ann, add=3), Entry("coins", bob, add=4), Entry("coins", ann, add=5)]
    async with AsyncClient(ring["eu"].url, **PATIENT) as game:
        first = await game.write(*entries, ack="replicated")
        assert [(each.member, each.score["all"]) for each in first] == [
            (ann, 3),
            (bob, 4),
            (ann, 5),
        ]
        assert [each.duplicate for each in await game.write(*entries)] == [True] * 3
        assert [each.duplicate for each in await game.write(*entries[:1])] == [True]
    async with AsyncClient(ring["us"].url, **PATIENT) as game:
        assert await scores(game, "coins", [ann, bob], first) == {ann: 5, bob: 4}


async def test_a_rejected_entry_rejects_its_members_other_entries(ring, pairs):
    ann, bob = pairs.pop()
    entries = Entry("coins", ann, add=1), Entry("xp", ann, add=100), Entry("coins", bob, add=1)
    async with AsyncClient(ring["eu"].url, **PATIENT) as game:
        for sent, is_definite in ((entries[:2], True), (entries, False)):
            with pytest.raises(OutOfRange) as raised:
                await game.write(*sent)
            assert (raised.value.entries, raised.value.definite) == (entries[:2], is_definite)
        assert [(await game.add("coins", name, 0)).score["all"] for name in (ann, bob)] == [0, 1]


async def test_only_trend_boards_lose_their_keys(ring, pairs):
    ann, bob = pairs.pop()
    entries = [Entry("xp", ann, add=1), Entry("hot", bob, add=2), Entry("viral", bob, add=3)]
    async with AsyncClient(ring["eu"].url, **PATIENT) as game:
        written = await game.write(*entries)
        assert [(each.score["all"], each.duplicate) for each in written] == [
            (amount, False) for amount in (1, 2, 3)
        ]
        assert (await game.write(entries[0])).duplicate


async def test_only_the_failed_shards_entries_fail_over(ring, pairs, half_down):
    ann, bob = pairs.pop()
    async with AsyncClient([half_down, ring["us"].url], **PATIENT) as game:
        written = await game.write(Entry("xp", ann, add=1), Entry("xp", bob, add=2))
    assert [each.region for each in written] == [half_down, ring["us"].url]
    assert written.position.split(",") == [each.position for each in written]
    for region in ("eu", "us"):
        async with AsyncClient(ring[region].url, **PATIENT) as game:
            assert await scores(game, "xp", [ann, bob], written) == {ann: 1, bob: 2}


async def test_an_unknown_outcome_without_a_key_is_not_replicated_twice(ring, pairs, half_down):
    ann, bob = pairs.pop()
    entries = Entry("hot", ann, add=1), Entry("hot", bob, add=2)
    async with AsyncClient([half_down, ring["us"].url], **PATIENT) as game:
        with pytest.raises(Busy) as raised:
            await game.write(*entries, ack="replicated")
    assert (raised.value.entries, raised.value.definite) == (entries[1:], False)


async def test_entries_without_keys_fail_over_only_if_all_are_definite(ring, pairs, half_down):
    (ann, bob), urls = pairs.pop(), [half_down, ring["us"].url]
    first, unsent = Entry("hot", ann, add=1), Entry("hot", bob, add=10)
    unknown = Entry("hot", bob, add=11)
    async with AsyncClient(urls, **PATIENT) as game:
        with pytest.raises(Busy) as raised:
            await game.write(first, unsent, unknown, ack="replicated")
        assert (raised.value.entries, raised.value.definite) == ((unsent, unknown), False)
    async with AsyncClient(urls, **PATIENT) as game:
        assert [each.region for each in await game.write(first, unsent, ack="replicated")] == urls


async def test_without_a_region_all_entries_are_returned_or_queued(ring, pairs, tmp_path):
    (ann, bob), closed = pairs.pop(), f"http://127.0.0.1:{free_port()}"
    entries = Entry("xp", ann, add=1), Entry("likes", bob, actor="cy")
    async with AsyncClient(closed, timeout_s=0.1) as game:
        with pytest.raises(Unreachable) as raised:
            await game.write(*entries)
        assert raised.value.entries == entries
    async with AsyncClient(closed, outbox=tmp_path / "outbox", timeout_s=0.1) as game:
        written = await game.write(*entries)
        assert [each.queued for each in (written, *written)] == [True] * 3
        with pytest.raises(Unreachable, match="flush"):
            await game.write(*entries, ack="replicated")
    async with AsyncClient(ring["eu"].url, outbox=tmp_path / "outbox", **PATIENT) as game:
        await game.flush()
        assert (await game.write(entries[0])).duplicate
        assert await game.is_liked("likes", bob, "cy")


@needs_node
async def test_typescript(ring, pairs, half_down):
    urls = ring["eu"].url, ring["us"].url, half_down, f"http://127.0.0.1:{free_port()}"
    await node("test/batches.test.js", *urls, json.dumps([pairs.pop() for _ in range(6)]))
