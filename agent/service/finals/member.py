"""The action that looks up one member in a window's certified final standings."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec
from cachetools import LRUCache
from msgspec import UNSET, UnsetType

from agent.boards.catalog import Catalog
from agent.boards.finals.protocol import Certificate
from agent.boards.finals.rewards import GroupPlace, Rewards
from agent.boards.finals.rows import FinalRow
from agent.boards.tiers import Move
from agent.crdt.profile import Profile
from agent.crdt.space import holds_items
from agent.entry import Score, name_bytes
from agent.errors import NotRanked
from agent.ranks.coalesce import Coalescer
from agent.region.overload import Reads
from agent.scheduling.agenda import Revision
from agent.service.answers import time_text
from agent.service.dispatch import Context, action
from agent.service.finals.groups import requested_group
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import (
    FinalName,
    FinalRequest,
    RequestedFinal,
    certificate_of,
    find_named,
    name_of_final,
)
from agent.service.services import Services
from agent.store.lists.list_file import ListReader, StoredList

FINALS_CACHED = 1_024
LOOKUPS_MAX = 64  # that share one read of a list


class FinalMemberAnswer(msgspec.Struct):
    """A member's certified rank, score and band.

    version, hash: of the final standings.
    rank, total, band: within `group` if one was requested, and otherwise overall.
    band: null if none applies.
    tier, move: present if `group` is a league.
    groups: its certified rank in each of its groups, if the board had groupings.
    banned: present and true if the member is now banned or disqualified; the row does not change.
    rank_uncertain, conflict, held: as in a page of the standings.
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
    tier: str | UnsetType = UNSET
    move: Move | UnsetType | None = UNSET
    held: bool | UnsetType = UNSET


class ShowFinalMember(FinalRequest, kw_only=True):
    """A member in one version of the final standings, by default the current one.

    group: a grouping's name, to rank the member within its own group.
    """

    member: str
    version: int | None = None
    group: str | None = None
    profiles: bool = False


class _Version(NamedTuple):
    """A certified version. It is current until the catalog or any window's marks change."""

    requested: RequestedFinal
    certificate: Certificate
    has_conflict: bool
    is_held: bool
    catalog: Catalog
    revision: Revision


class _Found(NamedTuple):
    rewards: Rewards | None
    row: FinalRow | None
    places: dict[str, GroupPlace]


_Lookup = tuple[Services, _Version, bytes]


async def _find_all(_: StoredList, lookups: Sequence[_Lookup]) -> list[_Found]:
    def find(reader: ListReader, member: bytes) -> _Found:
        rewards, row = reader.summary.header.rewards, reader.find(member)
        return _Found(rewards, row, reader.places(row, rewards) if row and rewards else {})

    services, version, _member = lookups[0]
    return await read_list(
        services, *version[:2], lambda reader: [find(reader, each[2]) for each in lookups]
    )


@dataclass(slots=True)
class _State:
    versions: LRUCache[tuple[FinalName, int | None], _Version] = field(
        default_factory=lambda: LRUCache(FINALS_CACHED)
    )
    lookups: Coalescer[StoredList, _Lookup, _Found] = field(
        default_factory=lambda: Coalescer(_find_all, LOOKUPS_MAX)
    )


async def _version_of(services: Services, request: ShowFinalMember) -> _Version:
    cache, key = (
        services.process_state(_State).versions,
        (name_of_final(services, request), request.version),
    )
    catalog, revision = services.queue.state.catalog, services.final_changes.revision
    version = cache.get(key)
    if version is None or version.catalog is not catalog or version.revision != revision:
        requested = await find_named(services, key[0])
        certificate = await certificate_of(services, requested, request.version)
        final = requested.final
        version = _Version(requested, certificate, final.conflict, final.is_held, catalog, revision)
        cache[key] = version
    return version


@action("read", load=Reads.RANKS, placement="policy")
async def show_final_member(context: Context, request: ShowFinalMember) -> FinalMemberAnswer:
    """Get a member's certified rank, score and band."""
    services, member = context.services, name_bytes(request.member)
    version = await _version_of(services, request)
    requested, certificate = version[:2]
    lookups, total = services.process_state(_State).lookups, certificate.members
    rewards, row, places = await lookups.ask(
        requested.held(certificate), (services, version, member)
    )
    grouping, value = requested_group(request.group, rewards, requested.window)
    where = f"the final standings of {requested.window} of board {requested.board.name!r}"
    if row is None:
        error = NotRanked(f"member: {request.member[:80]!r} is not in {where}", total)
        error.hint = "it had no score in the window, or was banned, disqualified or erased"
        raise error
    answer = FinalMemberAnswer(
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window,
        version=certificate.version,
        hash=certificate.hash.hex(),
        conflict=version.has_conflict,
        held=version.is_held or UNSET,
        member=request.member,
        rank=row.rank,
        total=total,
        score=certificate.score_format.show(row.score),
        reached_at=time_text(row.reached_ms),
        band=(rewards and rewards.band(row, total)) or None,
        groups=places if rewards is not None and rewards.groups else UNSET,
        banned=services.queue.state.bans.hides(member, requested.scope) or UNSET,
        profile=None if request.profiles and holds_items(requested.space) else UNSET,
        rank_uncertain=(row.part is not None and row.part.is_uncertain) or UNSET,
    )
    if grouping is not None:
        if grouping not in places or value not in (None, (row.groups or {})[grouping]):
            detail = f"member: {request.member[:80]!r} is not in group {request.group!r} of {where}"
            raise NotRanked(detail, 0)
        place = places[grouping]
        answer.group, answer.band = place.group, place.band or None
        answer.rank, answer.total = place.rank or 0, place.total or 0
        answer.tier, answer.move = place.tier, place.move
    return answer
