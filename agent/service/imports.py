"""Actions that import current scores and dated results."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import Board, Catalog
from agent.crdt.incarnation import began_ms
from agent.entry import Data, Entry, EntryGroups, KeyText, Name, Score, Time, rfc3339
from agent.limits import BATCH_ENTRIES_MAX
from agent.region.consistency import AsOf
from agent.region.importing import SHARD_IMPORT, ImportReceipt, ImportRows, import_rows
from agent.region.subboard_entries import import_target, paired_rows
from agent.replica.corrections import adjustable_board
from agent.replica.imports import results_board
from agent.service.answers import EntryProblem, Origin, entry_problems
from agent.service.dispatch import Context, Request, action
from agent.service.writes import leave_data

_Rows = msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)


class ImportedScore(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A member's current score. `at` is when it was reached; an undated score counts as oldest.

    `best` and `latest` boards store `data` with the score. `groups` is as in an entry, but a group
    that an entry has named takes precedence. An import into a family requires each row's `board`.
    """

    member: Name
    score: Score
    at: Time | None = None
    data: Data = None
    groups: EntryGroups | None = None
    board: str | None = None


class ImportedResult(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A dated result. `key` is required on boards that keep results, and `board` on a family."""

    member: Name
    score: Score
    at: Time
    key: KeyText | None = None
    data: Data = None
    groups: EntryGroups | None = None
    board: str | None = None


class ScoreImport(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of current scores."""

    entries: Annotated[list[ImportedScore], _Rows]


class ResultImport(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of dated results."""

    entries: Annotated[list[ImportedResult], _Rows]


class PreviousScore(msgspec.Struct, gc=False):
    """The index of an imported row, and the score that preceded it."""

    index: int
    score: Score


class ImportSummary(msgspec.Struct):
    """The outcome of an import or its dry run.

    Each row is `imported`, `unchanged` (already stored), `superseded` (a correction, or a better or
    newer score, wins) or listed in `refused`. `closed` counts the results dated in each closed
    window, which they did not change. `window` is null for results.

    `repeats_live` lists the indexes of rows that equal a member's total and time in a `sum` window
    where it has entries. Such rows come from an export of that window, and importing them without
    `replace` counts the entries twice.

    `groups_kept` lists the indexes of rows whose member stays in another group or tier than the row
    names, because it is already seated or another entry takes precedence.

    `replaced` lists the rows that overwrite a different score: that of an earlier import or, with
    `replace`, any score. Imported history counts only if the row is too small to include it.
    `added_to` lists the rows that add to a member's entries in a `sum` window, with its previous
    total. `corrected` lists the rows that a correction supersedes.

    A saved response with the same `origin` comes from this board, unless its `as_of` precedes
    `ring_created_at`, when the ring's first agent started. One with another secret's ID can come
    from this ring only if it was saved between that time and `secret_since`, which is null during
    a rotation.
    """

    board: str
    window: str | None
    dry_run: bool
    imported: int
    unchanged: int
    superseded: int
    closed: dict[str, int]
    refused: list[EntryProblem]
    repeats_live: list[int]
    groups_kept: list[int]
    replaced: list[PreviousScore]
    added_to: list[PreviousScore]
    corrected: list[int]
    position: str
    as_of: AsOf
    max_lag_ms: int | None
    origin: Origin | UnsetType = UNSET
    ring_created_at: str | UnsetType = UNSET
    secret_since: str | UnsetType | None = UNSET


class ImportRequest(Request, kw_only=True):
    """The board to import into. `data_format` is as in `WriteRequest`."""

    board: str
    dry_run: bool = False
    data_format: str = "application/json"


class ImportScoreBatch(ImportRequest):
    """Current scores for one window. `replace` overrides entries and corrections."""

    batch: ScoreImport
    window: str = "all"
    replace: bool = False


@action("admin", writes=True)
async def import_scores(context: Context, request: ImportScoreBatch) -> ImportSummary:
    """Import current scores into one window, replacing earlier imports of the same members.

    Entries add on top (`sum`), win if better (`best`) or always win (`latest`). With `replace`, a
    member whose entries or correction give another score gets a correction instead. A failed
    request may be partly applied; it is safe to repeat in any region.
    """
    state = context.services.queue.state
    board = adjustable_board(state, import_target(state.catalog, request.board))
    window = board.resolve(request.window, context.services.board_now_ms(), or_bucket=True)
    entries = [
        Entry(row.member, score=row.score, at=row.at, data=row.data, groups=row.groups)
        for row in request.batch.entries
    ]
    boards = [row.board for row in request.batch.entries]
    entries = paired_rows(state.catalog, request.board, board, entries, boards)
    return await _import(context, request, board, window.id, entries, replace=request.replace)


class ImportResultBatch(ImportRequest):
    """Dated results."""

    batch: ResultImport


@action("admin", writes=True)
async def import_results(context: Context, request: ImportResultBatch) -> ImportSummary:
    """Import dated results into a `best` or `latest` board, or a board that keeps results.

    Rate limits do not apply. A failed request may be partly applied; it is safe to repeat in any
    region at any time.
    """
    state = context.services.queue.state
    board = results_board(state, import_target(state.catalog, request.board))
    return await _import(
        context, request, board, None, result_entries(state.catalog, board, request)
    )


def result_entries(catalog: Catalog, board: Board, request: ImportResultBatch) -> list[Entry]:
    """Convert dated results to the entries that the board's rule expects."""
    batch = request.batch
    entries = [
        Entry(row.member, score=row.score, at=row.at, key=row.key, data=row.data, groups=row.groups)
        for row in batch.entries
    ]
    if board.scoring.has_amounts:
        for entry in entries:
            entry.add, entry.score = entry.score, None
    return paired_rows(catalog, request.board, board, entries, [row.board for row in batch.entries])


async def _import(
    context: Context,
    request: ImportRequest,
    board: Board,
    window: str | None,
    entries: list[Entry],
    *,
    replace: bool = False,
) -> ImportSummary:
    dry_run = request.dry_run
    indexes, data_format = [*range(len(entries))], request.data_format
    leave_data(entries, data_format)
    rows = ImportRows(
        board.name, window, entries, indexes, data_format, dry_run, replace, context.caller.name
    )
    receipt = await import_rows(context.services, SHARD_IMPORT, rows)
    return summary_of(context, request, window, receipt)


def summary_of(
    context: Context, request: ImportRequest, window: str | None, receipt: ImportReceipt
) -> ImportSummary:
    """The response to an import."""
    board, dry_run = request.board, request.dry_run
    summary, position, fresh = receipt
    state, secrets = context.services.queue.state, context.services.secrets
    is_rotating = len(secrets.current()) > 1
    return ImportSummary(
        board=board,
        window=window,
        dry_run=dry_run,
        imported=summary.imported,
        unchanged=summary.unchanged,
        superseded=summary.superseded,
        closed=summary.closed,
        refused=entry_problems(summary.refused),
        repeats_live=sorted(summary.repeats_live),
        groups_kept=sorted(summary.groups_kept),
        replaced=[PreviousScore(*each) for each in sorted(summary.replaced.items())],
        added_to=[PreviousScore(*each) for each in sorted(summary.added_to.items())],
        corrected=sorted(summary.corrected),
        position=position,
        origin=context.services.origin(
            state.catalog.board(import_target(state.catalog, board)), state.catalog.subboard(board)
        ),
        ring_created_at=rfc3339(began_ms(min(state.ring.agent_of, default=state.inc))),
        secret_since=None if is_rotating else rfc3339(secrets.loaded_ms),
        **fresh._asdict(),
    )
