"""A write returns its rank and neighbors in both clients, and succeeds without them.

client/typescript/test/write-ranks.test.js has the same cases.
"""

import asyncio
import os
import pickle
import signal
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit

import pytest
import pytest_asyncio
from tallyring import (
    AsyncClient,
    Client,
    Entry,
    Malformed,
    OutOfRange,
    ProfileWritten,
    RankedWritten,
    UnknownWindow,
)

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import members, process_at
from tests.integration.fixtures.node_rig import needs_node, node
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

# ProfileWritten(member="ann", changed=True), as 0.9.0 pickled it.
OLD_PICKLE = (
    b"ccopy_reg\n_reconstructor\n(ctallyring.answers\nProfileWritten\nc__builtin__\nobject\nNtR"
    b"(lVann\na(daNaV\naI00\naI00\naNa(ta(taNa(taI00\naI01\nab."
)
# RankedWritten(member="ann", rank=3), as 0.10.0 pickled it.
OLD_RANKED_PICKLE = (
    b"ccopy_reg\n_reconstructor\n(ctallyring.answers\nRankedWritten\nc__builtin__\nobject\nNtR"
    b"(lVann\na(daNaV\naI00\naI00\naNa(ta(taNa(taI00\naI3\naI01\nab."
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def url():
    """An agent with two shards."""
    settings = {"ring": {"shards": 2}, "projection": {"sliding_s": 2}}
    async with LocalRing(("eu",), settings=settings) as ring:
        yield ring["eu"].url


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def rankless_url():
    """An agent whose Valkey is frozen. It has the boards `frozen` and `frozen2`."""
    async with AsyncExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TALLYRING_API_RANK_WAIT_S", "1.1")  # beyond the shortest timeout
            settings = {"ring": {"shards": 1}}
            ring = await stack.enter_async_context(LocalRing(("ap",), settings=settings))
        async with AsyncClient(ring["ap"].url, timeout_s=60) as game:
            for board in ("frozen", "frozen2"):
                await game.create(board, rule="sum")
        valkey = process_at(urlsplit(ring["ap"].redis_url).port)
        os.kill(valkey, signal.SIGSTOP)
        try:
            yield ring["ap"].url
        finally:
            os.kill(valkey, signal.SIGCONT)


@pytest_asyncio.fixture(loop_scope="module")
async def game(url):
    async with AsyncClient(url, timeout_s=60, after_s=30) as client:
        yield client


async def create(game, board, **definition):
    """Create a board, and wait until it has ranks."""
    await game.create(board, **definition)
    await game.top(board)


async def seed(game, *entries):
    """Write entries to one board, and wait until the ranks of every shard include them."""
    await game.top(entries[0].board, after=await game.write(*entries))


async def test_each_kind_of_write_returns_its_rank(game, url):
    await create(game, "laps", rule="best", order="low", ties="shared")
    await create(game, "clips", rule="distinct", members="items")
    laps = [await game.score("laps", n, time, rank=True) for n, time in enumerate([7, 9, 7, 8])]
    assert [(lap.rank, lap.exact) for lap in laps] == [(1, True), (2, True), (1, True), (3, True)]
    assert (await game.score("laps", 4, 1)).rank is None

    await seed(game, *(Entry("clips", clip, actor=by) for clip in ("old", "new") for by in "ab"))
    liked = await game.like("clips", "new", "c", rank=True)
    await game.unlike("clips", "new", "a")
    unliked = await game.unlike("clips", "new", "c", after=liked, rank=True)
    assert (liked.rank, unliked.rank, unliked.score) == (1, 2, {"all": 1})

    def count():
        with Client(url, timeout_s=60) as blocking:
            return blocking.count("python", 10**9, rank=True)

    await game.top("counters")
    counted = await asyncio.to_thread(count)
    assert counted.rank == (await game.rank("counters", "python", after=counted)).rank


async def test_rank_selects_a_window(game):
    zone = f"Etc/GMT{datetime.now(UTC).hour - 12:+}"  # where it is about noon
    day = {"name": "day", "zone": zone, "grace": "2d"}
    await create(game, "days", rule="sum", windows=["all", day], key_retention="3d")
    await seed(game, Entry("days", "bob", add=100, at=datetime.now(UTC) - timedelta(days=1)))
    ranks = [(await game.add("days", "ann", rank=rank)).rank for rank in (True, "day", "all")]
    assert ranks == [2, 1, 2]


@pytest.mark.parametrize("boards", [["one"], ["first", "second"]])
async def test_each_entry_of_a_write_has_its_own_rank(game, boards):
    low, high = members(0, 1) + members(1, 1)
    for board in boards:
        await create(game, board, rule="sum")
    amounts = [(low, 1), (high, 5), (low, 2)]
    entries = [Entry(board, member, add=amount) for board in boards for member, amount in amounts]
    written = await game.write(*entries, rank=True)
    assert [each.rank for each in written] == [2, 1, 2] * len(boards)
    assert (written.rank, len(written.position.split(","))) == (2, 2)

    crowd = [Entry(board, number, add=1) for board in boards for number in range(101)]
    assert {each.rank for each in await game.write(*crowd, rank=True)} == {None}


async def test_concurrent_calls_get_their_own_ranks(game):
    await create(game, "crowd", rule="best")
    await seed(game, *(Entry("crowd", number, score=100 - number) for number in range(40)))
    written = await asyncio.gather(
        *(game.score("crowd", number, 0, rank=number % 2 == 0) for number in range(40))
    )
    assert [each.rank for each in written] == [None if n % 2 else n + 1 for n in range(40)]


async def test_a_repeated_write_has_the_current_rank_after_a_failover(game, url):
    await create(game, "again", rule="sum")
    entry = Entry("again", "ann", add=5)
    await seed(game, entry, Entry("again", "bob", add=6))
    async with AsyncClient([f"http://127.0.0.1:{free_port()}", url], timeout_s=60) as failing_over:
        written = await failing_over.write(entry, rank=True)
    assert (written.duplicate, written.rank, written.region) == (True, 2, url)


async def test_a_board_without_keys_returns_ranks(game):
    await create(game, "hot", rule="trend", members="players")
    written = await game.write(Entry("hot", "a", add=1), Entry("hot", "b", add=9), rank=True)
    assert [each.rank for each in written] == [2, 1]


async def test_a_write_counts_once_without_a_rank(game):
    await create(game, "unranked", rule="sum")
    await game.ban("eve", board="unranked")
    banned = await game.add("unranked", "eve", 3, rank=True)
    assert (banned.rank, banned.score, banned.duplicate) == (None, {"all": 3}, False)


async def test_a_misspelled_window_is_rejected_before_the_write(game):
    await create(game, "spelled", rule="sum", windows=["all", "day"])
    await create(game, "liked", rule="distinct", members="items")
    entry, liked = Entry("spelled", "ann", add=3), await game.like("liked", "clip", "ann")
    for write in (
        game.write(entry, rank="dya"),
        game.write(entry, Entry("counters", "visits", add=1), rank="dya"),
        game.unlike("liked", "clip", "ann", after=liked, rank="dya"),
    ):
        with pytest.raises(UnknownWindow):
            await write
    assert (await game.like("liked", "clip", "bob")).score == {"all": 2}

    written = await game.write(entry, Entry("counters", "visits", add=1), rank="day")
    assert [(each.rank, each.duplicate) for each in written] == [(1, False), (None, False)]


async def test_the_rest_of_a_write_counts_without_the_board_that_has_the_window(game):
    await create(game, "partly", rule="sum", windows=["day"])
    player, counter = members(0, 2)
    entries = Entry("partly", player, add=2**40), Entry("counters", counter, add=1)
    with pytest.raises(OutOfRange):
        await game.write(*entries, rank="day")
    assert (await game.count(counter, 0)).score == {"all": 1}


@pytest.mark.parametrize("ties", ["first", "shared"])
async def test_a_sliding_window_has_the_rank_before_its_next_update(game, ties):
    board, week = f"sliding-{ties}", "last:7d"
    await game.create(board, rule="sum", ties=ties, windows=["all", week])
    await game.write(Entry(board, "a", add=30), Entry(board, "b", add=20))

    async def is_computed():
        return (await game.top(board, window=week)).total == 2

    await eventually(is_computed)

    written = [await game.add(board, "a", -1, rank=week), await game.add(board, "c", 25, rank=week)]
    written += await game.write(Entry(board, "b", add=80), Entry(board, "d", add=90), rank=week)
    assert [(each.rank, each.exact) for each in written] == [(n, False) for n in (1, 2, 1, 2)]


@pytest.mark.parametrize(
    ("boards", "timeout_s"), [(["frozen"], 60), (["frozen", "frozen2"], 60), (["frozen"], 0.99)]
)
async def test_a_write_succeeds_while_ranks_are_unavailable(rankless_url, boards, timeout_s):
    entries = [Entry(board, f"{len(boards)}-{timeout_s}", add=3) for board in boards]
    async with AsyncClient(rankless_url, timeout_s=timeout_s, after_s=0.2) as game:
        written = await game.write(*entries, rank=True)
    assert [(each.rank, each.score) for each in written] == [(None, {"all": 3})] * len(boards)


@pytest.mark.parametrize("boards", [["a"], ["a", "b"]])
async def test_a_queued_write_has_no_rank(tmp_path, boards):
    closed = f"http://127.0.0.1:{free_port()}"
    timeout_s = 1 if len(boards) == 1 else 0.1
    async with AsyncClient(closed, outbox=tmp_path / "outbox", timeout_s=timeout_s) as game:
        written = await game.write(*(Entry(board, "ann", add=1) for board in boards), rank=True)
    assert (written.queued, written.rank) == (True, None)


@pytest.mark.parametrize("rank", ["", 1, None])
async def test_an_invalid_rank_is_rejected_before_the_write(rank):
    async with AsyncClient("http://127.0.0.1:1") as game:
        with pytest.raises(Malformed, match="rank") as raised:
            await game.add("b", "ann", rank=rank)
    assert len(raised.value.entries) == 1


async def assert_as_read(game, board, written, **options):
    """Compare each outcome of a write with the rank read that follows it."""
    for each in written:
        read = await game.rank(board, each.member, after=written, **options)
        assert read.includes_after
        assert read.neighbors
        assert (each.rank, each.profile) == (read.rank, read.profile)
        assert each.neighbors == read.neighbors


@pytest.mark.parametrize(
    "definition",
    [
        {"ties": "first", "bands": [{"name": "gold", "top": 3}]},
        {"ties": "last", "order": "low", "decimals": 1},
        {"ties": "shared"},
        {"ties": "member", "members": "items"},
    ],
    ids=lambda definition: definition["ties"],
)
async def test_a_write_returns_the_neighbors_that_a_read_returns(game, definition):
    board = f"near-{definition['ties']}"
    await create(game, board, rule="best", **definition)
    for number in range(12):
        await game.set_profile(f"p{number}", f"Player {number}")
        await seed(game, Entry(board, f"p{number}", score=number // 3, data={"car": number}))
    await game.top(board, after=await game.ban("p7", board=board))

    written = await game.score(board, "new", 2, around=2)
    assert len(written.neighbors) == 4
    await assert_as_read(game, board, written, around=2)

    entries = Entry(board, "p0", score=9), Entry(board, "p11", score=0), Entry(board, "x", score=1)
    written = await game.write(*entries, rank=True, around=3, profiles=True)
    await assert_as_read(game, board, written, around=3, profiles=True)
    assert (written.profile is None) == ("members" in definition)

    banned = await game.score(board, "p7", 2, around=2, profiles=True)
    assert (banned.rank, banned.neighbors, banned.profile) == (None, (), None)


@pytest.mark.parametrize("ties", ["first", "last", "shared"])
async def test_a_sliding_window_has_the_neighbors_before_its_next_update(game, ties):
    board, week = f"near-sliding-{ties}", "last:7d"
    await game.create(board, rule="sum", ties=ties, windows=["all", week])
    for number in (5, 2, 7, 0, 3, 8, 1, 6, 4):
        await game.add(board, f"p{number}", 10 + number // 3)

    async def is_computed():
        return (await game.top(board, window=week)).total == 9

    await eventually(is_computed)

    entries = Entry(board, "p0", add=1), Entry(board, "p8", add=-3), Entry(board, "new", add=11)
    written = await game.write(*entries, rank=week, around=2, profiles=True)
    assert not written.exact
    await assert_as_read(game, board, written, window=week, around=2, profiles=True)


async def test_a_trend_board_returns_neighbors(game):
    await create(game, "near-hot", rule="trend", members="players", half_life="30d")
    await seed(game, *(Entry("near-hot", number, add=10 * number) for number in range(1, 7)))
    written = await game.add("near-hot", 1, 35, around=2)
    assert [row.member for row in written.neighbors] == ["6", "5", "4", "3"]
    await assert_as_read(game, "near-hot", written, around=2)


async def test_likes_and_counters_return_neighbors(game):
    await create(game, "near-clips", rule="distinct", members="items")
    for clip in members(0, 1) + members(1, 1):  # one of them is forwarded to the other shard
        await seed(game, *(Entry("near-clips", "old", actor=by) for by in "ab"))
        liked = await game.like("near-clips", clip, "a", around=1)
        await assert_as_read(game, "near-clips", liked, around=1)
        again = await game.like("near-clips", clip, "b", after=liked, around=1, profiles=True)
        await assert_as_read(game, "near-clips", again, around=1, profiles=True)

    await seed(game, Entry("counters", "near", add=1))
    await assert_as_read(game, "counters", await game.count("nearer", around=1), around=1)


async def test_concurrent_calls_get_their_own_neighbors(game):
    await create(game, "near-crowd", rule="best")
    await seed(game, *(Entry("near-crowd", number, score=100 - number) for number in range(40)))
    written = await asyncio.gather(
        *(game.score("near-crowd", number, 0, around=number % 4) for number in range(4, 36))
    )
    for number, each in enumerate(written, 4):
        near = range(number - number % 4, number + number % 4 + 1)
        assert [int(row.member) for row in each.neighbors] == [n for n in near if n != number]


async def test_too_many_neighbors_are_rejected_before_the_write(game):
    await create(game, "near-many", rule="sum")
    entries = [Entry("near-many", number, add=1) for number in range(11)]
    with pytest.raises(Malformed, match="neighbors"):
        await game.write(*entries, around=100)
    written = await game.write(*entries[:10], around=100)
    assert {(each.duplicate, len(each.neighbors)) for each in written} == {(False, 9)}


@pytest.mark.parametrize("around", [-1, 101, True, 1.5, "2", None])
async def test_an_invalid_around_is_rejected_before_the_write(around):
    async with AsyncClient("http://127.0.0.1:1") as game:
        with pytest.raises(Malformed, match="around") as raised:
            await game.add("b", "ann", around=around)
    assert len(raised.value.entries) == 1


async def test_a_write_succeeds_while_neighbors_are_unavailable(rankless_url):
    async with AsyncClient(rankless_url, timeout_s=60) as game:
        written = await game.add("frozen", "near", 3, around=2, profiles=True)
    assert (written.rank, written.neighbors, written.score) == (None, (), {"all": 3})


async def test_pickled_results_keep_their_fields():
    assert pickle.loads(OLD_RANKED_PICKLE) == RankedWritten(member="ann", rank=3)  # noqa: S301
    old = pickle.loads(OLD_PICKLE)  # noqa: S301
    assert (old, old.rank) == (ProfileWritten(member="ann", changed=True), None)
    ranked = RankedWritten(member="ann", rank=3, exact=False)
    assert pickle.loads(pickle.dumps(ranked)) == ranked  # noqa: S301


@needs_node
async def test_typescript(url, rankless_url):
    await node("test/write-ranks.test.js", url, rankless_url, f"http://127.0.0.1:{free_port()}")
