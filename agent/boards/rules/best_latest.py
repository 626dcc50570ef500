"""The rules `best` and `latest`: the best or the newest result counts.

An entry is idempotent by itself: a key is accepted, not remembered, and never a conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeAlias

from agent.boards.rules.adjusted import MERGE_PARTS, adjustment_parts, standing_set_by
from agent.boards.rules.base import (
    NOT_NEGATIVE,
    OVERRIDDEN,
    ExplainedCell,
    ScoringRule,
    Settings,
    Standing,
)
from agent.boards.rules.counting import CountedBoard, Counting, ReadSet, Writer
from agent.boards.rules.history import since_ms_in
from agent.boards.rules.kept_results import KeptResults
from agent.boards.rules.rejections import refuse_fields
from agent.crdt import body, hybrid_clock, max_register
from agent.crdt.adjustment import OVERLAY_SLOT, Adjustment, adjustment_in
from agent.crdt.cell import Key, Row, Value, join
from agent.crdt.slot import Kind, slot_of_one
from agent.crdt.transfer import PAST_ROW_SLOT, flags_of
from agent.entry import Entry, given_time, key_bytes
from agent.errors import Malformed
from agent.limits import DATA_BYTES_MAX, TIME_MS_MIN

ValueOf: TypeAlias = Callable[[bytes], Value | None]
"""Looks up one member's cells by slot."""

_SLOTS = {kind: slot_of_one(kind) for kind in (Kind.BEST, Kind.LATEST)}


