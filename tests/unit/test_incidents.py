"""An incident is reported for a day, and counted for ever."""

from __future__ import annotations

from typing import cast

from agent.gossip.incidents import REPORTED_S, Incidents
from agent.region.counts import INCIDENTS, Counts
from agent.replica.state import Alarms, State
from agent.store.committer import Commit

CLEARS = "the alarm clears 24 h after the last occurrence"


class Clock:
    """A monotonic clock that the test moves."""

    now_s = 1_000.0

    def __call__(self) -> float:
        return self.now_s


def test_an_incident_is_reported_for_a_day_with_its_age() -> None:
    clock = Clock()
    incidents = Incidents(clock)
    incidents.note("restarts", "a broke", subject="a")
    clock.now_s += 3 * 3600
    incidents.note("restarts", "b broke", subject="b")
    assert incidents.recent() == [
        ("restarts", f"a broke (3 h ago; {CLEARS})"),
        ("restarts", f"b broke (0 min ago; {CLEARS})"),
    ]
    clock.now_s += REPORTED_S - 3 * 3600
    assert incidents.recent() == [("restarts", f"b broke (21 h ago; {CLEARS})")]
    incidents.note("restarts", "b broke", subject="b")  # again: its day begins anew
    clock.now_s += REPORTED_S - 1
    assert len(incidents.recent()) == 1


def test_the_twin_alarm_clears_two_minutes_after_the_copy_was_last_heard() -> None:
    clock = Clock()
    incidents = Incidents(clock)
    for _ in range(2):
        incidents.note("twin", "two processes")
        clock.now_s += 119
        message = "two processes (1 min ago; the alarm clears 2 min after the last occurrence)"
        assert incidents.recent() == [("twin", message)]
    clock.now_s += 1
    assert incidents.recent() == []


def test_what_a_commit_reports_is_counted_for_ever_and_reported_for_a_day() -> None:
    clock, counts = Clock(), Counts()
    counts.incidents = Incidents(clock)
    quiet = _commit(Alarms())
    counts.committed(quiet)
    assert counts.incidents.recent() == []
    counts.committed(_commit(Alarms(1, 1, 1, 1)))
    assert {name for name, _ in counts.incidents.recent()} == INCIDENTS.keys()
    clock.now_s += REPORTED_S
    counts.committed(quiet)
    assert counts.incidents.recent() == []
    assert counts.alarms == Alarms(1, 1, 1, 1)


def _commit(alarms: Alarms) -> Commit:
    return Commit(cast("State", None), [], alarms=alarms)
