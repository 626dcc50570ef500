"""The rule `sum`: entries add to a counter, once a key where they carry one.

An entry is counted in the slots of this incarnation, one `+` and one `-` in each window. With a key
it also writes a record (agent/crdt/idempotency_record.py), and is not counted where a record of its
key is known.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NoReturn

from agent.boards.rules.adjusted import adjustment_parts, restore_removed
from agent.boards.rules.base import (
    Cells,
    CountedBoard,
    Counting,
    Note,
    Part,
    ReadSet,
    ScoringRule,
    Settings,
    Writer,
    records_are_full,
    refuse_fields,
    refuse_range,
)
from agent.boards.rules.kept_results import KeptResults
from agent.boards.score_format import ScoreFormat
from agent.boards.windows.record_buckets import key_and_incarnation, keys_series, record_groups
from agent.boards.windows.routing import Route
from agent.boards.windows.series import KEYS, RECORD_BUCKET_MS
from agent.crdt import counter, hybrid_clock, idempotency_record, result
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup, Value
from agent.crdt.idempotency_record import Effect, IdempotencyRecord, effect_of, record_of
from agent.crdt.slot import COUNTER_KINDS, Kind, incarnation_of, slot_of_replica
from agent.crdt.total import REMOVED_FLAG, Total, grown, saturated
from agent.entry import (
    Entry,
    Score,
    given_time,
    integer,
    key_bytes,
    load_time_ms,
    name_bytes,
    rfc3339,
)
from agent.errors import Conflict, Gone, Malformed, OutOfRange, Refused
from agent.limits import COUNTER_SLOT_MAX, KEY_BYTES_MAX, SCORE_MAX, TIME_MS_MIN

_UP, _DOWN = int(Kind.UP), int(Kind.DOWN)


class KeptSum(KeptResults):
    """`sum` on a board that keeps its results."""

    name = "sum"
    options = frozenset({"grow_only", "results", "decimals", "columns", "best_of"})

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self.best_of = -settings.best_of if settings.low else settings.best_of
        self.letter = result.sum_rule(self.best_of)

    def number(self, counting: Counting, entry: Entry) -> int:
        """The `add` of an entry."""
        refuse_fields(entry, self.name, "score", "actor", "present")
        amount = added(entry, self.name, self.settings.entry_format)
        if amount < 0 and self.settings.grow_only:
            _only_grows(self.format.show(amount), counting.board.name)
        return amount

    def check_total(self, number: int, total: Total | None) -> None:
        """Refuse what would take the sum out of range; back into it is allowed."""
        least, greatest = self.settings.least, self.settings.greatest
        score = number if total is None else total.score + number
        if self.format.columns:
            self.format.check_increment(score - number, number)
        elif (number > 0 and score > greatest) or (number < 0 and score < least):
            refuse_range("add", number, score, self.settings)


class Sum(ScoringRule):
    """What was added to a member in all regions."""

    name = "sum"
    options = frozenset({"grow_only", "results", "key_retention", "decimals", "columns", "best_of"})
    kinds = COUNTER_KINDS | {Kind.COMPENSATION, Kind.ADJUSTMENT}
    adjustable = True
    plain_total = True
    kept = KeptSum

    def reads(self, board: CountedBoard, entries: Sequence[Entry], writer: Writer) -> ReadSet:
        """this incarnation's counter slots, the totals, and the records of the keys."""
        routing = writer.routing(board)
        up = slot_of_replica(Kind.UP, writer.inc)
        down = slot_of_replica(Kind.DOWN, writer.inc)
        reads = ReadSet()
        cells, totals, groups = reads.cells, reads.totals, reads.groups
        seen: set[str] = set()  # members with an entry of now: all of those need the same
        for entry in entries:
            takes_away = type(entry.add) is not int or entry.add < 0  # others are not parsed yet
            if entry.at is None and entry.key is None and not takes_away:
                if entry.member in seen:
                    continue
                seen.add(entry.member)
            member = entry.member.encode(errors="replace")
            at_ms = load_time_ms(entry, writer.now_ms)
            routes = routing.at(at_ms)
            for route in routes.open:
                space = route.space
                totals.add((space, member))
                cells.add((space, member, up))
                if takes_away:
                    cells.add((space, member, down))
            if entry.key is not None:
                reads.keyed += 1
                for route in routes.closed:
                    totals.add((route.space, member))
                key = entry.key.encode(errors="replace")
                if at_ms < 0 or len(key) > KEY_BYTES_MAX:
                    continue  # refused: before 1970 there are no records
                groups.update(record_groups(board.name, member, key, at_ms, board.generation))
        return reads

    def count(self, counting: Counting) -> None:
        """Add up a group of entries."""
        (ColumnCounting if self.format.columns else SumCounting)(self, counting).run()

    def parts(self, rows: Iterable[Row]) -> list[Part]:
        """With columns, one net amount per incarnation: an entry's columns differ in sign."""
        parts = super().parts(rows)
        if not self.format.columns:
            return parts
        net: dict[int | None, Part] = {}
        others = []
        for part in parts:
            if part.kind not in ("added", "taken away"):
                others.append(part)
                continue
            known = net.get(part.inc, part._replace(amount=0))
            amount = (known.amount or 0) + (part.amount or 0)
            net[part.inc] = Part("added", part.inc, amount, max(known.at_ms or 0, part.at_ms or 0))
        return [*net.values(), *others]

    def part(self, row: Row) -> Sequence[Part]:
        """What one incarnation added or took away, or what was taken out of it."""
        slot, (major, minor, _) = row.slot, row.value
        if slot[0] == Kind.ADJUSTMENT:
            return adjustment_parts(row, additive=True)
        if slot[0] != Kind.COMPENSATION:
            up = slot[0] == Kind.UP
            word, amount = ("added", major) if up else ("taken away", -major)
            return [Part(word, incarnation_of(slot), amount, minor)]
        key, inc = key_and_incarnation(slot)
        word = "counted twice" if key else "discounted by an operator"  # no entry has an empty key
        return [Part(word, inc, minor - major, None, key or None)]


