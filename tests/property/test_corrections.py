"""Corrections and imports on simulated agents: each concurrent pair, then random histories."""

from dataclasses import replace
from random import Random

import pytest

from agent.boards.definition import Definition
from agent.boards.rules.counting import BoardEntries
from agent.boards.windows.spec import WindowSpec
from agent.crdt.adjustment import Action, Adjustment, adjustment_in
from agent.crdt.slot import Kind
from agent.entry import Entry
from agent.projection.expected import changes_in
from agent.replica.corrections import Correct
from agent.replica.imports import ImportScores
from agent.store.recent import Batch
from tests.property.correction_oracle import Oracle
from tests.simulator.combined import combined_standing
from tests.unit.core_agents import DAY_MS, NOW_MS, TODAY, check_equal, meet, three, write

RULES = ("sum", "best", "latest")


def score(agent, window="all"):
    slots = agent.store.snapshot().slots_of(agent.space("b", window), b"m")
    standing = agent.board("b").scoring.standing_of(slots)
    return standing and standing.score


def projected(agent):
    """The score that the agent's commits hand to Redis."""
    for outcome in reversed(agent.store.outcomes):
        batch = Batch(
            0, outcome.rows, outcome.totals, outcome.implied, outcome.standings, outcome.counters
        )
        for member in changes_in([batch], 0, {}, outcome.state.catalog).members:
            return member.composite and member.score
    return None


def play(rule, value, at=None, key=None):
    return write("b", Entry("m", at=at, key=key, **{"add" if rule == "sum" else "score": value}))


def correct(target, at=None, key=""):
    return Correct("b", b"m", target, None, at, key.encode())


def load(value, at=None):
    return ImportScores(BoardEntries("b", [Entry("m", score=value, at=at)], [0]), False, "all")


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize(
    ("first", "second", "outcomes"),
    [
        (correct(None), 95, (95, None, 95)),
        (95, correct(None), (95, None, None)),
        (correct(7), 95, (102, 7, 95)),
        (correct(7), correct(8), (8, 8, 8)),
        (correct(7), correct(None), (None, None, None)),
        (correct(None), correct(None), (None, None, None)),
        (correct(7, NOW_MS, "z"), correct(8, NOW_MS, "y"), (7, 7, 7)),
        (correct(7), load(500), (7, 7, 7)),
        (load(500), load(400), (490, 400, 90)),
        (5, load(500), (595, 500, 5)),
    ],
)
def test_concurrent_pair_after_a_score_of_90(rule, first, second, outcomes):
    agents = three(Definition(rule=rule), names="ab")
    agents[0].must(play(rule, 90))
    meet(*agents)
    for delay, agent, step in zip((1, 2), agents, (first, second), strict=True):
        agent.must(play(rule, step) if isinstance(step, int) else step, now_ms=NOW_MS + delay)
    meet(*agents)
    check_equal(agents)
    assert score(agents[0]) == outcomes[RULES.index(rule)]


def test_two_regions_remove_the_same_duplicated_increment():
    agents = three(Definition(rule="sum"), names="ab")
    for agent in agents:
        agent.must(play("sum", 10, NOW_MS, "match"), correct(None))
    meet(*agents)
    check_equal(agents)
    assert agents[0].of_kind(Kind.COMPENSATION)
    assert score(agents[0]) is None
    agents[0].must(play("sum", 3))
    assert score(agents[0]) == 3


@pytest.mark.parametrize(("rule", "outcome"), [("sum", 20), ("best", None), ("latest", 20)])
def test_retry_in_a_region_that_lacks_the_original(rule, outcome):
    a, b = three(Definition(rule=rule), names="ab")
    a.must(play(rule, 90))
    meet(a, b)
    removal = correct(None, NOW_MS + 1, "k")
    a.must(removal, now_ms=NOW_MS + 1)
    b.must(play(rule, 20), removal, now_ms=NOW_MS + 2)
    meet(a, b)
    assert score(a) == score(b) == outcome


@pytest.mark.parametrize("rule", RULES)
def test_steps_within_one_millisecond_keep_their_order(rule):
    (agent,) = three(Definition(rule=rule), names="a")
    for step, outcome in (
        (play(rule, 90, NOW_MS, "first"), 90),
        (correct(None), None),
        (play(rule, 90, NOW_MS, "first"), None),
        (play(rule, 20, NOW_MS, "second"), 20),
        (correct(5), 5),
        (correct(None), None),
        (play(rule, 0), 0),
    ):
        agent.must(step)
        assert score(agent) == outcome


