"""Every seed of the simulator ends with the right totals at every agent.

test_simulator_rules.py shows that each rule of the protocol is needed for that.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
from click.testing import CliRunner

from agent.crdt.cell import Row
from agent.replica.join import Join
from tests.simulator import events as ev
from tests.simulator import simulate
from tests.simulator.__main__ import simulate as command
from tests.simulator.report import play, shortest
from tests.simulator.script import script_of, settings_of
from tests.simulator.soak import soak
from tests.simulator.themes import THEMES

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("TALLYRING_SIM_SEEDS", "25"))
BLOCKS = 10
OMISSION_SEEDS_MAX = 60
# A small set of seeds that together cover every kind of fault, to keep the suite fast.
FAULT_SEEDS = (
    ("finals", 6),
    ("finals", 1),
    ("finals", 16),
    ("finals", 20),
    ("finals", 44),
    ("finals", 140),
    ("disks", 93),
    ("identity", 115),
    ("identity", 234),
    ("members", 298),
    ("members", 354),
    ("keyed", 4),
    ("windows", 4),
    ("boards", 4),
    ("boards", 1),
    ("boards", 5),
)
FAULTS = {
    "Redis flushed",
    "back",
    "ban done",
    "ban ended",
    "call of a removed agent",
    "call of an older process",
    "cell damaged",
    "cell mended",
    "cells dropped",
    "cells erased",
    "came after a final",
    "certificate adopted",
    "certified",
    "certified without somebody",
    "chunk behind a gap",
    "clock jump",
    "clone admitted",
    "collected",
    "commit lost",
    "commit refused",
    "commit uncertain",
    "crash",
    "crash while answering",
    "deaf",
    "definition overruled",
    "erase done",
    "final fetched",
    "frozen",
    "incarnation renewed",
    "joined",
    "joined by snapshot",
    "key conflict",
    "key counted twice",
    "key expired refused",
    "key known",
    "late entry",
    "leaving",
    "left",
    "lift done",
    "member erased refused",
    "move",
    "name forgotten",
    "not admitted: removed",
    "not admitted: twin",
    "override",
    "override of a final",
    "partition",
    "partition of 25 h",
    "push for another process",
    "refused: fork",
    "refused: removed",
    "refused: stale_boot",
    "removed",
    "reply late",
    "reply lost",
    "reply of an older process",
    "reply of a removed agent",
    "reply reordered",
    "reply to a dead process",
    "reply twice",
    "request late",
    "request lost",
    "request reordered",
    "request twice",
    "restart",
    "restore",
    "result known",
    "retract done",
    "rollback",
    "set back, and not noticed by anybody",
    "sum compared",
    "tail",
    "thawed",
    "transfer cut",
    "twin met",
    "twin noticed by a peer",
    "unknown board refused",
    "unknown kind",
    "unlike here, like there",
    "vector asked for",
    "window acknowledged",
    "window closed",
    "window closed refused",
    "wipe",
    "write refused: fork",
    "write refused: leaving",
    "write refused: removed",
}


@pytest.mark.parametrize("block", range(BLOCKS))
def test_every_seed_converges_to_the_expected_totals(block: int) -> None:
    for seed in range(block, SEEDS, BLOCKS):
        report = simulate(seed)
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"


def test_every_kind_of_fault_really_happens() -> None:
    seen: Counter[str] = Counter()
    for theme, seed in FAULT_SEEDS:
        report = simulate(seed, theme=theme)
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert not FAULTS - set(seen), "never happened; look for other seeds"


@pytest.mark.parametrize(
    ("theme", "seed", "fault"), [("members", 1001, "clock jump"), ("deadlines", 1026, "wipe")]
)
def test_a_removal_after_another_fault_raises_no_false_alarm(theme, seed, fault):
    report = simulate(seed, theme=theme)
    assert report.ok, report.problems
    assert {fault, "removed"} <= {*report.faults}


def test_backup_with_reused_sequence_numbers_is_not_restored() -> None:
    """A known limit (docs/internals/simulator.md): both disks are rolled back undetected."""
    settings = settings_of(2817, 150, theme="means")
    faults = [event for event in script_of(settings) if isinstance(event, ev.Start | ev.Backup)]
    world = play(settings, faults)
    assert not world.problems
    assert world.seen["set back, and not noticed by anybody"]


def test_a_seed_repeats_exactly_in_another_process() -> None:
    program = (
        "from tests.simulator import simulate;"
        "[print(simulate(seed, steps=80, trace=True)) for seed in (2, 3, 5)]"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": hash_seed},
            cwd=Path(__file__).parents[2],
            check=True,
            capture_output=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(outputs) == 1
    assert b"a1 answers" in outputs.pop()


def first_failure(omit: str, theme: str) -> int | None:
    """The first seed that fails without these rules."""
    for seed in range(OMISSION_SEEDS_MAX):
        if not simulate(seed, theme=theme, omit=frozenset(omit)).ok:
            return seed
    return None


@contextmanager
def last_row_wins() -> Iterator[None]:
    """Break register merges, so that the last value received wins instead of the greatest."""
    join = Join.join

    def keep_theirs(joining: Join, row: Row) -> bool:
        batch = joining.batch
        mine = batch.row(row.key)
        if mine is not None and mine.value > row.value and row.slot[0] in b"ML":
            batch.put(row)
            return True
        return join(joining, row)

    with mock.patch.object(Join, "join", keep_theirs):
        yield


def test_merge_that_keeps_the_last_value_is_detected() -> None:
    with last_row_wins():
        assert first_failure("", "network") is not None


def test_shrunk_script_still_fails() -> None:
    seed, omit = 0, frozenset("O")
    settings = settings_of(seed, 80, theme="keyed", omit=omit)
    script = script_of(settings)
    short = shortest(settings, script)
    assert play(settings, short).problems
    assert not play(replace(settings, omit=frozenset()), short).problems
    assert 2 <= len(short) <= 12
    report = simulate(seed, steps=80, theme="keyed", omit=omit, shrink=True)
    assert not report.ok
    assert report.script == tuple(ev.told(event) for event in short)
    options = f"--seed {seed} --steps 80 --theme keyed --omit O"
    assert report.command == f'make simulate ARGS="{options}"'


def test_every_event_has_a_description() -> None:
    kinds = set()
    for seed in range(10 * 4):
        for event in script_of(settings_of(seed, 100)):
            kinds.add(type(event).__name__)
            assert " ms  " in ev.told(event)
    assert kinds >= {
        "Writes",
        "Start",
        "Clone",
        "Join",
        "Depart",
        "Damage",
        "Keep",
        "Moderate",
        "Certify",
        "Override",
    }


def test_command_reports_failures_and_exits_with_1() -> None:
    arguments = ["--seed", "0", "--steps", "80", "--theme", "keyed", "--omit", "o", "--shrink"]
    result = CliRunner().invoke(command, [*arguments, "--json"])
    assert result.exit_code == 1
    failed = json.loads(result.output)["failed"][0]
    assert failed["command"].endswith('--theme keyed --omit O"')
    assert failed["script"]
    text_result = CliRunner().invoke(command, arguments)
    assert "the shortest script that fails:" in text_result.output
    assert CliRunner().invoke(command, ["--seed", "0", "--omit", "A,%"]).exit_code == 2
    both = ["--seed", "0", "--omit", "A", "--store", "sqlite"]
    assert "--omit requires --store memory" in CliRunner().invoke(command, both).output
    assert CliRunner().invoke(command, []).exit_code == 2


def test_a_soak_runs_seeds_until_the_time_is_up() -> None:
    progress = []
    summary = soak(
        0.02, 700, lambda so_far, failed: progress.append((so_far.runs, failed)), 1, steps=10
    )
    assert summary.runs >= len(THEMES)
    assert summary.first == 700
    assert summary.last == 700 + summary.runs - 1
    assert 0 < summary.writes < summary.runs * 100  # the default number of steps writes more
    assert not summary.failed
    assert progress[-1] == (summary.runs, [])
