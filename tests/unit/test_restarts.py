"""More than ten restarts of an agent within an hour are reported."""

from __future__ import annotations

from agent.gossip.incidents import Incidents, Restarts
from agent.replica.exchange import Boot, Sender


def test_more_than_ten_restarts_within_an_hour_are_reported() -> None:
    now_s = 0.0
    incidents = Incidents()
    restarts = Restarts(incidents)
    for boot in range(11):
        for _ in range(2):  # messages of one process
            restarts.heard(Sender("us", 1, 1, Boot(boot, boot)), now_s)
        now_s += 300.0
    assert not incidents.recent()
    restarts.heard(Sender("us", 1, 1, Boot(11, 11)), now_s)
    restarts.check("eu", [0.0] * 11)
    assert [name for name, _ in incidents.recent()] == ["restarts", "restarts"]


def test_two_processes_that_call_in_turns_are_not_restarts() -> None:
    incidents = Incidents()
    restarts = Restarts(incidents)
    for call in range(100):
        restarts.heard(Sender("us", 1, 1, Boot(1, call % 2)), call)
    assert not incidents.recent()


def test_an_agent_reports_its_own() -> None:
    incidents = Incidents()
    restarts = Restarts(incidents)
    hour_s = 3_600
    restarts.check("eu", ())
    restarts.check("eu", [at * hour_s for at in range(11)])
    assert not incidents.recent()
    restarts.check("eu", [at * hour_s // 10 for at in range(11)])
    ((_, sentence),) = incidents.recent()
    assert "eu was started more than 10 times" in sentence