class Register(ScoringRule):
    """A rule by which one cell holds a member's score."""

    register: Kind
    adjustable = True

    def reads(self, board: CountedBoard, entries: Sequence[Entry], writer: Writer) -> ReadSet:
        """The members' registers and, if the board has any, their adjustments."""
        reads = super().reads(board, entries, writer)
        if board.has_adjusted_registers:
            reads.cells |= {(space, member, OVERLAY_SLOT) for space, member, _ in reads.cells}
        if spaces := board.history_spaces:
            reads.cells |= {(*key[:2], PAST_ROW_SLOT) for key in reads.cells if key[0] in spaces}
        return reads

    def value(
        self, counting: Counting, current: Value | None, score: int, at_ms: int | None, data: bytes
    ) -> Value:
        """The value that an entry writes into its cell; the greater one stands there."""
        raise NotImplementedError

    def value_for(self, standing: Standing) -> Value:
        """The value of a dated entry that gives this standing; the inverse of `standing_in`."""
        raise NotImplementedError

    def count_entry(self, counting: Counting, place: int, entry: Entry) -> dict[str, int]:
        """Join the entry's score to the register of its member."""
        effect, member = counting.effect, counting.board.member_bytes(entry.member)
        counting.check_member(member)
        score = score_in(entry, self)
        if entry.key is not None:
            key_bytes(entry.key)
        at_ms = None if given_time(entry) is None else counting.time_of(entry)
        data = body.pack(entry.data, "data", DATA_BYTES_MAX)
        routes = counting.routes(place, counting.writer.now_ms if at_ms is None else at_ms)
        slot, scores, superseded = _SLOTS[self.register], {}, []
        for route in routes.open:
            key = (route.space, member, slot)
            current = effect.values.get(key) or counting.cells.value(key)
            own = self.value(counting, current, score, at_ms, data)
            value = join(current, own)
            if counting.board.is_import:
                self._count_imported(counting, key, own)
            elif value is not current:
                effect.values[key] = value
            if counting.board.has_adjusted_registers:
                standing = self._count_adjusted(counting, key, own, at_ms, retry=own == current)
                wins = standing == self.standing_in(own)
            else:
                standing = self.standing_in(value)
                wins = value == own or standing == self.standing_in(own)
            if not route.shown:
                continue
            if not wins:
                superseded.append(route.window)
            if standing is not None:
                scores[route.window] = standing.score
        if superseded:
            effect.note_superseded(place, *superseded)
        return scores

    def _count_adjusted(
        self, counting: Counting, key: Key, own: Value, at_ms: int | None, *, retry: bool
    ) -> Standing | None:
        """Record an entry that follows its member's correction; return the member's standing."""

        def value_of(slot: bytes) -> Value | None:
            return counting.value((key[0], key[1], slot))

        known = adjustment_in(value_of(OVERLAY_SLOT))
        if known is None:
            return self.standing_in(counting.value(key) or own)
        follows = at_ms is None or (
            at_ms >= known.at_ms and not retry and not known.has_moved(own, at_ms)
        )
        if known.is_correction and follows and not counting.board.is_import:
            for slot in known.entry_slots:
                since = value_of(slot)
                if since is None or own > since:
                    counting.effect.values[key[0], key[1], slot] = own
                elif self.last_wins and (at_ms is None or self._carries_data(known, since)):
                    # It follows the correction, whose data may have the same or a later time.
                    counting.effect.values[key[0], key[1], slot] = (since[0] + 1, *own[1:])
        return self.adjusted(known, value_of)

    def _carries_data(self, correction: Adjustment, value: Value) -> bool:
        """Whether a register only repeats a correction's score and time, to hold its `data`."""
        if correction.target is None or not value[2]:
            return False
        return value[:2] == self.value_for(Standing(correction.score, correction.at_ms, b""))[:2]

    def _count_imported(self, counting: Counting, key: Key, own: Value) -> None:
        space, member, _ = key

        def value_of(slot: bytes) -> Value | None:
            if slot == OVERLAY_SLOT and not counting.board.has_adjusted_registers:
                return None
            return counting.value((space, member, slot))

        is_past = space in counting.board.history_spaces
        for slot, value in self.imported(own, value_of, is_past=is_past).items():
            counting.effect.values[space, member, slot] = value

    def imported(self, row: Value, value_of: ValueOf, *, is_past: bool) -> dict[bytes, Value]:
        """The cells that an imported, dated result changes. Rewinds keep one that `is_past`."""
        slots = [self.register.to_bytes(), *([PAST_ROW_SLOT] if is_past else [])]
        known = adjustment_in(value_of(OVERLAY_SLOT))
        if known and known.is_correction and self._follows(row, known, value_of, is_past=is_past):
            slots += known.entry_slots
        cells = {slot: row for slot in slots if (stored := value_of(slot)) is None or row > stored}
        if is_past and known and not known.is_correction:
            total = self.over_past_row(known, row)
            if total != known:
                cells[OVERLAY_SLOT] = total.pack()
        return cells

    def over_past_row(self, total: Adjustment, row: Value | None) -> Adjustment:  # noqa: ARG002
        """An imported total that overrides a past row, if the rule would not prefer it anyway."""
        return total

    def _follows(self, row: Value, known: Adjustment, value_of: ValueOf, *, is_past: bool) -> bool:
        """Whether an imported result counts in spite of a correction, or of a merge's removal."""
        at_ms, stored = self.standing_in(row).reached_ms, value_of(self.register.to_bytes())
        since_ms, moved = since_ms_in(known.key) if is_past else None, known.moved_record
        if moved or (known.is_merge and since_ms is None):
            record = value_of(moved.slot) if moved else stored
            if record is not None and row <= record:
                return False
        if since_ms is None:
            return at_ms >= known.at_ms and row != stored
        if known.is_merge:
            rival = value_of(PAST_ROW_SLOT)
        else:
            standing = self.adjusted(known, value_of)
            rival = None if standing is None else self.value_for(standing)
        return at_ms >= since_ms and (rival is None or row > rival)

    def past_since_ms(self, adjustment: Adjustment | None) -> int:
        """The earliest date of a past row that an adjustment does not override."""
        if adjustment is None or not adjustment.is_correction:
            return TIME_MS_MIN
        since_ms = since_ms_in(adjustment.key)
        return adjustment.at_ms if since_ms is None else since_ms

    def standing_of(self, slots: Iterable[tuple[bytes, Value]]) -> Standing | None:
        """The standing of a member from all of its cells."""
        return self.standing_from(dict(slots).get)

    def standing_from(self, value_of: ValueOf) -> Standing | None:
        """The standing of a member, reading only the cells that decide it."""
        if adjustment := adjustment_in(value_of(OVERLAY_SLOT)):
            return self.adjusted(adjustment, value_of)
        value = value_of(self.register.to_bytes())
        return None if value is None else self.standing_in(value)

    def adjusted(self, adjustment: Adjustment, value_of: ValueOf) -> Standing | None:
        """The standing of a member that has an adjustment."""
        raise NotImplementedError

    def parts(self, rows: Iterable[Row]) -> list[ExplainedCell]:
        """The registers and the adjustment; entries that a correction overrode are marked."""
        cells, merges = [], []
        for row in rows:
            if row.slot[0] in self.kinds:
                cells.append(row)
            elif kind := MERGE_PARTS.get(flags_of(row.slot)):
                merges.append(ExplainedCell(kind, row.inc, *self.standing_in(row.value)[:2]))
        values = {row.slot: row.value for row in cells}
        known = adjustment_in(values.get(OVERLAY_SLOT))
        if known is None or not known.is_correction:
            return super().parts(cells) + merges
        standing, parts = self.standing_from(values.get), list[ExplainedCell]()
        cells = [
            row
            for row in cells
            if row.slot != known.since_slot or not self._carries_data(known, row.value)
        ]
        for row in {row.value: row for row in cells}.values():  # an entry may be in two registers
            counts = row.slot == OVERLAY_SLOT or self.standing_in(row.value) == standing
            parts += [p if counts else p._replace(kind=OVERRIDDEN) for p in self.part(row)]
        return parts + merges

    def part(self, row: Row) -> Sequence[ExplainedCell]:
        """The score in a register, and who wrote it."""
        if row.slot == OVERLAY_SLOT:
            return adjustment_parts(row, additive=False)
        score, reached_ms, _ = self.standing_in(row.value)
        return [ExplainedCell(self.name, row.inc, score, reached_ms)]


