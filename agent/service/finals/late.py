"""The action that lists score changes and bans since a window was certified."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import chain

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.final_rows import CHUNK_ROWS
from agent.boards.finals import Certificate
from agent.entry import Score
from agent.errors import NotFound
from agent.finals.standings import LATE_SHOWN_MAX
from agent.limits import PAGE_DEFAULT
from agent.service.answers import time_text
from agent.service.dispatch import Context, Coordinated, action, from_first_row, run_in
from agent.service.finals.copy_reads import read_copy
from agent.service.finals.lookup import (
    FinalRequest,
    certificate_of,
    check_held,
    find_final,
    name_of_final,
)
from agent.service.finals.shards import finals_of_shards, whole_final
from agent.store.final_copy import CopyReader
from agent.store.pace import Pace


class LateEntry(msgspec.Struct):
    """A member whose live and final scores or groups differ. A missing score is null.

    final_groups, live_groups: its value in each grouping; present only if they differ.
    """

    member: str
    final_score: Score | None
    live_score: Score | None
    reached_at: str | None
    final_groups: dict[str, str] | UnsetType = UNSET
    live_groups: dict[str, str] | UnsetType = UNSET


class BannedEntry(msgspec.Struct):
    """A member of the final standings who is currently banned."""

    rank: int
    member: str
    score: Score


class LateAnswer(msgspec.Struct):
    """Changes since certification. `offset` and `limit` apply to both lists.

    late, entries: the count and list of members whose live score differs, sorted by name.
    banned, banned_entries: the count and list of currently banned members, in rank order.
    shown_max: the maximum number of items available in each list.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    late: int
    banned: int
    offset: int
    shown_max: int
    entries: list[LateEntry]
    banned_entries: list[BannedEntry]


class ShowLate(FinalRequest):
    """A page of both lists."""

    offset: int = 0
    limit: int = PAGE_DEFAULT
    shard: int | None = None


async def _merge_shards(context: Context, request: ShowLate) -> LateAnswer:
    """Combine the lists of all certified shards. A banned member's rank is that in its shard."""
    name = name_of_final(context.services, request)
    (shards,) = await finals_of_shards(context.services, [name])
    whole = whole_final(name, shards, None)
    # The generation is explicit, so that a concurrent reset cannot change it.
    page = msgspec.structs.replace(from_first_row(request), generation=name.generation)
    known: list[LateAnswer] = await asyncio.gather(
        *(run_in(context, shard, show_late, page) for shard, part in enumerate(whole.parts) if part)
    )
    if [part.hash for part in known] != [part.hash for part in whole.parts if part]:
        raise NotFound(
            "not_certified",
            f"a new version of {name.window} is certified in only some shards",
            hint="retry when it is certified in all shards",
        )
    offset, end = request.offset, request.offset + request.limit
    entries = sorted(chain(*(part.entries for part in known)), key=lambda entry: entry.member)
    banned = sorted(chain(*(part.banned_entries for part in known)), key=lambda entry: entry.rank)
    return msgspec.structs.replace(
        known[0],
        version=whole.certificate.version,
        hash=whole.certificate.hash,
        late=sum(part.late for part in known),
        banned=sum(part.banned for part in known),
        offset=offset,
        entries=entries[offset:end],
        banned_entries=banned[offset:end],
    )


@action("read", placement=Coordinated(_merge_shards))
async def show_late(context: Context, request: ShowLate) -> LateAnswer:
    """List score changes and bans since a window was certified."""
    services = context.services
    requested = await find_final(services, request)
    certificate = certificate_of(services, requested, None)
    check_held(requested, certificate)
    board = requested.board.name
    state = services.queue.state
    hides = partial(state.bans.hides, board=board)
    count, banned = 0, list[BannedEntry]()
    if state.bans.hidden_sum(board):
        count, banned = await read_copy(
            services, requested.held[certificate.hash], partial(_banned, certificate, hides)
        )
    late = services.certifier.late_of(requested.space)
    offset, limit = request.offset, request.limit
    end = offset + limit
    return LateAnswer(
        board=board,
        generation=requested.generation,
        window=requested.window,
        version=certificate.version,
        hash=certificate.hash.hex(),
        late=late.members,
        banned=count,
        offset=offset,
        shown_max=LATE_SHOWN_MAX,
        entries=[
            LateEntry(
                member=member.member.decode(errors="replace"),
                final_score=certificate.score_format.show_optional(member.final_score),
                live_score=certificate.score_format.show_optional(member.live_score),
                reached_at=time_text(member.reached_ms),
                final_groups=UNSET if member.groups is None else member.groups[0],
                live_groups=UNSET if member.groups is None else member.groups[1],
            )
            for member in late.shown[offset:end]
            if not state.erased.closed(member.member)
        ],
        banned_entries=banned[offset:end],
    )


def _banned(
    certificate: Certificate, hides: Callable[[bytes], bool], reader: CopyReader
) -> tuple[int, list[BannedEntry]]:
    """How many members of a final are banned now, and the first of them."""
    count, banned, pace = 0, list[BannedEntry](), Pace()
    for number, row in enumerate(reader.rows(), 1):
        if row.member is not None and hides(row.member):
            count += 1
            if len(banned) < LATE_SHOWN_MAX:
                name = row.member.decode(errors="replace")
                banned.append(BannedEntry(row.rank, name, certificate.score_format.show(row.score)))
        if number % CHUNK_ROWS == 0:
            pace()
    return count, banned
