"""The guide to limits on play holds across a partition."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from tallyring import OutOfRange, RateLimited

from cluster.testing.ring import Ring
from tests.unit.documents import fences, page


@pytest.fixture(scope="module")
def guide():
    source = "".join(block.body for block in fences(page("docs/guides/play-limits.md")))
    exec(source, names := {})  # noqa: S102
    return SimpleNamespace(**names)


@pytest.fixture(scope="module", params=[1, 2])
def ring(request, guide):
    settings = {"ring": {"shards": request.param}}
    with Ring(["eu", "us"], now=datetime(2040, 1, 2, 1, tzinfo=UTC), settings=settings) as ring:
        game = ring.client("eu", timeout_s=60)
        guide.create_boards(game)
        game.create("rated", rule="sum", rate={"per_member": 1, "per_s": 3600})
        game.create("capped", rule="sum", windows=["day", "all"], score={"min": 0, "max": 100})
        ring.converge()
        yield ring


@pytest.fixture
def clients(ring):
    """Both regions' clients, shortly after the start of a new day."""
    ring.advance(days=1, hours=1 - ring.now.hour, seconds=-ring.now.second)
    return [ring.client(name, timeout_s=60, retry_rate_limited=False) for name in ("eu", "us")]


def scores(ring, clients, read):
    ring.converge()
    return [{row.member: row.score for row in read(game)} for game in clients]


@pytest.mark.parametrize(
    ("function", "board", "step", "next_period"),
    [("award_xp", "xp", {"seconds": 25}, 17), ("submit_puzzle", "puzzle", {"hours": 11}, 7)],
)
def test_only_the_first_entry_of_a_period_counts(
    ring, clients, guide, function, board, step, next_period
):
    play, (eu, us) = getattr(guide, function), clients

    def shown():
        return scores(ring, clients, lambda game: game.top(board))

    ring.partition("us")
    play(eu, "ann", 10, ring.now)
    play(us, "bob", 0, ring.now)
    ring.advance(**step)
    play(us, "ann", 30, ring.now)
    play(eu, "bob", 40, ring.now)
    ring.advance(**step)
    for points in (10, 50):
        play(eu, "ann", points, ring.now)
    assert shown() == [{"ann": 10, "bob": 40}, {"ann": 30, "bob": 0}]
    ring.heal()
    assert shown() == [{"ann": 10, "bob": 0}] * 2
    ring.advance(**step)
    play(us, "ann", 7, ring.now)
    assert [each["ann"] for each in shown()] == [next_period] * 2


def test_idle_players_leave_the_ranking_and_keep_their_scores(ring, clients, guide):
    eu, us = clients

    def active():
        ring.converge()
        return [guide.active_players(game, ring.now) for game in clients]

    ring.partition("us")
    guide.report_match(eu, "ann", "m1", 300, ring.now)
    guide.report_match(eu, "bob", "m2", 700, ring.now)
    ring.advance(days=31)
    guide.report_match(us, "ann", "m3", -100, ring.now)
    assert active() == [{}, {"ann": 1100}]
    ring.heal()
    assert active() == [{"ann": 1400}] * 2
    assert us.rank("rating", "bob").score == 700
    guide.report_match(us, "bob", "m4", -10, ring.now)
    assert active() == [{"ann": 1400, "bob": 1890}] * 2


def test_concurrent_matches_both_change_a_rating_once(ring, clients, guide):
    eu, us = clients
    ring.partition("us")
    for game, match_id, change in ((eu, "m5", 16), (us, "m6", 14), (us, "m5", 16)):
        guide.report_match(game, "cy", match_id, change, ring.now)
    ring.heal()
    ring.converge()
    assert [guide.active_players(game, ring.now)["cy"] for game in clients] == [1230] * 2


def test_one_attempt_counts_across_a_sign_in(ring, clients, guide):
    eu, us = clients
    users = ("new", "returning", "delayed")
    ring.partition("us")
    guide.submit_puzzle(eu, "returning", 60, ring.now)
    for user, game in zip(users, (eu, eu, us), strict=True):
        guide.submit_puzzle(game, f"guest-{user}", 70, ring.now)
        guide.sign_in(eu, f"guest-{user}", user, ring.now)
        guide.submit_puzzle(eu, user, 50, ring.now)
    guide.submit_puzzle(eu, "bot", 100, ring.now)
    eu.disqualify("puzzle", "day", "bot")
    guide.sign_in(eu, "bot", "cheater", ring.now)
    ring.heal()
    ring.converge()
    for user in users:
        for game in clients:
            guide.sign_in(game, f"guest-{user}", user, ring.now)
    expected = {"new": 70, "returning": 60, "delayed": 50}
    assert scores(ring, clients, lambda game: game.top("puzzle")) == [expected] * 2


def test_xp_and_activity_follow_a_sign_in(ring, clients, guide):
    eu, _ = clients
    guide.report_match(eu, "dee", "m7", 100, ring.now)
    ring.advance(days=31)
    guide.report_match(eu, "guest-dee", "m8", 16, ring.now)
    guide.award_xp(eu, "guest-dee", 10, ring.now)
    guide.sign_in(eu, "guest-dee", "dee", ring.now)
    for points in (5, 7):
        guide.award_xp(eu, "dee", points, ring.now)
    ring.converge()
    assert guide.active_players(eu, ring.now) == {"dee": 1316}
    assert eu.rank("xp", "dee").score == 15


def test_rate_is_per_agent(ring, clients):
    for game in clients:
        game.add("rated", "ann")
        with pytest.raises(RateLimited):
            game.add("rated", "ann")
        ring.converge()
    assert scores(ring, clients, lambda game: game.top("rated")) == [{"ann": 2}] * 2


def test_maximum_score_is_not_a_daily_cap(ring, clients):
    clients[0].add("capped", "ann", 100)
    ring.advance(days=1)
    with pytest.raises(OutOfRange):
        clients[0].add("capped", "ann", 1)
