"""Discounts: subtract what a faulty agent has counted for a member."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from agent.crdt.adjustment import ADJUSTMENT_SLOT, adjustment_in
from agent.crdt.cell import Value
from agent.crdt.slot import COUNTER_KINDS, Kind, incarnation_of, key_in, slot_of_key
from agent.errors import Malformed, MemberErased
from agent.replica.join import Join
from agent.replica.operation import Discounted, Operation
from agent.replica.write_batch import WriteBatch


@dataclass(frozen=True, slots=True)
class Discount(Operation):
    """Subtract the contribution of `agent`, or of unknown writers if it is None.

    spaces: the board's stored windows. Those of other generations are ignored.
    preview: report the outcome without writing.
    """

    board: str
    member: bytes
    agent: str | None
    spaces: tuple[bytes, ...]
    preview: bool = False

    from_client = True

    def apply(self, batch: WriteBatch) -> Discounted:
        """Discount what this agent has received so far, in every window."""
        state, join = batch.state, Join(batch)
        board = state.catalog.board(self.board)
        if board.definition is None or not board.scoring.counts_by_agent:
            raise Malformed(
                f"board: {self.board!r} does not keep per-agent sums",
                hint="ban the member or reset the board instead",
            )
        if self.agent is not None:
            state.ring.agent(self.agent)
        if batch.erased(self.member):
            raise MemberErased
        outcome = Discounted({}, [])
        for space in self.spaces:
            placed, owner = state.catalog.placed(space), (space, self.member)
            if placed is None or state.marks.collects(space):
                continue
            slots = join.counter_slots(owner)
            slots += [(row.slot, row.value) for row in batch.rows_of((*owner, b"V"))]
            cells, amount = _voids(slots, lambda inc: state.ring.agent_of.get(inc) == self.agent)
            adjustment = adjustment_in(batch.value((*owner, ADJUSTMENT_SLOT)))
            if cells and adjustment and adjustment.is_correction:
                outcome.corrected.append(placed.window.id)
            elif cells:
                outcome.amounts[placed.window.id] = amount
                for slot, value in () if self.preview else cells:
                    current = batch.row((*owner, slot))
                    batch.write((*owner, slot), value)
                    join.update_total(batch.rows[*owner, slot], current)
        return outcome


def _voids(
    slots: Iterable[tuple[bytes, Value]], chosen: Callable[[int], bool]
) -> tuple[list[tuple[bytes, Value]], int]:
    """The compensations for what chosen incarnations have counted; what they take off the sum.

    They stand under an empty key, which no entry has. What other compensations take out already, of
    keys that were counted twice, is left out.
    """
    counted: dict[int, list[int]] = {}
    standing: dict[int, Value] = {}
    for slot, value in slots:
        kind = slot[0]
        if kind in COUNTER_KINDS and chosen(incarnation_of(slot)):
            counted.setdefault(incarnation_of(slot), [0, 0])[kind == Kind.DOWN] += value[0]
        elif kind == Kind.COMPENSATION and chosen(key_in(slot)[1]):
            key, inc = key_in(slot)
            if key:
                counts = counted.setdefault(inc, [0, 0])
                counts[0], counts[1] = counts[0] - value[0], counts[1] - value[1]
            else:
                standing[inc] = value
    compensations, amount = [], 0
    for inc, (up, down) in sorted(counted.items()):
        old, new = standing.get(inc, (0, 0, b"")), (max(up, 0), max(down, 0), b"")
        if new > old:
            compensations.append((slot_of_key(Kind.COMPENSATION, b"", inc), new))
            amount += (new[0] - new[1]) - (old[0] - old[1])
    return compensations, amount
