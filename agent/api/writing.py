"""Write path of the API: rate limit, commit queue, answer to each entry."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from agent.api.answers import rounded
from agent.api.call import Call
from agent.api.consistency import Freshness, least_fresh
from agent.api.http.bodies import JSON, MSGPACK, media_of
from agent.api.http.problem import EntryProblem, entry_problems
from agent.api.services import Services
from agent.api.shard_client import ShardCall
from agent.boards.rules.base import Group, Note
from agent.crdt.body import Undecoded
from agent.entry import Entry, rfc3339
from agent.errors import (
    EntryError,
    Indefinite,
    Malformed,
    NotReplicated,
    RateLimited,
    Refused,
)
from agent.limits import INT64_MAX
from agent.replica.entries import Write
from agent.replica.operation import Written
from agent.store.commit_queue import Receipt

KEY_HEADER = "Idempotency-Key"
KEY_HEADERS = ((KEY_HEADER, "The `key` of a single entry, bare or in double quotes."),)
# The IETF draft's syntax: a structured field string (RFC 8941), whose parameters are ignored.
_QUOTED_KEY = re.compile(r'"((?:[^"\\]|\\["\\])*)"(?:; *[a-z*].*)?')


class EntryAnswer(msgspec.Struct):
    """The outcome of one entry. `score` is the member's new score per window.

    The optional fields are present only when they apply. `late` lists closed windows that contain
    the event time. `superseded` lists windows in which another entry wins: a newer one (`latest`)
    or one at least as good (`best`). `duplicate` means that the idempotency key was already
    counted, at `counted_at`. `rounded` abbreviates counts for display (12K). `rank` is included if
    it was requested and available in time.
    """

    member: str
    score: dict[str, int]
    late: list[str] | UnsetType = UNSET
    superseded: list[str] | UnsetType = UNSET
    duplicate: bool | UnsetType = UNSET
    counted_at: str | UnsetType = UNSET
    rounded: dict[str, str] | UnsetType = UNSET
    rank: int | UnsetType = UNSET


class Counted(NamedTuple):
    """The outcome of entries in one shard, or in all.

    answers: one for each entry, in the order of their groups, and of a request in its own order;
        None where it was refused.
    refused: why, by the entry's place in the request.
    position: of the commit. fresh: what the answers include.
    """

    answers: Sequence[EntryAnswer | None]
    refused: Sequence[EntryError]
    position: str
    fresh: Freshness


class ShardEntries(msgspec.Struct, array_like=True):
    """Entries for another shard: (board, entries, their places in the request).

    media: of the request; `data` of each entry is in it, as bytes.
    """

    groups: list[tuple[str, list[Entry], list[int]]]
    media: str
    partial: bool
    replicated: bool


SHARD_COUNT: ShardCall[ShardEntries, Counted]
SHARD_COUNT = ShardCall("count", ShardEntries, Counted, writes=True)

DATA_DECODERS: dict[str, Callable[[msgspec.Raw], Any]] = {
    JSON: msgspec.json.Decoder().decode,
    MSGPACK: msgspec.msgpack.Decoder().decode,
}
_bytes = msgspec.msgpack.Decoder(bytes | None)


def take_header_key(call: Call, entry: Entry | None) -> None:
    """Give a single entry the key of the request's header; a batch (None) refuses one."""
    key = call.request.headers.get(KEY_HEADER)
    if key is None:
        return
    if entry is None:
        raise Malformed(
            "only valid for a single entry; in a batch, set `key` on each entry", field=KEY_HEADER
        )
    if entry.key != key and (quoted := _QUOTED_KEY.fullmatch(key)):
        key = re.sub(r"\\(.)", r"\1", quoted[1])
    if entry.key not in (None, key):
        raise Malformed("does not match `key` in the body", field=KEY_HEADER)
    entry.key = key


async def submit_one(call: Call, board: str, entry: Entry, **fields: str) -> Counted:
    """Submit a single entry, as `submit`.

    Args:
        fields: the names that the entry's fields have in the request, where they differ.
    """
    try:
        return await submit(call, Group(board, (entry,), (0,)))
    except Refused as error:
        if error.errors:  # they name entries of a batch
            (only,) = error.errors
            error.field, error.text = fields.get(only.field, only.field), only.text
            error.errors = ()
        raise


