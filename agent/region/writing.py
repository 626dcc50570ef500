"""The write path: routes entries to shards, applies rate limits and merges the outcomes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.rules.base import BoardEntries, Note
from agent.crdt.body import Undecoded
from agent.entry import Entry, Score, rfc3339
from agent.errors import (
    EntryError,
    Indefinite,
    NotReplicated,
    RateLimited,
    Refused,
)
from agent.limits import INT64_MAX
from agent.region.abbreviation import rounded
from agent.region.consistency import Freshness, least_fresh
from agent.region.region import Region
from agent.region.shard_client import ShardCall
from agent.replica.entries import Write
from agent.replica.operation import Written
from agent.store.commit_queue import Receipt


class EntryAnswer(msgspec.Struct):
    """The outcome of one entry. `score` is the member's new score per window.

    The optional fields are present only when they apply. `late` lists closed windows that contain
    the event time. `superseded` lists windows in which another entry wins: a newer one (`latest`)
    or one at least as good (`best`). `duplicate` means that the idempotency key was already
    counted, at `counted_at`. `rounded` abbreviates counts for display (12K). `rank` is included if
    it was requested and available in time. `board_closed` means that the entry has `skip_closed`
    and was skipped, because no window of its board accepts it.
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
    """

    media: str
    partial: bool
    replicated: bool
    token: str | None


class ShardEntries(msgspec.Struct, array_like=True):
    """Entries for another shard: (board, entries, their indexes in the request).

    media: the request's media type, in which each entry's `data` is encoded.
    """

    groups: list[tuple[str, list[Entry], list[int]]]
    media: str
    partial: bool
    replicated: bool
    token: str | None = None  # older shards neither send nor read it


SHARD_COUNT: ShardCall[ShardEntries, Counted]
SHARD_COUNT = ShardCall("count", ShardEntries, Counted, writes=True)

DATA_DECODERS: dict[str, Callable[[msgspec.Raw], Any]] = {
    "application/json": msgspec.json.Decoder().decode,
    "application/msgpack": msgspec.msgpack.Decoder().decode,
}
_member_of = attrgetter("member")
_entry_fields = attrgetter(*Entry.__struct_fields__)
_bytes = msgspec.msgpack.Decoder(bytes | None)


async def write(
    region: Region,
    by_board: Sequence[BoardEntries],
    options: WriteOptions,
    refused: Sequence[EntryError],
) -> Counted:
    """Count entries in their members' shards. `refused` lists entries rejected while decoding.

    Raises:
        Refused: nothing was stored or charged to a rate limit.
        Indefinite: the entries may have been stored.
    """
    region.counts.refused += len(refused)
    if region.shards.count == 1 or not by_board:
        counted = await _count(region, by_board, options)
    else:
        counted = await _count_in_shards(region, by_board, options)
    if len(by_board) == 1 and not refused and not counted.refused:
        return counted
    errors, answers = [*refused, *counted.refused], counted.answers
    if len(by_board) != 1 or refused:
        places = [index for board_entries in by_board for index in board_entries.indexes]
        by_index = dict(zip(places, answers, strict=True))
        answers = [by_index.get(at) for at in range(len(places) + len(refused))]
    errors.sort(key=lambda error: error.index)
    return counted._replace(answers=answers, refused=errors)


async def _count(
    region: Region, by_board: Sequence[BoardEntries], options: WriteOptions | ShardEntries
) -> Counted:
    """Count entries in this shard; raises as `write`."""
    counts, catalog, requested = region.counts, region.queue.state.catalog, by_board
    size = sum([len(board_entries.entries) for board_entries in by_board])
    errors: list[EntryError] = []
    try:
        if options.partial:
            by_board, errors = region.rates.take_some(catalog, by_board)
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
        counts.refused += size
        if isinstance(error, RateLimited):
            counts.rate_limited += size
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
    if len(by_board) == 1 and not errors:  # the hot path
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


async def _count_in_shards(
    region: Region, by_board: Sequence[BoardEntries], options: WriteOptions
) -> Counted:
    """Count entries in the shards of their members."""
    shards, (media, partial, replicated, token) = region.shards, msgspec.structs.astuple(options)
    parts: dict[int, list[tuple[str, list[Entry], list[int]]]] = {}
    for board_entries in by_board:
        by_shard: dict[int, tuple[str, list[Entry], list[int]]] = {}
        for index, entry in zip(board_entries.indexes, board_entries.entries, strict=True):
            shard = shards.of(entry.member)
            part = by_shard.get(shard)
            if part is None:
                part = by_shard[shard] = (board_entries.board, [], [])
                parts.setdefault(shard, []).append(part)
            part[1].append(entry)
            part[2].append(index)

    async def count(shard: int) -> Counted:
        if shard == shards.own:
            own_groups = [BoardEntries(*part) for part in parts[shard]]
            return await _count(region, own_groups, options)
        sent = [(board, [*map(sendable, entries)], at) for board, entries, at in parts[shard]]
        request = ShardEntries(sent, media, partial, replicated, token)
        return await SHARD_COUNT.ask(shards, shard, request, waits=replicated)

    if len(parts) == 1 and not partial:  # nothing to merge
        return await count(*parts)
    outcomes = await asyncio.gather(*map(count, parts), return_exceptions=True)
    places = {shard: [at for part in parts[shard] for at in part[2]] for shard in parts}
    return _merged(dict(zip(parts, outcomes, strict=True)), places, by_board)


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


def _merged(
    outcomes: Mapping[int, Counted | BaseException],
    places: Mapping[int, Sequence[int]],
    by_board: Sequence[BoardEntries],
) -> Counted:
    """Merge the outcomes of the shards; raises if all of them failed."""
    counted = {at: each for at, each in outcomes.items() if isinstance(each, Counted)}
    errors = [each for each in outcomes.values() if isinstance(each, BaseException)]
    for error in errors:
        if not counted or not isinstance(error, Refused | Indefinite):
            indefinite = (each for each in errors if not isinstance(each, Refused))
            first = next(indefinite, error)
            if isinstance(first, Refused | NotReplicated):
                known = [
                    each.errors
                    if isinstance(first, Refused) or isinstance(each, NotReplicated)
                    else refused_with(each, places[shard])
                    for shard, each in outcomes.items()
                    if isinstance(each, Refused | NotReplicated)
                ]
                first.errors = tuple(sorted(chain(*known), key=lambda each: each.index))
            raise first
    answers: dict[int, EntryAnswer | None] = {}
    refused: list[EntryError] = []
    for shard, outcome in outcomes.items():
        if isinstance(outcome, Counted):
            answers.update(zip(places[shard], outcome.answers, strict=True))
            refused += outcome.refused
        else:
            refused += refused_with(outcome, places[shard])
    return Counted(
        [answers.get(index) for board_entries in by_board for index in board_entries.indexes],
        refused,
        ",".join(each.position for _, each in sorted(counted.items())),
        least_fresh([each.fresh for each in counted.values()]),
    )


def refused_with(error: BaseException, places: Iterable[int]) -> list[EntryError]:
    """Build per-entry errors for a shard that rejected its batch or did not respond."""
    assert isinstance(error, Refused | Indefinite)
    by_index = {each.index: each for each in getattr(error, "errors", ())}
    if isinstance(error, Indefinite):
        hint = "retry with the same `key` and `at`; without a key, a retry may count twice"
        text = f"the entry may have been counted: {error.detail}"
        return [by_index.get(at) or EntryError(at, error.code, text, hint) for at in places]
    code, text, hint = error.code, error.detail, error.hint
    if by_index:
        code, hint = "not_counted", "resend this entry without the rejected one"
        text = f"not counted because another entry for the same shard was rejected: {text}"
    return [by_index.get(at) or EntryError(at, code, text, hint) for at in places]


@SHARD_COUNT
async def _count_for_shard(region: Region, request: ShardEntries) -> Counted:
    """Count entries that another process of the region forwarded."""
    for _, entries, _ in request.groups:
        restore_data(entries, request.media)
    by_board = [BoardEntries(*board_entries) for board_entries in request.groups]
    return await _count(region, by_board, request)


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
