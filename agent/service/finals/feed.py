"""The action that lists certified and revised final standings as a resumable feed.

Shard 0 keeps the list. Each request first appends the versions that have become whole, so the feed
costs nothing unless it is read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import msgspec

from agent.crdt.slot import Kind
from agent.crdt.space import decode_space
from agent.errors import Unavailable
from agent.finals.changes import Revision
from agent.finals.feed_cursor import parse_feed_cursor, read_feed
from agent.limits import PAGE_DEFAULT
from agent.region.shard_client import ShardCall
from agent.service.dispatch import Context, Request, action
from agent.service.finals.certificates import Mode
from agent.service.finals.lookup import FinalName, board_of
from agent.service.finals.shards import (
    ShardFinal,
    ask_shard,
    finals_of_shards,
    has_conflict,
    whole_versions,
)
from agent.service.services import Services
from agent.store.final_feed import FeedEntry, append, feed_id, is_listed
from agent.store.finals import certified_versions
from agent.store.snapshot import SqliteSnapshot

WINDOWS_AT_ONCE = 100
UPDATE_S = 5.0  # below the timeout of calls between shards


class FeedFinal(msgspec.Struct):
    """One certified version of a window's final standings.

    id: equal in every region. A revision has a new one.
    members: the number of rows.
    certified_at: when it was first certified, as far as this agent knows.
    current: false if a newer version has replaced it; that one is also in the feed.
    conflict: as in a page of the standings. Wait for a revision before paying.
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


class _Version(NamedTuple):
    space: bytes
    version: int


class _Window(NamedTuple):
    """A window's whole versions, by number."""

    space: bytes
    versions: dict[int, FeedFinal]


class _Certified(NamedTuple):
    """The versions that a shard has a certificate for, each with the time of its first one."""

    revision: Revision
    versions: list[tuple[_Version, int]]


@dataclass(slots=True)
class _Progress:
    """What shard 0 has learned in this process.

    revisions: by shard, up to where its certificates were read.
    unlisted: the versions that some shard has certified and the feed lacks, with their times.
    """

    revisions: dict[int, Revision] = field(default_factory=dict)
    unlisted: dict[_Version, int] = field(default_factory=dict)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


SHARD_CERTIFIED: ShardCall[Revision | None, _Certified]
SHARD_CERTIFIED = ShardCall("certified", Revision | None, _Certified)


@SHARD_CERTIFIED
async def _certified_since(services: Services, since: Revision | None) -> _Certified:
    changes = services.certifier.changes
    revision, changed = changes.revision, changes.since(since)

    def read(snapshot: SqliteSnapshot) -> list[tuple[_Version, int]]:
        spaces = snapshot.marked([Kind.CERTIFICATE]) if changed is None else changed
        versions = certified_versions(snapshot, spaces)
        return [(_Version(*version), at_ms) for version, at_ms in versions.items()]

    return _Certified(revision, [] if changed == [] else await services.readers.read(read))


@action("read", boards="any", placement="policy")
async def list_finals(context: Context, request: ListFinals) -> FinalsAnswer:
    """List certified and revised final standings as a resumable feed.

    A cursor never skips an item. In another region or after a restore it may repeat some, so
    deduplicate by `id`. A token that is restricted to some boards must set `board`.
    """
    services, board = context.services, request.board
    if board is None:
        context.caller.check_all_boards()
    else:
        board_of(services, board)
    cursor = parse_feed_cursor(request.cursor, board)
    progress = services.process_state(_Progress)
    async with progress.lock:
        await _find_unlisted(services, progress)
        await _append_whole(services, progress.unlisted)
    bodies, cursor = await services.readers.read(
        lambda snapshot: read_feed(snapshot.connection, cursor, board, request.limit)
    )
    listed = [msgspec.msgpack.decode(body, type=FeedFinal) for body in bodies]
    now = await _describe(
        services, (FinalName(each.board, each.generation, each.window) for each in listed)
    )
    return FinalsAnswer([_refreshed(each, now) for each in listed], cursor.text(board))


def _refreshed(listed: FeedFinal, now: Mapping[FinalName, _Window]) -> FeedFinal:
    """The present state of a listed item, or the stored one if a shard was restored since."""
    window = now.get(FinalName(listed.board, listed.generation, listed.window))
    if window is None:
        return listed
    if feed_id(window.space, listed.version).hex() != listed.id:  # the window was defined again
        return msgspec.structs.replace(listed, current=False)
    return window.versions.get(listed.version, listed)


async def _find_unlisted(services: Services, progress: _Progress) -> None:
    """Read every shard's new certificates. Raises `busy` if one does not respond."""
    results = await asyncio.gather(
        *(
            ask_shard(services, shard, SHARD_CERTIFIED, progress.revisions.get(shard))
            for shard in range(services.shards.count)
        )
    )
    unlisted = await services.readers.read(
        lambda snapshot: [
            (version, at_ms)
            for result in results
            for version, at_ms in result.versions
            if not is_listed(snapshot.connection, feed_id(*version))
        ]
    )
    for version, at_ms in unlisted:
        progress.unlisted[version] = max(at_ms, progress.unlisted.get(version, at_ms))
    progress.revisions = {shard: result.revision for shard, result in enumerate(results)}


async def _append_whole(services: Services, unlisted: dict[_Version, int]) -> None:
    """Append the versions that are whole. The order of certification is similar in all regions."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + UPDATE_S
    versions = sorted(unlisted, key=lambda version: (unlisted[version], version))
    for start in range(0, len(versions), WINDOWS_AT_ONCE):
        batch = {feed_id(*each).hex(): each for each in versions[start : start + WINDOWS_AT_ONCE]}
        spaces = filter(None, (decode_space(version.space) for version in batch.values()))
        windows = await _describe(
            services, (FinalName(space.board, space.generation, space.window) for space in spaces)
        )
        whole = {each.id: each for window in windows.values() for each in window.versions.values()}
        entries = [
            FeedEntry(bytes.fromhex(id_), whole[id_].board, msgspec.msgpack.encode(whole[id_]))
            for id_ in batch
            if id_ in whole
        ]
        if not entries:
            continue
        store = partial(append, entries=entries)
        await asyncio.to_thread(services.readers.store.change_derived, store)
        for entry in entries:
            del unlisted[batch[entry.id.hex()]]
        if loop.time() > until_s:
            raise Unavailable(
                "busy", "the feed of final standings is being built", hint="retry in a second"
            )


async def _describe(services: Services, names: Iterable[FinalName]) -> dict[FinalName, _Window]:
    """Those of some windows that have a whole version."""
    unique = list(dict.fromkeys(names))
    windows = await finals_of_shards(services, unique) if unique else []
    return {
        name: _Window(_space_of(shards), versions)
        for name, shards in zip(unique, windows, strict=True)
        if (versions := {each.version: each for each in _versions_of(name, shards)})
    }


def _space_of(shards: Sequence[ShardFinal]) -> bytes:
    return next(shard.space for shard in shards if shard.certificates)


def _versions_of(name: FinalName, shards: Sequence[ShardFinal]) -> Iterable[FeedFinal]:
    wholes = whole_versions(shards)
    for version, whole in wholes.items():
        yield FeedFinal(
            id=feed_id(_space_of(shards), version).hex(),
            board=name.board,
            generation=name.generation,
            window=name.window,
            version=version,
            hash=whole.certificate.hash,
            mode=whole.certificate.mode,
            members=whole.certificate.members,
            certified_at=max(min(part.certified_at.values()) for part in whole.parts if part),
            current=version == max(wholes),
            conflict=has_conflict(shards, whole) or any(shard.conflict for shard in shards),
        )
