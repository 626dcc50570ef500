"""Whose calls an agent takes, and what refusals and silence say about itself."""

from __future__ import annotations

from dataclasses import replace

import pytest

from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.replica import admission
from agent.replica.admission import (
    Callers,
    CopyRuns,
    Removed,
    consequence_of,
    is_copy,
    yields_to_copy,
)
from agent.replica.exchange import Boot, Cursor, PeerView, Sender, Target
from agent.replica.membership import Cause
from agent.replica.ring_changes import ChangeAgent, RetireIncarnation
from tests.unit.core_agents import CoreAgent, meet

STATE = CoreAgent("a").state


def ring_of_two() -> tuple[CoreAgent, CoreAgent]:
    a, b = CoreAgent("a"), CoreAgent("b")
    meet(a, b)
    return a, b


def test_callers_admit_each_number_once() -> None:
    callers = Callers("http://us:7401")
    first = Sender("eu", 5, 6, Boot(1, 100))
    callers.admit(STATE, first, 1, 0.0)
    callers.admit(STATE, first, 3, 0.0)
    callers.admit(STATE, first, 2, 0.0)  # two calls that were in flight at once
    for number in (3, 2, 1):
        with pytest.raises(ExchangeRefused, match="replay"):
            callers.admit(STATE, first, number, 0.0)
    callers.admit(STATE, first, 3000, 0.0)
    for number in (3000, 1900):
        with pytest.raises(ExchangeRefused, match="replay"):
            callers.admit(STATE, first, number, 0.0)
    callers.admit(STATE, first, 2500, 0.0)
    callers.admit(STATE, replace(first, boot=Boot(2, 102)), 1, 0.0)
    callers.admit(STATE, first, 4000, 0.0)


def test_callers_are_remembered_up_to_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "CALLERS_MAX", 2)
    callers = Callers("http://us:7401")
    for number in range(5):
        callers.admit(STATE, Sender(f"eu-{number}", 5, 6, Boot(1, 100)), 1, 0.0)
    assert (len(callers._processes), len(callers._latest)) == (2, 2)


def test_a_fence_keeps_older_processes_of_an_incarnation_out() -> None:
    callers, state = Callers("http://us:7401"), replace(STATE, fences={5: Boot(2, 102)})
    first = Sender("eu", 5, 6, Boot(1, 100))
    with pytest.raises(ExchangeRefused, match="stale_boot") as caught:
        callers.admit(state, first, 1, 0.0)
    assert caught.value.about == ("eu", 5, "")
    with pytest.raises(ExchangeRefused, match="fork"):
        callers.admit(state, replace(first, boot=Boot(2, 101)), 9, 0.0)
    callers.admit(state, replace(first, boot=Boot(2, 102)), 1, 0.0)
    callers.admit(state, replace(first, boot=Boot(2, 103)), 1, 0.0)
    callers.admit(state, replace(first, inc=9), 1, 0.0)


def test_two_processes_of_one_name_that_call_in_turn_are_noticed() -> None:
    callers = Callers("http://us:7401")
    one = Sender("eu", 5, 6, Boot(1, 100))
    two = Sender("eu", 7, 8, Boot(1, 200))
    callers.admit(STATE, one, 1, 0.0)
    callers.admit(STATE, two, 1, 1.0)
    assert not callers.alternates(two), "a restart looks like this"
    assert callers.copies_heard(two, 2.0) == {100}
    assert not callers.copies_heard(two, 60.0)
    for number in range(2, 6):
        callers.admit(STATE, one, number, 2.0)
        callers.admit(STATE, two, number, 2.0)
    assert callers.alternates(one)
    assert callers.alternates(two)


def alarms(processes: str, interval_s: float) -> list[bool]:
    """Whether each call reports a copy. A letter is a call by that process; "." is no call."""
    callers, reported = Callers("http://us:7401"), []
    for number, process in enumerate(processes):
        if process != ".":
            sender = Sender("eu", ord(process), 6, Boot(1, ord(process)))
            callers.admit(STATE, sender, number, number * interval_s)
            reported.append(callers.alternates(sender))
    return reported


@pytest.mark.parametrize(
    ("processes", "interval_s"),
    [
        pytest.param("aabbabbabbbb", 3.0, id="two delayed requests"),
        pytest.param("abababcbcbccc", 3.0, id="two after each of two restarts"),
        pytest.param("a" + ("b" * 200 + "a") * 5 + "b", 1.0, id="minutes apart"),
    ],
)
def test_delayed_requests_of_a_dead_process_are_not_a_copy(processes, interval_s) -> None:
    assert not any(alarms(processes, interval_s))


