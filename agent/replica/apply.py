"""Applies one batch of operations to the state. Pure.

    state + cells + operations + time  ->  changed cells, the next state, answers

The operations of clients and the chunks of peers take the same steps. An operation that is refused
leaves no trace in the batch. Nothing is durable here: the store commits the whole outcome, or
nothing of it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from agent.boards.rules.base import ReadSet
from agent.crdt.slot import Kind
from agent.errors import Refused
from agent.replica.adjusted_standings import adjusted_standings
from agent.replica.final_marks import with_late
from agent.replica.operation import Answer, Operation
from agent.replica.state import Outcome, State, WorkingSet
from agent.replica.write_batch import WriteBatch


def read_set(state: State, operations: Sequence[Operation], now_ms: int) -> ReadSet:
    """What operations that meet one catalog are known to read."""
    # Cells of an incarnation may come before the ring's row that says whose it is. A vector alone
    # says nothing: a faulty peer could name thousands, and each is looked up for each visitor.
    received = {
        int.from_bytes(row.slot[1:9])
        for operation in operations
        for row in operation.received
        if row.slot[0] == Kind.HLL
    }
    reads = ReadSet(incs={*state.ring.agent_of, *state.seen, state.inc, *received})
    batch = WriteBatch(state, WorkingSet({}, {}), now_ms, 0, sorted(reads.incs), 0)
    for operation in operations:
        reads.add(operation.reads(batch))
    return reads


def apply(
    state: State,
    operations: Sequence[Operation],
    now_ms: int,
    records_max: int,
    load: Callable[[ReadSet], WorkingSet],
) -> tuple[Outcome, list[Answer]]:
    """Apply operations in order. Those that are refused answer their error and change nothing.

    Args:
        records_max: how many idempotency records are stored at the most.
        load: reads cells, totals and groups of this state: first the `read_set` of the operations,
            then what they meet beyond it.
    """
    reads = read_set(state, operations, now_ms)
    own_seq = state.seq + reads.keyed + 1
    only_entries = all(operation.is_entries for operation in operations)
    loaded = load(reads if only_entries else reads.expanded())
    batch = WriteBatch(
        state, loaded, now_ms, own_seq, sorted(reads.incs), records_max, load, only_entries
    )
    answers: list[Answer] = []
    for operation in operations:
        given = operation.apply_all(batch)
        if operation.from_client and not all(isinstance(answer, Refused) for answer in given):
            batch.accepted = True
        answers += given
    outcome = batch.outcome()
    if standings := adjusted_standings(batch, outcome):
        outcome = replace(outcome, standings=standings)
    return with_late(outcome, batch.loaded), answers
