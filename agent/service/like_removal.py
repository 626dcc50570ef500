"""The action that removes some actors' likes from a board, one page of its scan per request."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Annotated
from zlib import crc32

import msgspec

from agent.boards.rules.distinct import is_erased
from agent.crdt.cell import Key
from agent.cursors import decode_cursor, encode_cursor
from agent.entry import Name, name_bytes
from agent.errors import Malformed
from agent.limits import REMOVAL_ACTORS_MAX
from agent.region.consistency import AsOf, Freshness, least_fresh
from agent.replica.unlikes import Unlike
from agent.scheduling.pace import Pace
from agent.service.actors import check_distinct
from agent.service.dispatch import Context, Merged, Request, action
from agent.service.like_scan import LikeScan
from agent.service.services import Services

PAGE_S = 0.5
PAGE_LIKES = 250  # a page is one transaction, which live writes wait behind


class LikeRemoval(msgspec.Struct, forbid_unknown_fields=True):
    """The actors whose likes to remove. `cursor` is the `next` of the previous response."""

    actors: Annotated[list[Name], msgspec.Meta(min_length=1, max_length=REMOVAL_ACTORS_MAX)]
    cursor: str | None = None


class RemovedLikes(msgspec.Struct):
    """One page of a removal or its dry run. The removal is complete when `next` is null.

    `likes` counts this page's likes in every open window, and `actors` lists who gave them.
    A window that an earlier page listed and this one omits has closed, and may keep some likes.
    `erased` lists the actors that were skipped, because their likes are anonymous.
    """

    board: str
    dry_run: bool
    likes: dict[str, int]
    actors: list[str]
    erased: list[str]
    next: str | None
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class RemoveLikes(Request):
    """A page of a removal."""

    board: str
    removal: LikeRemoval
    dry_run: bool = False


def _merge(_context: Context, _: RemoveLikes, parts: Sequence[RemovedLikes]) -> RemovedLikes:
    likes, cursors = Counter[str](), [part.next or "" for part in parts]
    for part in parts:
        likes.update(part.likes)
    return msgspec.structs.replace(
        parts[0],
        likes=dict(likes),
        actors=sorted({actor for part in parts for actor in part.actors}),
        next=",".join(cursors) if any(cursors) else None,
        position=",".join(part.position for part in parts),
        **least_fresh([Freshness(part.as_of, part.max_lag_ms) for part in parts])._asdict(),
    )


@action("admin", writes=True, placement=Merged(_merge))
async def remove_likes(context: Context, request: RemoveLikes) -> RemovedLikes:
    """Remove some actors' likes from the open windows of a `distinct` board.

    Repeat the request with `cursor` until `next` is null. Every request is safe to retry. Likes
    that this region receives later still count.
    """
    services, names = context.services, request.removal.actors
    state = services.queue.state
    board, fresh = state.catalog.board(request.board), services.freshness.of(state)
    check_distinct(board, hint="name the board that has the likes")
    actors = {name_bytes(name, f"actors[{index}]") for index, name in enumerate(names)}
    erased = {actor for actor in actors if is_erased(actor) or state.erased.closed(actor)}
    scan_id = crc32(msgspec.msgpack.encode((board.name, request.dry_run, sorted(actors))))
    after = start = _start(services, request.removal.cursor, scan_id)
    scan = LikeScan(state, board, services.board_now_ms(), actors - erased)
    unlike, pace, until_s = Unlike(scan.likes), Pace(), time.monotonic() + PAGE_S
    while after is not None:
        after = await services.async_store.read(partial(scan.step, after))
        if unlike.cost >= PAGE_LIKES or time.monotonic() >= until_s:
            break
        await pace.rest()
    if scan.likes and not request.dry_run and not (await services.queue.submit(unlike)).answer:
        # A window has closed, so the next request scans this page again without it.
        after, scan.likes, scan.counts = start, {}, dict.fromkeys(scan.counts, 0)
    return RemovedLikes(
        board=board.name,
        dry_run=request.dry_run,
        likes=scan.counts,
        actors=sorted({actor for likes in scan.likes.values() for _, actor in likes}),
        erased=sorted(actor.decode() for actor in erased),
        next=after and encode_cursor((scan_id, after)),
        position=services.position(services.queue.state),
        **fresh._asdict(),
    )


def _start(services: Services, cursor: str | None, scan_id: int) -> Key | None:
    """Decode this shard's part of a cursor; None if the shard has finished."""
    if cursor is None:
        return b"", b"", b""
    parts = [decode_cursor(part, tuple[int, Key]) if part else None for part in cursor.split(",")]
    if len(parts) == services.shards.count and {it[0] for it in parts if it} == {scan_id}:
        own = parts[services.shards.own]
        return own and own[1]
    text = "is not the `next` of a request with the same board, actors, `dry_run` and shard count"
    raise Malformed(text, field="cursor", hint="omit it to start again")
