"""Imports of dated results into running windows, and into the ended ones of past ranges.

docs/reference/concurrent-updates.md has the table of outcomes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from agent.boards.catalog import Board, board_of
from agent.boards.rules.base import BoardEntries, Counting, Effect, ReadSet, errors_of
from agent.boards.rules.history import Source, source_of
from agent.boards.rules.sum import Sum, SumCounting, only_grows
from agent.boards.windows.routing import Route
from agent.crdt import group, past_sums
from agent.crdt.adjustment import (
    ADJUSTMENT_SLOT,
    MARKED,
    PAST_MARKER,
    REMOVALS_MARKER,
    Action,
    adjustment_in,
)
from agent.crdt.cell import Key, Row, Value
from agent.crdt.past_sums import Overlap, Plan, Result, Span
from agent.crdt.slot import Kind
from agent.crdt.total import score_of
from agent.crdt.transfer import as_bucket, sliding_slot
from agent.entry import name_bytes, rfc3339
from agent.errors import Conflict, Malformed, OutOfRange, Refused
from agent.limits import COUNTER_SLOT_MAX
from agent.replica.corrections import write_marker
from agent.replica.features import ACCOUNTS, PAST
from agent.replica.grouping import EntryGroup, GroupWriter
from agent.replica.imports import ImportResults, is_in_group, results_board
from agent.replica.join import Join
from agent.replica.operation import Imported
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch

ROW_COST = 3


def stores_sums(board: Board) -> bool:
    """Whether a board needs past sums, because its entries are not idempotent by themselves."""
    return type(board.scoring) is Sum


def past_board(state: State, name: str) -> Board:
    """Return a board into which this ring can import past results, or reject it."""
    board = state.catalog.board(name)
    if board.scoring.has_actors or board.scoring.sketched:
        raise Malformed(
            f"{name!r} has rule {board.scoring.name!r}, which cannot import results",
            field="board",
            hint="import the counts into a board with rule 'sum'",
        )
    state.ring.require(PAST)
    return board if stores_sums(board) else results_board(state, name)


@dataclass(frozen=True, slots=True)
class ImportPast(ImportResults):
    """Count dated results, also in past ranges. Without entries, it only records the ranges.

    markers: those of the past ranges that the entries need.
    replace: on a board with past sums, overwrite the earlier sums that the entries contradict.
    """

    markers: Sequence[bytes] = ()
    replace: bool = False

    @property
    def cost(self) -> int:
        """Rows of different dates share no window, so each costs several ordinary entries."""
        return 1 + ROW_COST * len(self.board_entries.entries)

    def _board(self, batch: WriteBatch) -> Board:
        """The board with its new ranges, which accept entries in this copy only."""
        stored = past_board(batch.state, self.board_entries.board)
        board = board_of(stored.name, {**stored.cells, **dict.fromkeys(self.markers, MARKED)})
        counted = tuple(each._replace(imports_past=True) for each in board.counted)
        spaces = self._history_spaces(batch, stored)
        return replace(board, counted=counted, is_import=True, history_spaces=spaces)

    def _history_spaces(self, batch: WriteBatch, board: Board) -> frozenset[bytes]:
        """The rows' windows that a rewind or an imported total can still change."""
        if board.scoring.register is None or batch.state.ring.agents_lacking(ACCOUNTS):
            return frozenset()
        routed = batch.writer().routed(board, self.board_entries.entries)
        return frozenset(
            each.space for _, _, routes in routed for each in routes.open if each.shown
        )

    def _count(self, batch: WriteBatch, board: Board) -> Effect:
        effect = ImportResults._count(self, batch, board)
        _date_groups(batch, effect.values, effect.values)
        return effect

    def reads(self, batch: WriteBatch) -> ReadSet:
        """Past sums load their cells themselves, so that their windows are found only once."""
        board = batch.state.catalog.find(self.board_entries.board)
        if board and board.definition and stores_sums(board):
            return ReadSet()
        return ImportResults.reads(self, batch)

    def apply(self, batch: WriteBatch) -> Imported:
        """Record the ranges, then count the entries."""
        stored = past_board(batch.state, self.board_entries.board)
        if not self.dry_run:
            for marker in (PAST_MARKER, *self.markers):
                write_marker(batch, stored, marker)
        if not stores_sums(stored):
            return ImportResults.apply(self, batch)
        importer = _SumImporter(batch, self._board(batch), self.board_entries)
        return importer.run(replaces=self.replace, dry_run=self.dry_run)


