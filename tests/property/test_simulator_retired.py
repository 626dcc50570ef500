"""Writes queued after a chunk that retires the incarnation use the next incarnation."""

from __future__ import annotations

import pytest

from agent.boards.rules.counting import BoardEntries
from agent.crdt.cell import Row
from agent.entry import Entry
from agent.replica.entries import Write
from agent.replica.exchange import Chunk
from agent.replica.membership import Cause, Retirement
from agent.replica.operation import Merged, Written
from agent.replica.received import Merge
from agent.replica.ring_changes import Announce
from agent.store.committer import Committer
from agent.store.identity import Identity
from tests.simulator.memory_store import MemoryStore

pytestmark = pytest.mark.slow

NOW_MS = 1_800_000_000_000


def test_writes_queued_after_a_retiring_chunk_use_the_next_incarnation() -> None:
    """The database was rolled back undetected, so its sequence numbers above 1 are already used."""
    store = MemoryStore(Identity("ring", "a0", "eu", 1_000, 5))
    store.begin(7)
    committer = Committer(store, lambda _now_ms, _newest: (2_000, 6))
    committer.run([Announce("eu", "http://a0")], NOW_MS)
    used = Row(b"\xff", b"m", b"~", 1, 0, b"", 1_000, 9)
    write = Write((BoardEntries("counters", [Entry("ada", add=1)], [0]),))

    commit = committer.run(
        [Merge("a1", Chunk(77, 0, 1, True, (used,)), {1_000: 9}), write, write], NOW_MS
    )

    counted = [Written(([{"all": score}],), ({},)) for score in (1, 2)]
    assert commit.answers == [Merged(True, 1), *counted]
    assert commit.replaced
    rows = [row for _, row in store.snapshot().log_after(0, 100) if row is not None]
    assert not [row for row in rows if row.inc == 1_000 and row.seq > 1 and row.slot != b"~"]
    assert [row.major for row in rows if row.slot[:1] == b"+" and row.inc == 2_000] == [2]
    assert commit.alarms.peer_ahead


def test_receiving_a_row_of_a_lost_own_commit_does_not_advance_the_vector() -> None:
    """Peers may hold that commit's other rows, which would never be sent if it were covered."""
    store = MemoryStore(Identity("ring", "a0", "eu", 1_000, 5))
    store.begin(7)
    Committer(store, lambda _now_ms, _newest: (2_000, 6)).run([Announce("eu", "x")], NOW_MS)
    store.begin(8, 9, Retirement(Cause.UNCLEAN, "the last process did not end cleanly"))
    committer = Committer(store, lambda _now_ms, _newest: (2_000, 6))
    lost = Row(b"\xff", b"m", b"~", 1, 0, b"", 1_000, 2)

    committer.run([Merge("a1", Chunk(77, 0, 1, False, (lost,)), None)], NOW_MS)

    assert committer.state.seq == 1
    assert committer.state.vv == {1_000: 1}
    assert committer.state.seen == {1_000: 2}


def test_compensations_of_a_retiring_chunk_are_written_by_the_next_incarnation() -> None:
    """The chunk has two records of one key, and a row that reveals this database's rollback."""
    records = []
    for name, inc in (("a1", 3_000), ("a2", 4_000)):
        store = MemoryStore(Identity("ring", name, "eu", inc, inc))
        store.begin(7)
        peer = Committer(store, lambda _now_ms, _newest: (9_000, 9))
        peer.run([Announce("eu", name)], NOW_MS)
        entry = Entry("ada", add=1, key="k", at=NOW_MS)
        peer.run([Write((BoardEntries("counters", [entry], [0]),))], NOW_MS)
        records += [
            row
            for _, row in store.snapshot().log_after(0, 100)
            if row is not None and row.slot[:1] in (b"F", b"+")
        ]
    store = MemoryStore(Identity("ring", "a0", "eu", 1_000, 5))
    store.begin(7)
    committer = Committer(store, lambda _now_ms, _newest: (2_000, 6))
    committer.run([Announce("eu", "http://a0")], NOW_MS)
    used = Row(b"\xff", b"m", b"~", 1, 0, b"", 1_000, 9)

    chunk = Chunk(77, 0, 9, True, (*records, used))
    commit = committer.run([Merge("a1", chunk, {1_000: 9, 3_000: 3, 4_000: 3})], NOW_MS)

    assert commit.replaced
    rows = [row for _, row in store.snapshot().log_after(0, 100) if row is not None]
    compensations = [row for row in rows if row.slot[:1] == b"V"]
    assert [row.inc for row in compensations] == [2_000]
    assert committer.state.vv[1_000] == 9
