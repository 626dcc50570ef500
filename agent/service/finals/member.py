"""The action that looks up one member in a window's certified final standings.

The member's shard finds its row through the index, and every other shard counts its own rows that
outrank it. The certificates that make up the standings are cached. Each shard confirms in the same
call that its part is still current, so a revision is never missed.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec
from cachetools import LRUCache
from msgspec import UNSET, UnsetType

from agent.boards.final_order import SortKey
from agent.boards.final_rewards import GroupPlace
from agent.boards.final_rows import FinalRow
from agent.boards.score_format import INTEGERS
from agent.crdt.profile import Profile
from agent.entry import Score, name_bytes
from agent.errors import NotRanked
from agent.finals.changes import Revision
from agent.region.overload import Reads
from agent.region.shard_client import ShardCall
from agent.service.answers import time_text
from agent.service.dispatch import Context, action
from agent.service.finals.copy_reads import read_point
from agent.service.finals.groups import requested_group
from agent.service.finals.lookup import FinalName, FinalRequest, name_of_final
from agent.service.finals.merging import MergedFinal, merged_final
from agent.service.finals.seeking import key_reader
from agent.service.finals.shards import ask_shard
from agent.service.services import Services
from agent.store.final_copy import CopyReader
from agent.store.final_keys import Cut, Merge
from agent.store.finals import Held

FINALS_CACHED = 1_024


class FinalMemberAnswer(msgspec.Struct):
    """A member's certified rank, score and band.

    version, hash: of the final standings.
    rank, total, band: within `group` if one was requested, and otherwise overall.
    band: null if none applies.
    groups: its certified rank in each of its groups, if the board had groupings.
    banned: present and true if the member is currently banned. The certified row does not change.
    rank_uncertain: present and true if the position of an erased row in the same tie was lost.
        The certified ranks and bands may then have been better.
    conflict: as in a page of the standings.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    conflict: bool
    member: str
    rank: int
    total: int
    score: Score
    reached_at: str | None
    band: str | None
    group: str | UnsetType = UNSET
    groups: dict[str, GroupPlace] | UnsetType = UNSET
    banned: bool | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET
    rank_uncertain: bool | UnsetType = UNSET


class ShowFinalMember(FinalRequest, kw_only=True):
    """A member in one version of the final standings, by default the current one.

    group: a grouping's name, to rank the member within its own group.
    """

    member: str
    version: int | None = None
    group: str | None = None
    profiles: bool = False


class _Query(NamedTuple):
    """What to count in one shard.

    since: the revision at which its certificate was read; None if that has just happened.
    copy: None if the shard is proven empty.
    row, key: of the member; None in the shard that has to find it.
    """

    space: bytes
    since: Revision | None
    copy: Held | None
    member: bytes
    merge: Merge
    row: FinalRow | None
    key: SortKey | None


class _Counts(NamedTuple):
    """A shard's rows that outrank the member: overall, and by grouping with the group's size."""

    row: FinalRow | None = None
    key: SortKey | None = None
    ahead: int = 0
    groups: dict[str, tuple[int, int]] | None = None
    is_guess: bool = False


@dataclass(slots=True)
class _Cache:
    finals: LRUCache[tuple[FinalName, int | None], MergedFinal] = field(
        default_factory=lambda: LRUCache(FINALS_CACHED)
    )


SHARD_COUNTS: ShardCall[_Query, _Counts | None] = ShardCall("final_rank", _Query, _Counts | None)


@SHARD_COUNTS
async def _count(services: Services, query: _Query) -> _Counts | None:
    """Returns None if the window's certificates have changed."""
    if query.since and services.certifier.changes.has_changed(query.space, query.since):
        return None
    if query.copy is None:
        return _Counts()
    keys = key_reader(services, query.copy, query.merge)

    def read(reader: CopyReader) -> _Counts:
        if query.row is not None and query.key is not None:
            row, key, cut = query.row, query.key, keys(reader).cut(query.key)
        elif (number := reader.find(query.member)) is not None:
            row, key = reader.row(number), keys(reader).key(number)
            cut = Cut(row.rank - 1, is_guess=False)
        else:
            return _Counts()
        groups = {
            group[0]: (reader.index.count_before(group, cut.rows), reader.index.size(group))
            for group in (row.groups or {}).items()
        }
        return _Counts(row, key, cut.rows, groups, cut.is_guess)

    return await read_point(services, query.copy, read)


