"""The guide to limits on play holds across a partition."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta, timezone
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from tallyring import (
    Client,
    EntriesRejected,
    Entry,
    GrowOnly,
    KeyExpired,
    OutOfRange,
    RateLimited,
    Unreachable,
)

from agent.shards import shard_of
from cluster.local_ring.agent import free_port
from cluster.testing.ring import Ring
from tests.integration.fixtures.payout_rig import Job, Review
from tests.unit.documents import fences, page, sections


@pytest.fixture(scope="module")
def guide():
    sign_in = sections(page("docs/guides/merge-accounts.md"), 2)["Keep limits on play"]
    source = "".join(block.body for block in fences(page("docs/guides/play-limits.md") + sign_in))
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
    ring.heal()  # a failed test may have left a partition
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


def totals(ring, clients, board, player):
    """A player's all-time score in each region, after replication."""
    ring.converge()
    return [game.explain(board, player, window="all").score for game in clients]


def concurrently(function, arguments):
    with ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(function, arguments))


def name_on_shard(prefix, shard):
    """A name that belongs to this one of two shards."""
    names = (f"{prefix}-{number}" for number in range(100))
    return next(name for name in names if shard_of(name.encode(), 2) == shard)


@pytest.mark.parametrize("shard", [0, 1])
def test_concurrent_awards_and_their_retries_give_exactly_the_cap(ring, clients, guide, shard):
    player = name_on_shard("collector", shard)

    def award(award_id):
        guide.award_coins(clients[0], player, award_id, 30, ring.now)

    concurrently(award, [*range(20)] * 2)
    assert totals(ring, clients, "coins", player) == [100, 100]


@pytest.mark.parametrize("shard", [0, 1])
def test_three_of_twenty_concurrent_attempts_count(ring, clients, guide, shard):
    player = name_on_shard("racer", shard)

    def submit(number):
        return guide.submit_race(clients[0], player, number, 100 + number, ring.now)

    outcomes = concurrently(submit, [*range(20)] * 2)
    accepted = [number for number in range(20) if outcomes[number]]
    assert len(accepted) == 3
    assert outcomes[20:] == outcomes[:20]
    assert totals(ring, clients, "race", player) == [100 + max(accepted)] * 2


def test_remainder_is_reduced_again_if_another_award_takes_part_of_it(ring, clients, guide):
    eu, rival = clients[0], ring.client("eu", timeout_s=60)
    request, amounts = eu.request, []

    def overtake_the_remainder(method, path, body):
        amounts.append(body["entries"][0]["add"])
        if len(amounts) == 2:
            guide.award_coins(rival, "eve", "small", 4, ring.now)
        return request(method, path, body)

    guide.award_coins(eu, "eve", "first", 90, ring.now)
    with patch.object(eu, "request", overtake_the_remainder):
        guide.award_coins(eu, "eve", "large", 30, ring.now)
    assert amounts == [30, 10, 6]
    assert totals(ring, clients, "coins", "eve") == [100, 100]


def test_retries_change_nothing_in_any_region_or_after_midnight(ring, clients, guide):
    eu, us = clients
    ring.advance(hours=22)
    evening = ring.now.astimezone(timezone(timedelta(hours=9)))  # the next date in that zone

    def play(game, player, at):
        for number in range(4):
            guide.award_coins(game, player, number, 40, at)  # these give 40, 40, 20 and 0
        outcomes = [guide.submit_race(game, player, number, number, at) for number in range(4)]
        assert outcomes == [True, True, True, False]

    for game, hours_later in ((eu, 0), (eu, 0), (us, 0), (eu, 3), (us, 0)):
        ring.advance(hours=hours_later)
        play(game, "fay", evening)
        assert totals(ring, clients, "coins", "fay") == [100, 100]
        assert totals(ring, clients, "race", "fay") == [2, 2]

    play(us, "gus", evening)  # no call of his arrived before midnight
    for player in ("fay", "gus"):
        play(us, player, ring.now)
        assert totals(ring, clients, "coins", player) == [200, 200]

    ring.set_time(evening.astimezone(UTC) + timedelta(days=1))
    for function in (guide.award_coins, guide.submit_race):
        with pytest.raises(KeyExpired):
            function(eu, "fay", 3, 40, evening)


def test_each_side_of_a_partition_allows_the_limit(ring, clients, guide):
    ring.partition("us")
    for game, numbers in zip(clients, (range(4), range(4, 8)), strict=True):
        for number in numbers:
            guide.award_coins(game, "hal", number, 30, ring.now)
            guide.submit_race(game, "hal", number, number, ring.now)
    assert totals(ring, clients, "coins", "hal") == [100, 100]
    assert totals(ring, clients, "race", "hal") == [2, 6]
    ring.heal()
    ring.converge()
    for game in clients:
        guide.award_coins(game, "hal", "healed", 30, ring.now)
        assert not guide.submit_race(game, "hal", "healed", 99, ring.now)
    assert totals(ring, clients, "coins", "hal") == [200, 200]
    assert totals(ring, clients, "race", "hal") == [6, 6]


def test_retry_across_a_partition_keeps_the_first_amount(ring, clients, guide):
    eu, us = clients
    at = ring.now
    ring.partition("us")
    guide.award_coins(eu, "ida", "first", 90, at)
    for game in (eu, us):
        ring.advance(seconds=1)
        guide.award_coins(game, "ida", "remainder", 30, at)
        guide.award_coins(game, "ida", "at the cap", 30, at)
        assert guide.submit_race(game, "ida", "lap", 7, at)
    assert totals(ring, clients, "coins", "ida") == [100, 60]
    ring.heal()
    assert totals(ring, clients, "coins", "ida") == [100, 100]
    assert [guide.remaining(game, "race", "ida", at) for game in clients] == [2, 2]


