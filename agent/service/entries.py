"""Actions that write one entry, a batch, or a batch for several boards.

This is the agent's hot path. Entries go to the commit queue, where the board's rule checks and
counts them. An action returns once they are durable.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.rules.counting import BoardEntries
from agent.boards.rules.rejections import errors_of
from agent.entry import BoardEntry, Entry
from agent.errors import EntryError, Refused
from agent.region.consistency import AsOf
from agent.region.counting import Counted, EntryAnswer
from agent.service.answers import EntryProblem
from agent.service.dispatch import RankContext, action
from agent.service.write_ranks import RankedWrite, add_ranks, check_ranking
from agent.service.writes import (
    WriteRequest,
    leave_data,
    listed_problems,
    refresh_if_rejected,
    submit,
    submit_one,
)


class WriteAnswer(msgspec.Struct):
    """Acknowledgement that the entries are durable in this region.

    Pass `position` as `after` to read your own write. With `partial=true`, or if only some shards
    accept their part, failed entries are listed in `refused` and are null in `entries`.
    """

    position: str
    entries: Sequence[EntryAnswer | None]
    as_of: AsOf
    max_lag_ms: int | None
    refused: list[EntryProblem] | UnsetType = UNSET


class WriteEntries(RankedWrite):
    """One entry or a batch."""

    board: str
    entries: Entry | list[Entry]


@action("submit", writes=True)
async def write_entries(context: RankContext, request: WriteEntries) -> WriteAnswer:
    """Write one entry or a batch to a board.

    A batch is atomic within each shard unless `partial=true`.
    """
    services, board, entries = context.services, request.board, request.entries
    leave_data((entries,) if isinstance(entries, Entry) else entries, request.data_format)
    if request.has_ranking:
        count = 1 if isinstance(entries, Entry) else len(entries)
        await check_ranking(context, request, count, board)
    if isinstance(entries, Entry):
        counted = await submit_one(context, request, board, entries)
    else:
        counted = await submit(context, request, BoardEntries(board, entries, range(len(entries))))
    if request.has_ranking:
        boards = [board] * len(counted.answers)
        await add_ranks(services, request, counted.position, counted.answers, boards)
    return _acknowledgement(request, counted)


class WriteBoardEntries(RankedWrite):
    """A batch whose entries name their boards."""

    entries: list[BoardEntry]


@action("submit", boards="any", writes=True)
async def write_entries_of_boards(context: RankContext, request: WriteBoardEntries) -> WriteAnswer:
    """Write entries to several boards.

    The batch is atomic within each shard unless `partial=true`.
    """
    leave_data(request.entries, request.data_format)
    by_board: dict[str, tuple[list[BoardEntry], list[int]]] = {}
    for index, entry in enumerate(request.entries):
        entries, indexes = by_board.setdefault(entry.board, ([], []))
        entries.append(entry)
        indexes.append(index)
    catalog = context.services.state.catalog
    await refresh_if_rejected(context.services, lambda: [*map(catalog.select, by_board)])
    if request.has_ranking:
        await check_ranking(context, request, len(request.entries), *by_board)
    accepted, refused = list[BoardEntries](), list[EntryError]()
    for board, (entries, indexes) in by_board.items():
        try:
            context.caller.check_board(board)
            context.services.state.catalog.select(board, to_write=True)
        except Refused as error:
            if not request.partial:
                error.errors = errors_of([(indexes[0], error)])
                raise
            refused += errors_of([(index, error) for index in indexes])
        else:
            accepted.append(BoardEntries(board, entries, indexes))
    counted = await submit(context, request, *accepted, refused=refused)
    if request.has_ranking:
        boards = [entry.board for entry in request.entries]
        await add_ranks(context.services, request, counted.position, counted.answers, boards)
    return _acknowledgement(request, counted)


def _acknowledgement(request: WriteRequest, counted: Counted) -> WriteAnswer:
    problems = listed_problems(request, counted.refused)
    return WriteAnswer(counted.position, counted.answers, *counted.fresh, problems)
