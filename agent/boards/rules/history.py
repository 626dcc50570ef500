"""Decides whether imported history adds to a member's score in a window of a `sum` board. Pure.

    the member has            its own history    history that a merge has brought
    only entries              adds               adds
    an imported total         is included        is included
    a merged guest's total    is included        is included
    a correction              is included        adds, if it arrives after the correction

Totals are sums of cells, so history that is stored and included must be cancelled. An import does
that with its offset. A merge cannot rewrite the user's import, and uses the pair of slots that
transfer.py describes. History that arrives when it is already included is withheld: it is stored
with the prefix of sliding slots, and counts nowhere unless a rewind releases it.

A member has one adjustment, which a merge or a rewind replaces with a correction of its own. Its
key ends in the `Basis` of the adjustment that it stands for. On `best` and `latest` boards, the
key of a rewind, or of a merge after one, ends in the earliest date of past rows that still count.
The suffixes are frozen: tests/unit/test_transfers.py.

What a total includes is decided when it is written. If reads applied the table, a score would no
longer be a plain sum of cells, which the stored totals rely on.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple, TypeAlias

from agent.crdt.adjustment import ADJUSTMENT_SLOT, Action, Adjustment, adjustment_in, baseline_of
from agent.crdt.cell import Value, join
from agent.crdt.past_sums import is_past_sum, is_undone
from agent.crdt.slot import COUNTER_KINDS, Kind
from agent.crdt.total import score_of
from agent.crdt.transfer import (
    CREDIT,
    HISTORY,
    INCLUDED_SLOTS,
    flags_of,
    has_total,
    is_total_mark,
    total_mark,
)
from agent.limits import TIME_MS_MIN

Cells: TypeAlias = Mapping[bytes, Value]
"""One member's cells in one window, by slot."""

_REWIND = rb"rewind:\d+:\d+:\d+(?::open)?"
_BASIS = re.compile(rb"(?:\xff|" + _REWIND + rb"):(?P<source>[etc])(?P<cancelled>-?\d+)?")
_SINCE = re.compile(rb"(?:\xff|" + _REWIND + rb"):s(?P<ms>-?\d+)?$")  # also after a MovedRecord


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


def since_suffix(since_ms: int) -> bytes:
    """The end of a correction's key, if past rows count that are dated at this time or later."""
    return b":s" if since_ms == TIME_MS_MIN else b":s%d" % since_ms


def since_ms_in(key: bytes) -> int | None:
    """The time in such a suffix; None if a key has none."""
    match = _SINCE.search(key)
    return None if match is None else int(match["ms"] or TIME_MS_MIN)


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
    return is_past_sum(slot) or (value[2].startswith(HISTORY) and slot[0] in COUNTER_KINDS)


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
        changes, excess = {}, counted_history(cells)
    else:
        changes = _withheld_history(cells)
        excess = score_of((slot, cells[slot]) for slot in INCLUDED_SLOTS.values() if slot in cells)
    if excess:
        slot = INCLUDED_SLOTS[Kind.DOWN if excess > 0 else Kind.UP]
        changes[slot] = (cells.get(slot, (0,))[0] + abs(excess), 0, HISTORY)
    return changes


def _withheld_history(cells: Cells) -> dict[bytes, Value]:
    """The withheld past sums, in the form that counts."""
    withheld = {slot[1:]: value for slot, value in cells.items() if slot[0] == Kind.SLIDING}
    return {
        slot: join(cells.get(slot), value)
        for slot, value in withheld.items()
        if is_past_sum(slot) and cells.get(slot) != value
    }


def with_history_of(start: Cells, end: Cells) -> Cells:
    """An earlier state of a member with the history of a later one, which a rewind keeps."""
    kept = {s: v for s, v in end.items() if is_past_sum(s) or s in INCLUDED_SLOTS.values()}
    return {**start, **kept} if kept else start


def rewound_basis(start: Cells, end: Cells) -> Basis:
    """The basis of a correction that returns from `end` to `start`, which has the same history.

    Its offset also cancels the history that merges have moved in between.
    """
    source, cancelled = basis_of(start)
    if source is Source.CORRECTION:
        return Basis(source)
    return Basis(source, cancelled + stored_history(end) - stored_history(start))


def after_rewind(start: Cells, end: Cells, cells: Cells) -> dict[bytes, Value]:
    """The cells to write with a rewind's correction, which `cells` already has.

    A total that a merge brought in the interval no longer counts. If the rewind has removed what
    included the history, that history adds again.
    """
    changes = {
        slot: total_mark(value, is_moved=has_total(start.get(slot)))
        for slot, value in end.items()
        if flags_of(slot) & CREDIT and is_total_mark(value) and cells[slot] == value
        if has_total(value) != has_total(start.get(slot))
    }
    return changes | settled({**cells, **changes})


def rewind_for_history(cells: Cells) -> Adjustment | None:
    """What replaces a rewind's correction, now that the member has the past sums in `cells`.

    A rewind that left a member only its history must rank that member exactly while it has some.
    Returns None if the correction is right as it is.
    """
    known = adjustment_in(cells.get(ADJUSTMENT_SLOT))
    if known is None or known.is_merge or source_of(cells) is not Source.ENTRIES:
        return None
    past_sums = [value for slot, value in cells.items() if is_past_sum(slot)]
    if not all(map(is_undone, past_sums)):
        return known._replace(action=Action.RETURNED) if known.action is Action.REMOVED else None
    has_entries_since = known.baseline != baseline_of(cells.items())
    if known.action is Action.REMOVED or has_entries_since or score_of(cells.items()):
        return None
    history_times = {at_ms for _, at_ms, _ in past_sums}
    if known.action is Action.SET and known.reached_ms not in history_times:
        return None  # the score that it restored had entries too
    # The earlier acceptance makes this the greater value.
    return known._replace(action=Action.REMOVED, accepted_ms=known.accepted_ms - 1)
