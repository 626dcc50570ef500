"""The contract of scoring rules, and what all of them need to count entries.

One board's entries are counted or rejected as a whole. The work per entry is kept small,
since this is the hot path: all entries for one member and window fold into one new value of its
cell, with the running score after each entry (tests hold the fold against entry-by-entry
application).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, NoReturn, Protocol, TypeAlias

import msgspec

from agent.boards.rules.add_range import AddLimits
from agent.boards.score_format import INTEGERS, ScoreFormat
from agent.boards.windows.retention_marks import RetentionMarks
from agent.boards.windows.routing import CountedSeries, RouteCache, Routes, WindowRouting
from agent.crdt import discount
from agent.crdt.adjustment import ADJUSTMENT_SLOT
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup, Value
from agent.crdt.own_counter import (
    Column,
    Counters,
    OwnCounter,
)
from agent.crdt.slot import COUNTER_KINDS, Kind, slot_of_one
from agent.crdt.total import ResultTotal, Total, ranks_at_zero, saturated, score_of, total_of
from agent.crdt.transfer import ADJUSTED, DEBIT, as_bucket, flags_of
from agent.entry import SECONDS, Entry, Score, check_in_path, given_time, load_time_ms, time_ms
from agent.errors import (
    EntryError,
    Malformed,
    MemberErased,
    OutOfRange,
    Refused,
    Unavailable,
    copy_of,
    drop_frames,
)
from agent.limits import BATCH_ERRORS_SHOWN_MAX

NOT_NEGATIVE = (0, 2**28 - 1)
"""The default range of scores that are never below zero."""

Slots: TypeAlias = Sequence[tuple[bytes, Value]]
"""Cells of one member, as (slot, value)."""

Buckets: TypeAlias = tuple[bytes, ...]
"""The spaces that may hold records of a key: that of the entry's time, then its neighbours."""

EntryKey: TypeAlias = tuple[bytes, bytes]
"""An idempotency key, as (member, prefix of its records' slots)."""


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


@dataclass(frozen=True, slots=True)
class CountedBoard:
    """What counting needs to know of a board.

    counted: the series that entries are counted in; those of windows come first, in their order.
    has_adjusted_registers: whether a `best` or `latest` score was ever corrected or imported.
    has_removals: whether a score was ever removed.
    has_history: whether past results were ever imported.
    has_items: whether its members are items, to which erasures do not apply.
    is_import: whether this is the copy with which an import counts its dated results.
    history_spaces: the windows in which those results are recorded as past rows.
    """

    name: str
    generation: int
    counted: tuple[CountedSeries, ...]
    has_adjusted_registers: bool = field(default=False, kw_only=True)
    has_removals: bool = field(default=False, kw_only=True)
    has_history: bool = field(default=False, kw_only=True)
    has_items: bool = field(default=False, kw_only=True)
    is_import: bool = field(default=False, kw_only=True)
    history_spaces: frozenset[bytes] = field(default=frozenset(), kw_only=True)
    route_cache: RouteCache = field(
        default_factory=RouteCache, init=False, repr=False, compare=False
    )


class BoardEntries(msgspec.Struct, frozen=True):
    """The entries of one request for one board. `indexes` are their places in the request."""

    board: str
    entries: Sequence[Entry]
    indexes: Sequence[int]


class Cells(Protocol):
    """The cells and totals that a rule reads, with this batch's changes applied."""

    def value(self, key: Key) -> Value | None:
        """The value of a cell; None where it was never written."""

    def total(self, key: MemberKey) -> Total | None:
        """The total of a member; None where it has none."""

    def counters(self, column: Column) -> Mapping[bytes, OwnCounter]:
        """The writer's counters in one window, by member."""

    def key_records(self, buckets: Buckets, key: EntryKey) -> Sequence[Row]:
        """The records of an idempotency key in these buckets."""

    def rows_of(self, group: SlotGroup) -> Sequence[Row]:
        """The rows of a group of slots."""

    def erased(self, name: bytes) -> bool:
        """Whether a name was erased."""


class Writer(msgspec.Struct, frozen=True):
    """The agent that writes, its clock, and its limits.

    inc: the incarnation that writes; incs: all incarnations known.
    now_ms: the time of entries without `at`.
    records_max, records_left: the limit of unexpired records, and how many more may be stored.
    disk_low: why no more may be stored, if the cause is the disk.
    remembers_keys: whether every agent knows the cells of recent keys.
    """

    agent: str
    inc: int
    now_ms: int
    marks: RetentionMarks
    incs: Sequence[int]
    records_max: int
    records_left: int
    disk_low: str = ""
    remembers_keys: bool = False

    def routing(self, board: CountedBoard) -> WindowRouting:
        """Finds the windows for its entries on a board."""
        return WindowRouting(board.counted, self.marks, self.agent, self.now_ms, board.route_cache)

    def routed(
        self, board: CountedBoard, entries: Iterable[Entry]
    ) -> Iterator[tuple[Entry, bytes, Routes]]:
        """Each entry, not checked yet, with its member and the windows at its time."""
        routing = self.routing(board)
        for entry in entries:
            routes = routing.at(load_time_ms(entry, self.now_ms))
            yield entry, entry.member.encode(errors="replace"), routes


