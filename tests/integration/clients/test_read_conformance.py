"""One suite for the HTTP client and both direct readers, checked against plain Python."""

import asyncio
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from math import inf
from random import Random
from types import SimpleNamespace

import pytest
import pytest_asyncio
from redis.asyncio import Redis
from tallyring import (
    AsyncClient,
    Entry,
    Malformed,
    NotRanked,
    Rebuilding,
    UnknownBoard,
    UnknownWindow,
)
from tallyring.redis import AsyncReader, Reader

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.oracles.scores import Rules, ranked
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

NOW = datetime(2026, 11, 30, 12, tzinfo=UTC)
NOW_MS, MINUTE_MS = int(NOW.timestamp()) * 1000, 60_000
NAMES = ["é", "日本", "🏆", "\uffee", 'a "b"/\\', "007", "m", *(f"m{n}" for n in range(593))]
ORDERS = [
    (order, ties) for order in ("high", "low") for ties in ("first", "last", "shared", "member")
]
_random = Random(1)
RESULTS = {
    name: (_random.randint(-9, 9), NOW_MS - _random.randrange(3) * MINUTE_MS) for name in NAMES
}
WIDE = {name: (2 * score, at) for name, (score, at) in list(RESULTS.items())[:40]}
COLUMNS = [
    {"name": "points", "min": -9, "max": 99},
    {"name": "diff", "min": -20, "max": 20},
    {"name": "time", "min": 0, "max": 9, "order": "low", "decimals": 1},
]
TABLES = {
    "league": {
        "ann": {"points": 3, "diff": -1, "time": 0.5},
        "bob": {"points": 3, "diff": -1, "time": 2},
        "cy": {"points": 3, "diff": -20, "time": 0},
        "di": {"points": -2, "diff": 20, "time": 9},
    },
    "prices": {"ann": 72, "bob": 71.5, "cy": -0.07},
    "huge": {"ann": 2**53 - 1, "bob": 2**53 - 2, "cy": 1 - 2**53},
}


def ranking(results, order, ties):
    return [line[:3] for line in ranked(Rules("latest", order, ties), results, tie_max=inf)]


def rows(entries):
    return [(entry.rank, entry.member, entry.score) for entry in entries]


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 4], ids="{} shards".format)
async def agent(request):
    settings = {
        "agent": {"clock": "manual"},
        "ring": {"shards": request.param},
        "projection": {"sliding_s": 0.2, "trend_s": 0.2},
    }
    async with (
        LocalRing(["eu"], settings=settings) as ring,
        AsyncClient(ring["eu"].url, clock=NOW.timestamp, timeout_s=60) as game,
    ):
        await game.request("POST", "/v1/clock", {"now": "2026-11-29T12:00:00Z"})
        await game.define("daily", rule="sum", windows=["day", "all", "last:7d"])
        await game.add("daily", "ann", 5, at=NOW_MS - 24 * 60 * MINUTE_MS)
        await game.request("POST", "/v1/clock", {"now": NOW.isoformat()})
        await game.add("daily", "bob", 7)
        for order, ties in ORDERS:
            board = f"{order}-{ties}"
            await game.define(board, rule="latest", order=order, ties=ties)
            await game.send_later(
                *(Entry(board, n, score=s, at=at) for n, (s, at) in RESULTS.items())
            )
        await game.define("league", rule="sum", columns=COLUMNS)
        await game.define("prices", rule="sum", decimals=2)
        await game.define("huge", rule="sum", ties="shared")
        for board, table in TABLES.items():
            await game.send_later(*(Entry(board, name, add=add) for name, add in table.items()))
        await game.define("wide", rule="sum", score={"min": -30, "max": 30})
        await game.send_later(*(Entry("wide", n, add=s, at=at) for n, (s, at) in WIDE.items() if s))
        await game.add("wide", "leader", 30)
        await game.import_scores("wide", {"leader": 30})
        await game.define("empty", rule="best")
        await game.define("visits", rule="unique", members="players")
        await game.like("visits", "home", "ann")
        await game.define("retired", rule="best")
        await game.request("DELETE", "/v1/boards/retired")
        for number, name in enumerate(NAMES[:6]):
            game.tally.count(name, 2**53 - 1 - number)
        await game.flush()
        await settled(ring)
        yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module", params=["http", "async", "sync"])
async def reader(request, agent):
    if request.param == "http":
        async with AsyncClient(agent.url) as client:
            yield client
    elif request.param == "async":
        async with AsyncReader(agent.redis_url, clock=NOW.timestamp) as direct:
            yield direct
    else:
        with Reader(agent.redis_url, clock=NOW.timestamp) as blocking:
            methods = ("top", "rank", "among", "counter")
            yield SimpleNamespace(
                **{m: partial(asyncio.to_thread, getattr(blocking, m)) for m in methods}
            )


