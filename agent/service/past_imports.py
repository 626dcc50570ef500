"""The action that imports a board's history: dated results, also of windows that have ended."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

import msgspec

from agent.boards.catalog import Board, SlidingWindow
from agent.boards.finals.protocol import certifies
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry, load_time_ms, rfc3339
from agent.errors import Indefinite, Malformed, Unavailable
from agent.region.importing import PLAN_ROWS_MAX, ImportReceipt, import_for_shard, import_rows
from agent.region.past_windows import (
    Cause,
    Decision,
    Refusal,
    Survey,
    decide,
    replication_lag_ms,
    survey,
)
from agent.region.shard_client import ShardCall
from agent.region.subboard_entries import import_target
from agent.replica.past_imports import ImportPast, past_board, stores_sums
from agent.service.dispatch import Context, action
from agent.service.imports import ImportResultBatch, ImportSummary, result_entries, summary_of
from agent.service.services import Services
from agent.service.writes import leave_data

MANUAL_CLOCK_WAIT_S, MANUAL_CLOCK_POLL_S = 3.0, 0.05
REPLACED_MEMBERS_MAX = 64  # planned on one snapshot


class MissedWindows(msgspec.Struct):
    """Rows that do not count in the windows with one name, for one cause.

    `first` and `last` are the IDs of the oldest and newest such window; for a sliding window, those
    of its days or hours. `age_ms` is the time since the oldest one closed. The causes are:

    - `certified`: it has final standings, or has entries and will get them.
    - `closing`: it is in its grace period, so entries could still give it final standings.
    - `unconfirmed`: a region has not been heard from since it closed, and may have entries.
    - `expired`: it is older than `keep`. A longer `keep` would let it accept the rows.
    - `deleted`: it has expired on every agent, which a longer `keep` does not undo.
    - `added_later`: it began before its name was added to the board's windows.
    - `league`: it is an ended window of a league.
    """

    name: str
    cause: Cause
    rows: int
    first: str
    last: str
    age_ms: int


class PastImportSummary(ImportSummary, kw_only=True):
    """The outcome of an import of past results, with the fields of `ImportSummary`.

    `missed` says why rows do not count in some of their windows. `scores_kept` counts, per window
    of a `sum` board, the members whose imported or corrected score there stays as it is.
    `running` lists the running windows that take rows, and will be certified and paid with them.
    """

    missed: list[MissedWindows]
    scores_kept: dict[str, int]
    running: list[str]


class ImportPastBatch(ImportResultBatch):
    """Dated results. `replace` overwrites what earlier imports counted for the same times."""

    replace: bool = False


class PastRows(NamedTuple):
    """As `ImportRows`. `markers` record the past ranges that the rows need."""

    board: str
    entries: list[Entry]
    indexes: list[int]
    media: str
    dry_run: bool
    replace: bool
    markers: list[bytes]

    def operations(self) -> Iterator[ImportPast]:
        """Split the rows into parts, but never those of one member.

        With `replace`, a member's work also depends on the windows in which it has cells, so the
        number of members in a part is limited too.
        """
        by_member = defaultdict[str, dict[int, Entry]](dict)
        for index, entry in zip(self.indexes, self.entries, strict=True):
            by_member[entry.member][index] = entry
        part: dict[int, Entry] = {}
        members = 0
        for rows in by_member.values():
            is_full = self.replace and members == REPLACED_MEMBERS_MAX
            if part and (is_full or len(part) + len(rows) > PLAN_ROWS_MAX):
                yield self.operation(part)
                part = {}
                members = 0
            part |= rows
            members += 1
        yield self.operation(part)

    def operation(self, rows: dict[int, Entry]) -> ImportPast:
        """The operation for some rows, by their indexes."""
        board_entries = BoardEntries(self.board, [*rows.values()], [*rows])
        return ImportPast(board_entries, self.dry_run, self.markers, self.replace)


SHARD_IMPORT_PAST = ShardCall("import_past", PastRows, ImportReceipt, writes=True)
SHARD_IMPORT_PAST(import_for_shard)


SHARD_SURVEY = ShardCall("past_survey", str, Survey)


@SHARD_SURVEY
async def _survey_here(services: Services, name: str) -> Survey:
    manual_lag_ms = 0 if services.clock is None else await _manual_lag_ms(services)
    lag_ms = replication_lag_ms(services.queue.state, services.now_ms())
    if lag_ms is not None:
        lag_ms = max(lag_ms, manual_lag_ms)
    return await services.async_store.read(partial(survey, name=name, lag_ms=lag_ms))


async def _manual_lag_ms(services: Services) -> int:
    """A manual clock can skip days between two exchanges, so wait briefly for the next one."""
    now_ms, deadline_s = services.board_now_ms(), time.monotonic() + MANUAL_CLOCK_WAIT_S
    while True:
        lag_ms = now_ms - services.collector.heard_ms(services.state, now_ms)
        if not lag_ms or time.monotonic() >= deadline_s:
            return lag_ms
        await asyncio.sleep(MANUAL_CLOCK_POLL_S)


async def _survey_region(services: Services, board: Board) -> list[Survey]:
    """Examine a board in every shard. Raises Refused if one does not respond."""
    calls = (
        SHARD_SURVEY.run_in(services, shard, board.name) for shard in range(services.shards.count)
    )
    surveys = await asyncio.gather(*calls)
    if any(each.generation != board.generation for each in surveys):
        raise Unavailable("busy", "the board is being reset", hint="retry shortly")
    return surveys


async def decide_windows(
    services: Services, board: Board, entries: list[Entry], now_ms: int
) -> tuple[int, Decision]:
    """The time of the newest row, and the decision on the ended windows of all rows."""
    times = await asyncio.to_thread(sorted, (load_time_ms(entry, now_ms) for entry in entries))
    surveys = await _survey_region(services, board)
    return times[-1], await asyncio.to_thread(decide, board, times, surveys, now_ms)


async def record_ranges(services: Services, board: Board, markers: list[bytes]) -> None:
    """Record new past ranges in shard 0 before any row is written: it certifies for all shards."""
    if not all(marker in board.cells for marker in markers):
        rows = PastRows(board.name, [], [], "application/json", False, False, markers)
        await SHARD_IMPORT_PAST.run_in(services, 0, rows)


@action("admin", writes=True)
async def import_past(context: Context, request: ImportPastBatch) -> PastImportSummary:
    """Import dated results into their running windows, and into ended ones without final standings.

    Those ended windows never get final standings afterwards. A row still counts in its other
    windows if some are `missed`, so start with a dry run.

    On a `sum` board without kept results, send all of a member's rows in one request. They are
    accepted or rejected together, and `key` is ignored. A failed request may be partly applied; it
    is safe to repeat in any region.
    """
    services, state = context.services, context.services.queue.state
    board = past_board(state, import_target(state.catalog, request.board))
    now_ms = services.board_now_ms()
    if request.replace and not stores_sums(board):
        raise Malformed(
            "applies only to a `sum` board without kept results",
            field="replace",
            hint="retract a wrong kept result; other boards cannot correct an import",
        )
    entries = result_entries(state.catalog, board, request)
    leave_data(entries, request.data_format)
    newest_ms, (ranges, refusals) = await decide_windows(services, board, entries, now_ms)
    markers = sorted(each.marker for each in ranges)
    if not request.dry_run:
        await record_ranges(services, board, markers)

    indexes, options = [*range(len(entries))], (request.dry_run, request.replace, markers)
    rows = PastRows(board.name, entries, indexes, request.data_format, *options)
    receipt = await import_rows(services, SHARD_IMPORT_PAST, rows)
    _check_still_running(board, min(newest_ms, now_ms), now_ms, services.board_now_ms())

    summary = summary_of(context, request, None, receipt)
    closed = Counter({each.window.id: each.rows for each in refusals if each.counted.shown})
    summary.closed = dict(closed | Counter(summary.closed))
    return PastImportSummary(
        **msgspec.structs.asdict(summary),
        missed=missed_windows(refusals, board.slidings, now_ms),
        scores_kept=receipt.summary.scores_kept,
        running=[*_running_with_finals(board, newest_ms, now_ms)],
    )


def _running_with_finals(board: Board, newest_ms: int, now_ms: int) -> Iterator[str]:
    for counted in board.counted:
        window = counted.series.at(now_ms) if certifies(board, counted) else None
        if window and counted.opens_ms <= window.start_ms <= newest_ms:
            yield window.id


def _check_still_running(board: Board, newest_ms: int, decided_ms: int, now_ms: int) -> None:
    """A window that has ended since the decision may have missed rows without a reported cause."""
    for counted in board.counted:
        window = counted.series.at(newest_ms)
        if window and decided_ms < window.end_ms <= now_ms:
            detail = f"{window.id} ended during the request, at {rfc3339(window.end_ms)}"
            raise Indefinite(detail, hint="repeat the request")


def missed_windows(
    refusals: list[Refusal], slidings: Iterable[SlidingWindow], now_ms: int
) -> list[MissedWindows]:
    """Group refusals, which are oldest first, by their own windows and by these sliding ones."""
    starts = [(each, each.window(now_ms).start_ms) for each in slidings]
    missed: dict[tuple[str, Cause], MissedWindows] = {}
    for counted, window, cause, rows in refusals:
        names = [window.name] if counted.shown else []
        names += [
            sliding.name
            for sliding, start_ms in starts
            if sliding.counted == counted and start_ms <= window.start_ms
        ]
        age_ms = max(0, now_ms - counted.series.closes_ms(window))
        for name in names:
            new = MissedWindows(name, cause, 0, window.id, window.id, age_ms)
            group = missed.setdefault((name, cause), new)
            group.rows += rows
            group.last = window.id
    return [*missed.values()]
