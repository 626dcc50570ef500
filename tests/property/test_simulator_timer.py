"""The timer's revision in the simulator, while the majority of three agents moves."""

from collections import Counter
from dataclasses import replace
from itertools import permutations
from random import Random

import pytest

from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from agent.finals import deadline
from tests.simulator import events as ev
from tests.simulator.report import play
from tests.simulator.script import settings_of

pytestmark = pytest.mark.slow
PLACES, SEEDS, ROUND_MS = range(3), range(12), 100


def rounds(at, count, moves):
    """All agents exchange, and then work."""
    for start in range(at, at + count * ROUND_MS, ROUND_MS):
        for n, (caller, peer) in enumerate(permutations(PLACES, 2)):
            yield ev.Exchange(start + 5 * n, caller, peer, (1,), (1,), 0, waits=False)
        for place in PLACES:
            yield from (ev.Keep(start + 50, place), ev.Certify(start + 51, place, moves()))


def run(seed):
    """ada is disqualified from a held window. One agent after another is then cut off."""
    random, at = Random(seed), ev.START_MS
    window = WindowSpec("hour", keep="2d", certify_after="0s")
    board = Definition(rule="sum", windows=(window,), review="1m")
    script = [ev.Change(at, 0, "define", "clicks", board), *rounds(at, 4, lambda: 0)]
    figures = ev.Figure("clicks", "ada", 2), ev.Figure("clicks", "bo", 1)
    script += [
        ev.Writes(at + 1_000, 0, (figures,)),
        *rounds(at := at + 2 * ev.HOUR_MS, 12, lambda: 40),
    ]
    script += [ev.Moderate(at + 2_000, 0, "disqualify", "clicks", "ada")]
    script += rounds(at + 2_001, 2, lambda: 0)
    at += ev.HOUR_MS
    for _ in range(8):
        count = random.randint(1, 5)
        script.append(ev.Partition(at, at + count * ROUND_MS, frozenset({random.choice(PLACES)})))
        script += rounds(at + 1, count, lambda: random.choice((2, 8, 40)))
        at += count * ROUND_MS + 1
    settings = settings_of(0, 1, agents=3, theme="deadlines")
    return play(replace(settings, loss=0.0, skews_ms=(0, 0, 0), acquainted=True), script)


def test_majorities_agree_on_one_revision():
    seen = Counter()
    for seed in SEEDS:
        world = run(seed)
        assert not world.problems, seed
        assert world.seen["revised by the timer"], seed
        assert not world.seen["released by time"] + world.seen["conflict"], seed
        seen.update(world.seen)
    assert seen["vote on a revision"]
    assert seen["certified by deadline"]


def test_vote_by_a_minority_is_detected(monkeypatch):
    monkeypatch.setattr(deadline, "is_majority", lambda count, _agents: count > 0)
    assert any("proposes" in str(run(seed).problems) for seed in SEEDS)