async def _count_all(
    services: Services, final: MergedFinal, member: str, *, is_cached: bool
) -> list[_Counts] | None:
    """The counts of all shards, the member's first; None if cached certificates are outdated."""
    merge = final.merge

    async def count(shard: int, own: _Counts, copy: Held | None) -> _Counts | None:
        since = final.shards[shard].revision if is_cached else None
        query = _Query(final.space, since, copy, member.encode(), merge, own.row, own.key)
        return await ask_shard(services, shard, SHARD_COUNTS, query)

    own_shard = services.shards.of(member)
    own = await count(own_shard, _Counts(), final.copies[own_shard])
    if own is None:
        return None
    others = [
        count(shard, own, copy if own.row else None)
        for shard, copy in enumerate(final.copies)
        if shard != own_shard
    ]
    counts = [own, *(await asyncio.gather(*others) if others else ())]
    return None if None in counts else [each for each in counts if each is not None]


@action("read", load=Reads.RANKS)
async def show_final_member(context: Context, request: ShowFinalMember) -> FinalMemberAnswer:
    """Get a member's certified rank, score and band."""
    return await final_member_answer(context.services, request)


async def final_member_answer(services: Services, request: ShowFinalMember) -> FinalMemberAnswer:
    """Look up a member for a caller that may read the board."""
    name_bytes(request.member)
    name, cache = name_of_final(services, request), services.process_state(_Cache).finals
    key, counts = (name, request.version), None
    final = cache.get(key)
    if final is not None and final.catalog is services.queue.state.catalog:
        counts = await _count_all(services, final, request.member, is_cached=True)
    if final is None or counts is None:
        cache.pop(key, None)
        final = await merged_final(services, name, request.version)
        if final.is_settled:
            cache[key] = final
        counts = await _count_all(services, final, request.member, is_cached=False)
        assert counts is not None, "only cached certificates are checked"
    return _answer(services, request, final, counts)


def _answer(
    services: Services, request: ShowFinalMember, final: MergedFinal, counts: list[_Counts]
) -> FinalMemberAnswer:
    name, certificate, rewards = final.name, final.whole.certificate, final.rewards
    grouping, value = requested_group(request.group, rewards, name.window)
    row, total = counts[0].row, certificate.members
    where = f"the final standings of {name.window} of board {name.board!r}"
    if row is None:
        error = NotRanked(f"member: {request.member[:80]!r} is not in {where}", total)
        error.hint = "it had no score in the window, was banned at certification, or was erased"
        raise error
    rank = 1 + sum(each.ahead for each in counts)
    answer = FinalMemberAnswer(
        board=name.board,
        generation=name.generation,
        window=name.window,
        version=certificate.version,
        hash=certificate.hash,
        conflict=final.has_conflict or any(shard.conflict for shard in final.shards),
        member=request.member,
        rank=rank,
        total=total,
        score=(certificate.score_format or INTEGERS).show(row.score),
        reached_at=time_text(row.reached_ms),
        band=(rewards and rewards.band(rank, total)) or None,
        rank_uncertain=any(each.is_guess for each in counts) or UNSET,
    )
    if services.queue.state.bans.hides(request.member.encode(), name.board):
        answer.banned = True
    if rewards is None or not rewards.groups:
        return answer
    answer.groups, groups = {}, row.groups or {}
    for group in groups.items():
        parts = [each.groups[group[0]] for each in counts if each.groups]
        ahead, size = map(sum, zip(*parts, strict=True))
        answer.groups[group[0]] = rewards.place(group, 1 + ahead, size)
    if grouping is not None:
        if grouping not in groups or value not in (None, groups[grouping]):
            detail = f"member: {request.member[:80]!r} is not in group {request.group!r} of {where}"
            raise NotRanked(detail, 0)
        place = answer.groups[grouping]
        answer.group, answer.band = place.group, place.band or None
        answer.rank, answer.total = place.rank or 0, place.total or 0
    return answer
