"""The action that lists score changes and bans since a window was certified."""

from __future__ import annotations

from functools import partial
from itertools import chain

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bans import Bans
from agent.boards.finals.protocol import Certificate
from agent.entry import Score
from agent.finals.shard_calls import SHARD_LATE
from agent.finals.standings import LATE_SHOWN_MAX
from agent.limits import PAGE_DEFAULT
from agent.scheduling.pace import Pace
from agent.service.answers import time_text
from agent.service.dispatch import Context, action
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import FinalRequest, certificate_of, find_final
from agent.store.lists.list_file import ListReader

STEP_ROWS = 50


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
    """A member of the final standings who is currently banned or disqualified."""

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
    """A page of both lists. Shard 0 has all of their items."""

    offset: int = 0
    limit: int = PAGE_DEFAULT
    shard: int | None = None


@action("read", placement="policy")
async def show_late(context: Context, request: ShowLate) -> LateAnswer:
    """List score changes and bans since a window was certified."""
    services = context.services
    requested = await find_final(services, request)
    certificate = await certificate_of(services, requested, None)
    state, board, held = services.queue.state, requested.board.name, requested.held(certificate)
    count, banned = await read_list(
        services, requested, certificate, partial(_banned, certificate, state.bans, requested.scope)
    )
    own = services.late_changes.of(held)
    shards = [(own.members, [*own.shown]), *await SHARD_LATE.ask_others(services.shards, held)]
    if request.shard:
        shards, count, banned = [], 0, []
    shown = sorted(chain(*(each for _, each in shards)), key=lambda late: late.member)
    offset, limit = request.offset, request.limit
    end = offset + limit
    return LateAnswer(
        board=board,
        generation=requested.generation,
        window=requested.window,
        version=certificate.version,
        hash=certificate.hash.hex(),
        late=sum(members for members, _ in shards),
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
            for member in shown[:LATE_SHOWN_MAX][offset:end]
            if not state.erased.in_space(held.space).closed(member.member)
        ],
        banned_entries=banned[offset:end],
    )


def _banned(
    certificate: Certificate, bans: Bans, scope: str, reader: ListReader
) -> tuple[int, list[BannedEntry]]:
    """How many members of a final are banned now, and the first of them."""
    count, banned, numbers, pace = 0, list[BannedEntry](), set[int](), Pace()
    for looked_up, member in enumerate(bans.hidden(scope) if bans.hidden_sum(scope) else (), 1):
        numbers.update(reader.index.candidates(member))
        if looked_up % STEP_ROWS == 0:
            pace()
    for read, row in enumerate(map(reader.row, sorted(numbers)), 1):
        if row.member is not None and bans.hides(row.member, scope):
            count += 1
            if len(banned) < LATE_SHOWN_MAX:
                name = row.member.decode(errors="replace")
                banned.append(BannedEntry(row.rank, name, certificate.score_format.show(row.score)))
        if read % STEP_ROWS == 0:
            pace()
    return count, banned
