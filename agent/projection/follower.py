"""Follower: writes the log's changes to Redis, starting at an adopted watermark."""

from __future__ import annotations

import asyncio
import math
import secrets
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from redis.exceptions import OutOfMemoryError

from agent.boards.catalog import BoardWindow
from agent.projection.backfill import Backfill
from agent.projection.computed_windows import ComputedWindows
from agent.projection.expected import Changes, changes_in, read_changes, read_projected
from agent.projection.log_writer import LogWriter
from agent.projection.missing_keys import MissingKeys
from agent.projection.parts import Parts
from agent.projection.policy import policy_of
from agent.projection.policy_changes import PolicyChanges
from agent.projection.ranges import KeptRanges
from agent.projection.window import Included, WindowId
from agent.projection.windows import MaterialisedWindows
from agent.ranks.keys import Claim, Fields, Watermark, least_as_of, least_vv
from agent.ranks.scripts import Change
from agent.store.recent import ROWS_MAX
from agent.store.snapshot import SqliteSnapshot

READ_ENTRIES_MAX = 5_000  # log entries per read; bounds the age of a batch
DUE_CHANGES_MAX = 10  # per turn; requests are served between them


class Follower:
    """Keeps Redis in sync with the log, from the watermark that the writer adopted or created.

    Methods raise the same errors as `ConditionalWriter.write`. After an error the follower must not
    be used again: the projector rereads the watermark and creates a new one.
    """

    def __init__(self, parts: Parts, windows: MaterialisedWindows) -> None:
        self._parts = parts
        self._writer = parts.writer
        self._counts = parts.counts
        self._touched_s = 0.0
        self._missing_keys = MissingKeys(parts, windows)
        self._log_writer = LogWriter(parts)
        self._policy_changes = PolicyChanges(parts, windows, self._log_writer)
        self._computed_windows = ComputedWindows(parts, windows)
        self.windows = windows
        self.profiles = self._policy_changes.profiles
        self.yesterday = self._policy_changes.yesterday
        self.ranges = KeptRanges(parts, windows)
        self.backfill = Backfill(
            parts, windows, self._computed_windows, self.ranges, self._included_in_store
        )
        # Complete windows include this version vector, and this agent's log up to `_head_lsn`.
        # Windows that were taken over include the watermark's vector, and the log above
        # `_adopted_lsn`.
        self._vv: Mapping[int, int] = {}
        self._head_lsn = -1
        self._adopted_lsn = parts.writer.watermark.lsn
        self._invalidated = False

    def includes(self, window: WindowId, lsn: int | None, stamp: tuple[int, int] | None) -> bool:
        """Whether a served window's ranks include the write with this LSN or stamp.

        A window that is not in Redis is empty, and as current as the complete ones.
        """
        if self._invalidated:
            return False
        vv, above_lsn, upto_lsn = self._vv, -1, self._head_lsn
        materialised = self.windows.find(window)
        if materialised is not None and materialised.board_window.computed:
            if materialised.included is not None:
                vv, upto_lsn = materialised.included.vv, materialised.included.lsn
        elif materialised is not None and materialised.filling is not None:
            vv, above_lsn = self._writer.watermark.vv, self._adopted_lsn
        if stamp is not None and vv.get(stamp[0], 0) >= stamp[1]:
            return True
        return lsn is not None and above_lsn < lsn <= upto_lsn

    @property
    def rejection(self) -> OutOfMemoryError | None:
        """Set while Redis is full, and only the log's removals are written."""
        return self._log_writer.rejection

    @property
    def has_backlog(self) -> bool:
        """Whether pausing could let unprojected rows drop out of the store's recent batches."""
        return self._parts.state().lsn - self._log_writer.lsn > ROWS_MAX // 8

    @property
    def is_touch_due(self) -> bool:
        """Whether the next read of the log renews the watermark, even without changes."""
        return asyncio.get_running_loop().time() - self._touched_s >= self._parts.touch_s

    def invalidate(self) -> None:
        """Stop reporting writes as included, after a watermark mismatch or a clock rollback."""
        self._invalidated = True

    def touch(self) -> None:
        """Renew the watermark at the next read of the log, even if nothing has changed."""
        self._touched_s = -math.inf

    def _included_in_store(self) -> Included:
        """The writes that the database includes now, and that every later read will see."""
        # Read the time first, so that the state includes everything up to it.
        now_ms = self._parts.now_ms()
        state = self._parts.state()
        return Included(state.vv, state.lsn, state.as_of(now_ms))

    def _included_in_redis(self) -> Included:
        """The writes that all sets in Redis include now."""
        watermark = self._writer.watermark
        return Included(watermark.vv, watermark.lsn, watermark.as_of)

    async def refill_all(self, boards: Iterable[str], windows: Iterable[WindowId] = ()) -> None:
        """Queue windows, and all windows of boards, to be refilled while they are served."""
        change = Change()
        chosen = [*map(self.windows.find, windows)]
        for name in boards:
            chosen += self.windows.of(name)
        for window in chosen:
            if change.full:
                await self._writer.write(change)
                change = Change()
            if window is not None:
                self.windows.refill(window, change, serve=True)
        if change:
            await self._writer.write(change)

    async def rewrite(
        self, members_of: Mapping[WindowId, Collection[bytes]], keys: Iterable[WindowId] = ()
    ) -> None:
        """Rewrite members from SQLite, and the meta hash and expiry of the windows in `keys`."""
        change = Change()
        for id_ in keys:
            window = self.windows.find(id_)
            if window is not None and window.filling is None:
                self.windows.describe(window, change)
        to_read: list[tuple[BoardWindow, list[bytes]]] = []
        for id_, members in members_of.items():
            window = self.windows.find(id_)
            if window is None or window.board_window.computed:
                continue
            scope = window.board_window.scope
            hidden = {name for name in members if self.windows.policy.hides(name, scope)}
            for member in hidden:
                self.windows.remove_member(window, member, change)
            # Banned members keep their groups.
            is_erased = self.windows.policy.erased.in_scope(scope).closed
            to_read.append((window.board_window, [name for name in members if not is_erased(name)]))
        self.windows.put(change, await self._parts.read(read_projected, windows=to_read))
        if change:
            await self._log_writer.write(change)

    async def refill_lost(self) -> None:
        """Check the next windows for missing keys, and refill those that lost one."""
        change = Change()
        for window in await self._missing_keys.lost():
            if self.windows.refill(window, change, serve=False):
                self._counts.lost += 1
                self._parts.memory.lost(window.id)
        if change:
            await self._writer.write(change)

    async def update_due(self) -> bool:
        """Add, remove and recompute the windows that are due; returns False if more are due."""
        done = False
        for _ in range(DUE_CHANGES_MAX):
            done = self.windows.update_due(change := Change())
            if change:
                await self._writer.write(change)
            if done:
                break
        await self.yesterday.update()
        await self.ranges.update()
        self._computed_windows.begin_due(asyncio.get_running_loop().time())
        return done

    async def end_rebuild(self) -> None:
        """End a full rebuild once every window that fits in Redis is complete."""
        if self._writer.watermark.is_rebuilding and self.windows.rebuild_queue.is_idle:
            await self._writer.write(Change(), self._writer.next(is_rebuilding=False))

    async def catch_up(self) -> bool:
        """Write the log's next changes; returns whether they reach its head."""
        self._log_writer.retry_if_due()
        # Read the state and time before the snapshot, so that it includes all that they claim.
        state, now_ms = self._parts.state(), self._parts.now_ms()
        after, catalog = self._log_writer.lsn, self.windows.policy.catalog
        view = self._parts.async_store.store.current_view()
        changes = None
        batches = [] if after == view.state.lsn else view.recent.since(after)
        if batches is not None:
            changes = changes_in(batches, view.state.lsn, view.state.vv, catalog)
        if changes is None:
            changes = await self._parts.read(
                read_changes, after=after, limit=READ_ENTRIES_MAX, catalog=catalog
            )
        await self._project(changes, state.as_of(now_ms))
        if changes.own and changes.to == view.state.lsn:  # equal content, so share the objects
            policy = replace(self.windows.policy, bans=view.state.bans, erased=view.state.erased)
            self.windows.policy = policy
        return changes.head

    async def _project(self, changes: Changes, as_of: Mapping[str, int | None]) -> None:
        """Write changes in batches; the last batch moves the watermark."""
        windows = self.windows
        if changes.to == self._log_writer.lsn:
            if self.is_touch_due:
                await self._write_last(Change(), changes, as_of)
            self._reached_head(changes)  # the vector may have grown without a row
            return
        before = self._included_in_redis()
        if changes.own:
            await self._policy_changes.apply(changes.own, before)
        change = Change()
        windows.changed_spaces(changes.spaces, before, change)
        size = self._parts.section.batch_members_max
        last = max(0, len(changes.members) - 1) // size * size
        for start in range(0, last, size):
            self._counts.members += windows.put(change, changes.members[start : start + size])
            await self._log_writer.write(change)
            change = Change()
        self._counts.members += windows.put(change, changes.members[last:])
        if changes.own:
            change = await self._policy_changes.apply_bans(changes.own, before, change)
        if changes.corrected:
            change = await self._policy_changes.apply_corrections(changes.corrected, before, change)
        await self._write_last(change, changes, as_of)
        self._counts.clamped += changes.clamped

    async def _write_last(
        self, change: Change, changes: Changes, as_of: Mapping[str, int | None]
    ) -> None:
        """Write the last batch of `changes`, with the watermark that covers them."""
        if changes.head:
            self._touched_s = asyncio.get_running_loop().time()
        head = changes.head and not self.windows.rebuild_queue.serves_stale
        if head:
            watermark = self._writer.next(lsn=changes.to, vv=changes.vv, as_of=as_of)
        else:
            watermark = self._writer.next(lsn=changes.to)
        await self._log_writer.write(change, watermark, head=head)
        if changes.head:
            self._reached_head(changes)

    def _reached_head(self, changes: Changes) -> None:
        if self.rejection is None:
            self._vv, self._head_lsn = changes.vv, changes.to
            self._parts.on_progress()


