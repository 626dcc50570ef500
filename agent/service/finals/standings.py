"""The action that reads a page of a window's certified final standings."""

from __future__ import annotations

from hashlib import blake2b

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.finals.rewards import Group, GroupPlace, Rewards
from agent.boards.finals.rows import FinalRow
from agent.boards.score_format import ScoreFormat
from agent.boards.tiers import Move
from agent.crdt.profile import Profile
from agent.crdt.space import holds_items
from agent.entry import Score
from agent.finals.export_lines import name_of_row
from agent.limits import PAGE_DEFAULT
from agent.region.overload import Reads
from agent.replica.state import State
from agent.service.answers import time_text
from agent.service.dispatch import Context, action
from agent.service.finals.certificates import (
    CertificateAnswer,
    PendingFinal,
    certificate_answer,
    history_of,
    pending_of,
)
from agent.service.finals.groups import requested_group
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import TAG_SEPARATOR, VersionRequest, find_version, is_cached
from agent.service.merge_status import MergeStatus, merge_statuses
from agent.service.services import Services
from agent.store.lists.list_file import ListReader


class FinalEntry(msgspec.Struct):
    """One row of the final standings.

    member: null if the member was erased, in which case `member_digest` is present.
    banned: present and true if the member is now banned or disqualified; the row does not change.
    band: present if the board, or the requested grouping, had bands; null if none applies.
    tier, move: present on the page of a league's division.
    groups: its place in each of its groups. Present on overall pages of a board with groupings.
    rank_uncertain: only in standings that version 0.3 or earlier certified on a sharded ring, if it
        lost the position of an erased row in the same tie. The rank may then have been better.
    merged: present with `merges=true`, except for items and erased members. It is `out` if the
        member was merged into another, `in` if another was merged into it, `both`, `unknown` or
        null. It is not part of the certified row.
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
    tier: str | UnsetType = UNSET
    move: Move | UnsetType | None = UNSET
    merged: MergeStatus | UnsetType | None = UNSET


class FinalAnswer(msgspec.Struct):
    """A page of a window's certified final standings, in rank order.

    certificate: the version returned.
    history: the other certified versions, newest first.
    pending: the version being certified to replace it, or null.
    conflict: the sides of a partition certified different lists, or the newest version lacks the
        entries of an agent that was omitted without an override.
    late: the number of members whose live score differs from the current final standings.
    total: the number of rows, in `group` if one was requested. Ranks are then within that group.
    rewards: present if the board had bands or groupings.
    held: present and true while the window waits for its review. Pay no prizes yet.
    release_at: present if a held window is revised if necessary, and released, at that time.
    needs_revision: present and true if the current version has a disqualified member, or if it is
        held and its last dry run changed a band, a promotion or a corrected score.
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
    held: bool | UnsetType = UNSET
    release_at: str | UnsetType = UNSET
    needs_revision: bool | UnsetType = UNSET


class ShowFinal(VersionRequest):
    """A page of final standings, optionally of one group."""

    offset: int = 0
    limit: int | None = None
    group: str | None = None
    profiles: bool = False
    merges: bool = False


class FinalPage(msgspec.Struct):
    """A page's ETag, and the page unless the caller has it cached."""

    tag: str
    page: FinalAnswer | None = None


def _group_of(request: ShowFinal, rewards: Rewards | None, window: str) -> Group | None:
    name, value = requested_group(request.group, rewards, window, needs_value=True)
    return None if name is None or value is None else (name, value)


@action("read", placement="policy")
async def show_final(context: Context, request: ShowFinal) -> FinalPage:
    """Get a page of a window's final standings, or export them as signed JSON Lines."""
    services = context.services
    requested, certificate = await find_version(services, request)
    state, final = services.queue.state, requested.final
    review = await services.reviews.last_known(requested.space, final)
    answer = FinalAnswer(
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window,
        certificate=certificate_answer(final, certificate, context.caller),
        history=history_of(final, certificate, context.caller),
        pending=pending_of(context, requested.space, final),
        conflict=final.conflict,
        late=services.certifier.late_members(requested.held(final.in_force or certificate)),
        offset=request.offset,
        total=0,
        entries=[],
        group=request.group or UNSET,
        held=final.is_held or UNSET,
        release_at=time_text(final.release_ms) or UNSET,
        needs_revision=review.needs_revision or UNSET,
    )

    def read(reader: ListReader) -> None:
        rewards, parts, order = reader.summary.header
        group = _group_of(request, rewards, requested.window)
        answer.rewards, answer.entries = rewards or UNSET, []
        if request.shard is not None and parts:
            answer.certificate.order = order or UNSET
        if request.shard:
            return
        answer.total = certificate.members if group is None else reader.index.size(group)
        for number in reader.numbers(group, request.offset, request.limit or PAGE_DEFAULT):
            row = reader.row(number)
            entry = _entry(state, requested.scope, row, certificate.score_format)
            if request.profiles and holds_items(requested.space):  # even if its board is retired
                entry.profile = None
            if rewards is not None and group is not None:
                entry.rank = reader.rank_in(group, row)
                place = rewards.place(group, entry.rank, answer.total, row)
                entry.band, entry.tier, entry.move = place.band, place.tier, place.move
            elif rewards is not None:
                entry.band = rewards.band(row, answer.total)
                entry.groups = reader.places(row, rewards) if rewards.groups else UNSET
            answer.entries.append(entry)

    await read_list(services, requested, certificate, read)
    if request.merges and not holds_items(requested.space):
        await _add_merges(services, answer)
    tag = _tag_of(answer)
    return FinalPage(tag, None if is_cached(request, tag) else answer)


async def _add_merges(services: Services, page: FinalAnswer) -> None:
    services.overload.check(Reads.FRIENDS)
    rows = {row.member: row for row in page.entries if row.member is not None}
    for member, status in (await merge_statuses(services, [*rows])).items():
        rows[member].merged = status


def _tag_of(page: FinalAnswer) -> str:
    """The hash, followed by a digest of whatever has happened to the page since certification."""
    moderated = [
        (at, row.member is None)
        for at, row in enumerate(page.entries)
        if row.member is None or row.banned
    ]
    changes = (
        moderated,
        page.conflict,
        page.late,
        page.pending,
        page.held is True,
        page.needs_revision is True,
        [each.hash for each in page.history],
    )
    if not any(changes[:-1]) and all(
        each.version < page.certificate.version for each in page.history
    ):
        return page.certificate.hash
    digest = blake2b(msgspec.msgpack.encode(changes), digest_size=8).hexdigest()
    return page.certificate.hash + TAG_SEPARATOR + digest


def _entry(state: State, scope: str, row: FinalRow, score_format: ScoreFormat) -> FinalEntry:
    name = name_of_row(row)
    entry = FinalEntry(
        rank=row.rank,
        member=name,
        score=score_format.show(row.score),
        reached_at=time_text(row.reached_ms),
    )
    if row.member is not None and state.bans.hides(row.member, scope):
        entry.banned = True
    if name is None:
        entry.member_digest = row.member_digest.hex()
    if row.part is not None and row.part.is_uncertain:
        entry.rank_uncertain = True
    return entry
