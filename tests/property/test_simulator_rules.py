"""Each rule of the protocol is needed: without it some seed fails.

The seeds are the first ones that fail, counted from 0; `FOUND_WITHIN` bounds them. Where a change
of the simulator moves them, this prints the table anew:

    python -m tests.property.test_simulator_rules
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import pytest

from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from agent.replica.exchange import ChunkLimits
from cluster.simulator import events as ev
from cluster.simulator import simulate
from cluster.simulator.events import Figure
from cluster.simulator.report import Report, play
from cluster.simulator.rules import RULES
from cluster.simulator.script import settings_of

pytestmark = pytest.mark.slow

FOUND_WITHIN = 500
UNCAUGHT = ("3", "4", "5")  # no seed of finals needs them: docs/internals/simulator.md says why

# rule: (theme, the first seed that fails without it)
CAUGHT: dict[str, tuple[str, int]] = {
    "A": ("disks", 1),
    "P": ("network", 0),
    "S": ("network", 9),
    "Q": ("identity", 0),
    "I": ("disks", 0),
    "U": ("disks", 0),
    "C": ("disks", 0),
    "R": ("disks", 0),
    "E": ("disks", 0),
    "T": ("network", 52),
    "H": ("network", 0),
    "D": ("network", 0),
    "L": ("network", 0),
    "B": ("network", 0),
    "Y": ("network", 0),
    "V": ("keyed", 6),
    "O": ("keyed", 0),
    "W": ("keyed", 9),
    "X": ("keyed", 4),
    "1": ("windows", 0),
    "F": ("boards", 0),
    "M": ("finals", 2),
    "G": ("finals", 12),
    "K": ("finals", 2),
    "2": ("finals", 1),
    "N": ("identity", 9),
    "Z": ("identity", 8),
}


def test_every_rule_has_a_seed() -> None:
    assert CAUGHT.keys() | {"J", "6", *UNCAUGHT} == RULES.keys()
    for rule, (_, seed) in CAUGHT.items():
        assert seed < FOUND_WITHIN, rule


MINUTE_MS = 60_000
J_SETTINGS = replace(
    settings_of(0, 1, agents=2, theme="keyed"),
    loss=0.0,
    limits=ChunkLimits(rows_max=3),
    skews_ms=(0, 0),
    acquainted=True,
)


def _exchanges(at: int, caller: int, times: int = 8) -> list[ev.Event]:
    return [
        ev.Exchange(at + i * 10, caller, 1 - caller, (1,), (1,), 0, waits=False)
        for i in range(times)
    ]


def _script_for_j() -> list[ev.Event]:
    """a1 hears nothing while a0 sees that both counted a key, takes the duplicate out and collects.

    Then a1 reads a part of a0's log, with the compensation and without what it is the excess of,
    and a0's disk is lost.
    """
    at = ev.START_MS
    board = Definition(rule="sum", key_retention="1m")
    once = Figure("clicks", "ada", 1, at_ms=at, key="k")
    more = Figure("clicks", "ada", 1)
    later = at + 30 * MINUTE_MS
    return [
        ev.Change(at, 0, "define", "clicks", board),
        *_exchanges(at + 10, 1),
        ev.Partition(at + 200, later, frozenset({1}), deaf=True),
        ev.Writes(at + 300, 0, ((once,),)),
        ev.Writes(at + 301, 1, ((once,),)),
        *_exchanges(at + 400, 1),
        ev.Keep(at + 20 * MINUTE_MS, 1),
        *_exchanges(at + 20 * MINUTE_MS + 10, 1),
        *(ev.Keep(at + 21 * MINUTE_MS + i, 0) for i in range(3)),
        ev.Writes(at + 22 * MINUTE_MS, 0, ((more,),)),
        *_exchanges(later + 10, 1, times=1),
        ev.Start(later + 100, 0, "wipe", 5),
    ]


J_SCRIPT = _script_for_j()


def test_rule_j_is_missed_by_a_script_of_its_own() -> None:
    """Too much bad luck for a seed: it needs a loss at the one moment that matters."""
    without = play(replace(J_SETTINGS, omit=frozenset("J")), J_SCRIPT)
    assert any(
        "'ada' in 'all' has 0, not 1" in its or "has 0, not 1" in its for its in without.problems
    )
    assert not play(J_SETTINGS, J_SCRIPT).problems


def test_rule_6_keeps_a_wiped_agent_from_certifying_part_of_a_window() -> None:
    """a0 certifies alone, loses its disk, reads part of a1's log and is overridden again."""
    at, later = ev.START_MS, ev.START_MS + 120 * MINUTE_MS

    def certify_alone(at: int) -> list[ev.Event]:
        override = ev.Override(at + 10, 0, "clicks", frozenset({1}))
        return [ev.Keep(at, 0), ev.Keep(at + 1, 0), override, ev.Certify(at + 20, 0, 40)]

    board = Definition(rule="sum", windows=(WindowSpec("hour", keep="2d"),))
    script = [
        ev.Change(at, 0, "define", "clicks", board),
        *_exchanges(at + 10, 1),
        ev.Writes(at + 300, 0, (tuple(Figure("clicks", f"m{n}", 1) for n in range(12)),)),
        *_exchanges(at + 400, 1),
        *certify_alone(later - 900),
        *_exchanges(later - 600, 1),
        ev.Start(later, 0, "wipe", 5),
        *_exchanges(later + 10, 0, times=2),
        *certify_alone(later + 200),
    ]
    settings = replace(J_SETTINGS, theme="finals")
    without = play(replace(settings, omit=frozenset("6")), script)
    assert any("certified different rows" in problem for problem in without.problems)
    assert not play(settings, script).problems


@cache
def right(theme: str, seed: int) -> Report:
    """What a seed comes to with all rules; several rules share one."""
    return simulate(seed, theme=theme)


@pytest.mark.parametrize("rule", CAUGHT)
def test_a_rule_that_is_left_out_is_missed(rule: str) -> None:
    theme, seed = CAUGHT[rule]
    without = simulate(seed, theme=theme, omit=frozenset(rule))
    assert not without.ok, f"rule {rule} was not missed by {without.command}"
    report = right(theme, seed)
    assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"


def first_failure(rule: str, theme: str) -> tuple[int, str] | None:
    """The first seed that fails without a rule, and what it reports."""
    for seed in range(FOUND_WITHIN):
        report = simulate(seed, theme=theme, omit=frozenset(rule))
        if not report.ok and simulate(seed, theme=theme).ok:
            return seed, report.problems[0]
    return None


if __name__ == "__main__":
    for letter, (about, _) in CAUGHT.items():
        print(letter, about, *(first_failure(letter, about) or ("none",)))  # noqa: T201
