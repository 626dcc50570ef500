"""An agent that leaves goes on only when every peer has what it leaves behind."""

from __future__ import annotations

from dataclasses import replace

import pytest

from agent.crdt.member_status import Status
from agent.entry import Entry
from agent.errors import RemovedAgent
from agent.replica.departure import Phase, current, next_phase, removing
from agent.replica.exchange import Cursor, PeerView
from agent.replica.final_marks import OverrideFinal
from agent.replica.moderation import Dismiss
from agent.replica.ring_changes import ChangeAgent
from agent.replica.state import State
from tests.unit.core_agents import CoreAgent, meet


def view_of(state: State) -> PeerView:
    """What is known of a peer that has all of a state."""
    return PeerView(vv=state.vv, acked=Cursor(state.log, state.lsn))


def test_each_phase_waits_for_every_peer() -> None:
    a, b = CoreAgent("a"), CoreAgent("b")
    meet(a, b)
    a.write("counters", Entry("m", add=1))
    a.must(ChangeAgent("a", Status.LEAVING))
    draining = current(None, a.state)
    assert next_phase(draining, a.state, {"b": PeerView()}, {"b"}) == Phase.DRAINING
    assert next_phase(draining, a.state, {"b": view_of(a.state)}, ()) == Phase.REMOVING

    before = view_of(a.state)
    a.must(ChangeAgent("a", Status.REMOVED))
    last = removing(a.state)
    assert next_phase(last, a.state, {"b": before}, ()) == Phase.REMOVING
    assert next_phase(last, a.state, {"b": before}, {"b"}) == Phase.LEFT
    assert next_phase(last, a.state, {"b": view_of(a.state)}, ()) == Phase.LEFT


@pytest.mark.parametrize(
    "change",
    [
        ChangeAgent("b", Status.REMOVED),
        ChangeAgent("b", url="http://127.0.0.1:1"),
        OverrideFinal(b"window", 1, ("b",), "b is down", "operator"),
        Dismiss(()),
    ],
)
def test_an_agent_that_has_left_rejects_changes_that_no_peer_would_receive(change):
    a, b = CoreAgent("a"), CoreAgent("b")
    meet(a, b)
    a.must(ChangeAgent("a", Status.REMOVED))
    before = a.state.seq
    (answer,) = a.run(change)
    assert isinstance(answer, RemovedAgent)
    assert a.state.seq == before


def test_the_last_agent_waits_for_another_one() -> None:
    a, b = CoreAgent("a"), CoreAgent("b")
    b.must(ChangeAgent("b", Status.LEAVING))
    meet(a, b)
    departure = current(None, a.state)
    assert next_phase(departure, a.state, {"b": view_of(a.state)}, ()) == Phase.DRAINING


def test_a_new_log_is_handed_over_as_a_whole() -> None:
    state = CoreAgent("a").state
    departure = current(None, state)
    assert current(departure, replace(state, lsn=state.lsn + 1)) == departure
    renewed = replace(state, log=state.log + 1, lsn=state.lsn + 1)
    assert current(departure, renewed).target == (renewed.vv, renewed.log, renewed.lsn)
