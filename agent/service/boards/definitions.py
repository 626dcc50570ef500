"""Actions that create, define, update, reset and retire boards."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from agent.boards import definition as definitions
from agent.boards.catalog import Catalog
from agent.boards.definition import Definition
from agent.boards.definition_changes import check_expected, tag_of
from agent.boards.score_encoding import check_budget
from agent.crdt.space import BOARD_NAME
from agent.errors import Conflict, Malformed
from agent.region.shard_client import ShardCall
from agent.replica.board_changes import Create, Define, Reset, Retire, keys_are_closed
from agent.service.boards.descriptions import BoardAnswer, describe, full
from agent.service.boards.field_changes import field_changes, removed_fields
from agent.service.boards.losses.assessment import Assessment, assess
from agent.service.boards.losses.statement import Losses
from agent.service.boards.patch import DefinitionPatch, patched
from agent.service.boards.previews import preview
from agent.service.boards.score_limits import check_scores_fit
from agent.service.boards.warnings import change_warnings
from agent.service.dispatch import Context, Request, action
from agent.service.finals.seasons import check_seasons_are_new
from agent.service.services import Services


class RetiredAnswer(msgspec.Struct):
    """Confirmation that a board was retired. `warnings` names its held windows.

    `losses` states what the retirement hides. A preview has `preview`, and `retired` is false.
    """

    board: str
    retired: bool
    warnings: list[str] | msgspec.UnsetType = msgspec.UNSET
    losses: Losses | msgspec.UnsetType = msgspec.UNSET
    preview: bool | msgspec.UnsetType = msgspec.UNSET


SHARD_KEYS_SHUT = ShardCall("keys_shut", str, bool)


class BoardChange(Request, kw_only=True):
    """The board to change.

    expected: fail with `board_conflict` unless the board has one of these tags. `*` matches any.
    """

    board: str
    expected: frozenset[str] | None = None


class DefineBoard(BoardChange):
    """A complete definition. `preview` stores nothing."""

    definition: Definition
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def define_board(context: Context, request: DefineBoard) -> BoardAnswer:
    """Create a board or replace its definition. Omitted windows are removed."""
    change = Define(_checked_name(request.board), _checked(request.definition), request.expected)
    before = context.services.queue.state.catalog.find(request.board)
    outcome = await _apply(context.services, change, is_preview=request.preview)
    answer = _board_answer(context.services, outcome)
    if before is not None and before.definition is not None and answer.changes:
        removed = removed_fields(before.definition, change.definition, answer.changes)
        answer.removed = removed or msgspec.UNSET
    return answer


class CreateBoard(Request, kw_only=True):
    """The definition to use if the board is missing."""

    board: str
    definition: Definition


@action("admin", writes=True, placement="policy")
async def create_board(context: Context, request: CreateBoard) -> BoardAnswer:
    """Create a board if it is missing or retired. An existing board is returned unchanged."""
    services = context.services
    change = Create(_checked_name(request.board), _checked(request.definition))
    answer = _board_answer(services, await _apply(services, change, is_preview=False))
    answer.created = answer.changed  # even if a concurrent change has retired the board first
    return answer


class UpdateBoard(BoardChange):
    """The fields to change. `preview` stores nothing."""

    patch: DefinitionPatch  # type: ignore[valid-type]  # its fields are generated
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def update_board(context: Context, request: UpdateBoard) -> BoardAnswer:
    """Change the named fields of a board's definition and keep the others."""
    services, name, queue = context.services, request.board, context.services.queue
    while True:
        board = queue.state.catalog.board(name)
        assert board.definition is not None
        check_expected(queue.state.catalog, name, request.expected)
        score_range = describe(board, services.board_now_ms()).score
        definition = _checked(patched(board.definition, request.patch, score_range))
        change = Define(name, definition, frozenset({tag_of(board)}))
        try:
            outcome = await _apply(services, change, is_preview=request.preview)
            return _board_answer(services, outcome)
        except Conflict:  # if another change came first, patch its result
            if tag_of(queue.state.catalog.board(name)) == tag_of(board):
                raise


