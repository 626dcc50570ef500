"""Local increments agree with plain integers in responses, storage, gossip and projection."""

from collections import Counter
from random import Random

import pytest

from agent.boards.definition import COUNTERS
from agent.boards.rules.counting import BoardEntries, ReadSet
from agent.crdt.cell import Row
from agent.crdt.slot import Kind, slot_of_replica
from agent.crdt.total import total_of
from agent.entry import Entry
from agent.errors import Unavailable
from agent.limits import COUNTER_SLOT_MAX
from agent.projection.expected import changes_in
from agent.replica.entries import Write
from agent.replica.exchange import Chunk
from agent.replica.received import Merge
from agent.replica.state import WorkingSet
from agent.replica.write_batch import WriteBatch
from tests.integration.fixtures.store_rig import INC, NOW_MS, OTHER, MemoryBench

OWN = slot_of_replica(Kind.UP, INC)


def write(*entries):
    return Write((BoardEntries(COUNTERS, entries, range(len(entries))),))


class History:
    """Random requests, retries and peer updates, with the scores that they must produce."""

    def __init__(self, seed, space):
        self.random, self.space = Random(seed), space
        self.scores, self.remote, self.keyed = Counter(), Counter(), []

    def entry(self):
        random = self.random
        if self.keyed and random.random() < 0.2:
            return random.choice(self.keyed[-8:])
        member, amount = f"m{random.randrange(12)}", random.choice([-3, 0, *range(1, 9)])
        entry = Entry(member, add=amount, at=NOW_MS - random.randrange(2_000_000))
        if random.random() < 0.5:
            entry.key = f"k{len(self.keyed)}"
            self.keyed.append(entry)
        self.scores[member] += amount
        return entry

    def operation(self):
        """An operation, and the scores in its response if it is a write."""
        if self.random.random() < 0.15:
            member = f"m{self.random.randrange(6)}"
            self.scores[member] += 1
            self.remote[member] += 1
            key = (self.space, member.encode(), slot_of_replica(Kind.UP, OTHER))
            row = Row(*key, self.remote[member], NOW_MS - 10**6, b"", OTHER, self.remote.total())
            return Merge("us", Chunk(60, 0, 0, False, (row,)), None), None
        entries, scores = [], []
        for _ in range(self.random.randint(1, 3)):
            entries.append(self.entry())
            scores.append({"all": self.scores[entries[-1].member]})
        return write(*entries), scores


@pytest.mark.parametrize("seed", range(12))
def test_every_reader_sees_the_plain_sums(on_disk, seed):
    history, peer, ranks = History(seed, on_disk.space), MemoryBench(), {}
    store = on_disk.store
    peer.store.begin(7, new_inc=9)
    peer.begin_anew()
    for _ in range(15):
        lsn = store.state().lsn
        for _ in range(3):
            steps = [history.operation() for _ in range(history.random.randint(1, 3))]
            commit = on_disk.committer.run([operation for operation, _ in steps], NOW_MS)
            for (_, scores), response in zip(steps, commit.answers, strict=True):
                assert scores is None or response.scores[0] == scores
        state, snapshot = store.state(), on_disk.snapshot()
        changes = changes_in(store.view.recent.since(lsn), state.lsn, {}, state.catalog)
        ranks |= {each.member.decode(): each.score for each in changes.members}
        assert ranks == dict(history.scores)
        peer.merge(*(row for _, row in snapshot.rows_to_send_after(lsn, 1000) if row))
        owners = [(on_disk.space, member.encode()) for member in history.scores]
        totals = {owner: total_of(snapshot.slots_of(*owner)) for owner in owners}
        assert [total.score for total in totals.values()] == [*history.scores.values()]
        assert snapshot.totals_of(owners) == peer.snapshot().totals_of(owners) == totals
        assert store.cells == peer.store.cells
        on_disk.close_readers()
        if history.random.random() < 0.4:
            store.flush()


@pytest.mark.parametrize("column", ["major", "minor", "body", "print"])
@pytest.mark.parametrize("value", [9, 1.5, "nine", b"5"])
def test_a_corrupt_counter_rejects_only_its_own_writes(on_disk, column, value):
    on_disk.add("bad", 5)
    on_disk.store.flush()
    on_disk.store._db.execute(f"UPDATE cells SET {column} = ?", (value,))
    commit = on_disk.committer.run([write(Entry(m, add=1)) for m in ("bad", "good")], NOW_MS)
    assert commit.damaged == [(on_disk.space, b"bad", OWN)]
    assert isinstance(commit.answers[0], Unavailable)
    assert commit.answers[1].scores[0] == [{"all": 1}]


def test_a_total_beyond_64_bits_stays_exact(on_disk):
    owner, count = (on_disk.space, b"m"), 2**64 // COUNTER_SLOT_MAX + 1
    slots = [slot_of_replica(Kind.DOWN, 100 + number) for number in range(count)]
    on_disk.merge(*(Row(*owner, slot, COUNTER_SLOT_MAX, 0, b"", OTHER, 1) for slot in slots))
    for _ in range(2):
        on_disk.add("m", 1)
        on_disk.store.flush()
    total = on_disk.store.load(ReadSet(totals={owner})).totals[owner]
    assert total.score == 2 - count * COUNTER_SLOT_MAX


def test_counters_and_keys_missing_from_the_read_set_are_loaded_on_demand(on_disk):
    first = Entry("m", add=5, key="k", at=NOW_MS)
    state = on_disk.run(write(first))
    batch = WriteBatch(state, WorkingSet({}, {}), NOW_MS, 9, [INC], 9, on_disk.store.load, True)
    assert write(first, Entry("m", add=1)).apply(batch).scores[0] == [{"all": 5}, {"all": 6}]
    assert batch.outcome().new_cells == 0
