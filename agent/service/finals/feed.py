"""The action that lists certified and revised final standings as a resumable feed.

Shard 0 keeps the list. Each request first appends the newly certified versions, so the feed
costs nothing unless it is read.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from functools import partial

import msgspec

from agent.boards.finals.protocol import Final
from agent.crdt.space import decode_space
from agent.finals.feed_cursor import parse_feed_cursor, read_feed
from agent.limits import PAGE_DEFAULT
from agent.scheduling.agenda import Revision
from agent.service.dispatch import Context, Request, action
from agent.service.finals.certificates import Mode, certificate_answer
from agent.service.finals.lookup import board_of, check_converted
from agent.service.finals.names import SEPARATOR, certified_as, name_of, prefix_of
from agent.service.services import Services
from agent.store.lists.feed import FeedEntry, append, feed_id, is_listed
from agent.store.lists.marks import certified_spaces, final_in, released_versions
from agent.store.snapshot import SqliteSnapshot


class FeedFinal(msgspec.Struct):
    """One certified version of a window's final standings.

    id: equal in every region. A revision has a new one.
    members: the number of rows.
    certified_at: when it was first certified, as far as this agent knows.
    current: false if a newer version has replaced it; that one is also in the feed.
    conflict: as in a page of the standings. Wait for a revision before paying.
    revision: whether it was started to replace a certified version. Its `mode` is `override`.
    deleted: present and true if its rows were deleted; reading them returns `final_deleted`.
    """

    id: str
    board: str
    generation: int
    window: str
    version: int
    hash: str
    mode: Mode
    members: int
    certified_at: str
    current: bool
    conflict: bool
    revision: bool = False
    deleted: bool | msgspec.UnsetType = msgspec.UNSET


class FinalsAnswer(msgspec.Struct):
    """The next final standings. Store `next` after processing them, and pass it as `cursor`.

    `next` is never null. A page with fewer than `limit` items is the end of the feed for now.
    """

    finals: list[FeedFinal]
    next: str


class ListFinals(Request):
    """A page of the feed, from its beginning by default, optionally of one board."""

    cursor: str | None = None
    limit: int = PAGE_DEFAULT
    board: str | None = None


@dataclass(slots=True)
class _Progress:
    """Up to which change of the certificates this process has updated the feed."""

    revision: Revision | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


@action("read", boards="any", placement="policy")
async def list_finals(context: Context, request: ListFinals) -> FinalsAnswer:
    """List certified and revised final standings as a resumable feed.

    A cursor never skips an item. In another region or after a restore it may repeat some, so
    deduplicate by `id` and `hash`. A token that is restricted to some boards must set `board`.
    Windows that are held for review are omitted.
    """
    services, board = context.services, request.board
    if board is None:
        context.caller.check_all_boards()
    else:
        board_of(services, board)
    cursor = parse_feed_cursor(request.cursor, board)
    check_converted(services, b"")
    await _update(services, services.process_state(_Progress))

    def read(snapshot: SqliteSnapshot) -> FinalsAnswer:
        bodies, following = read_feed(snapshot.connection, cursor, board, request.limit)
        listed = (msgspec.msgpack.decode(body, type=FeedFinal) for body in bodies)
        return FinalsAnswer([_refreshed(snapshot, each) for each in listed], following.text(board))

    return await services.async_store.read(read)


async def _update(services: Services, progress: _Progress) -> None:
    async with progress.lock:
        changes = services.final_changes
        revision, changed = changes.revision, changes.since(progress.revision)
        if changed != [] and (
            entries := await services.async_store.read(partial(_unlisted, changed))
        ):
            store = partial(append, entries=entries)
            await asyncio.to_thread(services.async_store.store.change_derived, store)
        progress.revision = revision


def _unlisted(spaces: list[bytes] | None, snapshot: SqliteSnapshot) -> list[FeedEntry]:
    """The versions that the feed lacks. The order of certification is similar in all regions."""
    first_ms = released_versions(snapshot, certified_spaces(snapshot) if spaces is None else spaces)
    entries = []
    for space, version in sorted(first_ms, key=lambda each: (first_ms[each], each)):
        if not is_listed(snapshot.connection, id_ := feed_id(space, version)):
            item = _item(snapshot, space, final_in(snapshot, space), version)
            if item is not None:
                body = msgspec.msgpack.encode(item)
                entries.append(FeedEntry(id_, item.board, body, bytes.fromhex(item.hash)))
    return entries


def _refreshed(snapshot: SqliteSnapshot, listed: FeedFinal) -> FeedFinal:
    """The present state of a listed item."""
    id_ = listed.window.partition(SEPARATOR)[0].encode()
    finals = certified_as(snapshot, prefix_of(listed.board, listed.generation), id_)
    for space, final in finals.items():
        if feed_id(space, listed.version).hex() == listed.id:
            return _item(snapshot, space, final, listed.version) or listed
    return listed


def _item(snapshot: SqliteSnapshot, space: bytes, final: Final, version: int) -> FeedFinal | None:
    certificate = final.certificate(version)
    if certificate is None or (window := decode_space(space)) is None:
        return None
    shown = certificate_answer(final, certificate)
    return FeedFinal(
        id=feed_id(space, certificate.version).hex(),
        board=window.board,
        generation=window.generation,
        window=name_of(snapshot, space),
        version=certificate.version,
        hash=shown.hash,
        mode=shown.mode,
        members=certificate.members,
        certified_at=min(shown.certified_at.values()),
        current=certificate.version == final.lists[0].version,
        conflict=final.conflict,
        revision=shown.revision,
        deleted=final.is_deleted or msgspec.UNSET,
    )
