"""Total fold: adds up a member's total cell by cell, in bounded memory.

It comes to what agent.crdt.total.total_of makes of all of them at once. What has to be remembered
from one cell to the next is the sum so far, 64 registers for each segment of a sketch, and which
results were taken back: their cells come after the results', so they are asked for at the first.
Only a member with a discount needs more: its compensations, which may overlap the discount.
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
"""Which results of a member are taken back: their slots without the kind."""

_RESULT, _RETRACTION, _HLL = int(Kind.RESULT), int(Kind.RETRACTION), int(Kind.HLL)
_COMPENSATION = int(Kind.COMPENSATION)
_SEGMENT_AT = 9  # where a slot names its segment


class Adding:
    """The sum of one member's cells so far.

    Args:
        retracted: asked once at the most, where the member has results.
    """

    __slots__ = (
        "_ask",
        "_cancelling",
        "_discounted",
        "_member",
        "_registers",
        "_results",
        "_retracted",
        "_segments",
        "_sum",
    )

    def __init__(self, member: bytes, retracted: Retracted) -> None:
        self._member = member
        self._ask = retracted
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
            self._retracted = self._ask(self._member)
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
    """The total of a member from all of its cells, or from all but one.

    Args:
        cells: (slot, major, minor, body) each, in the order of their slots.

    What SQLite holds in a damaged cell need not be a number: such a cell is passed over, and the
    total is added up again once it is mended.
    """
    adding = Adding(member, retracted)
    for slot, major, minor, body in cells:
        if slot and slot != without and type(major) is type(minor) is int and type(body) is bytes:
            adding.add(slot, (major, minor, body))
    return adding.total()
