"""Compares a shard's profiles in SQLite with their hash in Redis, while both keep changing.

A profile counts as different if it still differs after the watermark has passed it, and its cell
has not changed meanwhile. Reports never quote a profile, so an erasure has nothing to redact.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random

from redis.exceptions import NoPermissionError

from agent.crdt.cell import Value
from agent.crdt.profile import profile_key
from agent.ranks.client import RankClient
from agent.ranks.keys import watermark_in
from agent.ranks.profiles import MARKER, profile_keys
from agent.repair.redis_compare import (
    DIFFERENCES_MAX,
    POLL_S,
    SETTLE_S,
    Comparison,
    Difference,
    Reason,
)
from agent.store.pace import Pace
from agent.store.profiles import profiles_after, read_profiles
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

PAGE_PROFILES = 500

_Stored = dict[bytes, tuple[bytes | None, Value | None]]  # the JSON and the cell of each member


class ProfileComparer:
    """Has the methods and errors of `WindowComparer`. `log` is this agent's."""

    def __init__(
        self, readers: Readers, client: RankClient, log: int, *, rest_s: float = 0.0
    ) -> None:
        self._readers = readers
        self._client = client
        self._log = log
        self._rest_s = rest_s
        self._keys = profile_keys(client.keys.shard)

    async def compare_all(self) -> Comparison:
        """Compare every profile."""
        result = await self._begin()
        if result.reason:
            return result
        pace = Pace()
        after: bytes | None = b""
        while after is not None:
            members, after = await self._members_after(after)
            await self._compare(members, result)
            result.members += len(members)
            await pace.rest(self._rest_s)
        cursor = -1
        while cursor:
            cursor, members = await self._scan_redis(max(cursor, 0))
            await self._compare(members, result, unknown_only=True)
            await pace.rest(self._rest_s)
        return await self._end(result)

    async def compare_sample(self, random: Random) -> Comparison:
        """Compare a random page of each side."""
        result = await self._begin()
        if result.reason:
            return result
        _, in_redis = await self._scan_redis(random.getrandbits(32))
        in_sqlite, _ = await self._members_after(random.choice([b"", *in_redis]))
        members = [*dict.fromkeys([*in_redis, *in_sqlite])]
        await self._compare(members, result)
        result.members = len(members)
        return await self._end(result)

    async def differ(self, members: Sequence[bytes]) -> bool:
        """Whether the profile of any of these members differs."""
        result = Comparison()
        await self._compare(members, result)
        return result.count > 0

    async def _begin(self) -> Comparison:
        """An empty result, with the reason if nothing can be compared now."""
        (fields,) = await self._client.hashes([self._keys.watermark])
        watermark = watermark_in(fields)
        if watermark is not None and watermark.claim.log != self._log:
            text = f"agent {watermark.claim.agent!r} projects from another log"
            return Comparison(reason=Reason.ELSEWHERE, skipped=text)
        (marker,) = await self._client.command("HMGET", self._keys.served, MARKER)
        (is_filling,) = await self._client.existing([self._keys.filling])
        if watermark is None or is_filling or marker != watermark.tenure.encode():
            return Comparison(reason=Reason.FILLING, skipped="the profiles are being rebuilt")
        return Comparison()

    async def _end(self, result: Comparison) -> Comparison:
        end = await self._begin()
        return end if end.reason else result

    async def _compare(
        self, members: Sequence[bytes], result: Comparison, *, unknown_only: bool = False
    ) -> None:
        """Add the members that differ to the result; `unknown_only`: those that SQLite lacks."""
        before, lsn = await self._readers.read(partial(_stored, members=members))
        members = [name for name in members if not unknown_only or before[name][0] is None]
        found = await self._read_redis(members)
        suspects = [name for name in members if found[name] != before[name][0]]
        if not suspects:
            return
        if not await self._projected(lsn):
            result.behind = True
            result.unsettled += len(suspects)
            return
        found = await self._read_redis(suspects)
        after, _ = await self._readers.read(partial(_stored, members=suspects))
        for name in suspects:
            expected = before[name][0]
            if found[name] in (expected, after[name][0]):
                continue
            if before[name] != after[name]:
                result.unsettled += 1
                continue
            result.count += 1
            if len(result.differences) < DIFFERENCES_MAX:
                here = "a profile" if expected else "nothing"
                there = "another profile" if expected else "a profile"
                difference = Difference(name, here, "nothing" if found[name] is None else there)
                result.differences.append(difference)

    async def _members_after(self, after: bytes) -> tuple[list[bytes], bytes | None]:
        read = partial(profiles_after, after=after, limit=PAGE_PROFILES)
        profiles, last = await self._readers.read(read)
        return [*profiles], last

    async def _scan_redis(self, cursor: int) -> tuple[int, list[bytes]]:
        """The next cursor (0 at the end) and members; none where an older ACL denies HSCAN."""
        try:
            following, fields = await self._client.command(
                "HSCAN", self._keys.served, cursor, "COUNT", PAGE_PROFILES
            )
        except NoPermissionError:
            return 0, []
        return int(following), [name for name in fields[::2] if name != MARKER]

    async def _read_redis(self, members: Sequence[bytes]) -> dict[bytes, bytes | None]:
        texts = await self._client.command("HMGET", self._keys.served, *members) if members else ()
        return dict(zip(members, texts, strict=True))

    async def _projected(self, lsn: int) -> bool:
        """Wait until the watermark has passed an lsn of this agent's log."""
        until_s = asyncio.get_running_loop().time() + SETTLE_S
        while asyncio.get_running_loop().time() < until_s:
            (fields,) = await self._client.hashes([self._keys.watermark])
            watermark = watermark_in(fields)
            if watermark is None or watermark.claim.log != self._log:
                return False
            if watermark.lsn >= lsn:
                return True
            await asyncio.sleep(POLL_S)
        return False


def _stored(snapshot: SqliteSnapshot, members: Sequence[bytes]) -> tuple[_Stored, int]:
    values = snapshot.values_of(map(profile_key, members))
    pairs = zip(members, read_profiles(snapshot, members), strict=True)
    stored = {member: (text, values.get(profile_key(member))) for member, text in pairs}
    return stored, snapshot.newest_lsn
