"""Combines a member's scores in the buckets of a range or a sliding window. Pure.

Each bucket, such as a day, contributes the score that it shows, with its corrections and imports.
A sliding window also follows merges and undone imports into closed buckets, through the cells
that agent/crdt/transfer.py describes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import reduce
from operator import attrgetter
from typing import NamedTuple, TypeAlias

from agent.boards.rules.base import ScoringRule, Slots, Standing
from agent.boards.rules.best_latest import Register
from agent.boards.rules.history import Source, source_of
from agent.crdt.adjustment import ADJUSTMENT_SLOT, OVERLAY_SLOT
from agent.crdt.cell import Value
from agent.crdt.past_sums import is_past_sum
from agent.crdt.slot import Kind
from agent.crdt.total import NEVER_MS, Total, combine, ranks_at_zero, score_of, total_of, total_with
from agent.crdt.transfer import ADJUSTED, CREDIT, DEBIT, as_bucket, flags_of, sliding_slot

Cells: TypeAlias = dict[bytes, Value]
"""One member's cells in one window, by slot."""

Plain: TypeAlias = list[int]
"""A member's ordinary entries in many buckets: the major and minor of the greatest register, or
a sum, the time of its last rise, and that of its last other entry."""


class Bucket(NamedTuple):
    """A member's cells in one bucket."""

    start_ms: int
    cells: Slots


def fold_plain(
    rule: ScoringRule, plain: dict[bytes, Plain], cells: Iterable[tuple[bytes, int, int]]
) -> None:
    """Add ordinary cells, each as its member, its major or signed amount, and its minor.

    This runs for nearly every cell of a range, so it creates no objects for a known member.
    """
    find = plain.get
    if rule.register:
        for member, major, minor in cells:
            own = find(member)
            if own is None or major > own[0] or (major == own[0] and minor > own[1]):
                plain[member] = [major, minor]
        return
    for member, amount, at_ms in cells:
        if (own := find(member)) is None:
            own = plain[member] = [0, NEVER_MS, NEVER_MS]
        own[0] += amount
        position = 1 if amount > 0 else 2
        if at_ms > own[position]:
            own[position] = at_ms


def combined(
    rule: ScoringRule, buckets: Sequence[Bucket], plain: Plain | None = None, *, slides: bool
) -> Standing | None:
    """A member's standing from its buckets, oldest first.

    Args:
        plain: its further buckets, if `fold_plain` has read them.
    """
    if isinstance(rule, Register):
        return _of_registers(rule, buckets, plain, slides=slides)
    if not rule.counts_by_agent:
        return rule.standing_of(rule.pooled(each.cells for each in buckets))
    totals = []
    if plain:
        score, rise_ms, other_ms = plain
        rose = rise_ms != NEVER_MS
        totals.append(total_with((score, rise_ms if rose else other_ms, rose, 1)))
        if not buckets:  # most members
            return rule.standing(totals[0])
    totals += filter(None, (bucket_total(dict(each.cells), slides=slides) for each in buckets))
    if not totals:
        return None
    score, reached_ms, rose, _ = reduce(combine, totals)
    return rule.standing(Total(score, reached_ms, rose, 1))


def window_cells(cells: Cells) -> Cells:
    """A member's cells without those that only sliding windows read."""
    return {slot: value for slot, value in cells.items() if slot[0] != Kind.SLIDING}


def sliding_cells(cells: Cells) -> Cells:
    """A member's cells as sliding windows read them, without history that its score includes."""
    own = window_cells(cells)
    if len(own) < len(cells) and source_of(own) is not Source.ENTRIES:
        cells = {s: v for s, v in cells.items() if s in own or not is_past_sum(s[1:])}
    return dict(as_bucket([*cells.items()]))


def unadjusted_score(cells: Cells) -> int:
    """The sum of a member's entries and history, without corrections and imported totals."""
    return score_of(
        (slot, value)
        for slot, value in cells.items()
        if slot != ADJUSTMENT_SLOT and not flags_of(slot) & ADJUSTED
    )


def bucket_total(cells: Cells, *, slides: bool) -> Total | None:
    """What one bucket adds to a sum or a mean; None if it does not list the member."""
    counted = sliding_cells(cells) if slides else window_cells(cells)
    if _hiding_debits(cells, ADJUSTMENT_SLOT, slides=slides) and not unadjusted_score(counted):
        return None
    total = total_of(counted.items())
    return total if total and (total.score or ranks_at_zero(total)) else None


def bucket_register(rule: Register, cells: Cells, *, slides: bool) -> Value | None:
    """The score that one bucket contributes, as the value of an entry."""
    standing = rule.standing_from(cells.get)
    values = [rule.value_for(standing._replace(data=b""))] if standing else []
    if slides and (received := cells.get(sliding_slot(rule.register.to_bytes()))):
        values.append(received)
    for debit in _hiding_debits(cells, OVERLAY_SLOT, slides=slides):
        values = [each for each in values if _order(rule, each) > _order(rule, debit)]
    if rule.last_wins:  # a member's own score wins over a guest's
        del values[1:]
    return max(values, default=None)


def _order(rule: Register, value: Value) -> tuple[int, int]:
    """Orders like the value. A merge gives an undated score the time 0, so this does too."""
    score, reached_ms, _ = rule.standing_in(value)
    return rule.value_for(Standing(score, max(0, reached_ms)))[:2]


def _hiding_debits(cells: Cells, adjustment_slot: bytes, *, slides: bool) -> list[Value]:
    """The debits of merges that have written no removal to hide their guest.

    A closed bucket cannot get one. Up to 0.10.0, neither did a bucket that is not a window.
    """
    slots = [slot for slot in cells if adjustment_slot not in cells and flags_of(slot) & DEBIT]
    if slides:
        slots += (slot for slot in cells if slot[0] == Kind.SLIDING and flags_of(slot[1:]) & DEBIT)
    return [cells[slot] for slot in slots]


class _Latest(NamedTuple):
    """A score on a `latest` board, with a time inside its bucket."""

    is_own: bool
    bucket_ms: int
    standing: Standing


def _of_registers(
    rule: Register, buckets: Sequence[Bucket], plain: Plain | None, *, slides: bool
) -> Standing | None:
    """The best score, or that of the newest bucket."""
    greatest_plain = (plain[0], plain[1], b"") if plain else None
    if not buckets:  # most members
        return greatest_plain and rule.standing_in(greatest_plain)
    values = [bucket_register(rule, dict(each.cells), slides=slides) for each in buckets]
    if rule.best_wins:
        best = max(filter(None, (*values, greatest_plain)), default=None)
        return best and rule.standing_in(best)
    # A correction may be dated after its bucket, so the scores' own times cannot decide.
    scores = [
        _Latest(not (slides and _is_received(rule, value, cells)), ms, rule.standing_in(value))
        for (ms, cells), value in zip(buckets, values, strict=True)
        if value is not None
    ]
    if greatest_plain:
        standing = rule.standing_in(greatest_plain)
        scores.append(_Latest(True, standing.reached_ms, standing))
    return max(scores, key=attrgetter("is_own", "bucket_ms")).standing if scores else None


def _is_received(rule: Register, value: Value, cells: Slots) -> bool:
    """Whether a score came from a merged guest."""
    receipts = (each for slot, each in as_bucket(cells) if flags_of(slot) == CREDIT)
    return any(_order(rule, each) == _order(rule, value) for each in receipts)