class KeptBest(KeptResults):
    """`best` on a board that keeps its results."""

    name = "best"
    options = frozenset({"results", "decimals", "columns"})
    best_wins = True
    default_range = NOT_NEGATIVE

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self.letter = "l" if settings.low else "h"

    def number(self, counting: Counting, entry: Entry) -> int:  # noqa: ARG002 -- `sum` names its board
        """The `score` of an entry, in the board's range."""
        return score_in(entry, self)

    def supersedes(self, standing: Standing, score: int, at_ms: int) -> bool:
        """Whether the standing comes from another result."""
        return (standing.score, standing.reached_ms) != (score, at_ms)


class Best(Register):
    """The best score that a member ever had; of equal ones the first.

    Its cell is a max-register: see agent/crdt/max_register.py.
    """

    name = "best"
    options = frozenset({"results", "decimals", "columns"})
    kinds = frozenset({Kind.BEST, Kind.OVERLAY, Kind.SINCE_CORRECTION})
    register = Kind.BEST
    best_wins = True
    kept = KeptBest
    default_range = NOT_NEGATIVE

    def value(
        self, counting: Counting, _current: Value | None, score: int, at_ms: int | None, data: bytes
    ) -> Value:
        """A value that is greater where the score is better."""
        at_ms = counting.writer.now_ms if at_ms is None else at_ms
        return max_register.of(score, at_ms, data, low=self.settings.low)

    def value_for(self, standing: Standing) -> Value:
        """The value of a score that was first reached at that time."""
        return max_register.of(*standing, low=self.settings.low)

    def standing_in(self, value: Value) -> Standing:
        """The best score, and when it was first reached."""
        return tuple.__new__(Standing, max_register.value(value, low=self.settings.low))

    def adjusted(self, adjustment: Adjustment, value_of: ValueOf) -> Standing | None:
        """The better of the adjustment and the entries that it does not override."""
        value, base = best_entry(adjustment, value_of), standing_set_by(adjustment)
        if value is None or (base is not None and self.value_for(base)[:2] > value[:2]):
            return base
        return self.standing_in(value)


