"""The action behind a feed: several members' scores, with one call to each of their shards."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Annotated, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.boards.definition import COUNTERS
from agent.boards.rules.distinct import actor_bytes
from agent.entry import Name, Score, name_bytes
from agent.projection.expected import read_standings
from agent.projection.policy import policy_of
from agent.region.abbreviation import rounded
from agent.region.consistency import Freshness, least_fresh
from agent.region.overload import Reads
from agent.region.range_reads import prepare_range
from agent.region.shard_client import ShardCall
from agent.region.waiting import deadline, shown_after, stored_after
from agent.service.actors import check_distinct, members_with_actor
from agent.service.answers import Origin, WindowAnswer, window_fields
from agent.service.dispatch import FreshRead, RankContext, action
from agent.service.services import Services
from agent.service.writes import refresh_if_rejected
from agent.shards import shard_of
from agent.store.snapshot import SqliteSnapshot

LOOKUP_MEMBERS_MAX = 100


class LookupRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The members to read. On a `distinct` board, `actor` adds `present` to each result."""

    members: Annotated[list[Name], msgspec.Meta(max_length=LOOKUP_MEMBERS_MAX)]
    actor: Name | None = None


class MemberScore(msgspec.Struct):
    """A member's score. Without entries it is 0 on a board that counts, and otherwise null.

    present: whether the requested actor counts toward the score; for example, likes the item.
    rounded: on boards that count actors or trends, the score abbreviated for display (12K).
    hidden: present if the member is banned or erased. It then reads as one without entries.
    """

    member: str
    score: Score | None
    present: bool | UnsetType = UNSET
    rounded: str | UnsetType = UNSET
    hidden: bool | UnsetType = UNSET


class LookupAnswer(WindowAnswer):
    """One result per requested member, in request order."""

    scores: list[MemberScore]
    origin: Origin | UnsetType = UNSET


class LookUpScores(FreshRead, kw_only=True):
    """The members to read in one window."""

    board: str
    lookup: LookupRequest
    window: str | None = None

    def check_before_waiting(self) -> None:
        """Reject an invalid name."""
        self.names()

    def names(self) -> tuple[list[bytes], bytes | None]:
        """The members and the actor, validated and encoded."""
        names, actor = self.lookup.members, self.lookup.actor
        members = [name_bytes(name, f"members[{at}]") for at, name in enumerate(names)]
        return members, None if actor is None else actor_bytes(actor)


class _ShardRequest(NamedTuple):
    board: str
    window: str
    members: list[bytes]
    actor: bytes | None
    after: str | None


class _ShardPart(NamedTuple):
    scores: dict[bytes, int]
    present: set[bytes]
    hidden: set[bytes]
    fresh: Freshness


SHARD_LOOKUP = ShardCall("lookup", _ShardRequest, _ShardPart)


@action("read", load=Reads.RANKS)
async def look_up_scores(context: RankContext, request: LookUpScores) -> LookupAnswer:
    """Get the scores of up to 100 members, and whether an actor is present in each.

    On the board `counters`, this reads several counters.
    """
    services, shards, after = context.services, context.services.shards, request.after
    members, actor = request.names()
    find_window = partial(services.retained_window, request.board, request.window)
    await refresh_if_rejected(services, find_window)
    board_window = find_window()
    if actor is not None:
        check_distinct(board_window.board)
    by_shard: dict[int, list[bytes]] = {} if members else {0: []}
    for member in dict.fromkeys(members):
        by_shard.setdefault(shard_of(member, shards.count), []).append(member)

    async def ask(shard: int) -> _ShardPart:
        part = _ShardRequest(request.board, board_window.window.id, by_shard[shard], actor, after)
        if shard == shards.own:
            return await _read_shard(services, part)
        return await SHARD_LOOKUP.ask(shards, shard, part, waits=after is not None)

    parts = await asyncio.gather(*map(ask, by_shard))
    if (
        board_window.computed and members
    ):  # pooling buckets or reading a sketch is too slow per request
        await prepare_range(services, request.board, request.window)
        if after is not None:
            await shown_after(
                services, after, request.board, board_window.window.id, context.until_s
            )
        view = await services.ranks.among(board_window, [*dict.fromkeys(members)])
        scores = {entry.member.encode(): entry.score for entry in view.entries}
        parts.append(_ShardPart(scores, set(), set(), services.freshness.shown(view.as_of)))
    rows = _rows(board_window, members, parts, has_actor=actor is not None)
    return LookupAnswer(
        scores=rows,
        origin=services.origin(board_window.board, board_window.subboard),
        **window_fields(board_window, least_fresh([part.fresh for part in parts])),
    )


def _rows(
    board_window: BoardWindow,
    members: Sequence[bytes],
    parts: Sequence[_ShardPart],
    *,
    has_actor: bool,
) -> list[MemberScore]:
    scores = {member: score for part in parts for member, score in part.scores.items()}
    present = {member for part in parts for member in part.present}
    hidden = {member for part in parts for member in part.hidden}
    rule, empty, rows = board_window.board.scoring, board_window.definition.empty_score, []
    for member in members:
        score = empty if member in hidden else scores.get(member, empty)
        row = MemberScore(member.decode(), None if score is None else rule.format.show(score))
        row.present = member in present if has_actor else UNSET
        row.rounded = rounded(score) if rule.rounded and score is not None else UNSET
        row.hidden = member in hidden or UNSET
        rows.append(row)
    return rows


@SHARD_LOOKUP
async def _read_shard(services: Services, request: _ShardRequest) -> _ShardPart:
    if request.after is not None:
        await stored_after(services, request.after, deadline(services))
    state = services.queue.state
    board_window = services.retained_window(request.board, request.window)
    policy, scope, fresh = policy_of(state), board_window.scope, services.freshness.of(state)
    # A ban hides a counter's rank, but not its value.
    hides = policy.erases if request.board == COUNTERS else policy.hides
    hidden = {member for member in request.members if hides(board_window.stored(member), scope)}
    shown, actor = [each for each in request.members if each not in hidden], request.actor
    spaces = board_window.spaces[::-1]

    def read(snapshot: SqliteSnapshot) -> _ShardPart:
        part = _ShardPart({}, set(), hidden, fresh)
        if not board_window.computed:
            names = [*map(board_window.stored, shown)]
            standings = zip(shown, read_standings(snapshot, board_window, names), strict=True)
            part.scores.update((member, own.score) for member, own in standings if own)
        if actor is not None and not state.erased.closed(actor):
            part.present.update(members_with_actor(snapshot, spaces, shown, actor))
        return part

    store = services.async_store
    return await (store.read(read) if board_window.is_combined else store.read_briefly(read))
