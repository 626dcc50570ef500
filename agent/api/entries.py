"""Entries: routes that write one, a batch, or a batch over several boards.

The hot path of the agent. The body's types are declared here; agent/api/writing.py submits the
entries to the commit queue, where the board's rule checks and counts them. The answer is sent once
they are durable.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

import msgspec
from msgspec import UNSET, UnsetType

from agent.api.call import Call
from agent.api.http.bodies import Decoder, path_of, refuse
from agent.api.http.problem import EntryProblem
from agent.api.http.route import Query, Route
from agent.api.queries import ACK, ACK_CODES, KEY_CODES, PARTIAL
from agent.api.ranks import ranks_of
from agent.api.writing import KEY_HEADERS, problems_of, submit, submit_one, take_header_key
from agent.boards.rules.base import Group, errors_of
from agent.crdt.body import undecoded
from agent.entry import BoardEntry, Entry
from agent.errors import EntryError, Malformed, Refused, TooLarge
from agent.limits import BATCH_BYTES_MAX, BATCH_ENTRIES_MAX, DATA_TOTAL_BYTES_MAX
from agent.region.consistency import AsOf
from agent.region.region import window_of
from agent.region.writing import DATA_DECODERS, Counted, EntryAnswer

RANK_WINDOW = Query(
    "window", "string", "Window name or ID for `rank=true`. Defaults to the board's first window."
)
RANK = Query(
    "rank",
    "boolean",
    "Include the new ranks of up to 100 members. Ranks are omitted if they are not available"
    " within `api.rank_wait_s` (default 0.5 s).",
    False,
)
WRITE_CODES = (
    "unknown_board",
    "out_of_range",
    "grow_only",
    "window_closed",
    "rate_limited",
    "not_counted",
    "no_keys",
    *KEY_CODES,
    *ACK_CODES,
)
_Many = msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)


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


class EntryBatch(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of entries for one board."""

    entries: Annotated[list[Entry], _Many]


class BoardEntryBatch(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of entries for several boards."""

    entries: Annotated[list[BoardEntry], _Many]


_entry: Decoder[Entry] = Decoder(Entry)
_entry_batch: Decoder[EntryBatch] = Decoder(EntryBatch)
_board_entry_batch: Decoder[BoardEntryBatch] = Decoder(BoardEntryBatch)


@Route(
    "POST",
    "/v1/boards/{board}/entries",
    "submit",
    (Entry, EntryBatch),
    query=(RANK, RANK_WINDOW, ACK, PARTIAL),
    codes=(*WRITE_CODES, "unknown_window"),
    headers=KEY_HEADERS,
)
async def write_entries(call: Call) -> WriteAnswer:
    """Write one entry or a batch to a board.

    A batch is atomic within each shard unless `partial=true`.
    """
    board, ranked = call.path("board"), call.query["rank"]
    body = _one_or_many(*await call.body(BATCH_BYTES_MAX))
    single = body if isinstance(body, Entry) else None
    take_header_key(call, single)
    if ranked:
        _check_window(call, board)
    elif call.query["window"] is not None:
        raise Malformed(
            "requires rank=true; an entry's time determines which windows it is written to",
            field="window",
        )
    if isinstance(body, Entry):
        submitted = await submit_one(call, board, body)
    else:
        submitted = await submit(call, Group(board, body.entries, range(len(body.entries))))
    if ranked:
        await _add_ranks(call, board, submitted)
    return _written(call, submitted)


@Route(
    "POST",
    "/v1/entries",
    "submit",
    (BoardEntryBatch,),
    query=(ACK, PARTIAL),
    codes=WRITE_CODES,
    boards="any",
)
async def write_entries_of_boards(call: Call) -> WriteAnswer:
    """Write entries to several boards.

    The batch is atomic within each shard unless `partial=true`.
    """
    data, media = await call.body(BATCH_BYTES_MAX)
    body = _board_entry_batch.decode(data, media)
    leave_data(body.entries, media)
    take_header_key(call, None)
    by_board: dict[str, tuple[list[BoardEntry], list[int]]] = {}
    for index, entry in enumerate(body.entries):
        entries, indexes = by_board.setdefault(entry.board, ([], []))
        entries.append(entry)
        indexes.append(index)
    groups, refused = list[Group](), list[EntryError]()
    for board, (entries, indexes) in by_board.items():
        try:
            call.caller.check_board(board)
            call.services.queue.state.catalog.board(board)
        except Refused as error:
            if not call.query["partial"]:
                error.errors = errors_of([(indexes[0], error)])
                raise
            refused += errors_of([(index, error) for index in indexes])
        else:
            groups.append(Group(board, entries, indexes))
    submitted = await submit(call, *groups, refused=refused)
    return _written(call, submitted)


def _one_or_many(data: bytes, media: str) -> Entry | EntryBatch:
    """Decode a single entry or a batch; the bytes show which of the two it is.

    Both types are strict, so at most one fits. Where neither does, the error shown is that of the
    one which got further than the body's own names.
    """
    if b"entries" not in data:
        entry = _entry.decode(data, media)
        leave_data((entry,), media)
        return entry
    try:
        batch = _entry_batch.parse(data, media)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        as_batch: Exception = error
    else:
        leave_data(batch.entries, media)
        return batch
    try:
        entry = _entry.parse(data, media)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as as_single:
        if path_of(as_single) and not path_of(as_batch):
            refuse(as_single, Entry)
        refuse(as_batch, EntryBatch)
    leave_data((entry,), media)
    return entry


def leave_data(entries: Iterable[Entry], media: str) -> None:
    """Keep `data` undecoded until the entry is counted; all of it together is limited."""
    decode, size = DATA_DECODERS[media], 0
    for entry in entries:
        if entry.data is not None:
            size += len(memoryview(entry.data))
            entry.data = undecoded(entry.data, decode)
    if size > DATA_TOTAL_BYTES_MAX:
        raise TooLarge(
            f"{size} bytes exceed the limit of {DATA_TOTAL_BYTES_MAX} per request",
            field="data",
            hint="send smaller batches",
        )


def _check_window(call: Call, board: str) -> None:
    """Refuse to wait for ranks in an unknown window; the queue refuses unknown boards."""
    state = call.services.queue.state
    known = state.catalog.find(board)
    if known is not None and known.definition is not None:
        window_of(call.services, state, known, call.query["window"])


async def _add_ranks(call: Call, board: str, submitted: Counted) -> None:
    """Add each member's new rank to the answers, if Redis shows the write in time."""
    counted = [answer for answer in submitted.answers if answer is not None]
    names = {answer.member for answer in counted}
    window, position = call.query["window"], submitted.position
    ranks = await ranks_of(call.services, board, window, names, position)
    for answer in counted:
        answer.rank = ranks.get(answer.member, UNSET)


def _written(call: Call, submitted: Counted) -> WriteAnswer:
    position, answers = submitted.position, submitted.answers
    return WriteAnswer(position, answers, *submitted.fresh, problems_of(call, submitted.refused))
