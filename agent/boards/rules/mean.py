"""The rule `mean`: the average of what entries add, in thousandths, rounded down.

One counter holds the sum and the number of entries: an entry adds `add` x 2**24 + 1. So slots,
records, compensations and totals are those of `sum`, and a total is taken apart by `divmod`, also
where the sum is negative.

The two parts never run into each other: an agent counts a member's entry only while it knows of
fewer than 2**20 in each window, so 15 agents that do not hear of each other stay below 2**24.
"""

from __future__ import annotations

from collections.abc import Sequence

from agent.boards.rules.base import ExplainedCell, ScoringRule, Settings, Standing
from agent.boards.rules.counting import Counting
from agent.boards.rules.sum import KeptSum, Sum, SumCounting
from agent.crdt.cell import Row
from agent.crdt.slot import Kind
from agent.crdt.total import Total
from agent.crdt.transfer import DEBIT
from agent.entry import Entry
from agent.errors import OutOfRange
from agent.limits import COUNTER_SLOT_MAX, INT64_MAX, INT64_MIN

ADD_MAX = 1_000_000
ENTRIES_MAX = 2**20
"""Of one member in one window."""
ENTRIES_BITS = 24
THOUSANDTHS = 1_000


def packed(amount: int) -> int:
    """What an entry adds to a counter."""
    return (amount << ENTRIES_BITS) + 1


def unpacked(total: int) -> tuple[int, int]:
    """(the sum, the number of entries) in what several of them added."""
    return divmod(total, 1 << ENTRIES_BITS)


def mean_of(total: int, min_entries: int) -> int | None:
    """The mean in thousandths; None while there are fewer entries than `min_entries`."""
    sum_, entries = unpacked(total)
    if not min_entries <= entries <= 15 * ENTRIES_MAX:  # a merged guest's count can be negative
        return None
    return sum_ * THOUSANDTHS // entries


def check_entry(amount: int, settings: Settings) -> None:
    """Check that an entry's `add` is within its limit and in the board's range.

    Then the mean is in that range, too, however many regions count.

    Raises:
        OutOfRange
    """
    if not -ADD_MAX <= amount <= ADD_MAX:
        show = settings.entry_format.show
        raise OutOfRange(
            "out_of_range",
            f"{show(amount)} is beyond +-{show(ADD_MAX)}, the limit of rule 'mean'",
            field="add",
        )
    if not settings.least <= amount * THOUSANDTHS <= settings.greatest:
        settings.refuse_range("add", amount, amount * THOUSANDTHS)


def check_room(total: int, window: str) -> None:
    """Check that a member can have one more entry in a window.

    Raises:
        OutOfRange
    """
    if unpacked(total)[1] >= ENTRIES_MAX:
        raise OutOfRange(
            "out_of_range",
            f"the member has {ENTRIES_MAX} entries in window {window!r}, the limit of rule 'mean'",
            field="add",
        )


class _Average(ScoringRule):
    """How the mean is read from a counter, or from the sum of kept results."""

    name = "mean"
    additive = plain_total = False
    selective = True
    extra_decimals = 3
    unranked = "it has fewer entries than the board's `min_entries`"

    def standing(self, total: Total | None) -> Standing | None:
        """The mean; None while the member has too few entries."""
        mean = None if total is None else mean_of(total.score, self.settings.min_entries)
        return None if total is None or mean is None else Standing(mean, total.reached_ms)

    def amount(self, stored: int) -> int:
        """The `add` of an entry."""
        return unpacked(stored)[0]


class KeptMean(_Average, KeptSum):
    """`mean` on a board that keeps its results."""

    options = frozenset({"add", "results", "min_entries", "decimals", "best_of"})

    def number(self, counting: Counting, entry: Entry) -> int:
        """The `add` of an entry, counted once."""
        amount = super().number(counting, entry)
        check_entry(amount, self.settings)
        return packed(amount)

    def check_total(self, number: int, total: Total | None, window: str) -> None:  # noqa: ARG002
        """Refuse one entry too many."""
        if total is not None:
            check_room(total.score, window)


class Mean(_Average, Sum):
    """The average of what was added to a member in all regions."""

    options = KeptMean.options | {"key_retention"}
    kept = KeptMean
    adjustable = False

    def count(self, counting: Counting) -> None:
        """Add up one board's entries, and how many they are."""
        MeanCounting(self, counting).run()

    def merge_parts(self, side: int, stored: int) -> list[ExplainedCell]:
        """The sum and the number of the entries that have left or arrived."""
        sign = -1 if side == DEBIT else 1
        sum_, entries = unpacked(sign * stored)
        return [
            *super().merge_parts(side, sign * sum_),
            ExplainedCell("entries", None, sign * entries, None),
        ]

    def check_merge(self, total: int, amount: int, window: str) -> None:
        """Reject (OutOfRange) too many entries. A mean of both members is always in range."""
        if unpacked(total + amount)[1] > ENTRIES_MAX:
            check_room(total + amount, window)

    def part(self, row: Row) -> Sequence[ExplainedCell]:
        """What one incarnation added or took away, and in how many entries."""
        sign = -1 if row.slot[0] == Kind.COMPENSATION else 1
        parts: list[ExplainedCell] = []
        for part in super().part(row):
            sum_, entries = unpacked(sign * (part.amount or 0))
            parts.append(part._replace(amount=sign * sum_))
            parts.append(part._replace(kind="entries", amount=sign * entries))
        return parts


class MeanCounting(SumCounting):
    """The entries of one board on their way into counters."""

    slot_max = COUNTER_SLOT_MAX >> ENTRIES_BITS

    def __init__(self, rule: Sum, counting: Counting) -> None:
        super().__init__(rule, counting)
        self._least, self._greatest = INT64_MIN, INT64_MAX  # of a counter: entries are checked
        self._adjusts = True

    def run(self) -> None:
        """Count all entries; the answers are means, where the member has enough entries."""
        super().run()
        scores, least = self._effect.scores, self._settings.min_entries
        for place, totals in enumerate(scores):
            means = {window: mean_of(total, least) for window, total in totals.items()}
            scores[place] = {window: mean for window, mean in means.items() if mean is not None}

    def _stored_amount(self, amount: int, scores: list[tuple[str, int]]) -> int:
        check_entry(amount, self._settings)
        for window, score in scores:
            check_room(score, window)
        return packed(amount)
