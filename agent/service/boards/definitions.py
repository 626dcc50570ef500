"""Actions that create, define, update, reset and retire boards."""

from __future__ import annotations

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
from agent.service.boards.deletion import expiring_lists, other_dates_warnings, unlimited_warnings
from agent.service.boards.descriptions import BoardAnswer, DeletedLists, describe, full
from agent.service.boards.generations import restart_warnings
from agent.service.boards.held_windows import held_warnings
from agent.service.boards.patch import DefinitionPatch, patched
from agent.service.boards.previews import field_changes, preview, removed_fields
from agent.service.boards.score_limits import check_scores_fit, coarser_tie_warnings
from agent.service.boards.shortened_seasons import shortened_seasons
from agent.service.dispatch import Context, Request, action
from agent.service.finals.seasons import check_seasons_are_new
from agent.service.services import Services
from agent.service.stored_tiers import dropped_tiers


class RetiredAnswer(msgspec.Struct):
    """Confirmation that a board was retired. `warnings` names its held windows."""

    board: str
    retired: bool
    warnings: list[str] | msgspec.UnsetType = msgspec.UNSET


SHARD_KEYS_SHUT: ShardCall[str, bool]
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
    answer = await _apply(context.services, change, is_preview=request.preview)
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
    before = services.queue.state.catalog.find(change.board)
    receipt = await services.queue.submit(change)
    board = receipt.state.catalog.board(change.board)
    answer = describe(board, services.board_now_ms())
    answer.changed = answer.created = bool(receipt.changed)
    if warnings := restart_warnings(before, board):
        answer.warnings = [*warnings, *(answer.warnings or ())]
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
            return await _apply(services, change, is_preview=request.preview)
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
    return await _apply(context.services, change, is_preview=request.preview)


@SHARD_KEYS_SHUT
async def _keys_shut_here(services: Services, name: str) -> bool:
    """Whether a clock that was ahead has closed a board's keys in this shard."""
    return keys_are_closed(services.queue.state, name, services.board_now_ms())


async def _apply(services: Services, change: Define | Reset, *, is_preview: bool) -> BoardAnswer:
    """Store or preview a change, and describe the resulting board."""
    current = services.queue.state.catalog.find(change.board)
    before = None if current is None or current.definition is None else full(current.definition)
    expiring: list[DeletedLists] | msgspec.UnsetType = msgspec.UNSET
    if isinstance(change, Define) and current is not None and current.definition is not None:
        proposed, _ = preview(services, change)
        await check_scores_fit(services, current, proposed.board(change.board))
        await check_seasons_are_new(services, current, proposed.board(change.board))
        expiring = await expiring_lists(services, current, proposed.board(change.board))
    replaced = services.queue.state.catalog
    if is_preview:
        catalog, changed = preview(services, change)
    else:
        receipt = await services.queue.submit(change)
        catalog, changed = receipt.state.catalog, bool(receipt.changed)
    answer = describe(catalog.board(change.board), services.board_now_ms())
    answer.changed, answer.created = changed, changed and before is None
    if before is not None and before != answer.definition:
        answer.changes = field_changes(before, answer.definition)
    if current is not None and (is_preview or isinstance(change, Define)):  # a reset deletes them
        dropped = await dropped_tiers(services, current, catalog.board(change.board))
        answer.dropped_tiers = dropped or msgspec.UNSET
    shortened = shortened_seasons(replaced.find(change.board), catalog.board(change.board))
    answer.shortened = [season.after.name for season in shortened] or msgspec.UNSET
    if warnings := _change_warnings(services, change.board, replaced, catalog):
        answer.warnings = [*warnings, *(answer.warnings or ())]
    answer.preview, answer.deleted_finals = is_preview, expiring
    return answer


@action("admin", writes=True, placement="policy")
async def retire_board(context: Context, request: BoardChange) -> RetiredAnswer:
    """Retire a board. It accepts no entries and has no ranks; defining it again starts it empty.

    Until it is deleted, its scores can be listed by `generation`.
    """
    services, before = context.services, context.services.queue.state.catalog
    receipt = await services.queue.submit(Retire(request.board, request.expected))
    warnings = _change_warnings(services, request.board, before, receipt.state.catalog)
    return RetiredAnswer(request.board, retired=True, warnings=warnings or msgspec.UNSET)


def _change_warnings(services: Services, name: str, before: Catalog, after: Catalog) -> list[str]:
    old, new = before.find(name), after.find(name)
    warnings = held_warnings(services, before, after)
    if old is not None and new is not None:
        warnings += restart_warnings(old, new)
        warnings += [season.warning for season in shortened_seasons(old, new)]
        warnings += unlimited_warnings(services, old, new)
        warnings += other_dates_warnings(services, old, new)
        warnings += coarser_tie_warnings(old, new)
    return warnings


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