class Note(NamedTuple):
    """What the answer tells of an entry beside its scores.

    late: windows that its time falls in and that are closed.
    counted_ms: its key was counted before, at this time (ms since 1970); None: it was not.
    superseded: windows in which another entry of the member stands: a newer or a better one.
    skipped: no window accepts it, and it has `skip_closed`.
    """

    late: tuple[str, ...] = ()
    counted_ms: int | None = None
    superseded: tuple[str, ...] = ()
    skipped: bool = False


class Effect(msgspec.Struct):
    """The changes that one board's entries make.

    hlc: the hybrid clock afterwards.
    records: the cells of new records; they come before the values, in this order.
    values, totals: new values of cells, and new totals.
    counters: changed counters of `sum` and `mean` boards, whose totals are not in `totals`.
    implied: the cells whose values follow from these records.
    scores: by window, the member's score after each entry; of no meaning for a refused one.
    notes: by place in `BoardEntries`, what else is to be said of an entry.
    refused: the entries that were refused, by their index, and why. They change nothing.
    """

    hlc: int
    records: dict[Key, Value] = {}
    values: dict[Key, Value] = {}
    totals: dict[MemberKey, Total] = {}
    counters: Counters = {}
    implied: set[Key] = set()
    scores: list[dict[str, int]] = []
    notes: dict[int, Note] = {}
    refused: list[tuple[int, Refused]] = []

    def note_superseded(self, place: int, *windows: str) -> None:
        """Record that another entry of the member wins in these windows."""
        note = self.notes.get(place, Note())
        self.notes[place] = note._replace(superseded=note.superseded + windows)


class ReadSet(msgspec.Struct):
    """What to load before a batch is applied: cells, totals and groups of slots.

    keyed: how many records the batch may write at the most.
    incs: all incarnations of which it may meet cells.
    counters, keys: the own counters and idempotency keys of local entries, which are read in bulk.
    """

    cells: set[Key] = set()
    totals: set[MemberKey] = set()
    groups: set[SlotGroup] = set()
    keyed: int = 0
    incs: set[int] = set()
    counters: dict[Column, set[bytes]] = {}
    keys: dict[Buckets, set[EntryKey]] = {}

    def add(self, other: ReadSet) -> None:
        """Read what another set reads as well."""
        self.cells |= other.cells
        self.totals |= other.totals
        self.groups |= other.groups
        self.keyed += other.keyed
        for column, members in other.counters.items():
            self.counters.setdefault(column, set()).update(members)
        for buckets, keys in other.keys.items():
            self.keys.setdefault(buckets, set()).update(keys)

    def expanded(self) -> ReadSet:
        """The same reads as cells, totals and groups only."""
        if not self.counters and not self.keys:
            return self
        slots = {
            (space, member, slot)
            for (space, slot), members in self.counters.items()
            for member in members
        }
        groups = {
            (space, *key)
            for buckets, keys in self.keys.items()
            for key in keys
            for space in buckets
        }
        totals = self.totals | {key[:2] for key in slots}
        return ReadSet(self.cells | slots, totals, self.groups | groups)


class Counting:
    """Counts one board's entries, from the time `hlc` of the hybrid clock, into its `effect`."""

    def __init__(
        self,
        board: CountedBoard,
        board_entries: BoardEntries,
        cells: Cells,
        writer: Writer,
        hlc: int,
    ) -> None:
        self.board = board
        self.board_entries = board_entries
        self.cells = cells
        self.writer = writer
        self.effect = Effect(hlc)
        self.routing = writer.routing(board)
        self._results: dict[MemberKey, ResultTotal] = {}

    def each(self, count: Callable[[int, Entry], dict[str, int]]) -> None:
        """Count every entry, given its place and itself; the score by window is the answer.

        What one raises as `Refused` refuses that entry alone; it must then have changed nothing.
        """
        for place, entry in enumerate(self.board_entries.entries):
            try:
                self.effect.scores.append(count(place, entry))
            except Refused as error:
                self.refuse(place, error)

    def refuse(self, place: int, error: Refused) -> None:
        """Note why an entry is not counted."""
        drop_frames(error)  # they would keep the values of all refused entries in memory
        self.effect.refused.append((self.board_entries.indexes[place], error))
        self.effect.scores.append({})

    def value(self, key: Key) -> Value | None:
        """The value of a cell as the entries have left it so far."""
        return self.effect.values.get(key) or self.cells.value(key)

    def total(self, owner: MemberKey) -> Total | None:
        """The total of a member as the entries have left it so far."""
        return self.effect.totals.get(owner) or self.cells.total(owner)

    def results(self, owner: MemberKey) -> ResultTotal:
        """A member's kept results, read only once. The caller adds those that it writes."""
        if owner not in self._results:
            self._results[owner] = read_results(self.cells, owner)
        return self._results[owner]

    def time_of(self, entry: Entry) -> int:
        """The time of an entry, or of its key; without either, now.

        Raises:
            Malformed, OutOfRange: see agent/entry.py.
        """
        at, now_ms = given_time(entry), self.writer.now_ms
        if type(at) is int and SECONDS.stop <= at <= now_ms:
            return at
        return now_ms if at is None else time_ms(at, now_ms)

    def routes(self, place: int, at_ms: int) -> Routes:
        """The windows that take an entry; those that are closed are noted.

        Raises:
            OutOfRange: (`window_closed`) no window takes it.
        """
        routes = self.routing.at(at_ms)
        if not routes.open:
            text = "no window of the board is open at this time"
            if routes.closed:
                names = ", ".join(route.window for route in routes.closed)
                text = f"{names} closed, and no other window of the board accepts the entry"
            hint = (
                "a window accepts entries until its grace period ends; `skip_closed` skips others"
            )
            raise OutOfRange("window_closed", text, field="at", hint=hint)
        if routes.closed:
            late = tuple(route.window for route in routes.closed if route.shown)
            self.effect.notes[place] = Note(late)
        return routes

    def check_member(self, name: bytes, field: str = "member") -> None:
        """Refuse an entry for a name that was erased or that paths can't carry.

        Raises:
            Malformed
            Gone: (`member_erased`)
        """
        check_in_path(name, field)
        if self.cells.erased(name) and not (self.board.has_items and field == "member"):
            raise MemberErased(field)


