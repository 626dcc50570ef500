"""Corrections in held windows in the simulator: each is paid, or is reported as late.

The simulator checks the corrected scores, the late lists, the feed, and that an approval misses no
correction of its own agent. This module adds what must hold of the list that is paid first.
"""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from agent.finals import moderated
from agent.store.lists.marks import final_in
from tests.property.test_simulator_timer import PLACES, ROUND_MS, rounds
from tests.simulator import events as ev
from tests.simulator.final_rows import rows_on
from tests.simulator.report import play, simulate
from tests.simulator.script import settings_of

pytestmark = pytest.mark.slow
SEEDS = range(9)
CERTIFIED = {b"ada": 2_500, b"bo": 100, b"cy": 50}


def run(seed, review):
    """Returns the world and the right scores. One agent after another is cut off, while any agent
    corrects a score, and operators try to approve and revise."""
    random, at = Random(seed), ev.START_MS
    rule = ("sum", "best", "latest")[seed % 3]
    board = Definition(rule=rule, windows=(WindowSpec("hour", keep="90d"),), review=review)
    script = [ev.Change(at, 0, "define", "clicks", board), *rounds(at, 4, lambda: 0)]
    figures = tuple(ev.Figure("clicks", name.decode(), n) for name, n in CERTIFIED.items())
    script.append(ev.Writes(at + 1_000, 0, (figures,)))
    script += rounds(at := at + 2 * ev.HOUR_MS, 12, lambda: 40)
    at, right = at + 2_000, {b"ada": 69, b"bo": 101, b"cy": None}
    for member, score in random.sample([*right.items()], len(right)):
        count, place = random.randint(1, 6), random.choice(PLACES)
        script.append(ev.Partition(at, at + count * ROUND_MS, frozenset({random.choice(PLACES)})))
        act = "remove" if score is None else "set"
        script.append(ev.Adjust(at + 1, place, act, "clicks", member.decode(), score or 0, ev.HELD))
        if review == "manual" and random.random() < 0.5:
            script.append(ev.Moderate(at + 2, random.choice(PLACES), "release", "", ""))
        if seed % 4 and random.random() < 0.5:  # the other seeds leave late corrections unrevised
            script.append(ev.Override(at + 3, random.choice(PLACES), "clicks", frozenset()))
        script += rounds(at + 4, 2 * count, lambda: random.choice((2, 8, 40)))
        at += 2 * count * ROUND_MS + 5
    script += rounds(at + ev.HOUR_MS, 12, lambda: 40)
    script.append(ev.ReadFeed(at + 2 * ev.HOUR_MS, 0, None, 100, saves=True))
    settings = settings_of(0, 1, agents=3, theme="deadlines")
    world = play(replace(settings, loss=0.0, skews_ms=(0, 0, 0), acquainted=True), script)
    return world, {member: score for member, score in right.items() if score is not None}


def first_paid(world):
    """The scores in the first released version; None while the window is held."""
    agent = world.places[0].agent
    snapshot = agent.disk.snapshot()
    (space,) = (each for each in snapshot.spaces() if b"hour:" in each)
    final = final_in(snapshot, space)
    released = [each for each in final.lists if final.is_released(each.version)]
    if not released:
        return None
    return {row.member: row.score for row in rows_on(agent, space, released[-1].hash)}


@pytest.mark.parametrize("seed", SEEDS)
def test_timer_pays_every_correction_before_its_deadline(seed):
    world, right = run(seed, "10m")
    assert not world.problems
    assert first_paid(world) == right
    assert world.seen["feed item"]


def test_correction_concurrent_with_an_approval_is_late():
    seen = Counter()
    for seed in SEEDS:
        world, _ = run(seed, "manual")
        assert not world.problems, seed
        seen["paid and late"] += bool(first_paid(world) and world.seen["came after a final"])
        seen["still held"] += first_paid(world) is None
    assert seen["paid and late"]
    assert seen["still held"]


def test_release_that_ignores_corrections_is_detected(monkeypatch):
    monkeypatch.setattr(moderated, "_correction_in", lambda _cells: None)
    assert any("without the correction" in str(run(seed, "manual")[0].problems) for seed in SEEDS)
    assert any(first_paid(run(seed, "10m")[0]) == CERTIFIED for seed in SEEDS)


def test_corrections_meet_all_other_faults():
    seen = Counter()
    for seed, theme in ((996, "finals"), (1_979, "deadlines")):
        report = simulate(seed, theme=theme)
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert seen["correction in a held window"]
    assert seen["release done"]