async def check_board(reader, board, results, order, ties):
    expected, tied = ranking(results, order, ties), set()
    # Direct readers lack exact times, except on `wide`, whose range leaves room for them in Redis.
    if ties in ("first", "last") and board != "wide" and not isinstance(reader, AsyncClient):
        counts = Counter(results.values())
        tied = {name for name, result in results.items() if counts[result] > 1}
    for offset, limit in [(0, 1000), (3, 40), (201, 1), (377, 60), (595, 10), (700, 5)]:
        page = await reader.top(board, offset=offset, limit=limit)
        assert rows(page) == expected[offset : offset + limit]
        assert page.exact == tied.isdisjoint(row.member for row in page)
        assert (page.board, page.window, page.total) == (board, "all", len(expected))

    async def check_member(position, around):
        rank = await reader.rank(board, expected[position][1], around=around)
        assert rows([rank]) == [expected[position]]
        before, after = expected[:position], expected[position + 1 :]
        assert rows(rank.neighbors) == before[max(0, position - around) :] + after[:around]
        is_tied = any(row.member in tied for row in (rank, *rank.neighbors))
        assert (rank.total, rank.exact) == (len(expected), not is_tied)
        assert rank.top_percent == pytest.approx(100 * rank.rank / len(expected), rel=1e-3)
        if ties in ("first", "last"):
            assert rank.reached_at.timestamp() * 1000 == results[rank.member][1]

    positions = [
        0,
        len(expected) - 1,
        *(i for i, row in enumerate(expected) if row[1] in NAMES[:7]),
    ]
    await asyncio.gather(*(check_member(i, around) for i in positions for around in (0, 20)))
    friends = list(results)[:30]
    among = await reader.among(board, [*friends, "nobody", friends[0]])
    assert rows(among) == ranking({name: results[name] for name in friends}, order, ties)
    assert (among.total, among.missing) == (30, ["nobody"])


async def top_rows(reader, board, window=None):
    with suppress(Rebuilding):
        return rows(await reader.top(board, window=window))


@pytest.mark.parametrize(("order", "ties"), ORDERS)
async def test_pages_ranks_neighbors_and_friends(reader, order, ties):
    await check_board(reader, f"{order}-{ties}", RESULTS, order, ties)


async def test_one_shard_is_widened(agent, reader):
    async with Redis.from_url(agent.redis_url) as redis:

        async def widened_sets():
            return sum(
                [int(await redis.hget(key, "b")) < 48 for key in agent.keys("wide:all:meta")]
            )

        await eventually(widened_sets, equals=1)
    results = {name: result for name, result in WIDE.items() if result[0]}
    await check_board(reader, "wide", {"leader": (60, NOW_MS), **results}, "high", "first")


@pytest.mark.parametrize("board", TABLES)
async def test_columns_decimals_and_53_bit_scores(reader, board):
    expected = [(rank, *row) for rank, row in enumerate(TABLES[board].items(), 1)]
    assert repr(rows(await reader.top(board))) == repr(expected)  # also types and column order
    assert rows([await reader.rank(board, name) for name in TABLES[board]]) == expected


async def test_windows_by_default_name_and_id(reader):
    for window in (None, "day", "day:2026-11-30"):
        page = await reader.top("daily", window=window)
        assert (page.window, rows(page)) == ("day:2026-11-30", [(1, "bob", 7)])
        assert list(page.as_of) == ["eu"]
    assert await top_rows(reader, "daily", "day:2026-11-29") == [(1, "ann", 5)]
    for window in ("all", "last:7d"):
        await eventually(
            partial(top_rows, reader, "daily", window), equals=[(1, "bob", 7), (2, "ann", 5)]
        )


async def test_estimated_boards(reader):
    await eventually(partial(top_rows, reader, "visits"), equals=[(1, "home", 1)])
    rank = await reader.rank("visits", "home")
    assert (rank.exact, rank.rounded) == (False, "1")


async def test_counters(reader):
    for number, name in enumerate(NAMES[:6]):
        assert await reader.counter(name) == 2**53 - 1 - number
    assert await reader.counter("unused") == 0


async def test_absent_members_boards_and_windows(reader):
    assert await top_rows(reader, "empty") == []
    with pytest.raises(NotRanked) as raised:
        await reader.rank("high-first", "nobody")
    assert (raised.value.status, raised.value.document["total"]) == (404, len(NAMES))
    for board in ("undefined", "retired"):
        with pytest.raises(UnknownBoard):
            await reader.top(board)
    for window in ("week", "day:2020-01-01", "all:meta"):
        with pytest.raises(UnknownWindow):
            await reader.top("daily", window=window)


async def test_invalid_arguments_do_not_affect_concurrent_reads(reader):
    valid, not_an_id, *invalid = await asyncio.gather(
        reader.rank("prices", "bob"),
        reader.among("prices", [7.5]),
        reader.top("prices", limit=0),
        reader.top("prices", limit=1001),
        reader.top("prices", offset=-1),
        reader.top("prices", offset=Decimal("1.5")),
        reader.rank("prices", "ann", around=101),
        reader.rank("prices", "x" * 257),
        reader.among("prices", []),
        reader.among("prices", ["\ud800"]),
        return_exceptions=True,
    )
    assert valid.rank == 2
    assert isinstance(not_an_id, Malformed)
    assert not_an_id.detail.startswith("members: ")
    assert [type(error) for error in invalid] == [Malformed] * len(invalid)
