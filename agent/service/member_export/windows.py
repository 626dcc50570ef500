"""Describes a member's cells in one window, also on a board that was retired or reset since."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Literal, NamedTuple

from msgspec import UNSET

from agent.boards import definition as definitions
from agent.boards.catalog import with_definition
from agent.boards.definition import Definition
from agent.boards.rules.base import ExplainedCell, ScoringRule, Standing
from agent.crdt import body, result
from agent.crdt.adjustment import OVERLAY_SLOT, Action, adjustment_in
from agent.crdt.cell import Row
from agent.crdt.fingerprint import is_row
from agent.crdt.slot import Kind, name_of
from agent.crdt.space import Space
from agent.crdt.transfer import sliding_slot
from agent.entry import rfc3339
from agent.errors import Malformed, NotFound
from agent.limits import SCORE_MAX
from agent.pairs import is_family
from agent.service.answers import time_text
from agent.service.boards.generations import last_state
from agent.service.explain import CELLS_MAX, writer_part
from agent.service.member_export.document import ExportedCorrection, ExportedResult, ExportedScore
from agent.service.member_export.search import shown_space
from agent.service.paging import PageCell
from agent.service.results import result_answer
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

REGISTER_KINDS = frozenset({Kind.BEST, Kind.LATEST, Kind.SINCE_CORRECTION, Kind.TRANSFER})
"""The kinds whose body is the `data` of an entry."""

_CORRECTION_KINDS: dict[Action, Literal["set", "removed", "imported"]] = {
    Action.IMPORTED: "imported",
    Action.SET: "set",
    Action.REMOVED: "removed",
    Action.RETURNED: "removed",
}


def known_rule(services: Services, space: Space) -> ScoringRule | None:
    """The rule of a window; None unless the board's latest definition has the window's shape."""
    with suppress(NotFound, Malformed):  # the latter if a family has taken a deleted board's name
        board = last_state(services, space.board).board
        if space.generation != board.generation:
            content = definitions.DefinitionBody(board.definition, {}, first_ends=board.first_ends)
            board = with_definition(board, space.generation, content)
        if any(counted.prefix.endswith(space.shape) for counted in board.counted):
            return board.scoring
    return None


def raw_rule(rows: Sequence[Row] = ()) -> ScoringRule:
    """A rule without options that reads the kinds of these cells, and shows numbers as stored."""
    kinds = {plain_slot(row)[0] for row in rows}
    registers = [row for row in rows if plain_slot(row)[0] in REGISTER_KINDS]
    name = "sum"
    if Kind.LATEST in kinds or any(row.major > SCORE_MAX for row in registers):  # a hybrid time
        name = "latest"
    elif kinds & {Kind.BEST, Kind.OVERLAY, Kind.SINCE_CORRECTION}:
        name = "best"
    elif Kind.FLAG in kinds:
        name = "distinct"
    elif Kind.HLL in kinds:
        name = "unique"
    keeps_results = Kind.RESULT in kinds
    return Definition(rule=name, ties="member", results="keep" if keeps_results else None).scoring


def plain_slot(row: Row) -> bytes:
    """A cell's slot without the prefix that reserves it for sliding windows."""
    return row.slot.removeprefix(sliding_slot(b""))


