"""The contract that every scoring rule implements. Other layers ask a rule, not its name."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple, NoReturn, TypeAlias

from agent.boards.rules.add_range import AddLimits
from agent.boards.rules.counting import (
    BoardEntries,
    Cells,
    CountedBoard,
    Counting,
    Effect,
    ReadSet,
    Writer,
)
from agent.boards.score_format import INTEGERS, ScoreFormat
from agent.crdt.cell import Row, Value
from agent.crdt.slot import COUNTER_KINDS, Kind, slot_of_one
from agent.crdt.total import Total, ranks_at_zero, saturated, total_of
from agent.entry import Entry, Score
from agent.errors import (
    OutOfRange,
)

NOT_NEGATIVE = (0, 2**28 - 1)
"""The default range of scores that are never below zero."""

OVERRIDDEN = "overridden"
"""The kind of an `ExplainedCell` that a correction has replaced."""

Slots: TypeAlias = Sequence[tuple[bytes, Value]]
"""Cells of one member, as (slot, value)."""


class Settings(NamedTuple):
    """What a board's definition says to its rule.

    low: whether lower scores are better.
    least, greatest: the range of stored scores.
    best_of: how many of a member's results count; 0: all.
    add_limits: the range of one entry's amount. Duplicates are exempt, since it may have changed.
    """

    low: bool
    least: int
    greatest: int
    grow_only: bool
    half_life_ms: int | None
    min_entries: int
    key_retention_ms: int
    score_format: ScoreFormat = INTEGERS
    entry_format: ScoreFormat = INTEGERS
    best_of: int = 0
    add_limits: AddLimits | None = None

    def refuse_range(self, field: str, number: int, score: int, window: str = "") -> NoReturn:
        """Reject an entry that would take a score out of range; a total's `window` is named."""
        show, where = self.score_format.show, f", in window {window!r}" if window else ""
        raise OutOfRange(
            "out_of_range",
            f"{self.entry_format.show(number)} would make the score {show(score)}, outside the"
            f" range {show(self.least)}..{show(self.greatest)}{where}",
            field=field,
            hint="the board's definition sets the range with score.min and score.max",
        )


class Standing(NamedTuple):
    """A member's score, when it was reached (ms since 1970), and its data (packed)."""

    score: int
    reached_ms: int
    data: bytes = b""


# From its parts in order, without the cost of a call in Python.
_standing_of: Callable[[tuple[int, int, bytes]], Standing] = partial(tuple.__new__, Standing)


class ExplainedCell(NamedTuple):
    """One cell behind a score, as `explain` shows it.

    kind: what it is, in words.
    inc: the incarnation that wrote its value; None where that is not known.
    amount: what it adds to the score; None where it does not add up by itself.
    at_ms: when it rose, was reached, or happened; None where the cell does not say.
    name: the key, or the actor.
    reason, by: of a correction; `by` names its token.
    """

    kind: str
    inc: int | None
    amount: int | None
    at_ms: int | None
    name: str | None = None
    reason: str | None = None
    by: str | None = None


