"""Reads mark the scores that Redis cannot store exactly."""

import asyncio
from contextlib import AsyncExitStack
from urllib.parse import urlsplit

import pytest
import pytest_asyncio
from tallyring import AsyncClient
from tallyring.redis import AsyncReader, layout

from agent.boards.score_encoding import ScoreEncoding
from cluster.local_ring.ring import LocalRing
from tests.integration.clients.test_ties_readers import go, javascript, python_here, says
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

REGIONS = ("eu", "us", "ap")
LIMIT, WEEK_LIMIT = 2**28 - 1, 2**33 - 1  # ranges without headroom
ADDED = {"high": 130_000_000, "near": (LIMIT - 3) // 3, "plain": 5, "low": -130_000_000}
EXPECTED = [
    ("high", LIMIT, True),
    ("near", LIMIT - 3, False),
    ("plain", 15, False),
    ("low", -LIMIT, True),
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    """One of three regions that each accepted ADDED during a partition."""
    async with AsyncExitStack() as stack:
        settings = {"ring": {"shards": 1}, "projection": {"sliding_s": 0.2}}
        ring = LocalRing(REGIONS, links=True, settings=settings)
        await stack.enter_async_context(ring)
        games = [
            await stack.enter_async_context(AsyncClient(ring[name].url, timeout_s=60))
            for name in REGIONS
        ]
        await games[0].define("gold", rule="sum", score={"min": -LIMIT, "max": LIMIT})
        await games[0].define(
            "week", rule="sum", windows=["last:7d"], score={"min": 0, "max": WEEK_LIMIT}
        )
        await settled(ring)
        for name in REGIONS:
            ring.cut_off(name)
        for game in games:
            await game.add("week", "high", WEEK_LIMIT // 2)
            for member, amount in ADDED.items():
                await game.add("gold", member, amount)
        ring.heal()
        await settled(ring)

        async def true_score():
            return (await games[0].rank("gold", "high")).score

        await eventually(true_score, equals=390_000_000)
        yield ring["eu"]


def rows(entries):
    return [(entry.member, entry.score, entry.clamped) for entry in entries]


async def test_the_direct_reader_marks_clamped_scores(agent):
    async with AsyncReader(agent.redis_url) as reader:
        assert rows(await reader.top("gold")) == EXPECTED
        assert rows(await reader.among("gold", ADDED)) == EXPECTED
        for row in EXPECTED:
            member, _, clamped = row
            rank = await reader.rank("gold", member, around=3)
            assert (rows([rank]), rank.exact) == ([row], not clamped)
            assert rows(rank.neighbors) == [other for other in EXPECTED if other != row]


async def test_the_api_returns_the_true_score_or_marks_it(agent):
    async with AsyncClient(agent.url) as game:

        async def week():
            return rows(await game.top("week"))

        assert rows(await game.top("gold")) == [(m, 3 * add, False) for m, add in ADDED.items()]
        await eventually(week, within_s=20, equals=[("high", WEEK_LIMIT, True)])
        rank = await game.rank("week", "high")
        assert (rank.score, rank.clamped, rank.exact) == (WEEK_LIMIT, True, False)


async def test_the_cli_marks_clamped_scores(agent, tmp_path):
    cli = Cli(agent)

    async def is_clamped():
        return [row.get("clamped") for row in (await cli.answers("top", "week"))["entries"]]

    await eventually(is_clamped, equals=[True])
    for command in (("top", "week"), ("rank", "week", "high"), ("among", "week", "high")):
        row = (await cli.says(*command)).splitlines()[-1].split()
        assert row[:4] == ["1", "high", str(WEEK_LIMIT), "clamped"]
    assert "clamped" not in await cli.says("top", "gold")
    export = ("board", "export", "week", "--window", "last:7d", "--output", tmp_path / "week.csv")
    assert (await cli.answers(*export))["clamped"] == 0
    assert int(export[-1].read_text().splitlines()[1].split(",")[2]) == 3 * (WEEK_LIMIT // 2)


@pytest.mark.parametrize("language", [python_here, javascript, go])
async def test_the_examples_mark_clamped_scores(agent, language, tmp_path):
    command = [*await asyncio.to_thread(language, tmp_path), str(urlsplit(agent.redis_url).port)]
    page = await says(command, "page", "gold", "all", "0", "10")
    for lines in (page["entries"], await says(command, "rank", "gold", "all", *ADDED)):
        assert [(line["member"], line["score"], line["clamped"]) for line in lines] == EXPECTED


@pytest.mark.parametrize(
    ("ties", "b", "headroom"), [("shared", 0, 0), ("first", 25, 0), ("last", 46, 5)]
)
@pytest.mark.parametrize("wide", [False, True])
async def test_the_limit_is_that_of_the_stored_set(ties, b, headroom, wide):
    stored = ScoreEncoding(ties, False, b, 0, 1, headroom).in_redis(wide=wide)
    meta = {"generation": "0", "shape": "", "order": "high", "epoch_ms": "0", "tick_ms": "1"}
    encoding = layout.Encoding(meta | {"ties": ties, "b": str(stored.b)})
    limit = stored.score_limit
    for score in (0, limit - 1, 1 - limit, limit + 1, -limit - 1):
        row = encoding.row("ann", str(stored.composite(score, 7)))
        assert row.clamped == (row.score != score)