def _date_groups(batch: WriteBatch, values: dict[Key, Value], keys: Iterable[Key]) -> None:
    """Turn the new groups with these keys into those of past rows, which a total overrides."""
    for key in keys:
        if key[2][0] == Kind.GROUP and key in values:
            values[key] = group.of_past_row(batch.value(key), values[key])


class _Member(NamedTuple):
    """One member's valid results, in the order of their times, and those of each window."""

    name: bytes
    results: list[Result]
    by_window: dict[Route, list[Result]]
    replaced: Span | None


class _WindowPlan(NamedTuple):
    """`keeps_score`: the member has an imported or corrected score here, which wins."""

    route: Route
    plan: Plan
    keeps_score: bool


class _SumImporter:
    """Imports one batch as past sums. A member's rows are accepted or rejected together."""

    def __init__(self, batch: WriteBatch, board: Board, board_entries: BoardEntries) -> None:
        assert isinstance(board.scoring, Sum)
        writer = batch.writer()
        self._batch, self._board, self._rule = batch, board, board.scoring
        self._entries = dict(zip(board_entries.indexes, board_entries.entries, strict=True))
        self._counting = Counting(board, board_entries, batch, writer, batch.state.hlc)
        self._amount_of = SumCounting(self._rule, self._counting).amount_of
        self._assigner = GroupWriter(board, batch, writer)
        self._groups: dict[int, list[EntryGroup]] = {}
        self._pooled = tuple(each.marks + b":" for each in board.counted if each.is_pooled)
        self._cells: dict[Key, Value] = {}
        self._has_sliding_cells = False
        self._summary = Imported()

    def run(self, *, replaces: bool, dry_run: bool) -> Imported:
        """Validate all members, load their cells in bulk, plan, and write."""
        rows_by_member = defaultdict[str, list[int]](list)
        for row, entry in self._entries.items():
            rows_by_member[entry.member].append(row)
        members = []
        for name, rows in rows_by_member.items():
            try:
                member = self._member(name, rows, replaces=replaces)
            except Refused as error:
                self._refuse(rows, error)
            else:
                members.append(member)

        owners = [(route.space, each.name) for each in members for route in each.by_window]
        self._batch.load_more(ReadSet(groups={(*owner, b"") for owner in owners}))
        for member in members:
            try:
                plans = [self._plan(member, route) for route in member.by_window]
            except Refused as error:
                self._refuse((each.row for each in member.results), error)
            else:
                self._accept(member, plans)
        if not dry_run:
            self._write()
        return self._summary

    def _refuse(self, rows: Iterable[int], error: Refused) -> None:
        self._summary.refused += errors_of([(row, error) for row in rows])

    def _member(self, text: str, rows: list[int], *, replaces: bool) -> _Member:
        name = name_bytes(text)
        self._counting.check_member(name)
        results = sorted(map(self._result, rows))
        replaced = Span(results[0].at_ms, results[-1].at_ms) if replaces else None
        member = _Member(name, [], {}, replaced)
        if replaced:  # also the windows whose rows were deleted from the source
            member.by_window.update((route, []) for route in self._routes_during(replaced))
        for result in results:
            try:
                routes = self._counting.routes(result.row, result.at_ms)
            except OutOfRange as error:
                self._refuse([result.row], error)
                continue
            member.results.append(result)
            for route in routes.open:
                member.by_window.setdefault(route, []).append(result)
        return member

    def _result(self, row: int) -> Result:
        entry = self._entries[row]
        amount = self._amount_of(entry)
        if amount < 0 and self._rule.settings.grow_only:
            only_grows(self._rule.format.show(amount), self._board.name)
        if entry.groups:
            self._groups[row] = self._assigner.checked(entry.groups)
        return Result(self._counting.time_of(entry), amount, row)

    def _routes_during(self, span: Span) -> Iterable[Route]:
        starts = [each.start_ms for counted in self._board.counted for each in counted.past]
        at_ms = max(span.first_ms, min(starts, default=self._batch.now_ms))
        while at_ms <= span.last_ms:
            routes = self._counting.routing.at(at_ms)
            yield from routes.open
            at_ms = routes.to_ms

    def _plan(self, member: _Member, route: Route) -> _WindowPlan:
        rows = self._batch.rows_of((route.space, member.name, b""))
        cells, results = {row.slot: row.value for row in rows}, member.by_window[route]
        keeps_score = source_of(cells) is not Source.ENTRIES
        if keeps_score:
            cells = dict(as_bucket([*cells.items()]))
        plan = past_sums.plan(cells, results, member.replaced)
        if isinstance(plan, Overlap):
            if not keeps_score or route.space.startswith(self._pooled):
                raise _conflict(plan, route)
            plan = Plan({}, 0, results)
        if plan.cells and not keeps_score:
            self._check_range(score_of(cells.items()) if cells else 0, plan, results, route)
        if any(amount > COUNTER_SLOT_MAX for amount, _, _ in plan.cells.values()):
            text = f"the sum in window {route.window!r} is too large for a counter"
            raise OutOfRange("out_of_range", text, field="score")
        known = adjustment_in(cells.get(ADJUSTMENT_SLOT))
        is_rewound = known and known.action is Action.REMOVED and not known.is_merge
        if known and is_rewound and plan.cells and not keeps_score:  # results of 0 rank it too
            plan.cells[ADJUSTMENT_SLOT] = known._replace(action=Action.RETURNED).pack()
        return _WindowPlan(route, plan, keeps_score)

    def _check_range(self, score: int, plan: Plan, results: list[Result], route: Route) -> None:
        """Columns are checked result by result, because an overflow would carry into the next."""
        amounts = [each.amount for each in results] if self._rule.format.columns else [plan.change]
        score += plan.change - sum(amounts)
        for amount in amounts:
            self._rule.check_merge(score, amount, route.window)
            score += amount

    def _accept(self, member: _Member, plans: list[_WindowPlan]) -> None:
        summary, new, overridden = self._summary, set[Result](), set[Result]()
        for route, plan, keeps_score in plans:
            cells = plan.cells
            if keeps_score and plan.new:
                overridden.update(plan.new)
                summary.scores_kept[route.window] = summary.scores_kept.get(route.window, 0) + 1
            if keeps_score and cells:  # for sliding windows, and for a rewind of that score
                cells = {sliding_slot(slot): value for slot, value in cells.items()}
                self._has_sliding_cells = True
            for slot, value in cells.items():
                self._cells[route.space, member.name, slot] = value
            if not keeps_score or route.space.startswith(self._pooled):
                new.update(plan.new)
        assert self._board.definition is not None
        if self._board.definition.groups:
            self._assign_groups(member)
        summary.imported += len(new)
        summary.superseded += len(overridden - new)
        summary.unchanged += len(member.results) - len(new | overridden)

    def _assign_groups(self, member: _Member) -> None:
        assigner, kept = self._assigner, set[int]()
        for route, results in member.by_window.items():
            assigner.seat_entrants(route.space, [member.name] if results else [])
            last_named: dict[bytes, tuple[EntryGroup, int]] = {}
            for result in results:
                for named in self._groups.get(result.row, ()):
                    assigner.assign(route.space, member.name, named, result.at_ms)
                    last_named[named[1]] = named, result.row
            keys = [(route.space, member.name, slot) for slot in last_named]
            _date_groups(self._batch, assigner.values, keys)
            for slot, (named, row) in last_named.items():
                key = route.space, member.name, slot
                if not is_in_group(assigner.values.get(key) or self._batch.value(key), named):
                    kept.add(row)
        self._summary.groups_kept += kept

    def _write(self) -> None:
        batch, join = self._batch, Join(self._batch)
        if self._has_sliding_cells:  # as after a removal, cells imply no row
            write_marker(batch, self._board, REMOVALS_MARKER)
        batch.load_more(ReadSet({*self._cells}, {key[:2] for key in self._cells}))
        for key, value in self._cells.items():
            join.adopt(Row(*key, *value, 0, 0))
        batch.write_all(self._assigner.values)


def _conflict(overlap: Overlap, route: Route) -> Conflict:
    times = " to ".join(dict.fromkeys(map(rfc3339, overlap.span)))
    if overlap.is_covered:
        text = f"an earlier import has other results for {times} in {route.window!r}"
        hint = "if these are all of the member's rows of that time, import them with `replace`"
    else:
        text = f"these rows cover only a part of an earlier import, of {times} in {route.window!r}"
        hint = "include all of the member's rows of that time, or none"
    return Conflict("import_conflict", text, field="at", hint=hint)
