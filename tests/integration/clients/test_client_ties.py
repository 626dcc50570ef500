"""Ties are ordered by their exact times, although Redis keeps only the minute or the second."""

import random
import time
from contextlib import suppress
from datetime import timedelta

import pytest
from tallyring import Entry, NotCertified
from tallyring.redis import Reader

from cluster.testing.ring import Ring

LONG_TIE = 40


@pytest.fixture(scope="module", params=[1, 2], ids=["one shard", "two shards"])
def ring(request):
    settings = {"ring": {"shards": request.param}, "redis": {"details": request.param == 2}}
    with Ring(("eu",), settings=settings) as running:
        running.set_time(running.now.replace(hour=12, minute=0, second=50) + timedelta(days=1))
        yield running


def race(ring, board, **definition):
    """Write 30 members with few scores in one minute. Returns the client and their right order."""
    game, draw = ring.client(), random.Random(board)
    game.create(board, rule="best", groups=[{"name": "team"}], **definition)
    times = [ring.now - timedelta(milliseconds=ms) for ms in draw.sample(range(40_000), 30)]
    entries = [
        Entry(board, f"p{number}", score=draw.randrange(6), at=at, groups={"team": str(number % 2)})
        for number, at in enumerate(times)
    ]
    game.top(board, after=game.write(*entries))
    entries.sort(key=lambda entry: entry.at, reverse=definition.get("ties") == "last")
    entries.sort(key=lambda entry: entry.score, reverse=definition.get("order") != "low")
    return game, [entry.member for entry in entries]


def members(rows):
    return [row.member for row in rows]


@pytest.mark.parametrize(("order", "ties"), [("high", "first"), ("low", "first"), ("high", "last")])
def test_every_read_has_the_order_of_the_exact_times(ring, order, ties):
    board = f"{order}-{ties}"
    game, expected = race(ring, board, order=order, ties=ties)

    for offset in range(31):
        page = game.top(board, offset=offset, limit=3)
        assert (members(page), page.offset, page.exact) == (expected[offset:][:3], offset, True)
        assert [row.rank for row in page] == [*range(1, 31)][offset:][:3]
    for index, member in enumerate(expected):
        for around in (0, 2):
            rank = game.rank(board, member, around=around)
            neighbors = expected[max(0, index - around) : index] + expected[index + 1 :][:around]
            assert (rank.rank, rank.exact, members(rank.neighbors)) == (index + 1, True, neighbors)
    assert members(game.among(board, sorted(expected[::2]))) == expected[::2]

    team = [member for member in expected if int(member[1:]) % 2]
    assert members(game.top(board, group="team:1", offset=2, limit=5)) == team[2:7]
    assert [game.rank(board, member, group="team").rank for member in team] == [*range(1, 16)]


def test_a_cursor_continues_after_its_member_has_left_the_tie(ring):
    game, expected = race(ring, "paged")
    assert [row.member for page in game.pages("paged", limit=4) for row in page] == expected
    listed = []
    for page in game.pages("paged", limit=2):
        listed += members(page)
        game.top("paged", after=game.score("paged", listed[-1], 99))
    assert listed == expected


def test_a_write_returns_the_rank_behind_an_earlier_score(ring):
    game = ring.client()
    game.create("laps", rule="best")
    game.top("laps", after=game.score("laps", "ann", 7, at=ring.now - timedelta(seconds=40)))
    written = game.score("laps", "zed", 7, rank=True)
    assert (written.rank, written.exact) == (2, True)


def test_a_long_tie_is_marked(ring):
    game = ring.client()
    game.create("crowd", rule="best")
    tied = (Entry("crowd", f"p{number:02}", score=1) for number in range(LONG_TIE))
    game.top("crowd", after=game.write(Entry("crowd", "ann", score=2), *tied))
    assert (game.top("crowd", limit=1).exact, game.top("crowd", limit=2).exact) == (True, False)
    assert (game.rank("crowd", "ann").exact, game.rank("crowd", "p07").exact) == (True, False)
    pages = [game.top("crowd", offset=offset, limit=7) for offset in range(0, LONG_TIE + 1, 7)]
    assert len({member for page in pages for member in members(page)}) == LONG_TIE + 1


def test_the_direct_reader_marks_ties(ring):
    game = ring.client()
    game.create("direct", rule="best")
    scores = {"ann": 9, "bob": 5, "zed": 5, "cy": 1}
    written = game.write(*(Entry("direct", name, score=score) for name, score in scores.items()))
    game.top("direct", after=written)
    with Reader(ring.redis_url("eu"), clock=ring.clock) as reader:
        assert [reader.rank("direct", name).exact for name in scores] == [True, False, False, True]
        pages = [reader.top("direct", offset=offset, limit=1) for offset in range(4)]
        assert [page.exact for page in pages] == [True, False, False, True]
        assert reader.among("direct", ["ann", "bob"]).exact
        assert not reader.among("direct", ["bob", "zed"]).exact


def test_final_standings_compare_milliseconds(ring):
    game = ring.client()
    game.create("daily", rule="best", windows=[{"name": "day", "grace": "0s"}])
    game.score("daily", "ann", 7, at=ring.now - timedelta(milliseconds=900))
    written = game.score("daily", "zed", 7, at=ring.now - timedelta(milliseconds=500))
    (day,) = written.score
    ring.advance(days=1)
    deadline_s, final = time.monotonic() + 30, None
    while final is None and time.monotonic() < deadline_s:
        with suppress(NotCertified):
            final = game.final_top("daily", day)
        time.sleep(0.05)
    assert members(final.entries) == ["ann", "zed"]
