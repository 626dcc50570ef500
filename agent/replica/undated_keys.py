"""Gives an `undated` entry the time of the first entry with its key, if there is one.

Keys are stored by their entry's time. An `undated` entry has only the time of the call that sent
it, so its key is sought wherever it is still retained. With the original's time, the board's rule
then treats the entry like any other retry.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import attrgetter

from msgspec.structs import replace

from agent.boards.catalog import Board
from agent.boards.definition import KEY_RETENTION_MS
from agent.boards.rules.counting import BoardEntries, Buckets, Cells, EntryKey, ReadSet, Writer
from agent.boards.windows.record_buckets import spaces_between
from agent.boards.windows.series import RECORD_BUCKET_MS
from agent.crdt import result
from agent.crdt.cell import Key
from agent.crdt.slot import Kind, prefix_of_key
from agent.entry import Entry, load_time_ms
from agent.limits import KEY_BYTES_MAX

is_undated = attrgetter("undated")


def original_reads(board: Board, entries: Sequence[Entry], writer: Writer) -> ReadSet:
    """The data that `with_original_times` reads."""
    reads, keys = ReadSet(), [*filter(None, map(_key_of, entries))]
    if Kind.RESULT in board.scoring.kinds:
        reads.cells.update(cell for key in keys for cell in _result_cells(board, key, writer))
    elif Kind.COMPENSATION in board.scoring.kinds:
        reads.keys = {_buckets(board, writer): {*map(_record_key, keys)}}
    return reads


def with_original_times(
    board: Board, batch: BoardEntries, cells: Cells, writer: Writer
) -> BoardEntries:
    """The batch in which each undated retry has its original's time."""
    if board.scoring.kinds.isdisjoint((Kind.RESULT, Kind.COMPENSATION)):
        return batch
    entries, times = [*batch.entries], dict[tuple[bytes, bytes], int]()
    for position, entry in enumerate(entries):
        if (key := _key_of(entry)) is None:
            continue
        if key not in times:
            stored_ms = min(_stored_times(board, key, cells, writer), default=None)
            if stored_ms is None:
                times[key] = load_time_ms(entry, writer.now_ms)
                continue
            times[key] = stored_ms
        entries[position] = replace(entry, at=times[key])
    return BoardEntries(batch.board, entries, batch.indexes)


def _key_of(entry: Entry) -> tuple[bytes, bytes] | None:
    """The member and the key of an undated entry. The board's rule rejects invalid ones."""
    if not entry.undated or entry.key is None:
        return None
    key = entry.key.encode("utf-8", "replace")
    return (entry.member.encode("utf-8", "replace"), key) if len(key) <= KEY_BYTES_MAX else None


def _stored_times(
    board: Board, key: tuple[bytes, bytes], cells: Cells, writer: Writer
) -> Iterator[int]:
    if Kind.RESULT in board.scoring.kinds:
        values = filter(None, map(cells.value, _result_cells(board, key, writer)))
        return (result.unpack(value).at_ms for value in values)
    oldest_ms = writer.now_ms - board.scoring.settings.key_retention_ms
    records = cells.key_records(_buckets(board, writer), _record_key(key))
    return (row.minor for row in records if row.minor > oldest_ms)


def _record_key(key: tuple[bytes, bytes]) -> EntryKey:
    return key[0], prefix_of_key(Kind.RECORD, key[1])


def _buckets(board: Board, writer: Writer) -> Buckets:
    """The spaces of all retained records, including those of a clock that is slightly ahead."""
    first = (writer.now_ms - board.scoring.settings.key_retention_ms) // RECORD_BUCKET_MS
    last = writer.now_ms // RECORD_BUCKET_MS + 1
    return spaces_between(board.name, first, last, board.generation)


def _result_cells(board: Board, key: tuple[bytes, bytes], writer: Writer) -> set[Key]:
    """A result is stored in its windows, so look in the current ones and those that just ended."""
    routing, slot = writer.routing(board), result.result_slot(key[1])
    recent = map(routing.at, (writer.now_ms - KEY_RETENTION_MS, writer.now_ms))
    return {(route.space, key[0], slot) for each in recent for route in each.open + each.closed}