class Latest(Register):
    """The newest score of a member.

    Its cell is an LWW-register, (hybrid time, score, data): Johnson, Thomas: The maintenance of
    duplicate databases (RFC 677, 1975). An entry with a time of its own has counter 0 and never
    moves the clock. Equal times: the higher score, then the greater data bytes.
    """

    name = "latest"
    options = frozenset({"decimals", "columns"})
    kinds = frozenset({Kind.LATEST, Kind.OVERLAY, Kind.SINCE_CORRECTION})
    register = Kind.LATEST
    last_wins = True

    def value(
        self, counting: Counting, current: Value | None, score: int, at_ms: int | None, data: bytes
    ) -> Value:
        """A value that is greater where the time is newer."""
        if at_ms is not None:
            return (hybrid_clock.of_ms(at_ms), score, data)
        hlc = counting.effect.hlc = hybrid_clock.tick(counting.effect.hlc, counting.writer.now_ms)
        # Above what it has seen, even a stamp from the future that did not move the clock.
        stamp = hlc if current is None else max(hlc, min(current[0] + 1, hybrid_clock.LATEST))
        return (stamp, score, data)

    def value_for(self, standing: Standing) -> Value:
        """The value of a score with a time of its own."""
        return (hybrid_clock.of_ms(standing.reached_ms), standing.score, standing.data)

    def standing_in(self, value: Value) -> Standing:
        """The newest score, and its time."""
        return Standing(value[1], hybrid_clock.ms_of(value[0]), value[2])

    def over_past_row(self, total: Adjustment, row: Value | None) -> Adjustment:
        """An imported total that overrides a past row, unless that row has a later date."""
        if row is None or hybrid_clock.ms_of(row[0]) > total.date_ms:
            return total
        return total._replace(offset=max(total.offset, row[0], 1))

    def past_since_ms(self, adjustment: Adjustment | None) -> int:
        """An imported total overrides past rows too."""
        if adjustment is not None and not adjustment.is_correction:
            return adjustment.date_ms + 1
        return super().past_since_ms(adjustment)

    def adjusted(self, adjustment: Adjustment, value_of: ValueOf) -> Standing | None:
        """The newest entry that the adjustment does not override, or else the adjustment."""
        value = value_of(Kind.LATEST.to_bytes())
        if not adjustment.is_correction:
            if value is not None and adjustment.offset and value[0] <= adjustment.offset:
                value = None
        elif value is None or hybrid_clock.ms_of(value[0]) <= adjustment.at_ms:
            value = value_of(adjustment.since_slot)
        return standing_set_by(adjustment) if value is None else self.standing_in(value)


def best_entry(adjustment: Adjustment | None, value_of: ValueOf) -> Value | None:
    """A member's best entry on a `best` board that its adjustment does not override."""
    if adjustment is None or not adjustment.is_correction:
        return value_of(Kind.BEST.to_bytes())
    value = value_of(adjustment.since_slot)
    if moved := adjustment.moved_record:
        record = value_of(moved.slot)
        if record is not None and record[:2] > moved.order:  # concurrent with the merge
            return join(value, record)
    return value


def score_in(entry: Entry, rule: ScoringRule) -> int:
    """The `score` of an entry.

    Raises:
        Malformed: it has none, or a field that does not go with its board.
        OutOfRange: it is not in the board's range.
    """
    if entry.actor is not None or entry.present is not None:
        refuse_fields(entry, rule.name, "actor", "present")
    if entry.add is not None:
        raise Malformed(f"a board with rule {rule.name!r} requires 'score'", field="add")
    if entry.score is None:
        raise Malformed(f"missing; a board with rule {rule.name!r} requires it", field="score")
    return rule.checked_score(entry.score, "score")