class _Start(NamedTuple):
    """A snapshot from which the log is followed, with the windows that Redis should have."""

    windows: MaterialisedWindows
    lsn: int
    vv: Mapping[int, int]


async def _read_start(parts: Parts) -> _Start:
    def read(snapshot: SqliteSnapshot) -> _Start:
        """Runs on a reader thread, because there may be many windows."""
        policy = policy_of(snapshot.state)
        windows = MaterialisedWindows(
            policy,
            parts.writer.client.keys,
            parts.counts,
            parts.clock,
            parts.memory,
            details=parts.details,
        )
        windows.expect(snapshot.spaces())
        return _Start(windows, snapshot.newest_lsn, dict(snapshot.vv))

    return await parts.async_store.read(read)


async def resume(parts: Parts, watermark: Watermark) -> Follower:
    """Resume from this agent's own watermark; the meta hashes show which windows are complete."""
    parts.writer.adopt(watermark)
    # With many windows, both reads take seconds. Renew the lease so that no other agent takes over.
    windows = (await parts.writer.with_lease(partial(_read_start, parts))).windows
    expected = windows.of("")
    read_metas = partial(parts.writer.client.hashes, [window.meta for window in expected])
    fields = await parts.writer.with_lease(read_metas)
    metas = {window.id: meta for window, meta in zip(expected, fields, strict=True)}
    return await _create_follower(parts, windows, metas)