async def submit(call: Call, *groups: Group, refused: Sequence[EntryError] = ()) -> Counted:
    """Have entries counted: all or none, or with `partial` those that are valid.

    With `ack=replicated` in the query, wait until another region has them. On a ring with shards
    all or none of those in one shard are counted; `Counted.refused` names what was not.

    Args:
        refused: with `partial`, entries that were refused before; they are in no group.

    Raises:
        Refused: nothing was stored, and nothing was taken from any member's rate.
        Indefinite: they may have been stored.
    """
    services, shards = call.services, call.services.shards
    ack, partial = call.query.get("ack", "local"), bool(call.query.get("partial"))
    if ack not in ("local", "replicated"):
        raise Malformed(f"expected 'local' or 'replicated', got {ack[:20]!r}", field="ack")
    services.counts.refused += len(refused)
    if shards.count == 1 or not groups:
        counted = await _count(services, groups, partial=partial, replicated=ack == "replicated")
    else:
        counted = await _count_in_shards(call, groups, partial, ack == "replicated")
    errors, answers = [*refused, *counted.refused], counted.answers
    if len(groups) != 1 or refused:
        places = [index for group in groups for index in group.indexes]
        by_place = dict(zip(places, answers, strict=True))
        answers = [by_place.get(at) for at in range(len(places) + len(refused))]
    errors.sort(key=lambda error: error.index)
    return counted._replace(answers=answers, refused=errors)


def problems_of(call: Call, refused: Sequence[EntryError]) -> list[EntryProblem] | UnsetType:
    """The refused entries as the answer lists them: with `partial`, or where there are any."""
    return entry_problems(refused) if refused or call.query.get("partial") else UNSET


async def _count(
    services: Services, groups: Sequence[Group], *, partial: bool, replicated: bool
) -> Counted:
    """Count entries in this shard; raises as `submit`."""
    counts, catalog, given = services.counts, services.queue.state.catalog, groups
    size, errors = sum(len(group.entries) for group in groups), list[EntryError]()
    try:
        if partial:
            groups, errors = services.rates.take_some(catalog, groups)
        else:
            services.rates.take(catalog, groups)
        try:
            receipt = await services.queue.submit(Write(tuple(groups), partial))
        except Refused:
            services.rates.give_back(catalog, groups)
            raise
    except Refused as error:
        counts.refused += size
        if isinstance(error, RateLimited):
            counts.rate_limited += size
        raise
    written = receipt.answer
    assert isinstance(written, Written)
    if written.refused:
        indexes = {error.index for error in written.refused}
        services.rates.give_back(catalog, groups, indexes)
        errors += written.refused
    counts.refused += len(errors)
    counts.rate_limited += sum(error.code == "rate_limited" for error in errors)
    counts.accepted += size - len(errors)
    if replicated and len(errors) < size:
        await _wait_replicated(services, receipt, errors)
    notes: Sequence[Mapping[int, Note]] = written.notes or ({},) * len(groups)
    answers: Sequence[EntryAnswer | None]
    if len(groups) == 1 and not errors:  # the hot path
        answers = _answers(receipt, groups[0], written.scores[0], notes[0])
    else:
        by_place: dict[int, EntryAnswer] = {}
        for group, scores, about in zip(groups, written.scores, notes, strict=True):
            shown = _answers(receipt, group, scores, about)
            by_place.update(zip(group.indexes, shown, strict=True))
        for refused in errors:
            by_place.pop(refused.index, None)
        answers = [by_place.get(index) for group in given for index in group.indexes]
    state = receipt.state
    return Counted(answers, errors, services.position(state), services.freshness.of(state))


async def _count_in_shards(
    call: Call, groups: Sequence[Group], partial: bool, replicated: bool
) -> Counted:
    """Count entries in the shards of their members."""
    services, shards = call.services, call.services.shards
    parts: dict[int, list[tuple[str, list[Entry], list[int]]]] = {}
    for group in groups:
        of_group: dict[int, tuple[str, list[Entry], list[int]]] = {}
        for index, entry in zip(group.indexes, group.entries, strict=True):
            shard = shards.of(entry.member)
            part = of_group.get(shard)
            if part is None:
                part = of_group[shard] = (group.board, [], [])
                parts.setdefault(shard, []).append(part)
            part[1].append(entry)
            part[2].append(index)
    media = media_of(call.request) if call.read else JSON

    async def count(shard: int) -> Counted:
        if shard == shards.own:
            mine = [Group(*part) for part in parts[shard]]
            return await _count(services, mine, partial=partial, replicated=replicated)
        sent = [(board, [*map(_sendable, entries)], at) for board, entries, at in parts[shard]]
        request = ShardEntries(sent, media, partial, replicated)
        return await SHARD_COUNT.ask(shards, shard, request, waits=replicated)

    outcomes = await asyncio.gather(*map(count, parts), return_exceptions=True)
    places = {shard: [at for part in parts[shard] for at in part[2]] for shard in parts}
    return _merged(dict(zip(parts, outcomes, strict=True)), places, groups)


