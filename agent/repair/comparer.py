"""Compares members in SQLite with their entries in Redis, while both keep changing.

One difference proves nothing, because the change may still be on its way to Redis. A member that
differs is therefore read again once the watermark has passed the state it was compared with. It is
reported when two looks in a row find the same difference, and SQLite did not change during them.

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

from agent.pace import Pace
from agent.ranks.client import RankClient
from agent.ranks.keys import Watermark, watermark_in
from agent.store.readers import Readers

Entry = TypeVar("Entry")
Expected: TypeAlias = tuple[Mapping[bytes, Entry], Mapping[bytes, object], int]
"""By member, the entry and a value that changes with it; and the lsn of that state."""

DIFFERENCES_MAX = 100  # listed; all are counted
LOOKS_MAX = 5  # at a member that differs
SETTLE_S = 10.0  # for the watermark to pass the state that was compared
POLL_S = 0.02


class Reason(StrEnum):
    """Why something was not compared."""

    NONE = ""
    COMPUTED = "computed"  # on a timer: it lags by design
    ELSEWHERE = "elsewhere"  # another agent fills Redis, and compares it
    CHANGING = "changing"  # some members changed at every look; each change rewrites them
    FILLING = "filling"  # the window is being filled
    BEHIND = "behind"  # Redis did not catch up in time
    UNREACHABLE = "unreachable"  # a peer, or Redis


@dataclass(frozen=True, slots=True)
class Difference:
    """A member whose entry in Redis differs from SQLite's; both in words."""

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
    unsettled: members that changed at every look, or whose change never reached Redis (`behind`).
    reason, skipped: why nothing was compared, as a code and in words; empty if it was.
    sizes: members in SQLite and in Redis, where these numbers differ.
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
    """Changes nothing. Methods raise RedisError, OSError or StoreError if a side is unreadable.

    Args:
        log: this agent's.
        rest_s: the shortest rest after each page.
    """

    missing: Entry

    def __init__(
        self, readers: Readers, client: RankClient, log: int, *, rest_s: float = 0.0
    ) -> None:
        self._readers, self._client, self._log = readers, client, log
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
        if skipped := await self._why_not():
            return Comparison(reason=skipped[0], skipped=skipped[1])
        await compare(result := Comparison())
        skipped = await self._why_not()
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
        # Each member that may differ, with the (expected, found) of the last look if it was stable.
        left: dict[bytes, tuple[Entry, Entry] | None] = dict.fromkeys(members)
        for look in range(LOOKS_MAX):
            in_sqlite, before, lsn = await self._read_sqlite(left)
            if look and not await self._projected(lsn):
                result.behind = True
                break
            in_redis = await self._read_redis(left)
            differing = [
                name
                for name in left
                if in_redis[name] != in_sqlite[name]
                and not (unknown_only and in_sqlite[name] != self.missing)
            ]
            if not differing:
                return
            now, after, _ = await self._read_sqlite(differing)
            again: dict[bytes, tuple[Entry, Entry] | None] = {}
            for name in differing:
                pair = (in_sqlite[name], in_redis[name])
                stable = look > 0 and before[name] == after[name]
                if in_redis[name] == now[name]:
                    continue
                if stable and pair == left[name]:
                    self._report(name, *pair, result)
                else:
                    again[name] = pair if stable else None
            left = again
        result.unsettled += len(left)

    async def _watermark(self) -> Watermark | None:
        """The watermark, if it is of this agent's log."""
        (fields,) = await self._client.hashes([self._client.keys.watermark])
        watermark = watermark_in(fields)
        return watermark if watermark is not None and watermark.claim.log == self._log else None

    async def _projected(self, lsn: int) -> bool:
        """Wait until Redis includes this agent's log up to `lsn`; returns whether it does."""
        ends = asyncio.get_running_loop().time() + SETTLE_S
        while asyncio.get_running_loop().time() < ends:
            watermark = await self._watermark()
            if watermark is not None and watermark.lsn >= lsn:
                return True
            await asyncio.sleep(POLL_S)
        return False

    @abstractmethod
    async def _why_not(self) -> tuple[Reason, str] | None:
        """Why nothing can be compared now, as a code and in words."""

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
        """What Redis should have of some members."""

    @abstractmethod
    async def _read_redis(self, members: Collection[bytes]) -> Mapping[bytes, Entry]:
        """What Redis has of some members."""

    @abstractmethod
    def _report(self, name: bytes, stored: Entry, found: Entry, result: Comparison) -> None:
        """Add a difference to the result, in words for an operator."""