def test_award_at_the_cap_does_not_lose_a_tie(ring, clients, guide):
    reached_at = ring.now
    guide.award_coins(clients[0], "jo", "first", 100, reached_at)
    ring.advance(hours=1)
    for award_id, game in enumerate(clients):
        ring.converge()
        guide.award_coins(game, "jo", award_id, 30, ring.now)
        assert game.explain("coins", "jo").reached_at == reached_at


def test_banned_player_has_the_same_cap(ring, clients, guide):
    clients[0].ban("kit")
    for award_id in range(3):
        guide.award_coins(clients[0], "kit", award_id, 70, ring.now)
    assert totals(ring, clients, "coins", "kit") == [100, 100]


@pytest.mark.parametrize("shard", [0, 1])
def test_invalid_entries_raise_and_use_no_allowance(ring, clients, guide, shard):
    eu, player = clients[0], name_on_shard("invalid", shard)
    with pytest.raises(OutOfRange):
        guide.submit_race(eu, player, "negative", -1, ring.now)
    with pytest.raises(OutOfRange):
        guide.award_coins(eu, player, "future", 30, ring.now + timedelta(hours=1))
    with pytest.raises(GrowOnly):
        guide.award_coins(eu, player, "negative", -1, ring.now)
    assert [guide.remaining(eu, board, player, ring.now) for board in ("coins", "race")] == [100, 3]


def test_limited_writes_are_never_queued(ring, clients, guide, tmp_path):
    outbox = tmp_path / "outbox.db"
    for number in range(3):
        guide.submit_race(clients[0], "lee", number, number, ring.now)
    unreachable_url = f"http://127.0.0.1:{free_port()}"
    with Client(unreachable_url, outbox=outbox, timeout_s=0.1, clock=ring.clock) as offline:
        for function in (guide.award_coins, guide.submit_race):
            with pytest.raises(Unreachable):
                function(offline, "lee", "offline", 99, ring.now)
        # A fourth attempt through `write` is queued, and then evades the limit.
        fourth = Entry("race.used", "lee", add=1), Entry("race", "lee", score=50)
        assert offline.write(*fourth).queued
    with pytest.raises(EntriesRejected):
        ring.client("eu", outbox=outbox, timeout_s=60).flush()
    assert totals(ring, clients, "race", "lee") == [50, 50]
    assert totals(ring, clients, "coins", "lee") == [None, None]


@pytest.mark.parametrize("guest_shard", [0, 1])
@pytest.mark.parametrize(
    ("guest_plays", "user_plays", "coins", "left"),
    [(1, 1, 70, [30, 1]), (2, 2, 140, [0, 0]), (4, 0, 100, [0, 0])],
    ids=["below the limit", "above it together", "guest at the limit"],
)
def test_allowances_follow_a_sign_in(
    ring, clients, guide, guest_shard, guest_plays, user_plays, coins, left
):
    eu, _ = clients
    user = name_on_shard(f"user-{guest_shard}-{guest_plays}", 0)
    guest = name_on_shard(f"guest-of-{user}", guest_shard)

    def play(game, player, times):
        for number in range(times):
            guide.award_coins(game, player, number, 35, ring.now)
            assert guide.submit_race(game, player, number, number, ring.now) == (number < 3)

    play(eu, user, user_plays)
    for game in clients:  # the second region retries the guest's calls and the sign-in
        play(game, guest, guest_plays)
        guide.sign_in(game, guest, user, ring.now)
        assert totals(ring, clients, "coins", user) == [coins] * 2
        assert totals(ring, clients, "race", user) == [min(guest_plays, 3) - 1] * 2
        assert [guide.remaining(game, board, user, ring.now) for board in ("coins", "race")] == left
    guide.award_coins(eu, user, "signed in", 100, ring.now)
    assert totals(ring, clients, "coins", user) == [max(coins, 100)] * 2


@pytest.mark.parametrize(
    ("board", "winners"), [("puzzle", ["ann", "bob"]), ("race", ["ann"])], ids=["puzzle", "race"]
)
def test_prizes_follow_the_limits_and_the_review(ring, clients, guide, tmp_path, board, winners):
    (eu, us), day = clients, f"day:{ring.now:%Y-%m-%d}"
    job = Job(tmp_path, ring.url("eu"), ring.url("us"), board, "day", first=day)
    review = Review(ring.url("eu"), board, day)
    eu.update(board, bands=[{"name": "winner", "top": 1}])

    def play(game, player, score):
        ring.advance(seconds=1)
        if board == "puzzle":
            guide.submit_puzzle(game, player, score, ring.now)
        else:
            guide.submit_race(game, player, f"{ring.now}", score, ring.now)

    for player, score in (("eve", 900), ("ann", 70), ("cy", 10), ("cy", 20), ("cy", 30)):
        play(eu, player, score)
    ring.advance(minutes=5)
    play(us, "bob", 70)
    ring.converge()
    play(us, "cy", 800)  # over the limit

    async def review_and_pay():
        await review.hold()
        ring.converge()
        ring.advance(days=1)
        assert (await review.held_rows())[0].member == "eve"
        await job.run()
        assert job.payments() == []
        await review.remove_and_approve("eve")
        await job.run()

    asyncio.run(review_and_pay())
    assert job.balances() == dict.fromkeys(winners, 100)
