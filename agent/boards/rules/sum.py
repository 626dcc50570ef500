"""The rule `sum`: entries add to a counter, once a key where they carry one.

An entry is counted in the slots of this incarnation, one `+` and one `-` in each window. With a key
it also writes a record (agent/crdt/idempotency_record.py), and is not counted where a record of its
key is known.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NoReturn

from agent.boards.rules.base import (
    CountedBoard,
    Counting,
    Effect,
    Note,
    Part,
    ReadSet,
    ScoringRule,
    Writer,
    records_are_full,
    refuse_fields,
    refuse_range,
)
from agent.boards.rules.kept_results import KeptResults
from agent.boards.windows.record_buckets import key_and_incarnation, keys_series, record_groups
from agent.boards.windows.routing import Route
from agent.boards.windows.series import KEYS, RECORD_BUCKET_MS
from agent.crdt import counter, hybrid_clock, idempotency_record
from agent.crdt.cell import Row, SlotGroup, Value
from agent.crdt.idempotency_record import IdempotencyRecord, effect_of, record_of
from agent.crdt.slot import COUNTER_KINDS, Kind, incarnation_of, slot_of_replica
from agent.crdt.total import NEVER_MS, Total, grown, saturated
from agent.entry import (
    Entry,
    given_time,
    integer,
    key_bytes,
    load_time_ms,
    name_bytes,
    rfc3339,
)
from agent.errors import Conflict, Gone, Malformed, OutOfRange, Refused
from agent.limits import COUNTER_SLOT_MAX, KEY_BYTES_MAX, SCORE_MAX, TIME_MS_MIN

_NOTHING: Value = (0, 0, b"")
_UP, _DOWN = int(Kind.UP), int(Kind.DOWN)


class KeptSum(KeptResults):
    """`sum` on a board that keeps its results."""

    name = "sum"
    options = frozenset({"grow_only", "results"})
    letter = "s"

    def number(self, counting: Counting, entry: Entry) -> int:
        """The `add` of an entry."""
        refuse_fields(entry, self.name, "score", "actor", "present")
        amount = added(entry, self.name)
        if amount < 0 and self.settings.grow_only:
            _only_grows(amount, counting.board.name)
        return amount

    def check_total(self, number: int, total: Total | None) -> None:
        """Refuse what would take the sum out of range; back into it is allowed."""
        least, greatest = self.settings.least, self.settings.greatest
        score = number if total is None else total.score + number
        if (number > 0 and score > greatest) or (number < 0 and score < least):
            refuse_range("add", number, score, least, greatest)


class Sum(ScoringRule):
    """What was added to a member in all regions."""

    name = "sum"
    options = frozenset({"grow_only", "results", "key_retention"})
    kinds = COUNTER_KINDS | {Kind.COMPENSATION}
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
            if entry.at is None and entry.key is None and (entry.add is None or entry.add >= 0):
                if entry.member in seen:
                    continue
                seen.add(entry.member)
            member = entry.member.encode(errors="replace")
            at_ms = load_time_ms(entry, writer.now_ms)
            routes = routing.at(at_ms)
            takes_away = entry.add is not None and entry.add < 0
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
        SumCounting(self, counting).run()

    def part(self, row: Row) -> Sequence[Part]:
        """What one incarnation added or took away, or what was taken out of it."""
        slot, (major, minor, _) = row.slot, row.value
        if slot[0] != Kind.COMPENSATION:
            up = slot[0] == Kind.UP
            word, amount = ("added", major) if up else ("taken away", -major)
            return [Part(word, incarnation_of(slot), amount, minor)]
        key, inc = key_and_incarnation(slot)
        word = "counted twice" if key else "discounted by an operator"  # no entry has an empty key
        return [Part(word, inc, minor - major, None, key or None)]


class _MemberCount:
    """One member in one window, with what a group has added so far.

    total, up_base: its total and its `+` slot before.
    score: its score now. up, up_ms: the value and the time of its `+` slot now.
    down_base: its `-` slot before, read when something is taken away; down, down_ms: what is taken.
    first_ms: the time of an entry that adds 0 to an unknown member.
    recorded: whether each slot's newest change, of `+` and of `-`, stands in a record.
    """

    recorded = (False, False)
    down_base: Value | None = None
    down = 0
    down_ms = NEVER_MS
    first_ms: int | None = None

    def __init__(self, space: bytes, member: bytes, total: Total | None, up: Value | None) -> None:
        self.space = space
        self.member = member
        self.total = total
        self.score = 0 if total is None else saturated(total[0])
        self.up_base = up
        # The time of a slot that held 0 gives way to that of its first rise.
        self.up, self.up_ms = (0, NEVER_MS) if up is None or not up[0] else up[:2]

    def take(self, amount: int, at_ms: int, *, recorded: bool) -> None:
        """Take an amount away, or nothing at all.

        An entry that adds 0 makes an unknown member known; a slot that a record names must exist.
        """
        if amount:
            self.down += amount
            self.down_ms = max(self.down_ms, at_ms)
        elif self.up_base is None and not self.up and self.first_ms is None:
            unknown = self.total is None and not self.down
            self.first_ms = at_ms if recorded or unknown else None

    def after(self, amount: int) -> tuple[int, int]:
        """(value, time) of the slot that an amount was counted in, as it is now."""
        if amount < 0:
            return counter.add(self.down_base, self.down, self.down_ms)[:2]
        if self.up:
            return self.up, self.up_ms
        if self.up_base is not None:
            return self.up_base[:2]
        return 0, NEVER_MS if self.first_ms is None else self.first_ms

    def settle(self, slots: tuple[bytes, bytes], effect: Effect) -> None:
        """Turn what was counted into new values of the two slots, and a new total."""
        total, base = self.total, self.up_base
        value: Value | None = None
        if self.up != (0 if base is None else base[0]):
            value = (self.up, self.up_ms, b"")
        elif self.first_ms is not None:
            value = (0, self.first_ms, b"")
        if value is not None:
            effect.values[self.space, self.member, slots[0]] = value
            if self.recorded[0]:
                effect.implied.add((self.space, self.member, slots[0]))
            total = grown(total, _UP, base, value)
        if self.down:
            value = counter.add(self.down_base, self.down, self.down_ms)
            effect.values[self.space, self.member, slots[1]] = value
            if self.recorded[1]:
                effect.implied.add((self.space, self.member, slots[1]))
            total = grown(total, _DOWN, self.down_base, value)
        if total is not None and total is not self.total:
            effect.totals[self.space, self.member] = total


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
        self._counts: dict[bytes, dict[str, _MemberCount]] = {}
        self._routes: tuple[Route, ...] = ()
        self._windows: list[str] = []  # of these routes
        self._current: dict[str, list[_MemberCount]] = {}  # by member, its counts in these routes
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
        self._all_shown = all(counted.shown for counted in self._board.counted)
        self._names: dict[str, bytes] = {}  # of the members that were checked
        self._new_records: dict[tuple[bytes, bytes], list[tuple[bytes, IdempotencyRecord]]] = {}

    def run(self) -> None:
        """Count all entries."""
        counting, effect = self._counting, self._effect
        scores, now_ms = effect.scores, counting.writer.now_ms
        current = counting.routing.at(now_ms)
        for place, entry in enumerate(counting.group.entries):
            try:
                amount = entry.add
                if (
                    type(amount) is not int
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
        for tables in self._counts.values():
            for count in tables.values():
                count.settle((self._up, self._down), effect)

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
        return added(entry, rule)

    def _add(
        self,
        name: str,
        amount: int,
        at_ms: int,
        routes: tuple[Route, ...],
        *,
        recorded: bool = False,
    ) -> dict[str, int]:
        """Count an entry in all of these windows, or in none. `recorded`: it has a key."""
        if routes is not self._routes:
            self._routes, self._current = routes, {}
            self._windows = [route.window for route in routes]
        counts = self._current.get(name)
        if counts is None:
            counts = self._current[name] = [self._count_of(name, route.space) for route in routes]
        if amount > 0:
            for count in counts:
                score = count.score + amount
                if score > self._greatest:
                    refuse_range("add", amount, score, self._least, self._greatest)
                if count.up + amount > COUNTER_SLOT_MAX:
                    self._slot_is_full()
            for count in counts:
                count.up += amount
                count.recorded = (recorded, count.recorded[1])
                count.score += amount
                if at_ms > count.up_ms:
                    count.up_ms = at_ms
        else:
            for count in counts:
                self._check_down(count, -amount)
            for count in counts:
                count.take(-amount, at_ms, recorded=recorded)
                up, down = count.recorded
                count.recorded = (up, recorded) if amount else (recorded, down)
                count.score += amount
        if self._all_shown:
            if len(counts) == 1:
                return {self._windows[0]: counts[0].score}
            return dict(zip(self._windows, [count.score for count in counts], strict=True))
        return {s.window: c.score for s, c in zip(routes, counts, strict=True) if s.shown}

    def _check_down(self, count: _MemberCount, amount: int) -> None:
        if not amount:
            return
        score = count.score - amount
        # Concurrent regions may have carried the total out of the range: back is allowed.
        if score < self._least and not self._settings.grow_only:
            refuse_range("add", -amount, score, self._least, self._greatest)
        if self._settings.grow_only:
            _only_grows(-amount, self._board.name)
        if count.down_base is None:
            count.down_base = self._cells.value((count.space, count.member, self._down))
        if count.down + amount > COUNTER_SLOT_MAX - (count.down_base or _NOTHING)[0]:
            self._slot_is_full()

    def _count_of(self, name: str, space: bytes) -> _MemberCount:
        table = self._counts.setdefault(space, {})
        count = table.get(name)
        if count is None:
            member = self._names.get(name)
            if member is None:
                member = name_bytes(name)
                self._counting.check_member(member)
                self._names[name] = member
            total = self._cells.total((space, member))
            up = self._cells.value((space, member, self._up))
            count = table[name] = _MemberCount(space, member, total, up)
        return count

    def _slot_is_full(self) -> NoReturn:
        raise OutOfRange(
            "out_of_range",
            f"the total added to the member through this agent would exceed {self.slot_max}",
            field="add",
        )

    # --- once a key ------------------------------------------------------------------------

    def _count_keyed(self, place: int, entry: Entry, amount: int, key: bytes) -> dict[str, int]:
        """Count an entry and write a record of its key, unless there is one already.

        Raises:
            Refused: among others `key_conflict`: the key was counted with other content.
        """
        counting, writer = self._counting, self._counting.writer
        member = self._names.get(entry.member) or name_bytes(entry.member)
        at_ms = entry.at
        if type(at_ms) is not int or not self._keys_from_ms < at_ms <= writer.now_ms:
            at_ms = self._time_of_key(entry)
        board = self._board
        groups = record_groups(board.name, member, key, at_ms, board.generation)
        records = self._cells.records(groups)
        for space, record in self._new_records.get(groups[0][1:], ()):
            if any(space == near for near, _, _ in groups):
                records.append((writer.inc, record))
        content = idempotency_record.content_of(amount, at_ms)
        if records:
            counting.check_member(member)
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
                route.window: self._count_of(entry.member, route.space).score
                for route in (*routes.open, *routes.closed)
                if route.shown
            }
        if len(self._effect.records) >= writer.records_left:
            series = keys_series(board.name, board.generation)
            raise records_are_full(writer.records_held_by(series), writer.records_max)
        routes = counting.routes(place, at_ms)
        scores = self._add(entry.member, amount, at_ms, routes.open, recorded=True)
        self._write_record(groups[0], amount, at_ms, content, entry.member)
        return scores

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
        try:
            self._add(name, amount, at_ms, missing, recorded=True)
        except OutOfRange:
            return  # what was counted stays counted; these windows have no room for it
        self._write_record(group, amount, at_ms, content, name)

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

    def _write_record(
        self, group: SlotGroup, amount: int, at_ms: int, content: bytes, name: str
    ) -> None:
        """Write the record of an entry that was just counted, in the group of its key."""
        effect = self._effect
        effect.hlc = hybrid_clock.tick(effect.hlc, self._counting.writer.now_ms)
        effects = tuple(
            [
                effect_of((route.shape, route.window, amount, *count.after(amount)))
                for route, count in zip(self._routes, self._current[name], strict=True)
            ]
        )
        record = record_of((effect.hlc, at_ms, content, self._board.generation, effects))
        space, member, prefix = group
        effect.records.append(((space, member, prefix + self._inc), record))
        self._new_records.setdefault((member, prefix), []).append((space, record))


def _only_grows(amount: int, board: str) -> NoReturn:
    raise OutOfRange(
        "grow_only", f"{amount} is negative, but board {board!r} only grows", field="add"
    )


def added(entry: Entry, rule: str) -> int:
    """The `add` of an entry.

    Raises:
        Malformed: it has none.
        OutOfRange: it is beyond +-(2**53 - 1).
    """
    if entry.add is None:
        raise Malformed(f"missing; a board with rule {rule!r} requires it", field="add")
    return integer(entry.add, "add")
