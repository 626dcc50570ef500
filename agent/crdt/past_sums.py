"""Past sums: the counter slots that hold imported results on a `sum` board.

    slot  = + or - | incarnation 0 | first time | last time | hash of all times, in 8 bytes each
    value = (amount, last time, b"")

One import adds up a member's results in a window, and stores the sum under their times.
A slot per result would be simpler, but every read of a total loads all of a member's counter slots.
Gains and losses have separate sums, so that a sum of 0 never stands for results that cancel out.

Every region computes the same slots, and cells merge by maximum, so a repeated import counts once.
A sum is changed by raising one slot of its pair. If two regions each bring the pair to the same
difference, the maxima also have that difference, whatever each had before.

Totals, sliding windows, merges and corrections treat these slots like any other counter's.
The encoding is frozen: tests/property/test_past_imports.py.
"""

from __future__ import annotations

from bisect import bisect, bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from operator import attrgetter
from struct import Struct, pack
from typing import NamedTuple

from agent.crdt.cell import Value
from agent.crdt.slot import Kind

_AT_MS = attrgetter("at_ms")
_SLOT = Struct(">B8xqq8s")
SLOT_PREFIXES = tuple(bytes([kind]) + bytes(8) for kind in (Kind.UP, Kind.DOWN))
"""What the slots begin with. Those of a merge's transfers do too."""


class Result(NamedTuple):
    """A dated amount. `row` is its index in the request."""

    at_ms: int
    amount: int
    row: int


class Span(NamedTuple):
    """The times of the first and the last of some results."""

    first_ms: int
    last_ms: int

    def covers(self, other: Span) -> bool:
        """Whether all of the other span is within this one."""
        return self.first_ms <= other.first_ms and other.last_ms <= self.last_ms

    def overlaps(self, other: Span) -> bool:
        """Whether both have a time in common."""
        return self.first_ms <= other.last_ms and other.first_ms <= self.last_ms


class Plan(NamedTuple):
    """The cells to write, the change of the score, and the results that were not stored before."""

    cells: dict[bytes, Value]
    change: int
    new: Sequence[Result]


class Overlap(NamedTuple):
    """An earlier sum that an import contradicts, or of whose span it covers only a part."""

    span: Span
    is_covered: bool


class _Times(NamedTuple):
    """Identifies a sum by the times of its results."""

    span: Span
    digest: bytes


def _times_of(times: Sequence[int]) -> _Times:
    digest = blake2b(pack(f">{len(times)}q", *times), digest_size=8).digest()
    return _Times(Span(times[0], times[-1]), digest)


def is_past_sum(slot: bytes) -> bool:
    """Whether a slot is one of a past sum's pair."""
    return len(slot) == _SLOT.size and slot.startswith(SLOT_PREFIXES)


def _sums_in(cells: Mapping[bytes, Value]) -> dict[_Times, int]:
    """The past sums among a member's cells, except those that are 0 and so hold nothing."""
    sums = defaultdict[_Times, int](int)
    for slot in filter(is_past_sum, cells):
        kind, first_ms, last_ms, digest = _SLOT.unpack(slot)
        amount = cells[slot][0]
        sums[_Times(Span(first_ms, last_ms), digest)] += amount if kind == Kind.UP else -amount
    return {times: amount for times, amount in sums.items() if amount}


def _sums_of(results: Iterable[Result], breaks: Sequence[int] = ()) -> dict[_Times, int]:
    """Add up gains and losses separately, between each two of the sorted times in `breaks`."""
    by_time = defaultdict[int, int](int)
    for each in results:
        by_time[each.at_ms] += each.amount
    groups = defaultdict[tuple[int, bool], list[int]](list)
    for at_ms, amount in by_time.items():
        if amount:
            groups[bisect(breaks, at_ms), amount > 0].append(at_ms)
    return {_times_of(times): sum(by_time[ms] for ms in times) for times in groups.values()}


def plan(
    cells: Mapping[bytes, Value], results: Sequence[Result], replaced: Span | None
) -> Plan | Overlap:
    """Decide how a member's results enter one window.

    The new sums absorb each earlier one whose results they repeat, and leave room for the others.

    Args:
        results: in the order of their times. Empty only with `replaced`.
        replaced: a span around the results in which earlier sums are dropped without a comparison.
    """
    covered = replaced or Span(results[0].at_ms, results[-1].at_ms)
    sums, known = _sums_in(cells), set[Result]()
    targets: dict[_Times, int] = {}
    for times, stored in sums.items():
        span = times.span
        start = bisect_left(results, span.first_ms, key=_AT_MS)
        within = results[start : bisect(results, span.last_ms, key=_AT_MS)]
        if not (span.overlaps(replaced) if replaced else within):
            continue
        if not covered.covers(span):
            return Overlap(span, is_covered=False)
        if _sums_of(within).get(times) == stored:
            known.update(each for each in within if each.amount * stored >= 0)
        elif not replaced:
            return Overlap(span, is_covered=True)
        targets[times] = 0
    targets |= _sums_of(results, sorted(each.span.first_ms for each in sums if each not in targets))
    steps = {times: target - sums.get(times, 0) for times, target in targets.items()}
    steps = {times: step for times, step in steps.items() if step}
    if results and not steps and not any(map(is_past_sum, cells)):
        steps[_times_of([results[-1].at_ms])] = 0  # results of 0 also rank their member

    writes = {}
    for times, step in steps.items():
        slot = _SLOT.pack(Kind.DOWN if step < 0 else Kind.UP, *times.span, times.digest)
        writes[slot] = (cells.get(slot, (0,))[0] + abs(step), times.span.last_ms, b"")
    new = [each for each in results if each not in known] if writes else []
    return Plan(writes, sum(steps.values()), new)
