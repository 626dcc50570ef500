"""Decides whether imported history adds to a member's score in a window of a `sum` board. Pure.

    the member has            its own history    history that a merge has brought
    only entries              adds               adds
    an imported total         is included        is included
    a merged guest's total    is included        is included
    a correction              is included        adds, if it arrives after the correction

Totals are sums of cells, so history that is stored and included must be cancelled. An import does
that with its offset. A merge cannot rewrite the user's import, and uses the pair of slots that
transfer.py describes. History that arrives when it is already included is stored where only sliding
windows read it.

A merge replaces its guest's adjustment with a removal, whose key ends in the `Basis` of that
adjustment. The suffix is frozen: tests/unit/test_transfers.py.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple, TypeAlias

from agent.crdt.adjustment import ADJUSTMENT_SLOT, adjustment_in
from agent.crdt.cell import Value
from agent.crdt.past_sums import is_past_sum
from agent.crdt.slot import COUNTER_KINDS, Kind
from agent.crdt.total import score_of
from agent.crdt.transfer import CREDIT, HISTORY, INCLUDED_SLOTS, flags_of, has_total

Cells: TypeAlias = Mapping[bytes, Value]
"""One member's cells in one window, by slot."""

_BASIS = re.compile(rb"\xff:(?P<source>[etc])(?P<cancelled>-?\d+)?")


class Source(Enum):
    """What a score starts from."""

    ENTRIES = b"e"
    TOTAL = b"t"
    CORRECTION = b"c"


class Basis(NamedTuple):
    """What an adjustment means for history. `cancelled` is the history that its offset cancels."""

    source: Source
    cancelled: int = 0

    @property
    def suffix(self) -> bytes:
        """The end of a key that records it."""
        return b":" + self.source.value + (b"%d" % self.cancelled if self.cancelled else b"")


def basis_of(cells: Cells) -> Basis:
    """The basis of a member's own adjustment."""
    adjustment = adjustment_in(cells.get(ADJUSTMENT_SLOT))
    if adjustment is None:
        return Basis(Source.ENTRIES)
    if not adjustment.is_correction:
        return Basis(Source.TOTAL, adjustment.score - adjustment.offset)
    if match := _BASIS.fullmatch(adjustment.key):
        return Basis(Source(match["source"]), int(match["cancelled"] or 0))
    only_hides = adjustment.is_merge and not adjustment.offset  # version 0.9 wrote no suffix
    return Basis(Source.ENTRIES if only_hides else Source.CORRECTION)


def source_of(cells: Cells) -> Source:
    """What a member's score starts from. Unless that is ENTRIES, it includes the history."""
    source = basis_of(cells).source
    if source is Source.ENTRIES and any(
        flags_of(slot) & CREDIT and has_total(value) for slot, value in cells.items()
    ):
        return Source.TOTAL
    return source


def is_history(slot: bytes, value: Value) -> bool:
    """Whether a cell is a past sum, or moves or cancels one."""
    return is_past_sum(slot) or (value[2] == HISTORY and slot[0] in COUNTER_KINDS)


def stored_history(cells: Cells) -> int:
    """The history in a member's counter slots, which an imported total's offset must cancel."""
    return score_of(cell for cell in cells.items() if is_history(*cell))


def counted_history(cells: Cells) -> int:
    """The history that adds to the score of a member without a correction."""
    return stored_history(cells) - basis_of(cells).cancelled


def settled(cells: Cells) -> dict[bytes, Value]:
    """The cells to write so that a member's history adds only if no total includes it."""
    source = source_of(cells)
    if source is Source.CORRECTION:
        return {}
    if source is Source.TOTAL:
        excess = counted_history(cells)
    else:
        excess = score_of((slot, cells[slot]) for slot in INCLUDED_SLOTS.values() if slot in cells)
    if not excess:
        return {}
    slot = INCLUDED_SLOTS[Kind.DOWN if excess > 0 else Kind.UP]
    return {slot: (cells.get(slot, (0,))[0] + abs(excess), 0, HISTORY)}
