"""Of two calls for one member, the later one wins, although both fall into one millisecond."""

import asyncio
import time

import pytest
import pytest_asyncio
from tallyring import AsyncClient, Entry

pytestmark = pytest.mark.asyncio(loop_scope="module")

PLAYERS = [f"p{number}" for number in range(30)]
RATINGS = 1216, 1190, 1203, 1100


@pytest_asyncio.fixture(loop_scope="module", params=["system clock", "frozen clock"])
async def game(api, request):
    frozen_s = time.time()
    clock = (lambda: frozen_s) if request.param == "frozen clock" else None
    async with AsyncClient(api.url, clock=clock, timeout_s=60, after_s=30) as client:
        yield client


@pytest_asyncio.fixture(loop_scope="module")
async def board(game):
    name = f"ratings-{time.time_ns()}"
    await game.define(name, rule="latest", groups=[{"name": "country"}])
    return name


async def scores_of(game, board):
    last = await game.count("barrier")
    return {row.member: row.score for row in await game.top(board, limit=100, after=last)}


def entries_of(board, player):
    return [Entry(board, player, score=rating) for rating in RATINGS]


async def one_write(game, board, player):
    await game.write(*entries_of(board, player))


async def queued(game, board, player):
    await game.send_later(*entries_of(board, player))


async def concurrent(game, board, player):
    await asyncio.gather(*(game.score(board, player, rating) for rating in RATINGS))


@pytest.mark.parametrize("send", [one_write, queued, concurrent])
async def test_the_last_score_wins(game, board, send):
    await asyncio.gather(*(send(game, board, player) for player in PLAYERS))
    await game.flush()
    assert await scores_of(game, board) == dict.fromkeys(PLAYERS, RATINGS[-1])


async def test_the_last_of_the_largest_write_wins_and_a_correction_overrides_it(game, board):
    await game.write(*(Entry(board, "ann", score=score) for score in range(10_000, 0, -1)))
    assert await scores_of(game, board) == {"ann": 1}
    await game.set_score(board, "ann", 7, reason="refund")
    assert await scores_of(game, board) == {"ann": 7}
    await game.score(board, "ann", 3)
    assert await scores_of(game, board) == {"ann": 3}
    await game.remove_score(board, "ann")
    assert await scores_of(game, board) == {}


async def test_a_given_time_decides_instead(game, board):
    at = int(time.time() * 1000) - 1000
    await game.write(Entry(board, "ann", score=5, at=at + 1), Entry(board, "ann", score=9, at=at))
    await game.write(Entry(board, "bob", score=9, at=at), Entry(board, "bob", score=5, at=at))
    assert await scores_of(game, board) == {"ann": 5, "bob": 9}


async def test_a_resent_entry_does_not_overtake_a_later_one(game, board):
    first, second = Entry(board, "ann", score=9), Entry(board, "ann", score=5)
    await game.write(first, second)
    await game.write(first)
    assert await scores_of(game, board) == {"ann": 5}


async def test_the_last_group_wins(game):
    board = f"gems-{time.time_ns()}"
    await game.define(board, rule="sum", groups=[{"name": "country"}])
    written = await game.write(
        Entry(board, "ann", add=1, groups={"country": "US"}),
        Entry(board, "ann", groups={"country": "FR"}),
        Entry(board, "ann", add=1, groups={"country": "DE"}),
    )
    assert (await game.rank(board, "ann", group="country", after=written)).group == "country:DE"


async def test_an_increment_counts_after_a_correction_that_leads_the_clock(game):
    board = f"gems-{time.time_ns()}"
    await game.define(board, rule="sum", groups=[{"name": "clan"}])
    await game.write(*(Entry(board, "ann", add=1, groups={"clan": clan}) for clan in range(2_000)))
    await game.set_score(board, "ann", 7, reason="refund")
    await game.add(board, "ann", 3)
    assert await scores_of(game, board) == {"ann": 10}
