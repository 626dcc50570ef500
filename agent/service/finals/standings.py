"""The action that reads a page of a window's certified final standings."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from itertools import chain, islice

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.final_order import Doubts, RowOrder, SortKey
from agent.boards.final_rewards import Group, GroupPlace, Rewards, group_of, unranked_places
from agent.boards.final_rows import FinalRow
from agent.boards.finals import Certificate
from agent.boards.score_format import ScoreFormat
from agent.crdt.profile import Profile
from agent.entry import Score
from agent.finals.export_lines import name_of_row
from agent.limits import PAGE_DEFAULT, PAGE_MEMBERS_MAX
from agent.replica.state import State
from agent.service.answers import time_text
from agent.service.dispatch import Context, Coordinated, action, run_in
from agent.service.finals.certificates import (
    CertificateAnswer,
    PendingFinal,
    certificate_answer,
    history_of,
    pending_of,
)
from agent.service.finals.copy_reads import read_copy, rewards_of
from agent.service.finals.groups import MergedPlaces, requested_group
from agent.service.finals.lookup import RequestedFinal, VersionRequest, find_version
from agent.service.finals.merging import MergedFinal, find_merged
from agent.service.finals.seeking import count_outranking, key_reader, keys_at, seek
from agent.service.finals.shards import whole_versions
from agent.service.services import Services
from agent.store.final_copy import CopyReader
from agent.store.final_keys import Merge


class FinalEntry(msgspec.Struct):
    """One row of the final standings.

    member: null if the member was erased, in which case `member_digest` is present.
    banned: present and true if the member is currently banned. The certified row does not change.
    band: present if the board, or the requested grouping, had bands; null if none applies.
    groups: its place in each of its groups. Present on overall pages of a board with groupings.
    rank_uncertain: present and true if the position of an erased row in the same tie was lost.
        The certified ranks and bands may then have been better.
    """

    rank: int
    member: str | None
    score: Score
    reached_at: str | None
    banned: bool | UnsetType = UNSET
    member_digest: str | UnsetType = UNSET
    band: str | UnsetType | None = UNSET
    groups: dict[str, GroupPlace] | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET
    rank_uncertain: bool | UnsetType = UNSET


class FinalAnswer(msgspec.Struct):
    """A page of a window's certified final standings, in rank order.

    certificate: the version returned.
    history: the other certified versions, newest first.
    pending: the version being certified to replace it, or null.
    conflict: the newest version has differing certificates, or lacks the entries of an agent that
        was omitted without an override.
    late: the number of members whose live score differs from the current final standings.
    total: the number of rows, in `group` if one was requested. Ranks are then within that group.
    rewards: present if the board had bands or groupings.
    """

    board: str
    generation: int
    window: str
    certificate: CertificateAnswer
    history: list[CertificateAnswer]
    pending: PendingFinal | None
    conflict: bool
    late: int
    offset: int
    total: int
    entries: list[FinalEntry]
    group: str | UnsetType = UNSET
    rewards: Rewards | UnsetType = UNSET


class ShowFinal(VersionRequest):
    """A page of final standings, optionally of one group. Only a coordinator sets `merge`."""

    offset: int = 0
    limit: int | None = None
    group: str | None = None
    merge: Merge | None = None
    profiles: bool = False


class FinalPage(msgspec.Struct):
    """The hash of the final standings, and the page unless the caller has it cached.

    keys: if the request has `merge`, the sort key of each row.
    """

    hash: str
    page: FinalAnswer | None = None
    keys: list[SortKey] = []


def _group_of(request: ShowFinal, rewards: Rewards | None, window: str) -> Group | None:
    name, value = requested_group(request.group, rewards, window, needs_value=True)
    return None if name is None or value is None else (name, value)


async def _merge_shards(context: Context, request: ShowFinal) -> FinalPage:
    """Read a page over all shards, in the order that was frozen."""
    tag, final = await find_merged(context.services, request)
    if final is None:
        return FinalPage(tag)
    services, rewards, limit = context.services, final.rewards, request.limit or PAGE_DEFAULT
    group = _group_of(request, rewards, final.name.window)
    skipped = [0] * len(final.copies)
    if request.offset + limit > PAGE_MEMBERS_MAX:
        skipped = await seek(services, final, group, request.offset)
    surplus = request.offset - sum(skipped)

    async def page_of(shard: int, part: CertificateAnswer) -> FinalPage:
        pinned = msgspec.structs.replace(
            request,
            offset=skipped[shard],
            limit=surplus + limit,  # any one shard may hold all rows up to the end of the page
            generation=final.name.generation,
            window=final.name.window,
            version=part.version,
            expected=frozenset({part.hash}),
            cached=frozenset(),
            merge=final.merge,
        )
        return await run_in(context, shard, show_final, pinned)

    results = await asyncio.gather(
        *(page_of(shard, part) for shard, part in enumerate(final.whole.parts) if part)
    )
    answer = _merge_pages(final, [each.page for each in results if each.page is not None])
    keyed = list(islice(_merged_rows(final.order, results), surplus + limit))
    outranking = skipped
    if keyed and any(skipped) and final.order.encoding.ties == "shared":
        outranking = await count_outranking(services, final, group, keyed[0][0])
    before = (keyed[0][0].score, 1 + sum(outranking)) if keyed else None
    last_skipped = await asyncio.gather(
        *(
            keys_at(services, final, group, shard, range(count - 1, count))
            for shard, count in enumerate(skipped)
            if count
        )
    )
    doubts = Doubts(final.order, chain(*last_skipped))
    for number, (key, row) in enumerate(keyed, sum(skipped)):
        row.rank = final.order.rank(before, key.score, number)
        row.rank_uncertain = doubts.add(key) or UNSET
        before = key.score, row.rank
    rows = [row for _, row in keyed]
    if rewards is not None:
        places = MergedPlaces(services, final.copies, rewards, skipped, outranking)
        await places.load_groups(row.groups for row in rows)
        for row in rows:
            row.band = rewards.band(row.rank, answer.total, None if group is None else group[0])
            row.groups = places.next(row.groups, row.rank) if group is None else UNSET
    answer.offset, answer.entries = request.offset, rows[surplus:]
    return FinalPage(tag, answer)


def _merged_rows(
    order: RowOrder, results: Sequence[FinalPage]
) -> Iterator[tuple[SortKey, FinalEntry]]:
    """The rows of all shards with their keys, best first."""
    rows = {
        (key.shard, key.number): row
        for result in results
        if result.page is not None
        for key, row in zip(result.keys, result.page.entries, strict=True)
    }
    return (
        (key, rows[key.shard, key.number]) for key in order.merged(each.keys for each in results)
    )


def _merge_pages(final: MergedFinal, pages: Sequence[FinalAnswer]) -> FinalAnswer:
    """Combine everything but the rows."""
    shards, certificate = final.shards, final.whole.certificate
    pending = [each.pending for each in shards if each.pending is not None]
    if pending:
        pending[0].waits_for = sorted({*chain(*(each.waits_for for each in pending))})
    return msgspec.structs.replace(
        pages[0],
        certificate=certificate,
        history=[
            each.certificate
            for version, each in whole_versions(shards).items()
            if version != certificate.version
        ],
        pending=pending[0] if pending else None,
        conflict=final.has_conflict or any(part.conflict for part in pages),
        late=sum(part.late for part in pages),
        total=sum(part.total for part in pages),
        rewards=final.rewards or UNSET,
    )


@action("read", placement=Coordinated(_merge_shards))
async def show_final(context: Context, request: ShowFinal) -> FinalPage:
    """Get a page of a window's final standings, or export them as signed JSON Lines."""
    tag, copy = await find_version(context.services, request)
    return FinalPage(tag) if copy is None else await _page(context.services, request, *copy)


