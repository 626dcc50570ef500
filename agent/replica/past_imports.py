"""Imports of dated results into running windows, and into the ended ones of past ranges.

A member's past sums are checked together, on a snapshot, and then written a few windows per commit.
Each window's sums depend only on its own rows and cells, so a repeat completes an interrupted
member. Peers receive a large member in several chunks in any case.

docs/reference/concurrent-updates.md has the table of outcomes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from agent.boards.catalog import Board, board_of
from agent.boards.rules.base import BoardEntries, Counting, Effect, ReadSet, errors_of
from agent.boards.rules.history import Source, source_of
from agent.boards.rules.sum import Sum, SumCounting, only_grows
from agent.boards.windows.routing import Route, WindowRouting
from agent.boards.windows.spec import name_of_id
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
from agent.errors import Conflict, Malformed, OutOfRange, Refused, Unavailable
from agent.limits import COUNTER_SLOT_MAX
from agent.replica.corrections import write_marker
from agent.replica.features import ACCOUNTS, PAST
from agent.replica.grouping import EntryGroup, GroupWriter
from agent.replica.imports import (
    COMMIT_COST_MAX,
    WINDOW_COST,
    ImportPlan,
    ImportResults,
    is_in_group,
    results_board,
)
from agent.replica.join import Join
from agent.replica.operation import Imported, Operation
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch

RESULTS_PER_COST = 8  # adding up a window's results is cheap, unless they name groups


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

    def plan(self, batch: WriteBatch) -> ImportPlan:
        """Check past sums member by member. Other rows are independent of each other."""
        stored = past_board(batch.state, self.board_entries.board)
        if not stores_sums(stored):
            return ImportResults.plan(self, batch)
        checker = _SumChecker(batch, self._board(batch), self.board_entries)
        plans = checker.check(replaces=self.replace)
        parts = () if self.dry_run else _split_by_cost(plans)
        commits = [WritePastSums(stored, self.markers, part) for part in parts]
        return ImportPlan(checker.summary, commits)

    def _board(self, batch: WriteBatch) -> Board:
        stored = past_board(batch.state, self.board_entries.board)
        spaces = self._history_spaces(batch, stored)
        return replace(_with_ranges(stored, self.markers), history_spaces=spaces)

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
        if stores_sums(stored):
            summary, commits = self.plan(batch)
            for commit in commits:
                commit.apply(batch)
            return summary
        if not self.dry_run:
            _record_ranges(batch, stored, self.markers)
        return ImportResults.apply(self, batch)


def _with_ranges(board: Board, markers: Sequence[bytes]) -> Board:
    """The board with new past ranges. All its ranges accept entries, in this copy only."""
    if not all(marker in board.cells for marker in markers):
        board = board_of(board.name, {**board.cells, **dict.fromkeys(markers, MARKED)})
    counted = tuple(each._replace(imports_past=True) for each in board.counted)
    return replace(board, counted=counted, is_import=True)


def _record_ranges(batch: WriteBatch, board: Board, markers: Sequence[bytes]) -> None:
    for marker in (PAST_MARKER, *markers):
        write_marker(batch, board, marker)


def _date_groups(batch: WriteBatch, values: dict[Key, Value], keys: Iterable[Key]) -> None:
    """Turn the new groups with these keys into those of past rows, which a total overrides."""
    for key in keys:
        if key[2][0] == Kind.GROUP and key in values:
            values[key] = group.of_past_row(batch.value(key), values[key])


class WindowRows(NamedTuple):
    """One member's valid results in one window, in the order of their times.

    at_ms: a time in the window.
    replaced: the span in which the member's earlier sums are overwritten.
    groups: the groups that the import's rows name, by row.
    """

    member: bytes
    route: Route
    at_ms: int
    results: list[Result]
    replaced: Span | None
    groups: Mapping[int, Sequence[EntryGroup]]


class WindowPlan(NamedTuple):
    """What to write in a window while the member has the cells `stored` there.

    keeps_score: the member has an imported or corrected score here, which wins.
    """

    window: WindowRows
    stored: Sequence[Row]
    plan: Plan
    keeps_score: bool

    @property
    def cost(self) -> int:
        """The work of writing it, if it has to be planned again."""
        results_per_cost = 1 if self.window.groups else RESULTS_PER_COST
        return WINDOW_COST + len(self.window.results) // results_per_cost


def _split_by_cost(plans: Iterable[WindowPlan]) -> Iterator[list[WindowPlan]]:
    """Split windows into commits. There is always one, which records the ranges."""
    part: list[WindowPlan] = []
    cost = 0
    for plan in plans:
        if part and cost + plan.cost > COMMIT_COST_MAX:
            yield part
            part = []
            cost = 0
        part.append(plan)
        cost += plan.cost
    yield part


@dataclass(frozen=True, slots=True)
class WritePastSums(Operation):
    """Record the ranges, and write the sums of windows that were checked on the board `checked`.

    A window whose cells have changed since the check is planned again.
    """

    checked: Board
    markers: Sequence[bytes]
    plans: Sequence[WindowPlan]

    from_client = True

    @property
    def cost(self) -> int:
        """That of its windows."""
        return max(1, sum(plan.cost for plan in self.plans))

    def reads(self, _batch: WriteBatch, /) -> ReadSet:
        """Every cell of the members in these windows."""
        return _cells_in(plan.window for plan in self.plans)

    def apply(self, batch: WriteBatch) -> Imported:
        """Write all windows, or none. The check has already counted their rows."""
        checked = self.checked
        stored = past_board(batch.state, checked.name)
        if stored.generation != checked.generation or stored.definition != checked.definition:
            raise _changed_meanwhile("the board's definition has changed")
        board = _with_ranges(stored, self.markers)
        self._check_accepted(batch, board)
        sums = _Sums(batch, board)
        try:
            plans = [*map(sums.updated, self.plans)]
        except Refused as error:
            raise _changed_meanwhile(error.detail) from error
        _record_ranges(batch, stored, self.markers)
        sums.write(plans)
        return Imported()

    def _check_accepted(self, batch: WriteBatch, board: Board) -> None:
        """Raise Refused if a member was erased since the check, or a window has closed."""
        state = batch.state
        routings = {
            each.marks: WindowRouting([each], state.marks, state.agent, batch.now_ms)
            for each in board.counted
        }
        for window in (plan.window for plan in self.plans):
            route = window.route
            if batch.erased(window.member) and not board.has_items:
                raise _changed_meanwhile("a member was erased")
            prefix = route.space.removesuffix(route.window.encode())
            routing = routings[prefix + name_of_id(route.window).encode()]
            if route not in routing.at(window.at_ms).open:
                raise _changed_meanwhile(f"{route.window} no longer accepts rows")


def _changed_meanwhile(detail: str) -> Unavailable:
    """A repeat checks the rows again, and reports those that are rejected."""
    return Unavailable("busy", f"during the import: {detail}", hint="repeat the request")


def _cells_in(windows: Iterable[WindowRows]) -> ReadSet:
    return ReadSet(groups={(each.route.space, each.member, b"") for each in windows})


class _Sums:
    """Plans and writes past sums and their groups, window by window."""

    def __init__(self, batch: WriteBatch, board: Board) -> None:
        assert isinstance(board.scoring, Sum)
        self._batch, self._board, self._rule = batch, board, board.scoring
        self._pooled = tuple(each.marks + b":" for each in board.counted if each.is_pooled)
        self.assigner = GroupWriter(board, batch, batch.writer())

    def is_pooled(self, route: Route) -> bool:
        """Whether a sliding window reads this one."""
        return route.space.startswith(self._pooled)

    def _stored(self, window: WindowRows) -> Sequence[Row]:
        return self._batch.rows_of((window.route.space, window.member, b""))

    def updated(self, plan: WindowPlan) -> WindowPlan:
        """An earlier plan, or a new one if the member's cells have changed since."""
        return plan if self._stored(plan.window) == plan.stored else self.plan(plan.window)

    def plan(self, window: WindowRows) -> WindowPlan:
        """Decide on the window's cells, or raise Refused."""
        route, results = window.route, window.results
        stored = self._stored(window)
        cells = {row.slot: row.value for row in stored}
        keeps_score = source_of(cells) is not Source.ENTRIES
        if keeps_score:
            cells = dict(as_bucket([*cells.items()]))
        plan = past_sums.plan(cells, results, window.replaced)
        if isinstance(plan, Overlap):
            if not keeps_score or self.is_pooled(route):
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
        return WindowPlan(window, stored, plan, keeps_score)

    def _check_range(self, score: int, plan: Plan, results: list[Result], route: Route) -> None:
        """Columns are checked result by result, because an overflow would carry into the next."""
        amounts = [each.amount for each in results] if self._rule.format.columns else [plan.change]
        score += plan.change - sum(amounts)
        for amount in amounts:
            self._rule.check_merge(score, amount, route.window)
            score += amount

    def assign_groups(self, window: WindowRows) -> set[int]:
        """Collect the member's groups in `assigner`; returns the rows whose group is not taken."""
        assert self._board.definition is not None
        if not self._board.definition.groups:
            return set()
        assigner, space, member = self.assigner, window.route.space, window.member
        assigner.seat_entrants(space, [member] if window.results else [])
        last_named: dict[Key, tuple[EntryGroup, int]] = {}
        for result in window.results:
            for named in window.groups.get(result.row, ()):
                assigner.assign(space, member, named, result.at_ms)
                last_named[space, member, named[1]] = named, result.row
        _date_groups(self._batch, assigner.values, last_named)
        return {
            row
            for key, (named, row) in last_named.items()
            if not is_in_group(assigner.values.get(key) or self._batch.value(key), named)
        }

    def write(self, plans: Iterable[WindowPlan]) -> None:
        """Write the planned cells, and the members' groups."""
        batch, join = self._batch, Join(self._batch)
        values: dict[Key, Value] = {}
        for window, _, plan, keeps_score in plans:
            cells = plan.cells
            if keeps_score and cells:  # for sliding windows, and for a rewind of that score
                cells = {sliding_slot(slot): value for slot, value in cells.items()}
                write_marker(batch, self._board, REMOVALS_MARKER)  # these cells imply no row
            for slot, value in cells.items():
                values[window.route.space, window.member, slot] = value
            self.assign_groups(window)
        batch.load_more(ReadSet({*values}, {key[:2] for key in values}))
        for key, value in values.items():
            join.adopt(Row(*key, *value, 0, 0))
        batch.write_all(self.assigner.values)