class ResetBoard(BoardChange):
    """A reset, which keeps the definition if none is given. `preview` stores nothing."""

    definition: Definition | None = None
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def reset_board(context: Context, request: ResetBoard) -> BoardAnswer:
    """Reset a board by starting a new generation, optionally with a new definition."""
    definition = None if request.definition is None else _checked(request.definition)
    name = request.board
    opens_keys = any(await SHARD_KEYS_SHUT.ask_others(context.services.shards, name))
    change = Reset(name, definition, request.expected, opens_keys)
    outcome = await _apply(context.services, change, is_preview=request.preview)
    return _board_answer(context.services, outcome)


@SHARD_KEYS_SHUT
async def _keys_shut_here(services: Services, name: str) -> bool:
    """Whether a clock that was ahead has closed a board's keys in this shard."""
    return keys_are_closed(services.queue.state, name, services.board_now_ms())


class RetireBoard(BoardChange):
    """A retirement. `preview` stores nothing."""

    preview: bool = False


@action("admin", writes=True, placement="policy")
async def retire_board(context: Context, request: RetireBoard) -> RetiredAnswer:
    """Retire a board. It accepts no entries and has no ranks; defining it again starts it empty.

    Until it is deleted, its scores can be listed by `generation`.
    """
    change = Retire(request.board, request.expected)
    outcome = await _apply(context.services, change, is_preview=request.preview)
    return RetiredAnswer(
        request.board,
        retired=not request.preview,
        warnings=outcome.warnings or msgspec.UNSET,
        losses=outcome.assessment.losses,
        preview=request.preview or msgspec.UNSET,
    )


class _Outcome(NamedTuple):
    """A change that was stored or previewed, with the catalogs before and after it."""

    board: str
    before: Catalog
    after: Catalog
    changed: bool
    is_preview: bool
    assessment: Assessment
    warnings: list[str]


async def _apply(
    services: Services, change: Define | Reset | Retire, *, is_preview: bool
) -> _Outcome:
    """Check a change, state its losses, and store it unless it is a preview."""
    current = services.queue.state.catalog.find(change.board)
    proposed, changed = preview(services, change)
    if changed and isinstance(change, Define) and current and current.definition:
        await check_scores_fit(services, current, proposed.board(change.board))
        await check_seasons_are_new(services, current, proposed.board(change.board))
    assessment = await assess(services, change, is_preview=is_preview)
    before = services.queue.state.catalog
    if is_preview:
        after, changed = preview(services, change)
    else:
        receipt = await services.queue.submit(change)
        after, changed = receipt.state.catalog, bool(receipt.changed)
    if not changed:  # a concurrent request may have made the same change during the assessment
        assessment = Assessment()
    # Hiding scores is the purpose of a reset or a retirement, but a side effect of a definition.
    warnings = [
        loss.message
        for loss in assessment.losses.items
        if isinstance(change, Define) or loss.kind in ("review", "season")
    ]
    warnings += change_warnings(services, change.board, before, after)
    return _Outcome(change.board, before, after, changed, is_preview, assessment, warnings)


def _board_answer(services: Services, outcome: _Outcome) -> BoardAnswer:
    """Describe the board that results from a change."""
    answer = describe(outcome.after.board(outcome.board), services.board_now_ms())
    replaced = outcome.before.find(outcome.board)
    old = None if replaced is None or replaced.definition is None else full(replaced.definition)
    answer.changed = outcome.changed
    answer.created = outcome.changed and old is None
    answer.preview = outcome.is_preview
    if old is not None and old != answer.definition:
        answer.changes = field_changes(old, answer.definition)
    answer.warnings = [*outcome.warnings, *(answer.warnings or ())] or msgspec.UNSET
    assessment = outcome.assessment
    answer.losses = assessment.losses
    answer.dropped_tiers = assessment.dropped_tiers
    answer.deleted_finals = assessment.deleted_finals
    answer.shortened = assessment.shortened
    return answer


def _checked_name(name: str) -> str:
    if not BOARD_NAME.fullmatch(name):
        raise Malformed(
            f"board: {name[:80]!r} is not a valid board name",
            hint="use 1 to 64 characters from a-z, 0-9, '.', '_' and '-'; start with a-z or 0-9",
        )
    return name


def _checked(definition: Definition) -> Definition:
    definition = definitions.check(definition)
    check_budget(definition)
    return definition
