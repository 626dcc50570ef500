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
from agent.errors import EntryError, Malformed, Refused
from agent.region.consistency import AsOf
from agent.region.counting import Counted, EntryAnswer
from agent.region.rank_region import window_of
from agent.service.answers import EntryProblem
from agent.service.dispatch import RankContext, action
from agent.service.ranks import ranks_of
from agent.service.services import RankServices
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


class WriteEntries(WriteRequest):
    """One entry or a batch. `rank` adds the members' new ranks in `window` to the result."""

    board: str
    entries: Entry | list[Entry]
    rank: bool = False
    window: str | None = None
    exact: bool | None = None


@action("submit", writes=True)
async def write_entries(context: RankContext, request: WriteEntries) -> WriteAnswer:
    """Write one entry or a batch to a board.

    A batch is atomic within each shard unless `partial=true`.
    """
    services, board, entries = context.services, request.board, request.entries
    leave_data((entries,) if isinstance(entries, Entry) else entries, request.data_format)
    if request.rank:
        await refresh_if_rejected(services, lambda: services.window(board, request.window))
        _check_window(services, board, request.window)
    elif request.window is not None:
        raise Malformed(
            "requires rank=true; an entry's time determines which windows it is written to",
            field="window",
        )
    if isinstance(entries, Entry):
        counted = await submit_one(context, request, board, entries)
    else:
        counted = await submit(context, request, BoardEntries(board, entries, range(len(entries))))
    if request.rank:
        await _add_ranks(services, request, counted)
    return _acknowledgement(request, counted)


class WriteBoardEntries(WriteRequest):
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
    await refresh_if_rejected(context.services, lambda: [*map(catalog.board, by_board)])
    accepted, refused = list[BoardEntries](), list[EntryError]()
    for board, (entries, indexes) in by_board.items():
        try:
            context.caller.check_board(board)
            context.services.state.catalog.board(board)
        except Refused as error:
            if not request.partial:
                error.errors = errors_of([(indexes[0], error)])
                raise
            refused += errors_of([(index, error) for index in indexes])
        else:
            accepted.append(BoardEntries(board, entries, indexes))
    counted = await submit(context, request, *accepted, refused=refused)
    return _acknowledgement(request, counted)


def _check_window(services: RankServices, name: str, window: str | None) -> None:
    """Reject an unknown window before writing. The commit queue rejects unknown boards."""
    state = services.state
    board = state.catalog.find(name)
    if board is not None and board.definition is not None:
        window_of(services, state, board, window)


async def _add_ranks(services: RankServices, request: WriteEntries, counted: Counted) -> None:
    """Add each member's new rank to the answers, if Redis includes the write in time."""
    accepted = [answer for answer in counted.answers if answer is not None]
    members = {answer.member for answer in accepted}
    ranks = await ranks_of(
        services, request.board, request.window, members, counted.position, exact=request.exact
    )
    for answer in accepted:
        answer.rank, is_exact = ranks.get(answer.member, (UNSET, True))
        answer.exact = UNSET if is_exact else False


def _acknowledgement(request: WriteRequest, counted: Counted) -> WriteAnswer:
    problems = listed_problems(request, counted.refused)
    return WriteAnswer(counted.position, counted.answers, *counted.fresh, problems)