def test_removal_covers_the_grace_period_but_no_later_window():
    (agent,) = three(Definition(rule="sum", windows=(WindowSpec("day", grace="1d"),)), names="a")
    agent.must(play("sum", 1))
    tomorrow = NOW_MS + DAY_MS
    agent.must(play("sum", 2), now_ms=tomorrow)
    (delayed,) = agent.must(correct(None, NOW_MS), now_ms=tomorrow)
    assert (delayed.current, score(agent, "day:2026-12-01")) == ({TODAY: None}, 2)
    (fresh,) = agent.must(correct(None), now_ms=tomorrow)
    assert fresh.current == {TODAY: None, "day:2026-12-01": None}


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("first", ["day", "all"])
def test_sliding_windows_include_the_corrections_of_their_days(rule, first):
    windows = (WindowSpec(first), WindowSpec("last:7d"))
    (agent,) = three(Definition(rule=rule, windows=windows), names="a")

    def last_week():
        window = agent.board("b").window_or_range("last:7d", NOW_MS)
        standing = combined_standing(agent.store.snapshot(), window, b"m")
        return standing and standing.score

    agent.must(play(rule, 900), replace(correct(500), window="day"))
    assert last_week() == 500
    agent.must(correct(None))
    assert last_week() is None
    agent.must(play(rule, 7), now_ms=NOW_MS + 5)
    assert last_week() == 7


def test_the_cell_format_is_frozen():
    adjustment = Adjustment(Action.SET, 5, 7, -2, 5, b"k", 6, "r")
    body = "6b00 7ffffffffffffff9 fffffffffffffffe 0000000000000007 0000000000000005 01 72"
    assert adjustment.pack() == (1, 5, bytes.fromhex(body))
    assert adjustment_in(adjustment.pack()) == adjustment
    assert adjustment.since_slot == bytes.fromhex("4e 0000000000000005 6b")


def test_malformed_adjustment_from_a_peer_is_quarantined():
    (agent,) = three(Definition(rule="sum"), names="a")
    agent.must(correct(5))
    (row,) = agent.of_kind(Kind.ADJUSTMENT)
    agent.take(row._replace(minor=row.minor + 1, body=b"short", inc=9, seq=1))
    assert score(agent) == 5


@pytest.mark.parametrize(("rule", "order"), [*((rule, "high") for rule in RULES), ("best", "low")])
def test_random_histories_match_the_oracle(rule, order):
    for seed in range(40):
        run_history(rule, order, seed)


def run_history(rule, order, seed):
    random, agents = Random(seed), three(Definition(rule=rule, order=order, ties="member"))
    oracles = {agent: Oracle(rule, order) for agent in agents}
    plays, corrections = [], []
    for now in range(NOW_MS, NOW_MS + 50):
        agent, peer = random.sample(agents, 2)
        oracle, value, at = oracles[agent], random.randint(-3, 5), now - random.choice((0, 0, 2, 9))
        (step,) = random.choices(("play", "correct", "load", "pull"), (5, seed % 4, 2, 5))
        retry = random.random() < 0.3
        if step == "play":
            plays.append((f"p{now}", value, at))
            key, value, at = random.choice(plays) if retry else plays[-1]
            agent.must(play(rule, value, at, key), now_ms=now)
            oracle.play(key, value, at)
        elif step == "correct":
            corrections.append((at, f"{random.random()}", random.choice((None, value))))
            at, key, target = random.choice(corrections[-3:]) if retry else corrections[-1]
            (outcome,) = agent.must(correct(target, at, key), now_ms=now)
            assert outcome.changed == oracle.correct(at, key, target, now), seed
        elif step == "load":
            agent.must(load(value, random.choice((None, at))), now_ms=now)
            oracle.load(value, now)
        else:
            agent.pull(peer, random.choice((1, 3, 100)), now)
            oracle.known |= oracles[peer].known
        agent.check()
        assert projected(agent) == oracle.score(), seed
        assert score(agent) == oracle.score(), (seed, now - NOW_MS, step)
    meet(*agents)
    check_equal(agents)
    oracle.known.update(*(each.known for each in oracles.values()))
    assert score(agent) == oracle.score(), seed
