"""Listeners miss only the commits that cannot concern them."""

from agent.boards.definition import Definition
from agent.boards.windows.retention_marks import cell_of
from agent.boards.windows.spec import WindowSpec
from agent.crdt.cell import row_of
from agent.crdt.slot import Kind
from agent.entry import Entry
from agent.errors import DamagedCell
from agent.replica.leagues import MarkSeated
from agent.replica.membership import Cause, Retirement
from agent.store.commit_queue import Listeners
from tests.unit.core_agents import NOW_MS, CoreAgent, ban, keyed, three, write

HOURLY = Definition(rule="sum", windows=(WindowSpec("hour"),))
ADD = write("b", Entry("m", add=1))


def notified(agent: CoreAgent, *operations) -> list[str]:
    calls: list[str] = []
    listeners = Listeners([lambda _: calls.append("all")], [lambda _: calls.append("others")])
    listeners.notify(agent.committer.run(operations, NOW_MS))
    return calls


def test_entries_skip_the_other_listeners():
    (agent,) = three(HOURLY, names="a")
    assert notified(agent, ADD, write("b", keyed("k"))) == ["all"]


def test_any_other_operation_reaches_all_listeners():
    (agent,) = three(HOURLY, names="a")
    assert notified(agent, ADD, ban(b"x")) == ["all", "others"]
    assert notified(agent, ADD, MarkSeated({})) == ["all", "others"]  # it changes no cell


def test_entry_in_a_window_that_a_peer_has_closed_reaches_all_listeners():
    agent, peer = three(HOURLY, names="ab")
    key, value = cell_of(
        Kind.CLOSE, agent.board("b").counted[0].marks, "b", agent.window("b", "hour")
    )
    agent.take(row_of((*key, *value, peer.inc, peer.state.seq + 1)))
    assert notified(agent, ADD) == ["all", "others"]


def test_entry_that_starts_an_incarnation_reaches_all_listeners():
    (agent,) = three(HOURLY, names="a")
    retirement = Retirement(Cause.BEHIND, "restored")
    agent.committer.state = agent.state.updated(retired_because=retirement)
    assert notified(agent, ADD) == ["all", "others"]
    assert agent.state.inc != agent.inc


def test_failed_entry_reaches_all_listeners(monkeypatch):
    (agent,) = three(HOURLY, names="a")

    def load(_reads):
        raise DamagedCell((b"space", b"m", b"slot"))

    monkeypatch.setattr(agent.store, "load", load)
    assert notified(agent, ADD) == ["all", "others"]
