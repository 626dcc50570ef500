"""The rule `sum`: entries add to a counter, once a key where they carry one.

An entry is counted in the slots of this incarnation, one `+` and one `-` in each window. With a key
it also writes a record (agent/crdt/idempotency_record.py), and is not counted where a record of its
key is known.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import NoReturn, TypeAlias

from agent.boards.rules.adjusted import MERGE_PARTS, adjustment_parts, restore_removed
from agent.boards.rules.base import ExplainedCell, ScoringRule, Settings
from agent.boards.rules.counting import CountedBoard, Counting, Note, ReadSet, Writer
from agent.boards.rules.kept_results import KeptResults
from agent.boards.rules.rejections import records_are_full, refuse_fields
from agent.boards.score_format import ScoreFormat
from agent.boards.windows.record_buckets import key_and_incarnation, keys_series, spaces_near
from agent.boards.windows.routing import Route
from agent.boards.windows.series import KEYS, RECORD_BUCKET_MS
from agent.crdt import compensation, counter, discount, hybrid_clock, idempotency_record, result
from agent.crdt.cell import Key, Row
from agent.crdt.idempotency_record import EffectParts, IdempotencyRecord
from agent.crdt.own_counter import (
    ABSENT,
    CHANGED,
    IMPLIED,
    Column,
    OwnCounter,
    own_counter,
    slot_part,
    total_part,
)
from agent.crdt.past_sums import is_past_sum
from agent.crdt.slot import COUNTER_KINDS, Kind, incarnation_of, prefix_of_key, slot_of_replica
from agent.crdt.total import REMOVED_FLAG, Total, grown, saturated, score_of
from agent.crdt.transfer import CREDIT, DEBIT, INCLUDED_SLOTS, flags_of
from agent.durations import duration_text
from agent.entry import (
    Entry,
    Score,
    given_time,
    integer,
    key_bytes,
    load_time_ms,
    rfc3339,
)
from agent.errors import Conflict, Gone, Malformed, OutOfRange, Refused
from agent.limits import COUNTER_SLOT_MAX, KEY_BYTES_MAX, SCORE_MAX, TIME_MS_MIN

# By the length of a key, what precedes it in a record's slot.
_KEY_HEADS = [prefix_of_key(Kind.RECORD, bytes(size))[:3] for size in range(KEY_BYTES_MAX + 1)]


class KeptSum(KeptResults):
    """`sum` on a board that keeps its results."""

    name = "sum"
    options = frozenset({"add", "grow_only", "results", "decimals", "columns", "best_of"})
    has_amounts = additive = True

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self.best_of = -settings.best_of if settings.low else settings.best_of
        self.letter = result.sum_rule(self.best_of)

    def number(self, counting: Counting, entry: Entry) -> int:
        """The `add` of an entry."""
        refuse_fields(entry, self.name, "score", "actor", "present")
        amount = added(entry, self.name, self.settings.entry_format)
        if amount < 0 and self.settings.grow_only:
            only_grows(self.format.show(amount), counting.board.name)
        return amount

    def check_total(self, number: int, total: Total | None, window: str) -> None:
        """Refuse what would take the sum out of range; back into it is allowed."""
        _check_increment(self.settings, total.score if total else 0, number, window)


def _check_increment(settings: Settings, total: int, amount: int, window: str) -> None:
    score = total + amount
    if settings.score_format.columns:
        settings.score_format.check_increment(total, amount, window)
    elif (amount > 0 and score > settings.greatest) or (amount < 0 and score < settings.least):
        settings.refuse_range("add", amount, score, window)


class Sum(ScoringRule):
    """What was added to a member in all regions."""

    name = "sum"
    options = KeptSum.options | {"key_retention"}
    kinds = COUNTER_KINDS | {Kind.COMPENSATION, Kind.ADJUSTMENT}
    has_amounts = additive = True
    adjustable = True
    plain_total = True
    kept = KeptSum

    def reads(self, board: CountedBoard, entries: Sequence[Entry], writer: Writer) -> ReadSet:
        """This incarnation's counters, and the records of the keys."""
        routing, now_ms = writer.routing(board), writer.now_ms
        up = slot_of_replica(Kind.UP, writer.inc)
        down = slot_of_replica(Kind.DOWN, writer.inc)
        counters = defaultdict[Column, set[bytes]](set)
        reads = ReadSet(counters=counters, keys=defaultdict(set))
        seen: set[str] = set()  # members with an entry of now: all of those need the same
        routes = routing.at(now_ms)
        columns: list[set[bytes]] = []  # the members to read in each open window of `routes`
        from_ms = to_ms = 0  # the times for which both hold
        for entry in entries:
            at_ms = entry.at
            takes_away = type(entry.add) is not int or entry.add < 0  # others are not parsed yet
            if at_ms is None and entry.key is None:
                if entry.member in seen and not takes_away:
                    continue
                seen.add(entry.member)
                at_ms = now_ms
            elif type(at_ms) is not int or not from_ms <= at_ms < to_ms:
                at_ms = load_time_ms(entry, now_ms)
            if not from_ms <= at_ms < to_ms:
                _, _, from_ms, to_ms = routes = routing.at(at_ms)
                columns = [counters[route.space, up] for route in routes.open]
            member = entry.member.encode("utf-8", "replace")
            for members in columns:
                members.add(member)
            if takes_away:
                for route in routes.open:
                    reads.cells.add((route.space, member, down))
            if entry.key is not None:
                reads.keyed += 1
                for route in routes.closed:
                    counters[route.space, up].add(member)
                key = entry.key.encode("utf-8", "replace")
                if at_ms >= 0 and len(key) <= KEY_BYTES_MAX:  # others will be rejected
                    buckets = spaces_near(board.name, at_ms // RECORD_BUCKET_MS, board.generation)
                    reads.keys[buckets].add((member, _KEY_HEADS[len(key)] + key))
        return reads

    def count(self, counting: Counting) -> None:
        """Add up one board's entries."""
        SumCounting(self, counting).run()

    def parts(self, rows: Iterable[Row]) -> list[ExplainedCell]:
        """With columns, one net amount per incarnation: an entry's columns differ in sign."""
        sides = defaultdict[int, list[Row]](list)
        for row in rows:
            sides[flags_of(row.slot) & (DEBIT | CREDIT)].append(row)
        parts = super().parts(_with_resolved_discounts(sides.pop(0, [])))
        for side, transfers in sides.items():
            parts += self.merge_parts(side, score_of((row.slot, row.value) for row in transfers))
        if not self.format.columns:
            return parts
        net: dict[int | None, ExplainedCell] = {}
        others = []
        for part in parts:
            if part.kind not in ("added", "taken away"):
                others.append(part)
                continue
            known = net.get(part.inc, part._replace(amount=0))
            amount = (known.amount or 0) + (part.amount or 0)
            net[part.inc] = ExplainedCell(
                "added", part.inc, amount, max(known.at_ms or 0, part.at_ms or 0)
            )
        return [*net.values(), *others]

    def merge_parts(self, side: int, stored: int) -> list[ExplainedCell]:
        """The net amount of all debits or of all credits."""
        return [ExplainedCell(MERGE_PARTS[side], None, stored, None)]

    def check_merge(self, total: int, amount: int, window: str) -> None:
        """Reject (OutOfRange) an amount from another member that does not fit a total."""
        _check_increment(self.settings, total, amount, window)

    def part(self, row: Row) -> Sequence[ExplainedCell]:
        """What one incarnation added or took away, or what was taken out of it."""
        slot, (major, minor, _) = row.slot, row.value
        if slot[0] == Kind.ADJUSTMENT:
            return adjustment_parts(row, additive=True)
        if is_past_sum(slot):
            amount = major if slot[0] == Kind.UP else -major
            return [ExplainedCell("imported history", row.inc, amount, minor)]
        if slot in INCLUDED_SLOTS.values():
            amount = major if slot[0] == Kind.UP else -major
            return [ExplainedCell("included in total", row.inc, amount, None)]
        if slot[0] != Kind.COMPENSATION:
            up = slot[0] == Kind.UP
            word, amount = ("added", major) if up else ("taken away", -major)
            return [ExplainedCell(word, incarnation_of(slot), amount, minor)]
        if not major and not minor and compensation.is_archive(slot):
            return []
        key, inc = key_and_incarnation(slot)
        word = "counted twice" if key else "discounted by an operator"  # no entry has an empty key
        return [ExplainedCell(word, inc, minor - major, None, key or None)]


def _with_resolved_discounts(rows: Iterable[Row]) -> Iterator[Row]:
    """Rows in the order of their spaces, with each discount reduced to its effect."""
    for _, group in groupby(rows, lambda row: row.space):
        bucket = list(group)
        cells = discount.resolved([(row.slot, row.value) for row in bucket])
        for row, (slot, (major, minor, _)) in zip(bucket, cells, strict=True):
            yield row._replace(slot=slot, major=major, minor=minor)


_Window: TypeAlias = tuple[
    str, bytes, bytes, bool, dict[bytes, OwnCounter], Mapping[bytes, OwnCounter]
]
"""The parts of a `Route`, the counters that the entries have changed, and those before them."""


class SumCounting:
    """The entries of one board on their way into counters.

    slot_max: how much one slot holds, in the unit of `add`.
    """

    slot_max = COUNTER_SLOT_MAX

    def __init__(self, rule: Sum, counting: Counting) -> None:
        self._rule = rule
        self._settings = settings = rule.settings
        self._counting = counting
        self._cells = counting.cells
        self._effect = counting.effect
        self._board = counting.board
        self._least, self._greatest = settings.least, settings.greatest
        self._add_limits = settings.add_limits
        self._adjusts = bool(rule.format.columns)  # whether `_stored_amount` is needed
        inc = counting.writer.inc
        self._up = slot_of_replica(Kind.UP, inc)
        self._down = slot_of_replica(Kind.DOWN, inc)
        self._inc = inc.to_bytes(8)
        self._routes: tuple[Route, ...] = ()
        self._windows: list[_Window] = []  # of these routes
        self._has_zeros = False
        self._retention_ms = settings.key_retention_ms
        # What this agent has closed it never takes again, whatever its clock says; nor what was
        # collected before it joined.
        board = self._board
        marks, series = counting.writer.marks, keys_series(board.name, board.generation)
        closed = max(
            marks.window(Kind.CLOSE, series, counting.writer.agent), marks.collected(series)
        )
        bucket = KEYS.window(closed) if closed else None
        self._closed_to_ms = -1 if bucket is None else bucket.end_ms - 1
        # Entries with a key are taken from this time on: see `_time_of_key`.
        self._keys_from_ms = max(
            self._closed_to_ms, counting.writer.now_ms - self._retention_ms, TIME_MS_MIN
        )
        self._members: dict[str, bytes] = {}  # the names that passed validation

    def run(self) -> None:
        """Count all entries."""
        counting, effect = self._counting, self._effect
        scores, now_ms = effect.scores, counting.writer.now_ms
        current, formatted = counting.routing.at(now_ms), not self._rule.format.plain
        for place, entry in enumerate(counting.board_entries.entries):
            try:
                amount = entry.add
                if (
                    type(amount) is not int
                    or formatted
                    or not -SCORE_MAX <= amount <= SCORE_MAX
                    or entry.score is not None
                    or entry.data is not None
                    or entry.actor is not None
                    or entry.present is not None
                ):
                    amount = self.amount_of(entry)
                if entry.key is not None:
                    scores.append(self._count_keyed(place, entry, amount, key_bytes(entry.key)))
                    continue
                if entry.at is None:
                    at_ms, routes = now_ms, current
                else:
                    at_ms = counting.time_of(entry)
                    routes = counting.routing.at(at_ms)
                if routes.closed or not routes.open:
                    routes = counting.routes(place, at_ms)
                member = self._members.get(entry.member) or self._member(entry.member)
                scores.append(self._add(member, amount, at_ms, routes.open))
            except Refused as error:
                counting.refuse(place, error)
        slots = (each[3] for column in effect.counters.values() for each in column.values())
        if self._board.has_removals and (self._has_zeros or max(slots, default=0) >= REMOVED_FLAG):
            restore_removed(counting, self._up)

    def amount_of(self, entry: Entry) -> int:
        """The `add` of an entry that the quick check in `run` did not pass.

        Raises:
            Malformed, OutOfRange
        """
        rule = self._rule.name
        refuse_fields(entry, rule, "actor", "present")
        if entry.score is not None:
            raise Malformed(f"a board with rule {rule!r} requires 'add'", field="score")
        if entry.data is not None:
            raise Malformed(f"a board with rule {rule!r} does not store data", field="data")
        return added(entry, rule, self._settings.entry_format)

    def _add(
        self,
        member: bytes,
        amount: int,
        at_ms: int,
        routes: tuple[Route, ...],
        effects: list[EffectParts] | None = None,
    ) -> dict[str, int]:
        """Count an entry in all of these windows, or in none; returns the scores by window.

        Args:
            effects: for a keyed entry, receives what its record has to say.
        """
        if self._add_limits is not None:
            self._add_limits.check(amount)
        windows = self._windows if routes is self._routes else self._use(routes)
        if self._adjusts:
            totals = zip(routes, self._scores(member, routes), strict=True)
            amount = self._stored_amount(amount, [(route.window, score) for route, score in totals])
        if amount < 0:
            return self._subtract(member, -amount, at_ms, effects)
        if not amount:
            return self._add_zero(member, at_ms, effects)
        scores, updates, status = {}, [], CHANGED if effects is None else IMPLIED
        # `counter.add` and `total.grown` in one step, as this runs for most entries.
        for window, _, shape, shown, changed, before in windows:
            score, reached_ms, rose, slots, up, up_ms, was = changed.get(member) or before[member]
            if at_ms > up_ms or not up:
                up_ms = at_ms
            if up_ms > reached_ms or not rose:
                reached_ms = up_ms
            if was == ABSENT:
                slots += 1
            score += amount
            up += amount
            if score > self._greatest:
                self._settings.refuse_range("add", amount, score, window)
            if up > COUNTER_SLOT_MAX:
                self._slot_is_full(window)
            updates.append((changed, (score, reached_ms, True, slots, up, up_ms, status)))
            if shown:
                scores[window] = score if score > 0 else saturated(score - amount) + amount
            if effects is not None:
                effects.append((shape, window, amount, up, up_ms))
        for changed, new in updates:
            changed[member] = new
        return scores

    def _subtract(
        self, member: bytes, amount: int, at_ms: int, effects: list[EffectParts] | None
    ) -> dict[str, int]:
        """As `_add`, for the `-` slot, which is written as a cell of its own."""
        if self._settings.grow_only:
            only_grows(self._rule.format.show(-amount), self._board.name)
        scores, updates, effect = {}, [], self._effect
        for window, space, shape, shown, changed, before in self._windows:
            score, reached_ms, rose, slots, up, up_ms, status = (
                changed.get(member) or before[member]
            )
            key = (space, member, self._down)
            held = effect.values.get(key) or self._cells.value(key)
            down = counter.add(held, amount, at_ms)
            score -= amount
            if score < self._least:  # concurrent regions may have left it above the range
                self._settings.refuse_range("add", -amount, score, window)
            if down[0] > COUNTER_SLOT_MAX:
                self._slot_is_full(window)
            if not rose and down[1] > reached_ms:
                reached_ms = down[1]
            new = (score, reached_ms, rose, slots + (held is None), up, up_ms, status)
            updates.append((changed, new, key, down))
            if shown:
                scores[window] = saturated(score + amount) - amount
            if effects is not None:
                effects.append((shape, window, -amount, down[0], down[1]))
        for changed, new, key, down in updates:
            changed[member], effect.values[key] = new, down
            if effects is not None:
                effect.implied.add(key)
            elif effect.implied:
                effect.implied.discard(key)
        return scores

    def _add_zero(
        self, member: bytes, at_ms: int, effects: list[EffectParts] | None
    ) -> dict[str, int]:
        """Adding 0 makes an unknown member known, and a slot that a record names must exist.

        A member that is known from its history needs a slot too, because that can be undone.
        """
        scores, self._has_zeros = {}, True
        needs_slot = effects is not None or self._board.has_history
        for window, _, shape, shown, changed, before in self._windows:
            old = changed.get(member) or before[member]
            total, value = total_part(old), counter.add(slot_part(old), 0, at_ms)
            if old[6] == ABSENT and (needs_slot or total is None):
                status = CHANGED if effects is None else IMPLIED
                changed[member] = own_counter(grown(total, Kind.UP, None, value), value, status)
            if shown:
                scores[window] = saturated(old[0])
            if effects is not None:
                effects.append((shape, window, 0, value[0], value[1]))
        return scores

    def _stored_amount(self, amount: int, scores: list[tuple[str, int]]) -> int:
        """Check an amount against the member's score in each window; returns the counters' gain."""
        for window, score in scores:
            self._rule.format.check_increment(score, amount, window)
        return amount

    def _member(self, name: str) -> bytes:
        """Validate and encode a member's name, and remember it for the other entries."""
        member = self._counting.board.member_bytes(name)
        self._counting.check_member(member)
        self._members[name] = member
        return member

    def _use(self, routes: tuple[Route, ...]) -> list[_Window]:
        """Make these the current routes; returns their windows."""
        if routes is not self._routes:
            self._routes, self._windows = routes, []
            for route in routes:
                column = (route.space, self._up)
                changed = self._effect.counters.setdefault(column, {})
                self._windows.append((*route, changed, self._cells.counters(column)))
        return self._windows

    def _scores(self, member: bytes, routes: tuple[Route, ...]) -> list[int]:
        """A member's current score in each of these windows."""
        return [
            saturated((changed.get(member) or before[member])[0])
            for _, _, _, _, changed, before in self._use(routes)
        ]

    def _slot_is_full(self, window: str) -> NoReturn:
        entry_format = self._settings.entry_format
        limit = "its counter" if entry_format.columns else entry_format.show(self.slot_max)
        raise OutOfRange(
            "out_of_range",
            f"the total added to the member through this agent would exceed {limit},"
            f" in window {window!r}",
            field="add",
        )

    # --- once a key ------------------------------------------------------------------------

    def _count_keyed(self, place: int, entry: Entry, amount: int, key: bytes) -> dict[str, int]:
        """Count an entry and write a record of its key, unless there is one already.

        Raises:
            Refused: among others `key_conflict`: the key was counted with other content.
        """
        counting, writer = self._counting, self._counting.writer
        known = self._members.get(entry.member)
        member = known or self._member(entry.member)
        at_ms = entry.at
        if type(at_ms) is not int or not self._keys_from_ms < at_ms <= writer.now_ms:
            at_ms = self._time_of_key(entry)
        routes = counting.routing.at(at_ms)
        buckets = spaces_near(self._board.name, at_ms // RECORD_BUCKET_MS, self._board.generation)
        prefix = _KEY_HEADS[len(key)] + key
        slot = prefix + self._inc
        records = []
        for row in self._cells.key_records(buckets, (member, prefix)):
            if record := idempotency_record.unpack(row.value):
                records.append((int.from_bytes(row.slot[-8:]), record))  # noqa: PERF401 -- rare
        for space in buckets if known else ():
            value = self._effect.records.get((space, member, slot))
            if value and (record := idempotency_record.unpack(value)):
                records.append((writer.inc, record))
        cell = (buckets[0], member, slot)
        content = digest = idempotency_record.content_of(amount, at_ms)
        if entry.undated:
            content = idempotency_record.undated(digest, self._retention_ms)
        if records:
            bucket = at_ms // RECORD_BUCKET_MS
            records = [r for r in records if r[1].at_ms // RECORD_BUCKET_MS == bucket] or records
            first = idempotency_record.first(records)
            if not first.content.startswith(digest):
                raise Conflict(
                    "key_conflict",
                    f"idempotency key {entry.key!r} was already used with different parameters",
                    field="key",
                    hint="send the same `add` and `at` in every retry, or use a new key",
                )
            self._count_in_missing(records, cell, amount, at_ms, content, routes.open)
            counted = {effect.window for _, record in records for effect in record.effects}
            late = tuple(it.window for it in routes.closed if it.shown and it.window not in counted)
            self._effect.notes[place] = Note(late, hybrid_clock.ms_of(first.hlc))
            windows = routes.open + routes.closed
            scores = zip(windows, self._scores(member, windows), strict=True)
            return {route.window: score for route, score in scores if route.shown}
        if len(self._effect.records) >= writer.records_left:
            raise records_are_full(writer)
        if routes.closed or not routes.open:
            routes = counting.routes(place, at_ms)
        return self._add_recorded(cell, amount, at_ms, content, routes.open)

    def _count_in_missing(
        self,
        records: list[tuple[int, IdempotencyRecord]],
        cell: Key,
        amount: int,
        at_ms: int,
        content: bytes,
        routes: tuple[Route, ...],
    ) -> None:
        """Count a retry in the windows that no region that counted its key knew of.

        A definition that was on its way then has arrived. One incarnation has one record of a key.
        """
        writer, generation = self._counting.writer, self._board.generation
        if any(inc == writer.inc or record.generation != generation for inc, record in records):
            return
        counted = {
            (effect.shape, effect.window) for _, record in records for effect in record.effects
        }
        missing = tuple(route for route in routes if (route.shape, route.window) not in counted)
        if not missing or len(self._effect.records) >= writer.records_left:
            return
        with suppress(OutOfRange):  # the retry succeeds even if these windows have no room for it
            self._add_recorded(cell, amount, at_ms, content, missing)

    def _time_of_key(self, entry: Entry) -> int:
        """The time of a keyed entry, while its key can still be recorded from others.

        Raises:
            Malformed: it has none.
            Gone: (`key_expired`)
        """
        writer = self._counting.writer
        if given_time(entry) is None:
            raise Malformed(
                "missing; an entry with a `key` requires the event time",
                field="at",
                hint="send the same `at` in every retry, or use a UUIDv7 or ULID as the key",
            )
        at_ms = self._counting.time_of(entry)
        if writer.now_ms - self._retention_ms < at_ms <= self._closed_to_ms:
            raise Gone(
                "key_expired",
                f"keys up to {rfc3339(self._closed_to_ms)} have expired: a clock was ahead,"
                " or the board's `key_retention` was shorter",
                field="at",
                hint="omit the key to skip deduplication, or reset the board to accept keys again",
            )
        if at_ms <= writer.now_ms - self._retention_ms:
            raise Gone(
                "key_expired",
                f"{rfc3339(at_ms)} is too old; this board retains idempotency keys for"
                f" {duration_text(self._retention_ms)} (`key_retention`), and the agent's clock"
                f" shows {rfc3339(writer.now_ms)}",
                field="at",
                hint="the entry may already be counted; omit the key to skip deduplication."
                " If the agent has a manual clock, send that clock's time as `at`",
            )
        return at_ms

    def _add_recorded(
        self,
        cell: Key,
        amount: int,
        at_ms: int,
        content: bytes,
        routes: tuple[Route, ...],
    ) -> dict[str, int]:
        """Count an entry as `_add` does, and write its record into `cell`."""
        effects: list[EffectParts] = []
        scores, effect = self._add(cell[1], amount, at_ms, routes, effects), self._effect
        effect.hlc = hybrid_clock.tick(effect.hlc, self._counting.writer.now_ms)
        record = (effect.hlc, at_ms, content, self._board.generation, effects)
        effect.records[cell] = idempotency_record.pack(record)
        return scores


def only_grows(amount: Score, board: str) -> NoReturn:
    """Reject a negative amount on a `grow_only` board."""
    raise OutOfRange(
        "grow_only", f"{amount} is negative, but board {board!r} only grows", field="add"
    )


def added(entry: Entry, rule: str, entry_format: ScoreFormat | None = None) -> int:
    """The `add` of an entry as a stored amount. Rules that only count integers pass no format.

    Raises:
        Malformed: it has none.
        OutOfRange: it is beyond +-(2**53 - 1).
    """
    if entry.add is None:
        raise Malformed(f"missing; a board with rule {rule!r} requires it", field="add")
    if entry_format is not None:
        return entry_format.parse(entry.add, "add", increment=True)
    if isinstance(entry.add, dict):
        raise Malformed(f"a board with rule {rule!r} requires a number", field="add")
    return integer(entry.add, "add", "multiply all amounts by a constant, such as 100")