class MemberWindow(NamedTuple):
    """One member in one window.

    member: as stored, which in a family is a pair.
    is_raw: whether `rule` is a `raw_rule`.
    """

    snapshot: SqliteSnapshot
    space: bytes
    member: bytes
    decoded: Space
    rule: ScoringRule
    is_raw: bool

    @property
    def place(self) -> tuple[str, int, str]:
        """The board, the generation and the window's ID."""
        shown = shown_space(self.decoded, self.member)
        return shown.board, shown.generation, shown.window

    def score(self) -> ExportedScore:
        """The score and its parts. Kept results and actors can be many, so they are not read."""
        rule, state = self.rule, self.snapshot.state
        rows: list[Row] = []
        if not rule.many_cells:
            stored = self.snapshot.rows_of_member(self.space, self.member, CELLS_MAX)
            rows = [*filter(is_row, stored)]
        if self.is_raw and any(row.slot == OVERLAY_SLOT for row in rows):
            # Whether an entry beats the adjustment depends on the order, which is unknown.
            standing, parts = None, [part for row in rows for part in rule.parts([row])]
        else:
            standing, parts = self._standing(rows), rule.parts(rows)
        parts += self._sliding_parts(rows)
        counted_data = b"" if standing is None else standing.data
        return ExportedScore(
            *self.place,
            score=None if standing is None else rule.format.show(standing.score),
            reached_at=None if standing is None else time_text(standing.reached_ms),
            data=body.unpack(counted_data),
            overridden_data=_other_data(rows, counted_data),
            parts=[writer_part(state, part, rule.settings.entry_format) for part in parts],
            raw=self.is_raw,
            family_generation=self.decoded.generation if is_family(self.decoded.board) else UNSET,
        )

    def _standing(self, rows: Sequence[Row]) -> Standing | None:
        if self.rule.register is not None:
            return self.rule.standing_of((row.slot, row.value) for row in rows)
        owner = self.space, self.member
        return self.rule.standing(self.snapshot.totals_of([owner]).get(owner))

    def _sliding_parts(self, rows: Sequence[Row]) -> list[ExplainedCell]:
        """What a merge has moved in a closed window, which only sliding windows count."""
        moved = [row._replace(slot=plain_slot(row)) for row in rows if row.slot[0] == Kind.SLIDING]
        return [part._replace(kind=f"{part.kind}, sliding") for part in self.rule.parts(moved)]

    def result(self, row: Row) -> ExportedResult:
        """Describe a kept result."""
        cell = PageCell(name=row.slot[1:], space=self.space, value=row.value)
        kept = result_answer(self.snapshot, self.rule, self.member, cell)
        return ExportedResult(
            *self.place,
            key=kept.key,
            score=kept.score,
            at=kept.at,
            accepted_at=kept.accepted_at,
            data=kept.data,
            retracted=kept.retracted,
            raw=self.is_raw,
        )

    def lone_retraction(self, row: Row) -> ExportedResult | None:
        """Describe a retraction; None if its result is stored, which then shows it."""
        if self.snapshot.cell((self.space, self.member, result.result_slot(row.slot[1:]))):
            return None
        return ExportedResult(
            *self.place,
            key=name_of(row.slot),
            score=None,
            at=rfc3339(row.minor),
            accepted_at=None,
            data=None,
            retracted=True,
            raw=self.is_raw,
        )

    def correction(self, row: Row) -> ExportedCorrection | None:
        """Describe an adjustment; None if it only hides a merged guest."""
        adjustment = adjustment_in(row.value)
        if adjustment is None or (adjustment.is_merge and not (adjustment.reason or adjustment.by)):
            return None
        key = "" if adjustment.is_merge else adjustment.key.decode(errors="replace")
        return ExportedCorrection(
            *self.place,
            kind="merged" if adjustment.is_merge else _CORRECTION_KINDS[adjustment.action],
            score=self.rule.format.show_optional(adjustment.target),
            at=rfc3339(adjustment.at_ms),
            key=key or None,
            reason=adjustment.reason or None,
            by=adjustment.by or None,
            raw=self.is_raw,
        )


def _other_data(rows: Sequence[Row], counted_data: bytes) -> list[Any]:
    """The distinct `data` of the stored entries and imports, except that of the score."""
    bodies = []
    for row in rows:
        kind = plain_slot(row)[0]
        if kind in REGISTER_KINDS:
            bodies.append(row.body)
        elif kind == Kind.OVERLAY and (adjustment := adjustment_in(row.value)):
            bodies.append(adjustment.data)
    return [body.unpack(each) for each in dict.fromkeys(bodies) if each not in (b"", counted_data)]
