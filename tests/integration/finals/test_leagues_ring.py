"""Four weeks of a league in three regions, against plain Python. The game stores no tier."""

import time
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from random import Random

import pytest
from tallyring import Entry, NotRanked, TallyringError

from cluster.expected_leagues import ExpectedLeague, Seated, expected_moves
from cluster.local_ring.ring import SHARDS
from cluster.testing.ring import Ring

LEAGUE = {
    "name": "league",
    "size": 5,
    "min_score": 3,
    "tiers": [
        {"name": "bronze", "promote": 2},
        {"name": "silver", "promote": 2, "relegate": 1},
        {"name": "gold", "relegate": 2, "bands": [{"name": "champion", "top": 1}]},
    ],
}
REGIONS = ("eu", "us", "ap")
WEEKS = [f"week:2027-W{number}" for number in (10, 11, 12, 13)]
PLAYERS = [f"p{number:02}" for number in range(36)]
CHEATER = "eve"
SETTINGS = {
    "ring": {"shards": SHARDS},
    "keeping": {"interval_s": 0.2},
    "gossip": {"interval_s": 0.5},
}


def until(read):
    """Return the first true result of a function that may also fail for a while."""
    deadline_s = time.monotonic() + 60
    while True:
        with suppress(TallyringError):
            if result := read():
                return result
        assert time.monotonic() < deadline_s, read()
        time.sleep(0.05)


def disqualify(game, window, member):
    """Remove a member from a certified window; returns the moves that the dry run listed."""
    game.disqualify("xp", window, member, reason="cheating")
    changes = game.revise("xp", window, dry_run=True).changes.members
    game.revise("xp", window, reason="cheating")
    return {each.member: each.after and each.after.groups["league"].move for each in changes}


class Season:
    """Plays matches, and compares every region with the oracle."""

    def __init__(self, ring):
        self.ring, self.random = ring, Random(47)
        self.games = {region: ring.client(region, timeout_s=30) for region in REGIONS}
        self.oracle, self.scores = ExpectedLeague(LEAGUE), {week: Counter() for week in WEEKS}

    def play(self, week, players):
        """Everything that the game does: send scores to some region."""
        for game in self.games.values():
            some = self.random.sample(players, len(players) // 2)
            matches = [Entry("xp", player, add=self.random.randint(0, 9)) for player in some]
            game.write(*matches)
            self.scores[week].update({match.member: match.add for match in matches})

    def ranked(self, week, divisions):
        order = sorted(((score, name) for name, score in self.scores[week].items()), reverse=True)
        return [Seated(name, divisions[name], score) for score, name in order]

    def check_live(self, week):
        """Wait until every player has a seat in the oracle's tier, and check the divisions."""
        tiers = {name: self.oracle.tier(name) for name in self.scores[week]}

        def pages_of(game):
            pages = [game.top("xp", group=each.group) for each in game.groups("xp", "league")]
            return {row.member: row.tier for page in pages for row in page} == tiers and pages

        self.ring.converge()
        for game in self.games.values():
            pages = until(lambda game=game: pages_of(game))
            divisions = {row.member: page.group[len("league:") :] for page in pages for row in page}
            rows = self.ranked(week, divisions)
            moves = {row.member: row.move for page in pages for row in page}
            assert moves == expected_moves(LEAGUE, rows)
            assert self.oracle.seat_problems(rows) == []

    def certified(self, week, version=0):
        """The rows of a version, once every region serves it with the oracle's scores and moves."""

        def page_of(game):
            page = game.final_top("xp", week, limit=100)
            return page.version == version and page

        pages = [until(lambda game=game: page_of(game)) for game in self.games.values()]
        assert len({page.hash for page in pages}) == 1
        places = {row.member: row.groups["league"] for row in pages[0]}
        rows = self.ranked(
            week, {name: each.group[len("league:") :] for name, each in places.items()}
        )
        assert [(row.member, row.score) for row in pages[0]] == [(r.member, r.score) for r in rows]
        assert {name: each.move for name, each in places.items()} == expected_moves(LEAGUE, rows)
        for place in places.values():
            assert place.band == ("champion" if (place.tier, place.rank) == ("gold", 1) else None)
        assert self.oracle.seat_problems(rows) == []
        return rows


def test_four_weeks_with_a_partition_across_a_monday_and_a_disqualified_winner():
    with Ring(REGIONS, now=datetime(2027, 3, 10, tzinfo=UTC), settings=SETTINGS) as ring:
        season = Season(ring)
        eu, oracle, (first, second, third, fourth) = season.games["eu"], season.oracle, WEEKS
        eu.define("xp", rule="sum", ties="member", windows=["week"], groups=[LEAGUE])
        ring.converge()
        season.play(first, PLAYERS[:30])
        season.check_live(first)

        ring.partition("ap")
        season.play(first, PLAYERS[:30])
        ring.advance(days=7)
        season.play(second, PLAYERS)
        ring.converge()
        for game in season.games.values():
            waiting = game.top("xp", limit=1).entries[0].member
            with pytest.raises(NotRanked):
                game.rank("xp", waiting, group="league")
            assert game.tier("xp", "league", waiting).pending
        ring.heal()
        oracle.certify(season.certified(first))
        season.check_live(second)

        eu.add("xp", CHEATER, 1_000)
        season.scores[second][CHEATER] = 1_000
        ring.advance(days=7)
        with_cheater = season.certified(second)
        before_revision = {name: oracle.tier(name) for name in season.scores[second]}
        assert oracle.certify(with_cheater)[CHEATER] == "up"
        season.play(third, PLAYERS[6:])  # the first six are idle
        eu.add("xp", CHEATER, 4)
        season.scores[third][CHEATER] = 4
        season.check_live(third)

        previewed = disqualify(eu, second, CHEATER)
        del season.scores[second][CHEATER]
        for name, tier in before_revision.items():
            oracle.set_tier(name, tier)
        old, new = expected_moves(LEAGUE, with_cheater), oracle.certify(season.certified(second, 1))
        assert previewed == {name: new.get(name) for name in old if new.get(name) != old[name]}
        season.check_live(third)
        assert eu.rank("xp", CHEATER, group="league").tier == "bronze"

        ring.advance(days=7)
        season.play(fourth, PLAYERS)
        oracle.certify(season.certified(third))
        season.check_live(fourth)
        ring.advance(days=7)
        oracle.certify(season.certified(fourth))
        expected = {name: oracle.tier(name) for name in (*PLAYERS, CHEATER)}
        assert {*expected.values()} == {"bronze", "silver", "gold"}
        for game in season.games.values():
            until(lambda g=game: {m: g.tier("xp", "league", m).tier for m in expected} == expected)
