"""Total fold: adds up a member's total cell by cell, in bounded memory.

The result equals agent.crdt.total.total_of. The fold keeps only the running sum, 64 registers per
HyperLogLog segment, and the keys of retracted results. Retractions sort after results, so they are
fetched at the first result. For a member with a discount it also keeps the compensations, which may
overlap the discount.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set
from typing import TypeAlias

from agent.crdt import discount
from agent.crdt.adjustment import ADJUSTMENT_SLOT
from agent.crdt.cell import Value
from agent.crdt.hyperloglog import EMPTY, registers
from agent.crdt.slot import TALLIED_KINDS, Kind
from agent.crdt.total import (
    ResultTotal,
    Total,
    combine,
    contribution,
    with_overlap,
    with_registers,
)

Retracted: TypeAlias = Callable[[bytes], Set[bytes]]
"""Returns the keys of a member's retracted results: their slots without the kind byte."""

_RESULT, _RETRACTION, _HLL = int(Kind.RESULT), int(Kind.RETRACTION), int(Kind.HLL)
_COMPENSATION = int(Kind.COMPENSATION)
_SEGMENT_AT = 9  # the offset of the segment number in a slot


class TotalFold:
    """The sum of one member's cells so far.

    Args:
        retracted: called at most once, and only if the member has results.
    """

    __slots__ = (
        "_cancelling",
        "_discounted",
        "_member",
        "_read_retracted",
        "_registers",
        "_results",
        "_retracted",
        "_segments",
        "_sum",
    )

    def __init__(self, member: bytes, retracted: Retracted) -> None:
        self._member = member
        self._read_retracted = retracted
        self._retracted: Set[bytes] | None = None
        self._sum: Total | None = None
        self._results: ResultTotal | None = None
        self._registers: Total | None = None
        self._segments: dict[bytes, bytes] = {}
        self._cancelling: list[discount.Cell] = []
        self._discounted = False

    def add(self, slot: bytes, value: Value) -> None:
        """Add one cell, each once and in slot order; one that is not tallied changes nothing."""
        kind = slot[0]
        if kind in (_RESULT, _RETRACTION):
            self._results = self._results or ResultTotal()
            self._results.add(
                slot, value, retracted=kind == _RETRACTION or self._is_retracted(slot)
            )
        elif kind == _HLL:
            segment = slot[_SEGMENT_AT:]
            before = self._segments.get(segment, EMPTY)
            after = bytes(map(max, before, registers(value)))
            self._segments[segment] = after
            self._registers = with_registers(self._registers, before, after, new=True)
        elif kind in TALLIED_KINDS:
            self._sum = combine(self._sum, contribution(kind, value))
            if kind == _COMPENSATION:
                self._discounted = self._discounted or discount.is_discount(slot)
                if self._discounted or slot < discount.DISCOUNT_PREFIX:  # keys of up to one byte
                    self._cancelling.append((slot, value))
            elif slot == ADJUSTMENT_SLOT:
                self._cancelling.append((slot, value))

    def _is_retracted(self, slot: bytes) -> bool:
        if self._retracted is None:
            self._retracted = self._read_retracted(self._member)
        return slot[1:] in self._retracted

    def total(self) -> Total | None:
        """The total; None if no cell counts towards one."""
        overlap = discount.overlap(self._cancelling) if self._discounted else 0
        total = with_overlap(self._sum, overlap)
        return self._results.total() if self._results else self._registers or total


def add_up(
    member: bytes,
    cells: Iterable[tuple[bytes, int, int, bytes]],
    retracted: Retracted,
    without: bytes = b"",
) -> Total | None:
    """Compute a member's total from its cells, excluding the slot `without`.

    Corrupt cells with wrongly typed values are skipped. Their repair recomputes the total.

    Args:
        cells: (slot, major, minor, body) tuples in slot order.
    """
    fold = TotalFold(member, retracted)
    for slot, major, minor, body in cells:
        if slot and slot != without and type(major) is type(minor) is int and type(body) is bytes:
            fold.add(slot, (major, minor, body))
    return fold.total()
