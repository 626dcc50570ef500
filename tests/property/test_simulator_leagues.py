"""Leagues converge to the oracle under the faults of a sharded ring, and mistakes are detected."""

from collections import Counter

import pytest

from agent.finals import parts, steps
from agent.leagues.keeper import Keeper
from tests.simulator import simulate
from tests.simulator.shards import leagues

pytestmark = pytest.mark.slow

SEEDS = (501, 504, 524)  # in the last, an erasure changes a closed window
SITUATIONS = {
    "member moved up",
    "member moved down",
    "member seated later",
    "member left a list",
    "seat above the first tier",
    "seat replaced",
    "shard crashed",
    "split with final standings",
    "erase done",
    "window expired",
    "vacant seat",
    "undivided tier",
    "member seated after certification",
    "dry run: a member enters",
    "dry run: a member leaves",
    "dry run: a member changes",
}


def test_seats_moves_and_tiers_match_the_oracle():
    seen = Counter()
    for seed in SEEDS:
        report = simulate(seed, theme="shards")
        assert not report.problems, report.command
        seen.update(report.faults)
    assert SITUATIONS - {*+seen} == set()


def certify_without_seats(monkeypatch):
    for module in (parts, steps):
        monkeypatch.setattr(module, "is_seated", lambda *_: True)


def ignore_replaced_lists(monkeypatch):
    apply = Keeper._apply

    async def only_current(keeper, progress, decision, source):
        if source is decision.current:
            await apply(keeper, progress, decision, source)

    monkeypatch.setattr(Keeper, "_apply", only_current)


def seat_only_in_revisions(monkeypatch):
    monkeypatch.setattr(leagues._Process, "late_windows", lambda _: ())


@pytest.mark.parametrize(
    ("mistake", "seed", "problem"),
    [
        (certify_without_seats, 501, "has no seat"),
        (ignore_replaced_lists, 504, "not in"),
        (seat_only_in_revisions, 501, "the dry run gives"),
    ],
)
def test_a_mistake_is_detected(monkeypatch, mistake, seed, problem):
    mistake(monkeypatch)
    assert problem in simulate(seed, theme="shards").problems[0]
