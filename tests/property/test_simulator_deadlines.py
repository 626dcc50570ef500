"""The simulator certifies by deadline, and its oracle rejects a minority or an early deadline."""

from dataclasses import replace

import pytest

from agent.finals import certifier, deadline, steps
from tests.simulator import simulate

pytestmark = pytest.mark.slow

SEED = 99  # has split votes


def test_split_votes_end_with_one_certificate():
    report = simulate(SEED, theme="deadlines")
    assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
    assert {"certified by deadline", "votes split"} <= set(report.faults)


def test_proposal_by_a_minority_is_detected(monkeypatch):
    def without_the_others(final, space, state, now_ms, *_):
        others = tuple(state.ring.names()[1:])
        due = deadline.with_deadline(final, space, state, now_ms, others[:1])
        return replace(due, absent=others) if due.absent else due

    monkeypatch.setattr(certifier, "with_deadline", without_the_others)
    assert "proposes" in str(simulate(SEED, theme="deadlines").problems)


def test_ignored_deadline_is_detected(monkeypatch):
    for module in (deadline, steps):
        monkeypatch.setattr(module, "deadline_ms", lambda _space, _state: 0)
    reports = (simulate(seed, theme="deadlines") for seed in range(8, 18))
    assert any("before its deadline" in str(report.problems) for report in reports)