class _Counter:
    """One member's counter in one window, while a group of entries is added to it.

    total, stored_up, stored_down: its total and this incarnation's slots before the group. The `-`
        slot is read on the first subtraction.
    score, up, down: their current values.
    up_recorded, down_recorded: whether a record implies the slot's current value.
    """

    __slots__ = (
        "down",
        "down_recorded",
        "key",
        "owner",
        "score",
        "stored_down",
        "stored_up",
        "total",
        "up",
        "up_recorded",
    )

    def __init__(self, owner: MemberKey, key: Key, cells: Cells) -> None:
        self.owner = owner
        self.key = key
        self.total = total = cells.total(owner)
        self.score = 0 if total is None else saturated(total[0])
        self.up = self.stored_up = cells.value(key)
        self.down: Value | None = None
        self.stored_down: Value | None = None
        self.up_recorded = self.down_recorded = False


class SumCounting:
    """The entries of one group on their way into counters.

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
        inc = counting.writer.inc
        self._up = slot_of_replica(Kind.UP, inc)
        self._down = slot_of_replica(Kind.DOWN, inc)
        self._inc = inc.to_bytes(8)
        self._counters: dict[MemberKey, _Counter] = {}
        self._routes: tuple[Route, ...] = ()
        self._routed: dict[str, list[tuple[Route, _Counter]]] = {}  # by member, in these routes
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
        self._new_records: dict[SlotGroup, IdempotencyRecord] = {}

    def run(self) -> None:
        """Count all entries."""
        counting, effect = self._counting, self._effect
        scores, now_ms = effect.scores, counting.writer.now_ms
        current, formatted = counting.routing.at(now_ms), not self._rule.format.plain
        for place, entry in enumerate(counting.group.entries):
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
                scores.append(self._add(entry.member, amount, at_ms, routes.open))
            except Refused as error:
                counting.refuse(place, error)
        self._settle()
        if self._board.has_removals and any(
            count.total and count.total[3] >= REMOVED_FLAG for count in self._counters.values()
        ):
            restore_removed(counting)

    def _settle(self) -> None:
        """Write the changed slots and totals into the effect."""
        values, totals, implied = self._effect.values, self._effect.totals, self._effect.implied
        for owner, count in self._counters.items():
            total, up, down = count.total, count.up, count.down
            if up is not count.stored_up and up is not None:
                values[count.key] = up
                if count.up_recorded:
                    implied.add(count.key)
                totals[owner] = total = grown(total, _UP, count.stored_up, up)
            if down is not count.stored_down and down is not None:
                values[*owner, self._down] = down
                if count.down_recorded:
                    implied.add((*owner, self._down))
                totals[owner] = grown(total, _DOWN, count.stored_down, down)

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
        name: str,
        amount: int,
        at_ms: int,
        routes: tuple[Route, ...],
        effects: list[Effect] | None = None,
    ) -> dict[str, int]:
        """Count an entry in all of these windows, or in none; returns the scores by window.

        Args:
            effects: for a keyed entry, receives what its record has to say.
        """
        if routes is not self._routes:
            self._routes, self._routed = routes, {}
        routed = self._routed.get(name)
        if routed is None:
            member = self._member(name)
            routed = [(route, self._counter(route.space, member)) for route in routes]
            self._routed[name] = routed
        for _, count in routed:
            if amount < 0:
                self._check_down(count, -amount)
            elif amount and count.score + amount > self._greatest:
                refuse_range("add", amount, count.score + amount, self._settings)
            elif count.up is not None and count.up[0] + amount > COUNTER_SLOT_MAX:
                self._slot_is_full()
        scores, recorded = {}, effects is not None
        for (window, _, shape, shown), count in routed:
            count.score += amount
            if shown:
                scores[window] = count.score
            if amount < 0:
                value = count.down = counter.add(count.down, -amount, at_ms)
                count.down_recorded = recorded
            elif amount or recorded or (count.total is None and count.down is None):
                # Adding 0 makes an unknown member known, and a slot that a record names must exist.
                value = count.up = counter.add(count.up, amount, at_ms)
                count.up_recorded = recorded
            else:
                continue
            if effects is not None:
                effects.append(effect_of((shape, window, amount, value[0], value[1])))
        return scores

    def _check_down(self, count: _Counter, amount: int) -> None:
        if self._settings.grow_only:
            _only_grows(self._rule.format.show(-amount), self._board.name)
        # Concurrent regions may have carried the total out of the range: back is allowed.
        if count.score - amount < self._least:
            refuse_range("add", -amount, count.score - amount, self._settings)
        if count.down is None:
            count.down = count.stored_down = self._cells.value((*count.owner, self._down))
        if count.down is not None and count.down[0] + amount > COUNTER_SLOT_MAX:
            self._slot_is_full()

    def _member(self, name: str) -> bytes:
        """Validate and encode a member's name, once per group."""
        member = self._members.get(name)
        if member is None:
            member = name_bytes(name)
            self._counting.check_member(member)
            self._members[name] = member
        return member

    def _counter(self, space: bytes, member: bytes) -> _Counter:
        owner = (space, member)
        count = self._counters.get(owner)
        if count is None:
            count = self._counters[owner] = _Counter(owner, (space, member, self._up), self._cells)
        return count

    def _slot_is_full(self) -> NoReturn:
        entry_format = self._settings.entry_format
        limit = "its counter" if entry_format.columns else entry_format.show(self.slot_max)
        raise OutOfRange(
            "out_of_range",
            f"the total added to the member through this agent would exceed {limit}",
            field="add",
        )

    # --- once a key ------------------------------------------------------------------------

    def _count_keyed(self, place: int, entry: Entry, amount: int, key: bytes) -> dict[str, int]:
        """Count an entry and write a record of its key, unless there is one already.

        Raises:
            Refused: among others `key_conflict`: the key was counted with other content.
        """
        counting, writer = self._counting, self._counting.writer
        member = self._member(entry.member)
        at_ms = entry.at
        if type(at_ms) is not int or not self._keys_from_ms < at_ms <= writer.now_ms:
            at_ms = self._time_of_key(entry)
        board = self._board
        groups = record_groups(board.name, member, key, at_ms, board.generation)
        records = self._cells.records(groups)
        for group in groups:
            if group in self._new_records:
                records.append((writer.inc, self._new_records[group]))
        content = idempotency_record.content_of(amount, at_ms)
        if records:
            bucket = at_ms // RECORD_BUCKET_MS
            records = [r for r in records if r[1].at_ms // RECORD_BUCKET_MS == bucket] or records
            first = idempotency_record.first(records)
            if first.content != content:
                raise Conflict(
                    "key_conflict",
                    f"idempotency key {entry.key!r} was already used with different parameters",
                    field="key",
                    hint="send the same `add` and `at` in every retry, or use a new key",
                )
            routes = counting.routing.at(at_ms)
            self._count_in_missing(
                records, groups[0], amount, at_ms, content, entry.member, routes.open
            )
            self._effect.notes[place] = Note((), hybrid_clock.ms_of(first.hlc))
            return {
                route.window: self._counter(route.space, member).score
                for route in (*routes.open, *routes.closed)
                if route.shown
            }
        if len(self._effect.records) >= writer.records_left:
            series = keys_series(board.name, board.generation)
            raise records_are_full(writer.records_held_by(series), writer.records_max)
        routes = counting.routes(place, at_ms)
        return self._add_recorded(groups[0], entry.member, amount, at_ms, content, routes.open)

    def _count_in_missing(
        self,
        records: list[tuple[int, IdempotencyRecord]],
        group: SlotGroup,
        amount: int,
        at_ms: int,
        content: bytes,
        name: str,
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
            self._add_recorded(group, name, amount, at_ms, content, missing)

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
                f"{writer.now_ms - at_ms} ms ago; this board retains idempotency keys for"
                f" {self._retention_ms} ms",
                field="at",
                hint="the entry may already be counted; omit the key to skip deduplication",
            )
        return at_ms

    def _add_recorded(
        self,
        group: SlotGroup,
        name: str,
        amount: int,
        at_ms: int,
        content: bytes,
        routes: tuple[Route, ...],
    ) -> dict[str, int]:
        """Count an entry as `_add` does, and write its record in the group of its key."""
        effects: list[Effect] = []
        scores, effect = self._add(name, amount, at_ms, routes, effects), self._effect
        effect.hlc = hybrid_clock.tick(effect.hlc, self._counting.writer.now_ms)
        record = record_of((effect.hlc, at_ms, content, self._board.generation, tuple(effects)))
        space, member, prefix = group
        effect.records.append(((space, member, prefix + self._inc), record))
        self._new_records[group] = record
        return scores


class ColumnCounting(SumCounting):
    """Counts entries on a board with columns, each of which has its own range."""

    def _add(
        self,
        name: str,
        amount: int,
        at_ms: int,
        routes: tuple[Route, ...],
        effects: list[Effect] | None = None,
    ) -> dict[str, int]:
        for route in routes:
            total = self._counter(route.space, self._member(name)).score
            self._rule.format.check_increment(total, amount)
        return super()._add(name, amount, at_ms, routes, effects)


def _only_grows(amount: Score, board: str) -> NoReturn:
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
