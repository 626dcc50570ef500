"""Compares members in SQLite with their entries in Redis, while both keep changing.

A single mismatch is inconclusive, because the change may not have reached Redis yet. A member that
differs is therefore read again once the watermark has passed the state it was compared with. It is
reported when two consecutive checks find the same difference, and SQLite did not change during
them.

Only the projecting agent can compare, because the watermark refers to its log.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from random import Random
from typing import Generic, TypeAlias, TypeVar

from agent.ranks.client import RankClient
from agent.ranks.keys import Watermark, watermark_in
from agent.scheduling.pace import Pace
from agent.store.async_store import AsyncStore

Entry = TypeVar("Entry")
Expected: TypeAlias = tuple[Mapping[bytes, Entry], Mapping[bytes, object], int]
"""By member, the entry and a value that changes with it; and the lsn of that state."""

DIFFERENCES_MAX = 100  # listed; all are counted
LOOKS_MAX = 5  # checks of a member that differs
SETTLE_S = 10.0  # timeout for the watermark to pass the state that was compared
POLL_S = 0.02


class Reason(StrEnum):
    """Why something was not compared."""

    NONE = ""
    COMPUTED = "computed"  # recomputed on a timer, so it lags by design
    ELSEWHERE = "elsewhere"  # another agent maintains Redis, and compares it
    CHANGING = "changing"  # some members changed during every check; each change rewrites them
    FILLING = "filling"  # the window is being rebuilt
    BEHIND = "behind"  # Redis did not catch up in time
    UNREACHABLE = "unreachable"  # a peer, or Redis


@dataclass(frozen=True, slots=True)
class Difference:
    """A member whose entry in Redis differs from SQLite's, with both described as text."""

    member: bytes
    in_sqlite: str
    in_redis: str

    def __str__(self) -> str:
        """One line for an operator."""
        name = self.member.decode(errors="backslashreplace")
        return f"{name}: SQLite has {self.in_sqlite}, Redis has {self.in_redis}"


@dataclass(slots=True)
class Comparison:
    """The result of comparing one window.

    members: how many were compared.
    differences: the first DIFFERENCES_MAX of `count`.
    unsettled: members that changed during every check, or whose change never reached Redis
        (`behind`).
    reason, skipped: why nothing was compared, as a code and as text; empty if the comparison ran.
    sizes: the numbers of members in SQLite and in Redis, if they differ.
    needs_refill: the group index differs, which rewriting single members does not repair.
    """

    members: int = 0
    count: int = 0
    differences: list[Difference] = field(default_factory=list)
    unsettled: int = 0
    behind: bool = False
    skipped: str = ""
    reason: Reason = Reason.NONE
    sizes: tuple[int, int] | None = None
    needs_refill: bool = False

    def add(self, member: bytes, in_sqlite: str, in_redis: str) -> None:
        """Count a difference, and list it if there is room."""
        self.count += 1
        if len(self.differences) < DIFFERENCES_MAX:
            self.differences.append(Difference(member, in_sqlite, in_redis))


