"""Routes that import current scores and dated results."""

from __future__ import annotations

from typing import Annotated

import msgspec

from agent.api.call import Call
from agent.api.entries import leave_data
from agent.api.http.bodies import media_of
from agent.api.http.problem import EntryProblem, entry_problems
from agent.api.http.route import Query, Route
from agent.api.queries import CLOSED_CODES, DRY_RUN
from agent.entry import Data, Entry, KeyText, Name, Score, Time
from agent.limits import BATCH_BYTES_MAX, BATCH_ENTRIES_MAX
from agent.region.consistency import AsOf
from agent.region.importing import ImportRows, import_rows
from agent.replica.corrections import adjustable_board
from agent.replica.imports import results_board

TARGET = Query("window", "string", "Name or ID of the window that receives the scores.", "all")
REPLACE = Query("replace", "boolean", "Set the scores, overriding entries and corrections.", False)
_Rows = msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)


class ImportedScore(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A member's current score. `at` is when it was reached; an undated score counts as oldest.

    `best` and `latest` boards store `data` with the score.
    """

    member: Name
    score: Score
    at: Time | None = None
    data: Data = None


class ImportedResult(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A dated result. `key` is required on boards that keep results."""

    member: Name
    score: Score
    at: Time
    key: KeyText | None = None
    data: Data = None


class ScoreImport(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of current scores."""

    entries: Annotated[list[ImportedScore], _Rows]


class ResultImport(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of dated results."""

    entries: Annotated[list[ImportedResult], _Rows]


class ImportSummary(msgspec.Struct):
    """The outcome of an import or its dry run.

    Each row is `imported`, `unchanged` (already stored), `superseded` (a correction, or a better or
    newer score, wins) or listed in `refused`. `closed` counts the results dated in each closed
    window, which they did not change. `window` is null for results.

    `repeats_live` lists the indexes of rows that equal a member's total and time in a `sum` window
    where it has entries. Such rows come from an export of that window, and importing them without
    `replace` counts the entries twice.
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
    position: str
    as_of: AsOf
    max_lag_ms: int | None


@Route(
    "POST",
    "/v1/boards/{board}/import/scores",
    "admin",
    (ScoreImport,),
    query=(TARGET, REPLACE, DRY_RUN),
    codes=(
        "unknown_board",
        "unknown_window",
        "window_closed",
        "feature_unsupported",
        *CLOSED_CODES,
    ),
)
async def import_scores(call: Call) -> ImportSummary:
    """Import current scores into one window, replacing earlier imports of the same members.

    Entries add on top (`sum`), win if better (`best`) or always win (`latest`). With `replace`, a
    member whose entries or correction give another score gets a correction instead. A failed
    request may be partly applied; it is safe to repeat in any region.
    """
    body = await call.decode(ScoreImport, BATCH_BYTES_MAX)
    board = adjustable_board(call.services.queue.state, call.path("board"))
    window = board.resolve(call.query["window"], call.services.board_now_ms())
    entries = [Entry(row.member, score=row.score, at=row.at, data=row.data) for row in body.entries]
    return await _import(call, window.id, entries, replace=call.query["replace"])


@Route(
    "POST",
    "/v1/boards/{board}/import/results",
    "admin",
    (ResultImport,),
    query=(DRY_RUN,),
    codes=("unknown_board", *CLOSED_CODES),
)
async def import_results(call: Call) -> ImportSummary:
    """Import dated results into a `best` or `latest` board, or a board that keeps results.

    Rate limits do not apply. A failed request may be partly applied; it is safe to repeat in any
    region at any time.
    """
    body = await call.decode(ResultImport, BATCH_BYTES_MAX)
    board = results_board(call.services.queue.state, call.path("board"))
    entries = [
        Entry(row.member, score=row.score, at=row.at, key=row.key, data=row.data)
        for row in body.entries
    ]
    if board.scoring.name in ("sum", "mean"):
        for entry in entries:
            entry.add, entry.score = entry.score, None
    return await _import(call, None, entries)


async def _import(
    call: Call, window: str | None, entries: list[Entry], *, replace: bool = False
) -> ImportSummary:
    board, dry_run = call.path("board"), call.query["dry_run"]
    indexes, media = [*range(len(entries))], media_of(call.request)
    leave_data(entries, media)
    rows = ImportRows(board, window, entries, indexes, media, dry_run, replace, call.caller.name)
    summary, position, fresh = await import_rows(call.services, rows)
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
        position=position,
        **fresh._asdict(),
    )