async def _page(
    services: Services, request: ShowFinal, requested: RequestedFinal, certificate: Certificate
) -> FinalPage:
    """Read a page of this shard. One of several shards knows neither bands nor group ranks."""
    offset, limit = request.offset, request.limit or PAGE_DEFAULT
    state, copy = services.queue.state, requested.held[certificate.hash]
    rewards, is_whole = await rewards_of(services, copy), services.shards.count == 1
    if request.merge is None:
        group = _group_of(request, rewards, requested.window)
    else:  # checked by the coordinator; in a conflict, this shard may lack the grouping
        group = None if request.group is None else group_of(request.group)
    keys_in = None if request.merge is None else key_reader(services, copy, request.merge)

    def read(reader: CopyReader) -> tuple[int, list[FinalEntry], list[SortKey]]:
        total = copy.members if group is None else reader.index.size(group)
        numbers, entries = reader.numbers(group, offset, limit), []
        for number in numbers:
            row = reader.row(number)
            entry = _entry(state, requested.board.name, row, certificate.score_format)
            if group is not None:
                entry.rank = reader.rank_in(group, row)
            elif rewards is not None and rewards.groups:
                entry.groups = (
                    reader.places(row, rewards) if is_whole else unranked_places(row.groups)
                )
            if rewards is not None and is_whole:
                entry.band = rewards.band(entry.rank, total, None if group is None else group[0])
            entries.append(entry)
        return total, entries, [] if keys_in is None else [*map(keys_in(reader).key, numbers)]

    total, entries, keys = await read_copy(services, copy, read)
    answer = FinalAnswer(
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window,
        certificate=certificate_answer(requested.final, certificate),
        history=history_of(requested.final, certificate),
        pending=pending_of(state, requested.space, requested.final),
        conflict=requested.final.conflict,
        late=services.certifier.late_of(requested.space).members,
        offset=offset,
        total=total,
        entries=entries,
        group=request.group or UNSET,
        rewards=rewards or UNSET,
    )
    return FinalPage(certificate.hash.hex(), answer, keys)


def _entry(state: State, board: str, row: FinalRow, score_format: ScoreFormat) -> FinalEntry:
    name = name_of_row(row)
    entry = FinalEntry(
        rank=row.rank,
        member=name,
        score=score_format.show(row.score),
        reached_at=time_text(row.reached_ms),
    )
    if row.member is not None and state.bans.hides(row.member, board):
        entry.banned = True
    if name is None:
        entry.member_digest = row.member_digest.hex()
    return entry