def _sendable(entry: Entry) -> Entry:
    """An entry for another shard: its group names the board, and `data` is bytes.

    msgpack has no integers beyond 64 bits. The greatest that it has is refused just so.
    """
    sent = Entry(*(getattr(entry, field) for field in Entry.__struct_fields__))
    if sent.data is not None:
        sent.data = bytes(memoryview(sent.data.raw))
    for field in ("add", "score", "at"):
        number = getattr(sent, field)
        if type(number) is int and abs(number) > INT64_MAX:
            setattr(sent, field, INT64_MAX if number > 0 else -INT64_MAX)
    return sent


def _merged(
    outcomes: Mapping[int, Counted | BaseException],
    places: Mapping[int, Sequence[int]],
    groups: Sequence[Group],
) -> Counted:
    """The outcome of all shards; an error where each of them has one."""
    counted = {at: each for at, each in outcomes.items() if isinstance(each, Counted)}
    errors = [each for each in outcomes.values() if isinstance(each, BaseException)]
    for error in errors:
        if not counted or not isinstance(error, Refused | Indefinite):
            doubtful = (each for each in errors if not isinstance(each, Refused))
            first = next(doubtful, error)
            if isinstance(first, Refused | NotReplicated):
                known = [
                    each.errors
                    if isinstance(first, Refused) or isinstance(each, NotReplicated)
                    else _refused_with(each, places[shard])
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
            refused += _refused_with(outcome, places[shard])
    return Counted(
        [answers.get(index) for group in groups for index in group.indexes],
        refused,
        ",".join(each.position for _, each in sorted(counted.items())),
        least_fresh([each.fresh for each in counted.values()]),
    )


def _refused_with(error: BaseException, places: Iterable[int]) -> list[EntryError]:
    """The entries of a shard that refused them together, or may have lost its answer."""
    assert isinstance(error, Refused | Indefinite)
    named = {each.index: each for each in getattr(error, "errors", ())}
    if isinstance(error, Indefinite):
        hint = "retry with the same `key` and `at`; without a key, a retry may count twice"
        text = f"the entry may have been counted: {error.detail}"
        return [named.get(at) or EntryError(at, error.code, text, hint) for at in places]
    code, text, hint = error.code, error.detail, error.hint
    if named:
        code, hint = "not_counted", "resend this entry without the rejected one"
        text = f"not counted because another entry for the same shard was rejected: {text}"
    return [named.get(at) or EntryError(at, code, text, hint) for at in places]


@SHARD_COUNT
async def _count_for_shard(services: Services, request: ShardEntries) -> Counted:
    """Count entries that another process of the region was sent."""
    decode = DATA_DECODERS[request.media]
    for _, entries, _ in request.groups:
        for entry in entries:
            if entry.data is not None:
                raw = _bytes.decode(entry.data)
                entry.data = None if raw is None else Undecoded(msgspec.Raw(raw), decode)
    groups = [Group(*group) for group in request.groups]
    return await _count(services, groups, partial=request.partial, replicated=request.replicated)


async def _wait_replicated(
    services: Services, receipt: Receipt, errors: Sequence[EntryError]
) -> None:
    """Return when another region has confirmed the commit; or NotReplicated: it is stored here."""
    state, timeout_s = receipt.state, services.config.gossip.replicated_s
    if not await services.peers.replicated(state.inc, state.seq, timeout_s):
        raise NotReplicated(
            f"stored in this region, but not confirmed by another region within {timeout_s:g} s",
            hint="replication continues in the background; retry only with the same `key` and"
            " `at`, because a retry without a key may count twice",
            errors=tuple(errors),
        )


def _answers(
    receipt: Receipt, group: Group, scores: list[dict[str, int]], notes: Mapping[int, Note]
) -> list[EntryAnswer]:
    entries: Sequence[Entry] = group.entries
    answers = [
        EntryAnswer(entry.member, by_window)
        for entry, by_window in zip(entries, scores, strict=True)
    ]
    for place, note in notes.items():
        answer = answers[place]
        if note.late:
            answer.late = list(note.late)
        if note.superseded:
            answer.superseded = list(note.superseded)
        if note.counted_ms is not None:
            answer.duplicate, answer.counted_at = True, rfc3339(note.counted_ms)
    board = receipt.state.catalog.find(group.board)
    if board is not None and board.definition and board.definition.rule_type.rounded:
        for answer in answers:
            answer.rounded = {window: rounded(n) for window, n in answer.score.items()}
    return answers