class ScoringRule:
    """How the entries of a board change cells, and how cells become scores.

    `Definition.scoring` is a board's rule, with its settings. Callers ask for it once for a batch,
    a window or a page, not for each entry. What holds for all boards of a rule is in its class.

    name: as a definition names it.
    options: the fields of a definition that go with this rule, and not with every other.
    kinds: the kinds of cells that count.
    register: the kind of the one cell that holds a member's score; None: its total does.
    timed: whether it keeps when a score was reached, for ties; then a score has a range, too.
    sketched: whether members have no cells of their own, and windows are computed from sketches.
    many_cells: whether a scan of all members reads their totals, as their cells are too many.
    has_amounts: whether a result is an amount (`add`) rather than a score.
    additive: whether a score is the sum of the member's results.
    best_wins, last_wins: whether a score is the member's best result, or its most recent one.
    plain_total: whether a total is the score as it stands.
    estimated: whether scores and ranks are estimates.
    rounded: whether scores are counts that people show in short, such as 1.2K.
    selective: whether a member's total alone says if it has a score, so that to know how many have
        one, all are read.
    adjustable: whether scores can be set, removed and imported.
    has_actors: whether entries name an actor.
    keeps_actors: whether the actors behind a member's score are kept by name.
    unranked: why a member with entries may have no score; empty: it always has one.
    kept: the rule in its place on a board that keeps its results; None: it can't keep them.
    default_range: the least and the greatest score where ties go by time and none is declared.
    extra_decimals: how many more decimal places a stored score has than an entry.
    """

    name: str
    options: frozenset[str] = frozenset()
    kinds: frozenset[Kind]
    register: Kind | None = None
    timed = True
    sketched = False
    many_cells = False
    has_amounts = False
    additive = False
    best_wins = False
    last_wins = False
    plain_total = False
    estimated = False
    rounded = False
    selective = False
    adjustable = False
    has_actors = False
    keeps_actors = False
    unranked = ""
    kept: type[ScoringRule] | None = None
    default_range = (-(2**27), 2**27 - 1)
    extra_decimals = 0

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.format = settings.score_format

    @property
    def counts_by_agent(self) -> bool:
        """Whether each agent has counters of its own, which it corrects for repeated keys."""
        return self.kinds >= COUNTER_KINDS

    # --- counting entries ------------------------------------------------------------------

    def reads(self, board: CountedBoard, entries: Sequence[Entry], writer: Writer) -> ReadSet:
        """What `count` will read for these entries."""
        reads, late = ReadSet(), Kind.RESULT in self.kinds  # closed windows know their keys, too
        register = None if self.register is None else slot_of_one(self.register)
        for entry, member, routes in writer.routed(board, entries):
            if register is not None:
                for route in routes.open:
                    reads.cells.add((route.space, member, register))
                continue
            slots = self.slots(entry, writer)
            for route in (*routes.open, *routes.closed) if late else routes.open:
                reads.totals.add((route.space, member))
                for slot in slots:
                    reads.cells.add((route.space, member, slot))
        return reads

    def slots(self, entry: Entry, writer: Writer) -> Sequence[bytes]:
        """The slots of its member that an entry reads, beside the total; it is not checked yet."""
        raise NotImplementedError

    def count(self, counting: Counting) -> None:
        """Count one board's entries: fill their `effect`."""
        counting.each(partial(self.count_entry, counting))

    def count_entry(self, counting: Counting, place: int, entry: Entry) -> dict[str, int]:
        """Count one entry, or refuse it and change nothing; the score by window is the answer."""
        raise NotImplementedError

    def checked_score(self, value: Score, field: str) -> int:
        """Convert a client's score to a stored one within the board's range.

        Raises:
            Malformed, OutOfRange
        """
        settings = self.settings
        if (
            type(value) is int
            and settings.least <= value <= settings.greatest
            and self.format is INTEGERS
        ):
            return value
        score = self.format.parse(value, field)
        if not settings.least <= score <= settings.greatest:
            settings.refuse_range(field, score, score)
        return score

    def check_merge(self, total: int, amount: int, window: str) -> None:
        """Raise OutOfRange if merging accounts may not add this amount to a total."""

    # --- reading scores --------------------------------------------------------------------

    def standing(self, total: Total | None) -> Standing | None:
        """The standing of a member from its total; None: it has none."""
        if total is None or not (total[0] or ranks_at_zero(total)):
            return None
        return _standing_of((saturated(total[0]), total[1], b""))

    def standing_in(self, value: Value) -> Standing:
        """The standing in a member's register."""
        raise NotImplementedError

    def standing_of(self, slots: Iterable[tuple[bytes, Value]]) -> Standing | None:
        """The standing of a member from all of its cells, given as (slot, value).

        None where no cell counts by this rule. Cells of other kinds are passed over.
        """
        mine = [(slot, value) for slot, value in slots if slot[0] in self.kinds]
        return None if self.sketched else self.standing(total_of(mine))

    def top(
        self,
        cells: Iterable[tuple[bytes, Value]],
        now_ms: int,
        hidden: Callable[[bytes], bool],
        fraction_bits: int,
    ) -> list[tuple[bytes, int]]:
        """The members of a window of sketches and their fixed-point scores, best first."""
        raise NotImplementedError

    def pooled(self, buckets: Iterable[Slots]) -> list[tuple[bytes, Value]]:
        """One member's cells in several windows, as one window's; see combining.py."""
        return [cell for bucket in buckets for cell in bucket]

    # --- explaining a score ----------------------------------------------------------------

    def parts(self, rows: Iterable[Row]) -> list[ExplainedCell]:
        """What each cell of a member adds to the score, for people."""
        return [part for row in rows if row.slot[0] in self.kinds for part in self.part(row)]

    def part(self, row: Row) -> Sequence[ExplainedCell]:  # noqa: ARG002
        """What one of the cells that count adds."""
        return ()

    def shares(
        self, parts: Sequence[ExplainedCell], score: int, reached_ms: int | None
    ) -> list[tuple[int | None, int]]:
        """(incarnation, amount) pairs that add up to a score; none if it cannot be divided."""
        if self.additive or self.keeps_actors:
            return [(part.inc, part.amount) for part in parts if part.amount is not None]
        if not (self.best_wins or self.last_wins):
            return []
        candidates = [part for part in parts if part.amount == score and part.kind != OVERRIDDEN]
        deciding = min(candidates, key=lambda part: part.at_ms != reached_ms, default=None)
        return [(None if deciding is None else deciding.inc, score)]

    def amount(self, stored: int) -> int:
        """What an entry added, from the number that its record or its result holds."""
        return stored


def count_each(
    rule: ScoringRule,
    board: CountedBoard,
    board_entries: BoardEntries,
    cells: Cells,
    writer: Writer,
    hlc: int,
) -> Effect:
    """Count entries of which each may be rejected alone: see `Effect.refused`."""
    counting = Counting(board, board_entries, cells, writer, hlc)
    rule.count(counting)
    return counting.effect
