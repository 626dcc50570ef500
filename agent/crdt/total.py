"""Totals: add up the cells of a member whose score is more than one cell.

The transaction that changes a cell updates the total from the cell's old and new value, so reads
and projection never have to sum the cells. Totals are derived, not replicated. `total_of` is the
definition with which every incremental update must agree.

    cells                  score                               time reached
    counters               `+` less `-` less compensations     counter.py
    undone past sums       as counters                         none
    an adjustment          adds its offset to the counters     its own, if it is later
    discounts              less their overlap: discount.py     none
    flags                  how many actors are present         none
    results                those not retracted: result.py      result.py
    registers              harmonic sum: hyperloglog.py        how many registers are empty
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable
from functools import partial, reduce
from typing import NamedTuple

from agent.crdt import counter, discount, hyperloglog, result
from agent.crdt.adjustment import Action, adjustment_in
from agent.crdt.cell import Value
from agent.crdt.past_sums import is_undone
from agent.crdt.slot import COUNTER_KINDS, TALLIED_KINDS, Kind
from agent.limits import INT64_MAX, INT64_MIN

# Plain integers: this module is on the hot path.
_UP, _DOWN, _COMPENSATION, _FLAG = (
    int(Kind.UP),
    int(Kind.DOWN),
    int(Kind.COMPENSATION),
    int(Kind.FLAG),
)
_HLL, _RESULT, _RETRACTION = int(Kind.HLL), int(Kind.RESULT), int(Kind.RETRACTION)
_ADJUSTMENT = int(Kind.ADJUSTMENT)
NEVER_MS = -(2**63)
"""The time reached of totals that have none."""
REMOVED_FLAG = 2**40
"""Added to `Total.slots` while a removal hides the member at score 0."""
UNDONE_SLOT = 2**26
"""What an undone counter slot adds to `Total.slots`, so the remainder counts the other cells."""


class Total(NamedTuple):
    """The sum of one member's cells.

    reached_ms: when the score was reached.
    rose: whether the score ever increased. If so, only increases determine `reached_ms`.
    slots: counts each counter slot once and every other cell twice, so it is 1 only if the total
        follows from a single counter slot. It also holds REMOVED_FLAG and UNDONE_SLOT.
    """

    score: int
    reached_ms: int
    rose: bool
    slots: int


total_with: Callable[[tuple[int, int, bool, int]], Total] = partial(tuple.__new__, Total)
"""Build a total from a tuple of its fields. Avoids a Python-level call on hot paths."""

_NOTHING = Total(0, NEVER_MS, False, 0)
_NO_ACTORS = Total(hyperloglog.EMPTY_HARMONIC, hyperloglog.REGISTERS, False, 0)


def saturated(score: int) -> int:
    """Clamp a score to 64 bits. Only faulty agents can cause a sum outside that range."""
    return score if INT64_MIN <= score <= INT64_MAX else min(max(score, INT64_MIN), INT64_MAX)


def ranks_at_zero(total: Total) -> bool:
    """Whether a score of 0 is ranked: the member has more than undone slots, and no removal."""
    return total.slots < REMOVED_FLAG and total.slots % UNDONE_SLOT != 0


def contribution(kind: int, value: Value) -> Total:
    """The total of a single counter slot, compensation, flag or adjustment."""
    if value[2] and kind in COUNTER_KINDS and is_undone(value):
        return total_with((value[0] if kind == _UP else -value[0], NEVER_MS, False, UNDONE_SLOT))
    if kind == _UP:
        return total_with((value[0], value[1], value[0] > 0, 1))
    if kind == _DOWN:
        return total_with((-value[0], value[1], False, 1))
    if kind == _COMPENSATION:
        return total_with((value[1] - value[0], NEVER_MS, False, 2))
    if kind == _FLAG:
        return total_with((value[0] & 1, NEVER_MS, False, 2))
    assert kind == Kind.ADJUSTMENT, kind
    if (adjustment := adjustment_in(value)) is None:
        return more_cells(None, 1)
    reached_ms, flag = adjustment.reached_ms, REMOVED_FLAG * (adjustment.action is Action.REMOVED)
    return total_with((adjustment.offset, reached_ms, reached_ms != NEVER_MS, 2 + flag))


def combine(one: Total | None, two: Total) -> Total:
    """The total of two disjoint sets of such cells. Associative and commutative."""
    if one is None:
        return two
    if one.rose == two.rose:
        reached_ms = max(one.reached_ms, two.reached_ms)
    else:
        reached_ms = one.reached_ms if one.rose else two.reached_ms
    return total_with(
        (one.score + two.score, reached_ms, one.rose or two.rose, one.slots + two.slots)
    )


def grown(total: Total | None, kind: int, old: Value | None, new: Value) -> Total:
    """The total after one cell grew from `old` to `new`, computed without the other cells.

    If `new` is undone, the time reached may have to move back, which only `total_of` can tell.
    """
    has_body = new[2] or (old is not None and old[2])
    if kind == _UP and total is not None and total[2] and new[0] > 0 and not has_body:  # common
        score, reached_ms, _, slots = total
        if new[1] > reached_ms:
            reached_ms = new[1]
        if old is None:
            return total_with((score + new[0], reached_ms, True, slots + 1))
        return total_with((score + new[0] - old[0], reached_ms, True, slots))
    change = contribution(kind, new)
    if old is not None:
        before = contribution(kind, old)
        score, slots = change.score - before.score, change.slots - before.slots
        change = total_with((score, change.reached_ms, change.rose, slots))
    return combine(total, change)


def with_adjustment(
    total: Total | None,
    old: Value | None,
    new: Value,
    counters: Callable[[], Iterable[tuple[bytes, Value]]],
) -> Total:
    """The total after an adjustment replaced `old`.

    `counters` returns the member's counter slots. It is only called if the time reached moves back.
    """
    added = contribution(Kind.ADJUSTMENT, new)
    if total is None or old is None:
        return combine(total, added)
    removed, timed = contribution(Kind.ADJUSTMENT, old), total
    if total.slots == removed.slots:
        return added
    if added.reached_ms < removed.reached_ms == total.reached_ms:
        timed = total_of(counters()) or _NOTHING
    rest = Total(
        total.score - removed.score, timed.reached_ms, timed.rose, total.slots - removed.slots
    )
    return combine(rest, added)


def with_overlap(total: Total | None, amount: int) -> Total | None:
    """The total after adding back an amount that discounts subtracted twice."""
    return total._replace(score=total.score + amount) if total and amount else total


def with_registers(total: Total | None, before: bytes, after: bytes, *, new: bool) -> Total:
    """The total of a HyperLogLog after the merged registers of one segment increased.

    `new` is true if the change created a cell.
    """
    harmonic, zeros = hyperloglog.change(before, after)
    if total is None or total.reached_ms == NEVER_MS:  # registers take precedence over other cells
        total = _NO_ACTORS
    score, reached_ms, _, slots = total
    return total_with((score + harmonic, reached_ms + zeros, False, slots + (2 if new else 0)))


class ResultTotal:
    """Adds up a member's results in any order.

    A `Total` alone can't be extended on a `best_of` board, because a new result displaces another.
    This also remembers the best N; of equal results, the earlier one counts.
    """

    __slots__ = ("_best", "_others")

    def __init__(self, slots: Iterable[tuple[bytes, Value]] = ()) -> None:
        self._others: Total | None = None
        self._best: dict[int, list[tuple[int, int, bytes, int]]] = {}  # by `best_of`, best first
        cells = [cell for cell in slots if cell[0][0] in (_RESULT, _RETRACTION)]
        retracted = {slot[1:] for slot, _ in cells if slot[0] == _RETRACTION}
        for slot, value in cells:
            self.add(slot, value, retracted=slot[1:] in retracted)

    def add(self, slot: bytes, value: Value, *, retracted: bool) -> None:
        """Add a new cell. `retracted` is true for a retraction and for its result."""
        body = None if retracted else result.unpack(value)
        if body is not None and not body.best_of:
            self._others = _with_result_body(self._others, value[1], body, 2)
            return
        self._others = more_cells(self._others, 1)
        if body is not None:
            best, score = self._best.setdefault(body.best_of, []), value[1]
            insort(best, (-score if body.best_of > 0 else score, body.at_ms, slot, score))
            del best[abs(body.best_of) :]

    def gain(self, score: int, best_of: int) -> int:
        """The change of the total if a result with this score were added."""
        best = self._best.get(best_of, [])
        if len(best) < abs(best_of):
            return score
        return (max if best_of > 0 else min)(0, score - best[-1][3])

    def best_slots(self) -> set[bytes]:
        """The slots of the best N results."""
        return {slot for best in self._best.values() for _, _, slot, _ in best}

    def total(self) -> Total | None:
        """The total; None without cells."""
        total = self._others
        for best in self._best.values():
            rises = [at_ms for _, at_ms, _, score in best if score > 0]
            reached_ms = max(rises or [each[1] for each in best])
            total = combine(total, Total(sum(each[3] for each in best), reached_ms, bool(rises), 0))
        return total


def of_results(slots: Iterable[tuple[bytes, Value]]) -> Total | None:
    """The total of a member's results, from all of them and their retractions."""
    return ResultTotal(slots).total()


