"""A reader's copy of shard 0's definitions, bans and erasures, in memory.

A reader names the version that it has, and gets the differences from that version to the newest.
Shard 0 remembers a few recent versions and nothing about its readers, so it never waits for one.
Any other version gets everything.

If a reader followed shard 0's log as a peer does, a new reader would have to scan the whole log.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from operator import is_not
from typing import NamedTuple

import msgspec
from cachetools import TTLCache

from agent.boards.bans import BanIndex
from agent.boards.catalog import Catalog
from agent.boards.erasures import Erasures, HashChanges
from agent.boards.windows.retention_marks import RetentionMarks
from agent.crdt.cell import Value
from agent.errors import Refused
from agent.limits import CLOCK_OFF_MS
from agent.ranks.coalesce import Coalescer
from agent.region.rank_region import Policy
from agent.region.shard_client import ShardCall, Shards
from agent.scheduling.background_loop import BackgroundLoop

VERSIONS_MAX, VERSION_KEPT_S = 64, 30.0
REFRESHES_MAX = 1_000  # per call to shard 0
RETRY_S = 0.2


@dataclass(frozen=True, slots=True)
class PolicyVersion:
    """A `Policy` under a random number; 0 for the empty one."""

    number: int = 0
    catalog: Catalog = field(default_factory=Catalog)
    bans: BanIndex = field(default_factory=BanIndex)
    marks: RetentionMarks = field(default_factory=RetentionMarks)
    erased: Erasures = field(default_factory=Erasures)
    lsn: int = 0


class PolicyChanges(msgspec.Struct):
    """What turns the version `base`, which may be the empty one, into the version `number`.

    tokens_digest: of shard 0's tokens.
    """

    base: int
    number: int
    boards: dict[str, dict[bytes, Value]]
    bans: dict[int, bytes]
    collected: dict[bytes, str]
    erased: HashChanges | None
    tokens_digest: str = ""


class PolicyRequest(NamedTuple):
    """The version that a reader has, and whether the response may wait for a change."""

    number: int
    waits: bool


class PolicyUpdate(NamedTuple):
    """Shard 0's response, with its clock and its manual clock, if it has one."""

    changes: PolicyChanges
    now_ms: int
    manual_ms: int | None


READER_POLICY = ShardCall("reader_policy", PolicyRequest, PolicyUpdate)


class PolicyVersions:
    """Shard 0's side: the versions that it has recently sent."""

    def __init__(self) -> None:
        self._sent: TTLCache[int, PolicyVersion] = TTLCache(VERSIONS_MAX, VERSION_KEPT_S)
        self._newest = PolicyVersion()

    def newest(self, state: Policy) -> PolicyVersion:
        """The version of a state."""
        last, parts = self._newest, (state.catalog, state.bans, state.marks, state.erased)
        if any(map(is_not, parts, (last.catalog, last.bans, last.marks, last.erased))):
            self._newest = PolicyVersion(1 + secrets.randbits(62), *parts)
        return self._newest

    def changes(self, state: Policy, number: int) -> PolicyChanges:
        """The changes from a reader's version to a state."""
        old, new = self._sent.get(number) or PolicyVersion(), self.newest(state)
        self._sent[new.number] = new
        boards = new.catalog.changes_since(old.catalog)
        return PolicyChanges(
            old.number,
            new.number,
            {name: dict(cells) for name, cells in boards.items()},
            {} if new is old else new.bans.changes_since(old.bans),
            new.marks.collected_since(old.marks),
            new.erased.hashes_since(old.erased),
        )


class PolicyFollower:
    """A reader's side. The caller runs `loop`, which keeps the last version during an outage.

    heard_ms: when shard 0 last responded; None until it has.
    tokens_digest: of shard 0's tokens; None until it has responded.

    Args:
        search: finds shard 0; called at the start and after each failure.
    """

    def __init__(
        self, shards: Shards, machine_ms: Callable[[], int], search: Callable[[], Awaitable[None]]
    ) -> None:
        self._shards, self._machine_ms, self._search = shards, machine_ms, search
        self.version = PolicyVersion()
        self.heard_ms: int | None = None
        self.tokens_digest: str | None = None
        self._offset_ms = 0
        self._manual_ms: int | None = None
        self._refreshes: Coalescer[None, None, None] = Coalescer(self._refresh, REFRESHES_MAX)
        self.loop = BackgroundLoop("reader_policy", self._turn, retry_s=RETRY_S)

    def now_ms(self) -> int:
        """This machine's time, or the ring's if they are far apart."""
        return self._machine_ms() + self._offset_ms

    def board_now_ms(self) -> int:
        """The boards' time."""
        return self.now_ms() if self._manual_ms is None else self._manual_ms

    async def refresh(self) -> bool:
        """Fetch what shard 0 has now; returns whether it responded in time."""
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(self._shards.read_s):
                await self._refreshes.ask(None, None)
                return True
        return False

    async def _refresh(self, _subject: None, requests: Sequence[None]) -> Sequence[None]:
        while not await self._fetch(waits=False):
            pass
        return requests

    async def _turn(self) -> float:
        if self.heard_ms is None or self.loop.error:
            await self._search()
        await self._fetch(waits=True)
        return 0.0

    async def _fetch(self, *, waits: bool) -> bool:
        """Apply one update; returns False if a concurrent one was applied first."""
        known = self.version
        request = PolicyRequest(known.number, waits)
        changes, now_ms, manual_ms = await READER_POLICY.ask(self._shards, 0, request, waits=True)
        if self.version is not known:
            return False
        offset_ms = now_ms - self._machine_ms()
        self._offset_ms = offset_ms if abs(offset_ms) > CLOCK_OFF_MS else 0
        self._manual_ms, self.heard_ms = manual_ms, self.now_ms()
        self.tokens_digest = changes.tokens_digest
        if changes.number != known.number:
            self.version = _applied(known if changes.base else PolicyVersion(), changes)
        return True


def _applied(old: PolicyVersion, changes: PolicyChanges) -> PolicyVersion:
    return PolicyVersion(
        changes.number,
        old.catalog.with_changes(changes.boards),
        old.bans.with_changes(changes.bans) if changes.bans else old.bans,
        old.marks.with_collected(changes.collected) if changes.collected else old.marks,
        old.erased.with_hashes(changes.erased) if changes.erased else old.erased,
    )