async def take_over(parts: Parts, replaced: Watermark, claim: Claim) -> Follower:
    """Take over another log's watermark; the existing ranks are served while they are refilled.

    The two logs number their rows differently, so the LSN starts at the head of this agent's log.
    The watermark claims only what both logs include, until all windows are refilled from this
    agent's database.
    """
    _, fresh = await _start_at_head(parts, claim)
    vv, as_of = least_vv(replaced.vv, fresh.vv), least_as_of(replaced.as_of, fresh.as_of)
    watermark = replace(fresh, vv=vv, as_of=as_of, has_profiles=replaced.has_profiles)
    watermark = replace(watermark, is_rebuilding=replaced.is_rebuilding)
    await parts.writer.take_over(watermark, replaced)
    parts.counts.take_overs += 1
    return await resume(parts, watermark)


async def rebuild(parts: Parts, live: Fields, progress: Fields, claim: Claim) -> Follower:
    """Start a full rebuild, which replaces everything in Redis.

    Readers trust every meta hash and window index while there is a watermark. It is therefore
    published after the old meta hashes are deleted and the indexes are written. From then on, the
    windows are filled and served like any others that are missing.
    """
    start, watermark = await _start_at_head(parts, claim)
    await parts.writer.begin(replace(watermark, is_rebuilding=True), live, progress)
    parts.counts.rebuilds += 1
    follower = await _create_follower(parts, start.windows, {})
    while await follower.backfill.sweep():
        await parts.writer.write(Change())  # renews the lease
    await parts.writer.publish()
    return follower


async def _start_at_head(parts: Parts, claim: Claim) -> tuple[_Start, Watermark]:
    """A snapshot of the head of the log, and a new watermark for it."""
    # Read the state and time before the snapshot, so that it includes all that they claim.
    state, now_ms = parts.state(), parts.now_ms()
    start = await _read_start(parts)
    return start, Watermark(
        claim=claim,
        lsn=start.lsn,
        # Random, so that late commands from before a flush of Redis never match.
        batch=secrets.randbits(48),
        vv=start.vv,
        as_of=state.as_of(now_ms),
        lease_until_ms=parts.writer.lease_until_ms(),
        tenure=secrets.token_hex(8),
        is_stale=parts.writer.is_stale,
    )


async def _create_follower(
    parts: Parts, windows: MaterialisedWindows, metas: Mapping[WindowId, Fields]
) -> Follower:
    watermark = parts.writer.watermark
    for change in windows.adopt(metas, watermark.tenure, watermark.as_of):
        if change:
            await parts.writer.write(change)
    follower = Follower(parts, windows)
    await follower.profiles.adopt()
    await follower.yesterday.update()  # before following the log, so erasures reach the copies
    return follower
