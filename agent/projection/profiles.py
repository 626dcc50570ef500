"""Keeps a shard's hash of profiles equal to its log.

The hash is filled like a window: under a second key that also receives every change, and then
renamed. Its marker field is written first, so a hash that was evicted and then recreated by a later
change is never mistaken for a complete one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain, islice

import structlog
from redis.exceptions import NoPermissionError, OutOfMemoryError

from agent.boards.erasures import Erasures
from agent.crdt.cell import Row
from agent.crdt.profile import PROFILE_SLOT, as_json
from agent.crdt.space import PROFILES_SPACE
from agent.projection.parts import Parts
from agent.projection.window import WindowId
from agent.ranks.connection import Command
from agent.ranks.profiles import MARKER, profile_keys
from agent.ranks.scripts import Change
from agent.store.profiles import has_profiles, profiles_after, read_profiles

logger = structlog.get_logger()

PROFILES = "~profiles"
"""The pseudo board name of the profiles in rebuilds, audits and alarms."""
PROFILES_ID: WindowId = (PROFILES, "all")
PAGE_PROFILES = 500  # per script call: at most 3 MiB of JSON
SLICE_PAGES = 8  # between two reads of the log: about 50 ms


class ProfileHash:
    """Projects profiles for one `Follower`. Raises the same errors as `ConditionalWriter.write`.

    is_used: whether Redis should have the hash.
    """

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._writer = parts.writer
        self._client = parts.writer.client
        self._keys = profile_keys(self._client.keys.shard)
        self.is_used = False
        self._is_served = False
        self._is_due = False  # a refill is needed and has not begun
        self._after: bytes | None = None  # the last member of a running refill

    @property
    def is_complete(self) -> bool:
        """Whether no refill is running or waiting."""
        return not self._is_due and self._after is None

    async def adopt(self) -> None:
        """Keep the existing hash if it was filled in this tenure; otherwise schedule a refill."""
        keys = self._keys
        existing = await self._client.existing([keys.served, keys.filling])
        existing = [*existing, self._writer.watermark.has_profiles]
        if not any(existing) and not await self._parts.read(has_profiles):
            self._parts.on_swapped(PROFILES_ID, 0)  # a rebuild may be waiting for the profiles
            return
        marker = await self._marker()
        if marker == self._writer.watermark.tenure.encode() and existing == [True, False, True]:
            self.is_used = self._is_served = True
            self._parts.on_swapped(PROFILES_ID, 0)
        else:  # in a full rebuild, the age of the hash is unknown
            await self.refill(serve=not self._writer.is_preparing)

    async def refill(self, *, serve: bool) -> None:
        """Schedule a refill from the start. With `serve`, keep the current hash meanwhile."""
        keys, change = self._keys, Change()
        self._is_served = serve and await self._marker() is not None
        self.is_used, self._is_due, self._after = True, True, None
        change.unlink(keys.filling)
        change.fields(keys.filling, {MARKER.decode(): ""})  # tells the next follower to refill
        if not self._is_served:
            change.unlink(keys.served)
        await self._write_as_used(change)

    async def refill_lost(self) -> None:
        """Schedule a refill if the hash was deleted or evicted."""
        if self._is_served and await self._marker() is None:
            self._parts.memory.lost(PROFILES_ID)
            self._parts.counts.lost += 1
            await self.refill(serve=False)

    async def apply(
        self, rows: Iterable[Row], erased_names: Collection[bytes], erased: Erasures
    ) -> None:
        """Write the profile cells among changed rows, and remove newly erased names."""
        rows = [row for row in rows if row.space == PROFILES_SPACE]
        profiles = {
            row.member: None if erased.closed(row.member) else as_json(row.body)
            for row in rows
            if row.slot == PROFILE_SLOT
        }
        # As in `adopt`, even a merge's record counts. Every profile will arrive through the log.
        if rows and not self.is_used:
            await self._create(self._keys.served)
            self.is_used = self._is_served = True
        await self._store(profiles | dict.fromkeys(erased_names))

    async def rewrite(self, members: Sequence[bytes]) -> None:
        """Write the profiles of members as SQLite has them now."""
        texts = await self._parts.read(read_profiles, members=members)
        await self._store(dict(zip(members, texts, strict=True)))

    async def _store(self, profiles: Mapping[bytes, bytes | None]) -> None:
        removed = [member for member, text in profiles.items() if text is None]
        if self.is_used and removed:
            await self._remove(removed)
        stored = ((member, text) for member, text in profiles.items() if text is not None)
        try:
            while self._targets() and (page := dict(islice(stored, PAGE_PROFILES))):
                await self._put(self._targets(), page)
        except OutOfMemoryError:  # ranks need the memory; agents can read profiles from SQLite
            self._parts.memory.lost(PROFILES_ID, full=True)
            await self.refill(serve=False)

    async def fill(self) -> bool:
        """Do one slice of a refill; returns whether there was anything to do."""
        if self.is_complete or self._parts.memory.waits(PROFILES_ID):
            return False
        if self._is_due:
            await self._create(self._keys.filling)
            self._is_due, self._after = False, b""
        try:
            await self._fill_pages()
        except OutOfMemoryError:
            if not self._is_served:  # otherwise deleting the served hash may free enough memory
                self._parts.memory.lost(PROFILES_ID, full=True)
            await self.refill(serve=False)
        return True

    async def _fill_pages(self) -> None:
        """Each page is written before the log is read again, so it overwrites nothing newer."""
        for _ in range(SLICE_PAGES):
            profiles, last = await self._parts.read(
                profiles_after, after=self._after, limit=PAGE_PROFILES
            )
            if last is None:
                await self._swap()
                return
            await self._put([self._keys.filling], profiles)
            self._after = last

    async def _swap(self) -> None:
        change = Change()
        change.unlink(self._keys.served)
        change.move(self._keys.filling, self._keys.served)
        await self._writer.write(change)
        self._is_served, self._after = True, None
        self._parts.on_swapped(PROFILES_ID, 0)

    async def _create(self, key: str) -> None:
        """Create an empty hash."""
        change = Change()
        change.unlink(key)
        change.fields(key, {MARKER.decode(): self._writer.watermark.tenure})
        await self._write_as_used(change)

    async def _write_as_used(self, change: Change) -> None:
        await self._writer.write(change, self._writer.next(has_profiles=True))

    def _targets(self) -> list[str]:
        """The hashes that receive changes."""
        served = [self._keys.served] if self._is_served else []
        return served if self._after is None else [*served, self._keys.filling]

    async def _put(self, keys: Iterable[str], profiles: Mapping[bytes, bytes]) -> None:
        """Write profiles; raises OutOfMemoryError if they would use memory that ranks need."""
        await self._parts.memory.require_room([*chain.from_iterable(profiles.items())])
        change = Change()
        for key in keys if profiles else ():
            change.set_fields(key, profiles)
        await self._writer.write(change)

    async def _remove(self, members: list[bytes]) -> None:
        """Remove members. Where the ACL denies HDEL, refill the hash without them."""
        pages = [members[at : at + PAGE_PROFILES] for at in range(0, len(members), PAGE_PROFILES)]
        try:  # probe outside the script, which a denial would abort halfway
            await self._client.command("HDEL", f"{self._keys.filling}:probe", "probe")
        except NoPermissionError:
            reads: list[Command] = [
                ("HMGET", key, *page) for key in self._targets() for page in pages
            ]
            if any(chain.from_iterable(await self._client.pipeline(reads))):
                logger.warning("redis_denies_hdel", hint="add +hdel +hscan to the agent's ACL")
                await self.refill(serve=False)
            return
        for page in pages:
            change = Change()
            for key in self._targets():
                change.delete_fields(key, page)
            await self._writer.write(change)

    async def _marker(self) -> bytes | None:
        marker: bytes | None = (await self._client.command("HMGET", self._keys.served, MARKER))[0]
        return marker