def result_groups(owner: MemberKey) -> list[SlotGroup]:
    """The groups of a member's results and retractions."""
    return [(*owner, bytes([kind])) for kind in (Kind.RESULT, Kind.RETRACTION)]


def read_results(cells: Cells, owner: MemberKey) -> ResultTotal:
    """Add up all of a member's results."""
    rows = (row for group in result_groups(owner) for row in cells.rows_of(group))
    return ResultTotal((row.slot, row.value) for row in rows)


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
            refuse_range(field, score, score, settings)
        return score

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
        """One member's cells in the buckets of a sliding window, as one window's."""
        pool = []
        for bucket in map(as_bucket, buckets):
            cells = discount.resolved([cell for cell in bucket if cell[0] != ADJUSTMENT_SLOT])
            if len(cells) > 1 or (cells and flags_of(cells[0][0])):  # skips most members
                cells = [cell for cell in cells if not flags_of(cell[0]) & ADJUSTED]
                if any(flags_of(slot) & DEBIT for slot, _ in cells) and not score_of(cells):
                    continue  # merged into another member
            pool += cells
        return pool

    # --- explaining a score ----------------------------------------------------------------

    def parts(self, rows: Iterable[Row]) -> list[ExplainedCell]:
        """What each cell of a member adds to the score, for people."""
        return [part for row in rows if row.slot[0] in self.kinds for part in self.part(row)]

    def part(self, row: Row) -> Sequence[ExplainedCell]:  # noqa: ARG002
        """What one of the cells that count adds."""
        return ()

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


def errors_of(refused: Sequence[tuple[int, Refused]]) -> tuple[EntryError, ...]:
    """Why these entries were refused, by index in the request."""
    return tuple(
        EntryError(i, error.code, error.text, error.hint, error.field) for i, error in refused
    )


def refusal(refused: Sequence[tuple[int, Refused]]) -> Refused:
    """The first refusal, which carries the others, up to a bound, by index."""
    index, first = refused[0][0], copy_of(refused[0][1])
    first.errors = errors_of(refused[:BATCH_ERRORS_SHOWN_MAX])
    first.field = f"entries[{index}].{first.field}"
    if len(refused) > 1:
        first.text += f" (and {len(refused) - 1} more)"
    return first


def refuse_range(
    field: str, number: int, score: int, settings: Settings, window: str = ""
) -> NoReturn:
    """Reject an entry that would take a score out of range; a total's `window` is named."""
    show, where = settings.score_format.show, f", in window {window!r}" if window else ""
    raise OutOfRange(
        "out_of_range",
        f"{settings.entry_format.show(number)} would make the score {show(score)}, outside the"
        f" range {show(settings.least)}..{show(settings.greatest)}{where}",
        field=field,
        hint="the board's definition sets the range with score.min and score.max",
    )


def refuse_fields(entry: Entry, rule: str, *fields: str) -> None:
    """Refuse an entry with a field that its board's rule does not take.

    Raises:
        Malformed: names the field.
    """
    for field_name in fields:
        if getattr(entry, field_name) is not None:
            raise Malformed(f"not allowed on a board with rule {rule!r}", field=field_name)


def records_are_full(writer: Writer) -> Unavailable:
    """The rejection of a keyed entry when no more keys can be stored."""
    if writer.disk_low:
        why = f"no disk space for more idempotency keys: {writer.disk_low}"
        hint = "retry in another region; 'tallyring status' shows how to free space"
    else:
        why = f"limit of {writer.records_max} idempotency keys within key_retention reached"
        hint = "retry later, raise agent.facts_max, or shorten key_retention"
    return Unavailable("busy", why, field="key", hint=hint)
