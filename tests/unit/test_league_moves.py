"""The moves that the keeper reads from a list equal those that its rows are served with."""

import sqlite3
from collections import Counter
from contextlib import closing
from random import Random

import pytest

from agent.boards.finals.rewards import Rewards
from agent.boards.finals.rows import FinalRow, ListHeader
from agent.boards.tiers import League, Tier
from agent.leagues.moves import MovesQuery, moves_in
from agent.shards import shard_of
from agent.store.lists.list_file import ListReader, unpaced, write_list

TIERS = (Tier("low", promote=3), Tier("mid", 2, 3), Tier("top", relegate=40, size="all"))
DIVISIONS = [f"{tier}/{number}" for tier in ("low", "mid", "removed") for number in range(25)]
ROWS = 1_200  # the undivided tier needs two pages of the index


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        yield connection


def write_league(db, seed):
    """Write a list with ties, vacant seats, erased names and rows without a seat."""
    random, order = Random(seed), ("high", "low")[seed % 2]
    league = League(10, TIERS, min_score=1.5, order=order, decimals=2)
    vacant = {name: random.choice((0, 0, 1, 9)) for name in (*DIVISIONS, "top/all")}
    scores = sorted((random.randrange(300) for _ in range(ROWS)), reverse=order == "high")
    rows = []
    for number, score in enumerate(scores):
        rank = 1 + (scores.index(score) if seed % 4 < 2 else number)
        division = random.choice((random.choice(DIVISIONS), "top/all"))
        groups = {"league": division} if number % 50 else None
        seats = {"league": vacant[division]} if vacant[division] else None
        row = FinalRow(rank, score, None, b"m%d" % number, bytes(16), groups, None, seats)
        rows.append(row if number % 31 else row.erased())
    rewards = Rewards((), {"league": ()}, {"league": league})
    return write_list(db, b"window", ListHeader(rewards), rows, chunk_rows=100)


def served_moves(db):
    reader = ListReader(db)
    rewards = reader.summary.header.rewards
    for number, row in enumerate(reader.rows()):
        if row.member and (place := reader.places(row, rewards).get("league")):
            yield (
                number,
                row.member,
                place.tier,
                rewards.league("league").after(place.tier, place.move),
            )


def read_moves(db, held, lines, offset=0, shard=0, shards=1):
    moves = []
    while offset < held.members:
        query = MovesQuery(held, "league", offset, 70, shard, shards)
        rows, offset = moves_in(ListReader(db), query, unpaced, lines)
        moves += rows
    return moves


@pytest.mark.parametrize("seed", range(8))
def test_moves_equal_the_served_ones_from_any_offset_and_for_every_shard(db, seed):
    held, lines = write_league(db, seed), {}
    served = [*served_moves(db)]
    assert {("low", "mid"), ("mid", "low"), ("top", "mid")} <= {move[2:] for move in served}
    assert read_moves(db, held, lines, offset=777) == [each for each in served if each[0] >= 777]
    for shard in range(3):
        own = [move for move in served if shard_of(move[1], 3) == shard]
        assert read_moves(db, held, lines, shard=shard, shards=3) == own


def test_index_of_a_division_is_read_once_for_all_pages_and_shards(db):
    held, lines, statements = write_league(db, 0), {}, []
    db.set_trace_callback(statements.append)
    for shard in range(2):
        read_moves(db, held, lines, shard=shard, shards=2)
    group_reads = Counter(each for each in statements if "key = x'67" in each)
    assert set(group_reads.values()) == {1}


def test_divisions_beyond_the_limit_are_not_cached(db, monkeypatch):
    monkeypatch.setattr("agent.leagues.moves.CACHED_DIVISIONS_MAX", 5)
    held, lines = write_league(db, 0), {}
    assert read_moves(db, held, lines) == [*served_moves(db)]
    assert len(lines) == 5
