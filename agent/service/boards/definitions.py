"""Actions that create, define, update, reset and retire boards."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from agent.boards import definition as definitions
from agent.boards.catalog import Board, Catalog
from agent.boards.definition import Definition
from agent.boards.definition_changes import check_expected, tag_of
from agent.boards.families import family_definition
from agent.boards.score_encoding import check_budget
from agent.crdt.space import DEFINED_NAME
from agent.errors import Conflict, Malformed
from agent.pairs import is_family
from agent.region.shard_client import ShardCall
from agent.replica.board_changes import Create, Define, Reset, Retire, keys_are_closed
from agent.replica.features import FAMILIES
from agent.service.boards.descriptions import BoardAnswer, describe, describe_named, full
from agent.service.boards.field_changes import field_changes, removed_fields
from agent.service.boards.losses.assessment import Assessment, assess
from agent.service.boards.losses.guard import check_as_previewed, check_lossless, losses_tag
from agent.service.boards.losses.statement import Losses
from agent.service.boards.patch import DefinitionPatch, patched
from agent.service.boards.previews import preview
from agent.service.boards.score_limits import check_scores_fit
from agent.service.boards.subboards import check_unused, subboard_losses
from agent.service.boards.warnings import change_warnings
from agent.service.dispatch import Context, Request, action
from agent.service.features import require_in_all_shards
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


class BoardChange(Request, kw_only=True, omit_defaults=True):
    """The board to change.

    expected: fail with `board_conflict` unless the board has one of these tags. `*` matches any.
    if_losses: likewise unless the change still has the `losses.tag` of its preview.
    """

    board: str
    expected: frozenset[str] | None = None
    if_losses: str | None = None


class DefineBoard(BoardChange):
    """A complete definition. `preview` stores nothing."""

    definition: Definition
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def define_board(context: Context, request: DefineBoard) -> BoardAnswer:
    """Create a board or replace its definition, unless that would lose anything.

    A definition that has `losses`, such as by omitting a window with scores, is rejected with
    `board_conflict`. An update makes such a change deliberately.
    """
    services, name = context.services, _checked_name(request.board)
    while True:  # until no other change has come between the assessment and the commit
        before = services.queue.state.catalog.find(name)
        check_expected(services.queue.state.catalog, name, request.expected)
        definition = _checked(services, name, request.definition)
        if before is not None and before.definition is not None:
            outcome = await _redefine(services, before, definition, request, is_lossless=True)
        else:
            outcome = await _apply(services, Create(name, definition), request)
            if not outcome.changed:
                continue
        if outcome is not None:
            break
    answer = _board_answer(services, outcome)
    if before is not None and before.definition is not None and answer.changes:
        removed = removed_fields(before.definition, definition, answer.changes)
        answer.removed = removed or msgspec.UNSET
    return answer


class CreateBoard(Request, kw_only=True, omit_defaults=True):
    """The definition to use if the board is missing. `preview` stores nothing."""

    board: str
    definition: Definition
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def create_board(context: Context, request: CreateBoard) -> BoardAnswer:
    """Create a board if it is missing or retired. An existing board is returned unchanged.

    If an option that cannot be changed differs, such as `order`, the error is `board_conflict`.
    """
    services, name = context.services, _checked_name(request.board)
    change = Create(name, _checked(services, name, request.definition))
    answer = _board_answer(services, await _apply(services, change, request))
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
        definition = _checked(services, name, patched(board.definition, request.patch, score_range))
        outcome = await _redefine(services, board, definition, request, is_lossless=False)
        if outcome is not None:  # otherwise another change came first, so patch its result
            return _board_answer(services, outcome)


async def _redefine(
    services: Services,
    board: Board,
    definition: Definition,
    request: DefineBoard | UpdateBoard,
    *,
    is_lossless: bool,
) -> _Outcome | None:
    """Replace one version of a board's definition; None if another change has replaced it."""
    change = Define(board.name, definition, frozenset({tag_of(board)}))
    try:
        return await _apply(services, change, request, is_lossless=is_lossless)
    except Conflict:
        current = services.queue.state.catalog.find(board.name)
        if current is not None and tag_of(current) == tag_of(board):
            raise
        return None


class ResetBoard(BoardChange):
    """A reset, which keeps the definition if none is given. `preview` stores nothing."""

    definition: Definition | None = None
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def reset_board(context: Context, request: ResetBoard) -> BoardAnswer:
    """Reset a board by starting a new generation, optionally with a new definition.

    A single board of a family keeps the family's definition. If it was retired, this reopens it.
    """
    name, definition = request.board, request.definition
    if definition is not None:
        definition = _checked(context.services, name, definition)
    opens_keys = any(await SHARD_KEYS_SHUT.ask_others(context.services.shards, name))
    change = Reset(name, definition, request.expected, opens_keys)
    outcome = await _apply(context.services, change, request)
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
    outcome = await _apply(context.services, change, request)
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
    services: Services,
    change: Define | Reset | Retire,
    request: CreateBoard | DefineBoard | UpdateBoard | ResetBoard | RetireBoard,
    *,
    is_lossless: bool = False,
) -> _Outcome:
    """Check a change, state its losses, and store it unless it is a preview.

    Args:
        is_lossless: reject the change if it has losses.
    """
    is_preview = request.preview
    current = services.queue.state.catalog.find(change.board)
    subboard = services.queue.state.catalog.subboard(change.board)
    proposed, changed = preview(services, change)
    if changed and isinstance(change, Define) and is_family(change.board):
        await require_in_all_shards(services, FAMILIES)
    if isinstance(change, Define) and subboard is not None:
        await check_unused(services, subboard)
    if changed and isinstance(change, Define) and current and current.definition:
        await check_scores_fit(services, current, proposed.board(change.board))
        await check_seasons_are_new(services, current, proposed.board(change.board))
    if subboard is None or isinstance(change, Define):
        assessment = await assess(services, change, is_preview=is_preview)
    else:
        assessment = Assessment(await subboard_losses(services, subboard))
    if is_lossless and current is not None:
        check_lossless(current, proposed.board(change.board), assessment.losses)
    before = services.queue.state.catalog
    if isinstance(request, BoardChange) and request.if_losses is not None:
        check_as_previewed(before.find(change.board), assessment.losses, request.if_losses)
    if is_preview:
        after, changed = preview(services, change)
    else:
        receipt = await services.queue.submit(change)
        after, changed = receipt.state.catalog, bool(receipt.changed)
    if not changed:  # a concurrent request may have made the same change during the assessment
        assessment = Assessment()
    if is_preview:
        assessment.losses.tag = losses_tag(current, assessment.losses)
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
    answer = describe_named(outcome.after, outcome.board, services.board_now_ms())
    is_subboard = outcome.after.subboard(outcome.board) is not None
    replaced = (outcome.after.defining if is_subboard else outcome.before.find)(outcome.board)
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
    if not DEFINED_NAME.fullmatch(name):
        raise Malformed(
            f"board: {name[:80]!r} is not a valid board name",
            hint="use 1 to 64 characters from a-z, 0-9, '.', '_' and '-'; start with a-z or 0-9."
            " A family's name ends in '*', as in track.*",
        )
    return name


def _checked(services: Services, name: str, requested: Definition) -> Definition:
    """The normal form of a definition that a caller has sent for a board."""
    checked = definitions.check(requested)  # its other faults are reported first
    if is_family(name):
        requested = family_definition(requested)
    check_budget(checked)
    board = services.queue.state.catalog.find(name)
    current = None if board is None else board.definition
    return definitions.check(definitions.with_members(requested, current))
