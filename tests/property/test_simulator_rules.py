"""Each rule of the protocol is needed: without it some seed fails.

Rules are named by their `--omit` identifiers, which docs/internals/protocol.md defines. Each seed
is the first that fails, counting from 0 up to `SEEDS_MAX`. If a change to the simulator invalidates
the seeds, regenerate the table with:

    python -m tests.property.test_simulator_rules
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import pytest

from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from agent.replica.exchange import ChunkLimits
from tests.simulator import events as ev
from tests.simulator import simulate
from tests.simulator.events import Figure
from tests.simulator.report import Report, play
from tests.simulator.rules import RULES
from tests.simulator.script import settings_of

pytestmark = pytest.mark.slow

SEEDS_MAX = 500
RULES_WITHOUT_SEED = ("3", "4", "5")  # no seed fails without these; see docs/internals/simulator.md

# rule: (theme, the first seed that fails without it)
FAILING_SEEDS: dict[str, tuple[str, int]] = {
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
    assert FAILING_SEEDS.keys() | {"J", "6", *RULES_WITHOUT_SEED} == RULES.keys()
    for rule, (_, seed) in FAILING_SEEDS.items():
        assert seed < SEEDS_MAX, rule


MINUTE_MS = 60_000
SCRIPT_SETTINGS = replace(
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


def _early_expiry_script() -> list[ev.Event]:
    """A script that loses an entry if records expire before all agents acknowledge them.

    While a1 receives nothing, a0 sees that both counted a key, compensates the duplicate and
    collects the records. Then a1 reads a part of a0's log that has the compensation but not the
    winning entry, and a0 loses its disk.
    """
    at = ev.START_MS
    board = Definition(rule="sum", key_retention="1m")
    keyed = Figure("clicks", "ada", 1, at_ms=at, key="k")
    unkeyed = Figure("clicks", "ada", 1)
    later = at + 30 * MINUTE_MS
    return [
        ev.Change(at, 0, "define", "clicks", board),
        *_exchanges(at + 10, 1),
        ev.Partition(at + 200, later, frozenset({1}), deaf=True),
        ev.Writes(at + 300, 0, ((keyed,),)),
        ev.Writes(at + 301, 1, ((keyed,),)),
        *_exchanges(at + 400, 1),
        ev.Keep(at + 20 * MINUTE_MS, 1),
        *_exchanges(at + 20 * MINUTE_MS + 10, 1),
        *(ev.Keep(at + 21 * MINUTE_MS + i, 0) for i in range(3)),
        ev.Writes(at + 22 * MINUTE_MS, 0, ((unkeyed,),)),
        *_exchanges(later + 10, 1, times=1),
        ev.Start(later + 100, 0, "wipe", 5),
    ]


EARLY_EXPIRY_SCRIPT = _early_expiry_script()


def test_expiring_unacknowledged_records_loses_an_entry() -> None:
    """Random seeds miss this case, because the disk must be lost at one exact moment."""
    without_rule = play(replace(SCRIPT_SETTINGS, omit=frozenset("J")), EARLY_EXPIRY_SCRIPT)
    assert any(
        "'ada' in 'all' has 0, not 1" in problem or "has 0, not 1" in problem
        for problem in without_rule.problems
    )
    assert not play(SCRIPT_SETTINGS, EARLY_EXPIRY_SCRIPT).problems


def test_wiped_agent_must_catch_up_before_certifying() -> None:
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
    settings = replace(SCRIPT_SETTINGS, theme="finals")
    without_rule = play(replace(settings, omit=frozenset("6")), script)
    assert any("certified different rows" in problem for problem in without_rule.problems)
    assert not play(settings, script).problems


@cache
def baseline_report(theme: str, seed: int) -> Report:
    """A seed's report with no rule omitted; cached because several rules share a seed."""
    return simulate(seed, theme=theme)


@pytest.mark.parametrize("rule", FAILING_SEEDS)
def test_omitting_a_rule_fails_its_seed(rule: str) -> None:
    theme, seed = FAILING_SEEDS[rule]
    without_rule = simulate(seed, theme=theme, omit=frozenset(rule))
    assert not without_rule.ok, f"rule {rule} was omitted, but this passed: {without_rule.command}"
    report = baseline_report(theme, seed)
    assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"


def first_failure(rule: str, theme: str) -> tuple[int, str] | None:
    """The first seed that fails without a rule, and what it reports."""
    for seed in range(SEEDS_MAX):
        report = simulate(seed, theme=theme, omit=frozenset(rule))
        if not report.ok and simulate(seed, theme=theme).ok:
            return seed, report.problems[0]
    return None


if __name__ == "__main__":
    for letter, (rule_theme, _) in FAILING_SEEDS.items():
        print(letter, rule_theme, *(first_failure(letter, rule_theme) or ("none",)))  # noqa: T201