def with_result(total: Total | None, value: Value, *, new: bool) -> Total:
    """The total after one more result counts. `new`: its cell did not exist before.

    Results of a `best_of` board need `ResultTotal` instead.
    """
    return _with_result_body(total, value[1], result.unpack(value), 2 if new else 0)


def _with_result_body(total: Total | None, score: int, body: result.Said, more_slots: int) -> Total:
    total = total or _NOTHING
    rule, at_ms, slots = body.rule, body.at_ms, total.slots + more_slots
    if rule == "s":
        whole = combine(total, total_with((score, at_ms, score > 0, 0)))
        return total_with((whole.score, whole.reached_ms, whole.rose, slots))
    better = score > total.score if rule == "h" else score < total.score
    if total.reached_ms == NEVER_MS or better:
        return total_with((score, at_ms, False, slots))
    reached_ms = min(total.reached_ms, at_ms) if score == total.score else total.reached_ms
    return total_with((total.score, reached_ms, False, slots))


def more_cells(total: Total | None, count: int) -> Total:
    """The total after adding `count` cells that change neither score nor time."""
    total = total or _NOTHING
    return total_with((*total[:3], total.slots + 2 * count))


def total_of(slots: Iterable[tuple[bytes, Value]]) -> Total | None:
    """The total of a member from all of its cells; None if none counts."""
    total: Total | None = None
    counters: list[tuple[bytes, Value]] = []  # the buckets of a sliding window repeat slots
    results: list[tuple[bytes, Value]] = []
    segments: dict[bytes, list[Value]] = {}
    cancelling: list[tuple[bytes, Value]] = []
    for slot, value in slots:
        kind = slot[0]
        if kind in COUNTER_KINDS:
            counters.append((slot, value))
        elif kind in (_RESULT, _RETRACTION):
            results.append((slot, value))
        elif kind == _HLL:
            segments.setdefault(slot[9:], []).append(value)
        elif kind in TALLIED_KINDS:
            total = combine(total, contribution(kind, value))
            if kind in (_COMPENSATION, _ADJUSTMENT):
                cancelling.append((slot, value))
    # Each rule has its own shape, so a member never mixes results, segments and counters.
    if results:
        return of_results(results)
    if segments:
        return _of_segments(segments.values())
    if counters:
        total = combine(total, _of_counters(counters))
    return with_overlap(total, discount.overlap(cancelling)) if cancelling else total


def score_of(slots: Iterable[tuple[bytes, Value]]) -> int:
    """The score in `total_of`, or 0."""
    return (total_of(slots) or _NOTHING).score


def _of_counters(slots: list[tuple[bytes, Value]]) -> Total:
    if len(slots) == 1:  # the common case, and much faster
        return contribution(slots[0][0][0], slots[0][1])
    if any(value[2] for _, value in slots):  # some may be undone
        return reduce(combine, (contribution(slot[0], value) for slot, value in slots))
    rise_ms = counter.last_rise_ms(slots)
    reached_ms = max(value[1] for _, value in slots) if rise_ms is None else rise_ms
    return total_with((counter.value(slots), reached_ms, rise_ms is not None, len(slots)))


def _of_segments(segments: Iterable[list[Value]]) -> Total:
    total: Total | None = None
    for values in segments:
        merged = hyperloglog.merged(values)
        total = with_registers(total, bytes(len(merged)), merged, new=True)
        total = more_cells(total, len(values) - 1)
    assert total is not None
    return total
