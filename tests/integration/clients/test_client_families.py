"""Both clients use the boards of a family like ordinary ones.

client/typescript/test/families.test.js has the same cases.
"""

import asyncio
import pickle
from contextlib import aclosing

import pytest
import pytest_asyncio
from tallyring import (
    AsyncClient,
    Board,
    BoardRetired,
    Client,
    Entry,
    FamilyBoard,
    Malformed,
    UnknownBoard,
)
from tallyring.redis import AsyncReader

from agent.api.http.route import Route
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.node_rig import needs_node, node

pytestmark = pytest.mark.asyncio(loop_scope="module")

# Board(board="b", definition={}, generation=0, version=1), as 0.10.0 pickled it.
OLD_PICKLE = (
    b"ccopy_reg\n_reconstructor\n(ctallyring.answers\nBoard\nc__builtin__\nobject\nNtR"
    b"(lVb\na(daI0\naI1\naI00\na(taI00\na(ta(ta(tab."
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    async with LocalRing(("eu",), settings={"ring": {"shards": 2}}) as ring:
        yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module")
async def game(agent):
    async with AsyncClient(agent.url, timeout_s=60, after_s=30) as game:
        yield game


def members(rows):
    return [row.member for row in rows]


async def test_first_example(agent):
    def play():
        with Client(agent.url, timeout_s=60, after_s=30) as game:
            game.create("track.*", rule="best", order="low", windows=["all", "week"])
            assert game.top("track.unplayed").total == 0
            lap = game.score("track.8f3a", "ann", 61_234, data={"ghost": "g17"}, rank=True)
            assert lap.rank == 1
            (row,) = game.top("track.8f3a")
            assert (row.member, row.score, row.data) == ("ann", 61_234, {"ghost": "g17"})
            (record,) = game.member_ranks("ann", prefix="track.").boards
            assert (record.board, record.entry.rank) == ("track.8f3a", 1)
            assert [*game.family_boards("track.*")] == [FamilyBoard(board="track.8f3a", total=1)]
            assert [game.board(name).family for name in ("track.x", "track.*")] == ["track.*", None]

    await asyncio.to_thread(play)


async def test_reads(game):
    await game.create("read.*", rule="best")
    await game.top("read.a", after=await game.set_profile("bob", "Bob B."))
    laps = [("a", "ann", 3), ("a", "bob", 2), ("a", "cy", 1), ("b", "bob", 9)]
    after = await game.write(*[Entry(f"read.{it}", name, score=lap) for it, name, lap in laps])
    rank = await game.rank("read.a", "bob", around=1, profiles=True, after=after)
    assert (rank.board, rank.rank, rank.profile.name) == ("read.a", 2, "Bob B.")
    assert members(rank.neighbors) == ["ann", "cy"]
    friends = await game.among("read.b", ["ann", "bob"])
    assert (members(friends), friends.missing) == (["bob"], ["ann"])
    reads = [{"board": "read.a"}, {"board": "read.b", "member": "bob"}, {"board": "read.*"}]
    top, own, whole = await game.read(reads)
    assert (top.total, own.score, whole.code) == (3, 9, "malformed")
    pages = [members(page) async for page in game.pages("read.a", limit=2)]
    assert pages == [["ann", "bob"], ["cy"]]
    async with aclosing(game.live("read.new")) as stream, asyncio.timeout(30):
        assert (await anext(stream)).total == 0
        await game.score("read.new", "dee", 1)
        while not (page := await anext(stream)).total:
            pass
    assert (page.board, members(page)) == ("read.new", ["dee"])


async def test_corrections_imports_reset_and_retirement(game):
    await game.create("fix.*", rule="best")
    assert (await game.import_scores("fix.a", {"ann": 5, "bob": 4})).imported == 2
    rows = [{"member": "ann", "score": 7, "at": 1_700_000_000_000, "board": "fix.b"}]
    assert (await game.import_results("fix.*", rows)).imported == 1
    assert (await game.set_score("fix.a", "ann", 1, reason="test")).previous == {"all": 5}
    removed = await game.remove_score("fix.*", "ann")
    assert (removed.boards, removed.score) == (["fix.a", "fix.b"], {})
    assert members(await game.top("fix.a", after=removed)) == ["bob"]
    assert [(it.board, it.member) async for it in game.list_scores("fix.*")] == [("fix.a", "bob")]
    assert [(it.board, it.member) async for it in game.list_scores("fix.a")] == [(None, "bob")]
    await game.request("DELETE", "/v1/boards/fix.a")
    with pytest.raises(BoardRetired):
        await game.write(Entry("fix.a", "cy", score=1), Entry("fix.b", "dee", score=1))
    await game.request("POST", "/v1/boards/fix.a/reset")
    lap = await game.score("fix.a", "eve", 1)
    assert members(await game.top("fix.a", after=lap)) == ["eve"]
    with pytest.raises(Malformed):
        await game.top("fix.*")


async def test_outbox_delivers_to_new_boards(agent, game, tmp_path):
    await game.create("queued.*", rule="sum")
    await game.request("DELETE", "/v1/boards/queued.retired")
    options = {"outbox": tmp_path / "outbox.db", "on_refused": lambda *error: refused.append(error)}
    refused = []
    async with AsyncClient(f"http://127.0.0.1:{free_port()}", timeout_s=0.2, **options) as offline:
        for name in ("a", "retired", "b"):
            assert (await offline.add(f"queued.{name}", "ann", 2)).queued
    async with AsyncClient(agent.url, timeout_s=60, **options) as online:
        await online.flush(30)
    after = await game.add("queued.c", "ann", 2)
    names = [row.board async for row in game.family_boards("queued.*", after=after)]
    assert (names, len(refused)) == (["queued.a", "queued.b", "queued.c"], 1)


async def test_calls_for_different_boards_share_requests(tmp_path, monkeypatch):
    served, authorize = [], Route.caller

    def recording(route, *arguments):
        served.append(route.path)
        return authorize(route, *arguments)

    boards = [f"many.{number:04}" for number in range(1_100)]
    async with running_api(tmp_path) as api, AsyncClient(api.url, timeout_s=60, after_s=30) as game:
        await game.create("many.*", rule="best")
        monkeypatch.setattr(Route, "caller", recording)
        laps = await asyncio.gather(*(game.score(board, "ann", 1) for board in boards))
        after = await game.score(boards[0], "ann", 2)
        assert [row.board async for row in game.family_boards("many.*", after=after)] == boards
        ranks = await asyncio.gather(*(game.rank(board, "ann") for board in boards))
        assert [rank.board for rank in ranks] == boards
        assert len(served) < len(laps) / 2
        assert [row.board async for row in game.list_scores("many.*")] == boards
        narrowed = [row.board async for row in game.family_boards("many.*", prefix="many.0")]
        assert narrowed == boards[:1_000]


async def test_direct_reader_rejects_a_family(agent, game):
    await game.create("direct.was", rule="best")
    await game.top("direct.was", after=await game.score("direct.was", "ann", 1))
    await game.create("direct.*", rule="best")
    await game.request("DELETE", "/v1/boards/direct.was")
    await game.request("DELETE", "/v1/boards/direct.was/generations")
    for board in ("direct.was", "direct.a"):
        assert (await game.top(board, after=await game.score(board, "bob", 1))).total == 1
    async with AsyncReader(agent.redis_url) as reader:
        for board in ("direct.was", "direct.a", "direct.empty", "direct.*"):
            with pytest.raises(UnknownBoard) as caught:
                await reader.top(board)
            assert "family" in caught.value.hint


async def test_board_pickled_without_a_family_loads():
    board = pickle.loads(OLD_PICKLE)  # noqa: S301
    assert board == Board(board="b", definition={}, generation=0, version=1)


@needs_node
async def test_typescript(agent):
    await node("test/families.test.js", agent.url, f"http://127.0.0.1:{free_port()}")
