"""The tail of finished batches gives peers exactly what the store's log would."""

from itertools import pairwise
from random import Random

from msgspec.structs import replace

from agent.entry import Entry
from agent.store import recent
from agent.store.recent import Recent
from tests.unit.core_agents import DAILY, keyed, three


def written():
    (agent,), random = three(DAILY, names="a"), Random(1)
    for _ in range(20):
        member, amount = random.choice("xyz"), random.randint(-2, 2)
        entries = [keyed(str(random.random()), amount, member=member), Entry("x", add=amount)]
        agent.write("b", *random.sample(entries, random.randint(1, 2)))
    tail = Recent()
    for before, outcome in pairwise(agent.store.outcomes):
        tail = tail.after(before.state, outcome)
    return agent, tail


def test_the_tail_equals_the_log_from_every_position():
    agent, tail = written()
    for lsn in range(tail.batches[0].start, agent.state.lsn + 1):
        for limit in (1, 5, 1000):
            assert tail.rows_to_send_after(lsn, limit) == [
                *agent.store.snapshot().rows_to_send_after(lsn, limit)
            ]


def test_a_reader_behind_the_tail_is_sent_to_the_store(monkeypatch):
    monkeypatch.setattr(recent, "ROWS_MAX", 10)
    agent, tail = written()
    assert tail.since(agent.state.lsn - 1)
    assert tail.since(agent.state.lsn - 11) is None


def test_a_deletion_empties_the_tail():
    agent, tail = written()
    deletion = replace(agent.store.outcomes[-1], rows=[], deleted=agent.rows()[-1:])
    assert tail.after(agent.state, deletion) == Recent()
