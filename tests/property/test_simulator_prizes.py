"""The simulator checks who has a row after bans, disqualifications and revisions."""

from collections import Counter
from dataclasses import replace

import pytest

from agent.boards import bans
from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from tests.simulator import certifying, simulate
from tests.simulator import events as ev
from tests.simulator.report import play
from tests.simulator.script import settings_of

pytestmark = pytest.mark.slow

SEEDS = (903, 901, 910)
OPERATIONS = {"expired ban continued", "list with a disqualification", "reinstate done"}


def reports():
    return (simulate(seed, theme="finals") for seed in SEEDS)


def test_revisions_respect_bans_and_disqualifications():
    seen = Counter()
    for report in reports():
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
        if (+seen).keys() >= OPERATIONS:
            break
    assert OPERATIONS - (+seen).keys() == set()


def revise_after_a_ban_has_expired():
    """ada is banned when the window is certified. The revision is certified after the script."""
    at = ev.START_MS + 100
    certified, revised = at + 2 * ev.HOUR_MS, at + 4 * ev.HOUR_MS
    board = Definition(rule="sum", windows=(WindowSpec("hour", keep="2d"),))
    script = [
        ev.Change(at, 0, "define", "clicks", board),
        ev.Writes(at + 1, 0, ((ev.Figure("clicks", "ada", 1), ev.Figure("clicks", "bo", 1)),)),
        ev.Moderate(at + 2, 0, "ban", "clicks", "ada", until_ms=certified + ev.HOUR_MS),
        *(ev.Keep(certified + n, 0) for n in range(2)),
        ev.Override(certified + 2, 0, "clicks", frozenset({1})),
        ev.Certify(certified + 3, 0, 40),
        ev.Keep(revised, 0),
        ev.Override(revised + 1, 0, "clicks", frozenset({1})),
    ]
    exchanges = [
        ev.Exchange(at - 100 + n, n % 2, 1 - n % 2, (1,), (1,), 0, waits=False) for n in range(8)
    ]
    settings = settings_of(0, 1, agents=2, theme="finals")
    return play(replace(settings, loss=0.0, skews_ms=(0, 0), acquainted=True), exchanges + script)


def test_expired_ban_in_a_revision_is_detected(monkeypatch):
    assert not revise_after_a_ban_has_expired().problems
    monkeypatch.setattr(certifying, "expired_bans_in", lambda *_: ())
    assert "the expiry of a ban lets" in str(revise_after_a_ban_has_expired().problems)


def test_ignored_disqualification_is_detected(monkeypatch):
    monkeypatch.setattr(bans, "scopes_over", lambda scope: (bans.board_in(scope), ""))
    assert any("lists the banned" in str(report.problems) for report in reports())
