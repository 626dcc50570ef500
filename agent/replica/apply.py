"""Applies one batch of operations to the state.

    state + cells + operations + time  ->  changed cells, the next state, results

Client operations and peers' chunks follow the same steps. A rejected operation changes nothing. The
outcome is not durable yet: the store must commit all of it or none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from agent.boards.rules.counting import ReadSet
from agent.crdt.slot import Kind
from agent.errors import Refused
from agent.replica.adjusted_standings import adjusted_standings
from agent.replica.final_marks import with_late_changes
from agent.replica.operation import Answer, Operation, is_entries
from agent.replica.state import Outcome, State, WorkingSet
from agent.replica.write_batch import WriteBatch


def read_set(state: State, operations: Sequence[Operation], now_ms: int) -> ReadSet:
    """The data to prefetch for operations that all use the board definitions of `state`."""
    # An incarnation's cells may arrive before its membership row. Incarnations that appear only in
    # a vector are ignored: a faulty peer could list thousands, each costing a lookup per visitor.
    reads = ReadSet(incs={*state.ring.agent_of, *state.seen, state.inc})
    for operation in operations:
        for row in operation.received:
            if row.slot[0] == Kind.HLL:
                reads.incs.add(int.from_bytes(row.slot[1:9]))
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
    """Apply operations in order. A rejected one changes nothing, and its result is the error.

    Args:
        records_max: the limit of unexpired idempotency records.
        load: reads cells, totals and slot groups as of `state`. It is called once with the
            operations' `read_set`, and again for anything else that they need.
    """
    reads = read_set(state, operations, now_ms)
    own_seq = state.seq + reads.keyed + 1
    only_entries = all(map(is_entries, operations))
    loaded = load(reads if only_entries else reads.expanded())
    batch = WriteBatch(
        state, loaded, now_ms, own_seq, sorted(reads.incs), records_max, load, only_entries
    )
    answers: list[Answer] = []
    for operation in operations:
        for answer in operation.apply_all(batch):
            if operation.from_client and not isinstance(answer, Refused):
                batch.accepted = True
            answers.append(answer)
    outcome = batch.outcome()
    if standings := adjusted_standings(batch, outcome):
        outcome = replace(outcome, standings=standings)
    return with_late_changes(outcome, batch.loaded), answers
