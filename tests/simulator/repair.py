"""Repairs a damaged cell of a simulated agent from its peers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from agent.crdt.cell import Key
from agent.crdt.fingerprint import Stored, fingerprint
from agent.repair.verdict import Verdict, Wanted, judge, peer_cell, repair_of
from tests.simulator.agent import SimulatedAgent
from tests.simulator.disk import Disk


def mend(
    agent: SimulatedAgent, key: Key, peers: Mapping[str, Disk], silent: Sequence[str], now_ms: int
) -> Verdict:
    """Restore or delete a damaged cell as an agent does, unless it has to wait.

    Args:
        peers: the disks of the peers that answer, by name. silent: those that do not.
    """
    stored = agent.disk.snapshot().cell(key)
    assert stored is not None
    cell = Stored(*stored, 0)
    wanted = Wanted(key, cell.row.inc, cell.row.seq)
    answers = {
        name: peer_cell(disk.snapshot().cell(key), disk.state().vv, wanted)
        for name, disk in peers.items()
    }
    verdict = judge(cell, None, None, answers, silent, decide=False)
    if verdict.row is not None or verdict.dropped:
        agent.run([repair_of({key: cell.row}, {key: verdict})], now_ms)
        agent.damaged.discard(key)
        if verdict.dropped:
            agent.announce(now_ms)
    return verdict


def scrub(disk: Disk) -> set[Key]:
    """The cells that do not hold what their fingerprints say."""
    snapshot, damaged = disk.snapshot(), set()
    for space in snapshot.spaces():
        for row, mark in snapshot.cells_after(space, b"", b"", 1_000_000):
            if fingerprint(row) != mark:
                damaged.add(row.key)
    return damaged