@pytest.mark.parametrize("turn", ["ab", "abc", "a" * 30 + "b", "ab" + "." * 30])
def test_running_copies_are_reported_until_one_remains(turn) -> None:
    running = turn * 8
    reported = alarms(running + "a" * 200 + "bab", 1.0)
    calls = len(running.replace(".", ""))
    assert any(reported[calls - 2 : calls])
    assert not any(reported[calls + 1 :])


def test_a_copy_of_this_agent_is_refused_and_the_younger_one_gives_way() -> None:
    callers, state = Callers("http://us:7401"), STATE
    me = Sender(state.agent, state.inc, state.log, state.boot)
    with pytest.raises(ExchangeRefused, match="self"):
        callers.admit(state, me, 1, 0.0)
    copy = replace(me, inc=state.inc + 1, boot=Boot(1, 4))
    assert is_copy(state, copy)
    assert not is_copy(state, me)
    with pytest.raises(ExchangeRefused, match="fork") as caught:
        callers.admit(state, copy, 1, 0.0, confirms=True)
    assert caught.value.about == (state.agent, state.inc, "http://us:7401")
    assert yields_to_copy(replace(state, inc=copy.inc), state.inc)
    assert not yields_to_copy(state, copy.inc)


def test_a_removed_agent_is_refused_but_told_when_it_asks_for_a_confirmation() -> None:
    a, b = ring_of_two()
    b.must(ChangeAgent("a", Status.REMOVED))
    callers = Callers("http://us:7401")
    sender = Sender("a", a.state.inc, a.state.log, Boot(1, 11))
    callers.admit(b.state, sender, 1, 0.0, confirms=True)
    with pytest.raises(ExchangeRefused, match="removed"):
        callers.admit(b.state, sender, 2, 0.0)


def test_only_a_proven_refusal_about_this_agent_has_a_consequence() -> None:
    inc, name = STATE.inc, STATE.agent

    def consequence(
        reason: str, inc: int, agent: str = name, url: str = "http://copy", *, proven: bool = True
    ) -> object:
        about = (agent, inc, url)
        return consequence_of(ExchangeRefused(reason, "why", about=about, proven=proven), STATE)

    assert consequence("removed", inc) == Removed("why")
    assert consequence("stale_boot", inc) == RetireIncarnation(inc, Cause.BEHIND, "why")
    assert consequence("fork", inc) == RetireIncarnation(inc, Cause.COPY, "why")
    assert consequence("fork", inc + 1) == CopyRuns(inc + 1, "http://copy")
    assert consequence("stale_boot", inc + 1) is None, "that incarnation is over already"
    assert consequence("fork", inc + 1, url="") is None, "so is that one: its last call was refused"
    assert consequence("removed", inc, "another") is None
    assert consequence("removed", inc, proven=False) is None
    assert consequence("busy", inc) is None


def test_an_agent_has_caught_up_when_it_has_read_the_logs_of_all_peers() -> None:
    a, b = ring_of_two()
    restored = replace(b.state, caught_up=False)
    assert restored.awaited((), ["seed"]) == ["a"]
    assert restored.awaited({"a"}, ()) == []
    alone = replace(restored, ring=type(a.state.ring)())
    assert alone.awaited((), ()) == ["a"], "it has begun to read a log"
    assert replace(alone, cursors={}).awaited((), ["seed"]) == ["seed"]
    assert replace(alone, cursors={}).awaited((), ()) == []


def test_agents_that_lost_their_files_at_once_do_not_take_each_other_for_the_ring() -> None:
    _, b = ring_of_two()
    empty = replace(b.state, caught_up=False, times={})
    assert empty.awaited({"a"}, ["seed"]) == ["seed"]
    assert empty.awaited({"a"}, ()) == [], "there is nobody else"
    assert replace(empty, times={"a": 5}).awaited({"a"}, ["seed"]) == [], "a has caught up itself"


def test_a_peer_has_what_a_leaving_agent_leaves_behind_once_it_confirmed_all() -> None:
    target = Target({5: 7}, log=60, lsn=9)
    assert not PeerView().has(target)
    assert PeerView().behind(60, 9) is None
    view = PeerView(vv={5: 7, 6: 1}, acked=Cursor(60, 9))
    assert view.has(target)
    assert not replace(view, acked=Cursor(60, 8)).has(target)
    assert not replace(view, acked=Cursor(61, 9)).has(target), "it has read a former log"
    assert not replace(view, vv={5: 6}).has(target)


def test_an_agent_leaves_only_where_a_peer_stays() -> None:
    _, b = ring_of_two()
    assert b.state.ring.stays_without("b")
    assert b.state.ring.stays_without("b", b.state.ring.agents["a"].region)
    assert not b.state.ring.stays_without("b", "elsewhere")
    b.must(ChangeAgent("a", Status.LEAVING))
    assert not b.state.ring.stays_without("b")