class _Member(NamedTuple):
    """One member's valid results, in the order of their times, and their windows."""

    results: list[Result]
    windows: list[WindowRows]


class _SumChecker:
    """Checks rows as past sums, without writing. A member's are accepted or rejected together."""

    def __init__(self, batch: WriteBatch, board: Board, board_entries: BoardEntries) -> None:
        assert isinstance(board.scoring, Sum)
        self._batch, self._board, self._rule = batch, board, board.scoring
        self._entries = dict(zip(board_entries.indexes, board_entries.entries, strict=True))
        self._counting = Counting(board, board_entries, batch, batch.writer(), batch.state.hlc)
        self._amount_of = SumCounting(self._rule, self._counting).amount_of
        self._sums = _Sums(batch, board)
        self._groups: dict[int, list[EntryGroup]] = {}
        self.summary = Imported()

    def check(self, *, replaces: bool) -> list[WindowPlan]:
        """Count every row in `summary`; returns the plans of the accepted members."""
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

        self._batch.load_more(_cells_in(window for each in members for window in each.windows))
        accepted = []
        for member in members:
            try:
                plans = [*map(self._sums.plan, member.windows)]
            except Refused as error:
                self._refuse((each.row for each in member.results), error)
            else:
                self._count(member, plans)
                accepted += plans
        return accepted

    def _refuse(self, rows: Iterable[int], error: Refused) -> None:
        self.summary.refused += errors_of([(row, error) for row in rows])

    def _member(self, text: str, rows: list[int], *, replaces: bool) -> _Member:
        name = name_bytes(text)
        self._counting.check_member(name)
        results = sorted(map(self._result, rows))
        replaced = Span(results[0].at_ms, results[-1].at_ms) if replaces else None
        windows: dict[Route, WindowRows] = {}

        def window_of(route: Route, at_ms: int) -> WindowRows:
            if route not in windows:
                windows[route] = WindowRows(name, route, at_ms, [], replaced, self._groups)
            return windows[route]

        if replaced:  # also the windows whose rows were deleted from the source
            for route, at_ms in self._routes_during(replaced):
                window_of(route, at_ms)
        valid = []
        for result in results:
            try:
                routes = self._counting.routes(result.row, result.at_ms)
            except OutOfRange as error:
                self._refuse([result.row], error)
                continue
            valid.append(result)
            for route in routes.open:
                window_of(route, result.at_ms).results.append(result)
        return _Member(valid, [*windows.values()])

    def _result(self, row: int) -> Result:
        entry = self._entries[row]
        amount = self._amount_of(entry)
        if amount < 0 and self._rule.settings.grow_only:
            only_grows(self._rule.format.show(amount), self._board.name)
        if entry.groups:
            self._groups[row] = self._sums.assigner.checked(entry.groups)
        return Result(self._counting.time_of(entry), amount, row)

    def _routes_during(self, span: Span) -> Iterable[tuple[Route, int]]:
        starts = [each.start_ms for counted in self._board.counted for each in counted.past]
        at_ms = max(span.first_ms, min(starts, default=self._batch.now_ms))
        while at_ms <= span.last_ms:
            routes = self._counting.routing.at(at_ms)
            yield from ((route, at_ms) for route in routes.open)
            at_ms = routes.to_ms

    def _count(self, member: _Member, plans: list[WindowPlan]) -> None:
        summary, new, overridden = self.summary, set[Result](), set[Result]()
        groups_kept = set[int]()
        for window, _, plan, keeps_score in plans:
            route = window.route
            if keeps_score and plan.new:
                overridden.update(plan.new)
                summary.scores_kept[route.window] = summary.scores_kept.get(route.window, 0) + 1
            if not keeps_score or self._sums.is_pooled(route):
                new.update(plan.new)
            groups_kept |= self._sums.assign_groups(window)
        summary.groups_kept += groups_kept
        summary.imported += len(new)
        summary.superseded += len(overridden - new)
        summary.unchanged += len(member.results) - len(new | overridden)


def _conflict(overlap: Overlap, route: Route) -> Conflict:
    times = " to ".join(dict.fromkeys(map(rfc3339, overlap.span)))
    if overlap.is_covered:
        text = f"an earlier import has other results for {times} in {route.window!r}"
        hint = "if these are all of the member's rows of that time, import them with `replace`"
    else:
        text = f"these rows cover only a part of an earlier import, of {times} in {route.window!r}"
        hint = "include all of the member's rows of that time, or none"
    return Conflict("import_conflict", text, field="at", hint=hint)