class Comparer(ABC, Generic[Entry]):
    """Read-only. Its methods raise RedisError, OSError or StoreError if a side is unreadable.

    Args:
        log: the ID of this agent's log.
        rest_s: the minimum pause after each page.
    """

    missing: Entry

    def __init__(
        self, async_store: AsyncStore, client: RankClient, log: int, *, rest_s: float = 0.0
    ) -> None:
        self._async_store, self._client, self._log = async_store, client, log
        self._rest_s, self._pace = rest_s, Pace()

    async def compare_all(self) -> Comparison:
        """Compare all members of SQLite, then those that only Redis has."""
        return await self._unless_skipped(self._compare_all)

    async def compare_sample(self, random: Random) -> Comparison:
        """Compare some members of each side."""
        return await self._unless_skipped(partial(self._compare_sample, random))

    async def differ(self, members: Sequence[bytes]) -> bool:
        """Whether any of these members differs."""
        result = Comparison()
        await self._compare(members, result)
        return result.count > 0

    async def _unless_skipped(self, compare: Callable[[Comparison], Awaitable[None]]) -> Comparison:
        """Run a comparison. Its result is void if a rebuild or takeover has begun meanwhile."""
        if skipped := await self._skip_reason():
            return Comparison(reason=skipped[0], skipped=skipped[1])
        await compare(result := Comparison())
        skipped = await self._skip_reason()
        return Comparison(reason=skipped[0], skipped=skipped[1]) if skipped else result

    async def _compare_all(self, result: Comparison) -> None:
        after: bytes | None = b""
        while after is not None:
            members, after = await self._members_after(after)
            await self._compare(members, result)
            result.members += len(members)
            await self._pace.rest(self._rest_s)
        cursor = -1
        while cursor != 0:
            cursor, members = await self._scan_redis(max(cursor, 0))
            await self._compare(members, result, unknown_only=True)
            await self._pace.rest(self._rest_s)

    async def _compare(
        self, members: Collection[bytes], result: Comparison, *, unknown_only: bool = False
    ) -> None:
        """Add the members that differ to the result; `unknown_only`: those that SQLite lacks."""
        # Each member that may differ, with its last (expected, actual) if that check was stable.
        pending: dict[bytes, tuple[Entry, Entry] | None] = dict.fromkeys(members)
        for attempt in range(LOOKS_MAX):
            in_sqlite, before, lsn = await self._read_sqlite(pending)
            if attempt and not await self._projected(lsn):
                result.behind = True
                break
            in_redis = await self._read_redis(pending)
            differing = [
                name
                for name in pending
                if in_redis[name] != in_sqlite[name]
                and not (unknown_only and in_sqlite[name] != self.missing)
            ]
            if not differing:
                return
            now, after, _ = await self._read_sqlite(differing)
            to_recheck: dict[bytes, tuple[Entry, Entry] | None] = {}
            for name in differing:
                pair = (in_sqlite[name], in_redis[name])
                stable = attempt > 0 and before[name] == after[name]
                if in_redis[name] == now[name]:
                    continue
                if stable and pair == pending[name]:
                    self._report(name, *pair, result)
                else:
                    to_recheck[name] = pair if stable else None
            pending = to_recheck
        result.unsettled += len(pending)

    async def _watermark(self) -> Watermark | None:
        """The watermark, if it refers to this agent's log."""
        (fields,) = await self._client.hashes([self._client.keys.watermark])
        watermark = watermark_in(fields)
        return watermark if watermark is not None and watermark.claim.log == self._log else None

    async def _projected(self, lsn: int) -> bool:
        """Wait until Redis includes this agent's log up to `lsn`; returns whether it does."""
        deadline_s = asyncio.get_running_loop().time() + SETTLE_S
        while asyncio.get_running_loop().time() < deadline_s:
            watermark = await self._watermark()
            if watermark is not None and watermark.lsn >= lsn:
                return True
            await asyncio.sleep(POLL_S)
        return False

    @abstractmethod
    async def _skip_reason(self) -> tuple[Reason, str] | None:
        """Why nothing can be compared now, as a code and as text; None if it can."""

    @abstractmethod
    async def _compare_sample(self, random: Random, result: Comparison) -> None:
        """Choose a sample and compare it."""

    @abstractmethod
    async def _members_after(self, after: bytes) -> tuple[list[bytes], bytes | None]:
        """The next members in SQLite, and the one to continue after; None at the end."""

    @abstractmethod
    async def _scan_redis(self, cursor: int) -> tuple[int, list[bytes]]:
        """The next cursor (0 at the end), and the next members in Redis."""

    @abstractmethod
    async def _read_sqlite(self, members: Collection[bytes]) -> Expected[Entry]:
        """The entries that Redis should have for some members."""

    @abstractmethod
    async def _read_redis(self, members: Collection[bytes]) -> Mapping[bytes, Entry]:
        """The entries that Redis has for some members."""

    @abstractmethod
    def _report(self, name: bytes, stored: Entry, actual: Entry, result: Comparison) -> None:
        """Add a difference to the result, described for an operator."""
