"""Counts entries in one shard, which may be another process, and applies its rate limits."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, NamedTuple, cast

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.rules.counting import BoardEntries, Note
from agent.crdt.body import Undecoded
from agent.crdt.profile import Profile
from agent.entry import Entry, Score, rfc3339
from agent.errors import (
    EntryError,
    NotReplicated,
    RateLimited,
    Refused,
)
from agent.limits import INT64_MAX
from agent.pairs import is_family
from agent.region.abbreviation import rounded
from agent.region.consistency import Freshness
from agent.region.rank_region import RankRegion
from agent.region.ranked_entry import RankedEntry
from agent.region.region import Region
from agent.region.shard_client import ShardCall
from agent.region.subboard_entries import paired_entries
from agent.replica.entries import Write
from agent.replica.operation import Written
from agent.scheduling import pace
from agent.store.commit_queue import Receipt


class EntryAnswer(msgspec.Struct):
    """The outcome of one entry. `score` is the member's new score per window.

    The optional fields are present only when they apply. `late` lists closed windows that contain
    the event time. `superseded` lists windows in which another entry wins: a newer one (`latest`)
    or one at least as good (`best`). `duplicate` means that the idempotency key was already
    counted, at `counted_at`. `rounded` abbreviates counts for display (12K). `rank` is included if
    it was requested and available in time, with `exact: false` if it is an estimate. The requested
    `neighbors` and `profile` come with it, and are as in a rank read. `board_closed` means that the
    entry has `skip_closed` and was skipped, because no window of its board accepts it.
    """

    member: str
    score: Mapping[str, Score]
    late: list[str] | UnsetType = UNSET
    superseded: list[str] | UnsetType = UNSET
    duplicate: bool | UnsetType = UNSET
    counted_at: str | UnsetType = UNSET
    rounded: dict[str, str] | UnsetType = UNSET
    rank: int | UnsetType = UNSET
    board_closed: bool | UnsetType = UNSET
    exact: bool | UnsetType = UNSET
    neighbors: list[RankedEntry] | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET


class Counted(NamedTuple):
    """The outcome of entries in one shard, or in all.

    answers: one per entry, board by board for a shard and in request order for a whole request;
        None for a rejected entry.
    refused: the errors, by the entry's index in the request.
    position: of the commit. fresh: which writes the scores include.
    """

    answers: Sequence[EntryAnswer | None]
    refused: Sequence[EntryError]
    position: str
    fresh: Freshness


class WriteOptions(msgspec.Struct, frozen=True):
    """The encoding of `data`, whether to skip invalid entries, and whether to await a peer.

    token: the name of the caller's token.
    token_sha256: its hash, if the shard must authorize the write, because a reader received it.
    """

    media: str
    partial: bool
    replicated: bool
    token: str | None
    token_sha256: str | None = None


class ShardEntries(msgspec.Struct, array_like=True):
    """Entries for another shard: (board, entries, their indexes in the request).

    media: the request's media type, in which each entry's `data` is encoded.
    requests: how many were merged. If several are rejected they come again, so metrics ignore that.
    """

    groups: list[tuple[str, list[Entry], list[int]]]
    media: str
    partial: bool
    replicated: bool
    token: str | None = None
    requests: int = 1
    token_sha256: str | None = None


SHARD_COUNT = ShardCall("count", ShardEntries, Counted, writes=True)

DATA_DECODERS: dict[str, Callable[[msgspec.Raw], Any]] = {
    "application/json": msgspec.json.Decoder().decode,
    "application/msgpack": msgspec.msgpack.Decoder().decode,
}
_member_of = attrgetter("member")
_entry_fields = attrgetter(*Entry.__struct_fields__)
_bytes = msgspec.msgpack.Decoder(bytes | None)


async def count_in(
    region: RankRegion,
    shard: int,
    by_board: Sequence[BoardEntries],
    options: WriteOptions,
    requests: int = 1,
) -> Counted:
    """Count entries in their members' shard. `requests` is as in `ShardEntries`.

    Raises:
        Refused: nothing was stored or charged to a rate limit.
        Indefinite: the entries may have been stored.
    """
    if shard == region.shards.own:
        return await _count(cast("Region", region), by_board, options, requests)
    groups = [(own.board, [*map(sendable, own.entries)], [*own.indexes]) for own in by_board]
    media, partial, replicated, token, token_sha256 = msgspec.structs.astuple(options)
    request = ShardEntries(groups, media, partial, replicated, token, requests, token_sha256)
    return await SHARD_COUNT.ask(
        region.shards, shard, request, waits=replicated, is_shared=requests > 1
    )


async def _count(
    region: Region,
    by_board: Sequence[BoardEntries],
    options: WriteOptions | ShardEntries,
    requests: int,
) -> Counted:
    """Count entries in this shard; raises as `count_in`."""
    counts, catalog, requested = region.counts, region.queue.state.catalog, by_board
    size = sum([len(board_entries.entries) for board_entries in by_board])
    try:
        by_board, errors = paired_entries(catalog, by_board, partial=options.partial)
        is_as_requested = by_board is requested
        if options.partial:
            by_board, limited = region.rates.take_some(catalog, by_board)
            errors += limited
        else:
            region.rates.take(catalog, by_board)
        try:
            receipt = await region.queue.submit(
                Write(tuple(by_board), options.partial, options.token)
            )
        except Refused:
            region.rates.give_back(catalog, by_board)
            raise
    except Refused as error:
        if requests == 1:
            counts.refused += size
            counts.rate_limited += size if isinstance(error, RateLimited) else 0
        raise
    written = receipt.answer
    assert isinstance(written, Written)
    notes: Sequence[Mapping[int, Note]] = written.notes or ({},) * len(by_board)
    skipped = [
        board_entries.indexes[offset]
        for board_entries, board_notes in zip(by_board, notes, strict=True)
        for offset, note in board_notes.items()
        if note.skipped
    ]
    if written.refused or skipped:
        indexes = {*skipped, *(error.index for error in written.refused)}
        region.rates.give_back(catalog, by_board, indexes)
        errors += written.refused
    if errors:
        counts.refused += len(errors)
        counts.rate_limited += sum(error.code == "rate_limited" for error in errors)
    counts.accepted += (accepted := size - len(errors) - len(skipped))
    if options.replicated and accepted:
        await _wait_replicated(region, receipt, errors)
    answers: Sequence[EntryAnswer | None]
    if len(by_board) == 1 and is_as_requested and not errors:  # the hot path
        answers = _answers(receipt, by_board[0], written.scores[0], notes[0])
    else:
        by_index: dict[int, EntryAnswer] = {}
        for board_entries, scores, board_notes in zip(by_board, written.scores, notes, strict=True):
            results = _answers(receipt, board_entries, scores, board_notes)
            by_index.update(zip(board_entries.indexes, results, strict=True))
        for refused in errors:
            by_index.pop(refused.index, None)
        answers = [
            by_index.get(index) for board_entries in requested for index in board_entries.indexes
        ]
    state = receipt.state
    return Counted(answers, errors, region.position(state), region.freshness.of(state))


def sendable(entry: Entry) -> Entry:
    """Copy an entry for another shard: its `BoardEntries` names the board, and `data` is bytes.

    Integers are clamped to msgpack's 64 bits. A clamped value is rejected like the original.
    """
    sent = Entry(*_entry_fields(entry))
    if sent.data is not None:
        sent.data = bytes(memoryview(sent.data.raw))
    for field in ("add", "score", "at"):
        number = getattr(sent, field)
        if type(number) is int:
            if abs(number) > INT64_MAX:
                setattr(sent, field, INT64_MAX if number > 0 else -INT64_MAX)
        elif type(number) is dict:
            columns = {name: min(max(each, -INT64_MAX), INT64_MAX) for name, each in number.items()}
            setattr(sent, field, columns)
    return sent


def restore_data(entries: Iterable[Entry], media: str) -> None:
    """Undo what `sendable` did to `data`, in the receiving shard."""
    decode = DATA_DECODERS[media]
    for entry in entries:
        if entry.data is not None:
            raw = _bytes.decode(entry.data)
            entry.data = None if raw is None else Undecoded(msgspec.Raw(raw), decode)


@SHARD_COUNT
async def _count_for_shard(region: Region, request: ShardEntries) -> Counted:
    """Count entries that another process of the region forwarded."""
    if request.token_sha256 is not None:
        region.check_submit(request.token_sha256, [board for board, _, _ in request.groups])
    for _, entries, _ in request.groups:
        restore_data(entries, request.media)
    by_board = [BoardEntries(*board_entries) for board_entries in request.groups]
    pace.requests.count += request.requests - 1
    return await _count(region, by_board, request, request.requests)


async def _wait_replicated(region: Region, receipt: Receipt, errors: Sequence[EntryError]) -> None:
    """Wait until another region confirms the locally stored commit, or raise NotReplicated."""
    state, timeout_s = receipt.state, region.config.gossip.replicated_s
    if not await region.peers.replicated(state.inc, state.seq, timeout_s):
        names = ", ".join(region.peers.at_other_counts())
        why = f"; a split is in progress, and {names} cannot confirm until it ends" if names else ""
        raise NotReplicated(
            f"stored in this region, but not confirmed by another region within {timeout_s:g} s"
            + why,
            hint="replication continues in the background; retry only with the same `key` and"
            " `at`, because a retry without a key may count twice",
            errors=tuple(errors),
        )


def _answers(
    receipt: Receipt,
    board_entries: BoardEntries,
    scores: list[dict[str, int]],
    notes: Mapping[int, Note],
) -> list[EntryAnswer]:
    entries: Sequence[Entry] = board_entries.entries
    answers = [*map(EntryAnswer, map(_member_of, entries), scores)]
    for offset, note in notes.items():
        answer = answers[offset]
        if note.late:
            answer.late = list(note.late)
        if note.superseded:
            answer.superseded = list(note.superseded)
        if note.skipped:
            answer.board_closed = True
        if note.counted_ms is not None:
            answer.duplicate, answer.counted_at = True, rfc3339(note.counted_ms)
    if is_family(board_entries.board):
        for answer in answers:
            answer.member = answer.member.rpartition("\0")[0]
    board = receipt.state.catalog.find(board_entries.board)
    if board is None or board.definition is None:
        return answers
    if board.definition.rule_type.rounded:
        for answer, by_window in zip(answers, scores, strict=True):
            answer.rounded = {window: rounded(n) for window, n in by_window.items()}
    elif not (score_format := board.definition.score_format).plain:
        for answer, by_window in zip(answers, scores, strict=True):
            answer.score = {window: score_format.show(n) for window, n in by_window.items()}
    return answers
