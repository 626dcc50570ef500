"""Compares a shard's profiles in SQLite with their hash in Redis.

Reports never quote a profile, so an erasure has nothing to redact.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from random import Random
from typing import TypeAlias

from redis.exceptions import NoPermissionError

from agent.crdt.profile import profile_key
from agent.ranks.keys import watermark_in
from agent.ranks.profiles import MARKER, ProfileKeys, profile_keys
from agent.repair.comparer import Comparer, Comparison, Expected, Reason
from agent.store.profiles import profiles_after, read_profiles
from agent.store.snapshot import SqliteSnapshot

PAGE_PROFILES = 500
Profile: TypeAlias = bytes | None  # its JSON


class ProfileComparer(Comparer[Profile]):
    """Compares the profiles of this shard."""

    missing = None

    @property
    def _keys(self) -> ProfileKeys:
        return profile_keys(self._client.keys.shard)

    async def _skip_reason(self) -> tuple[Reason, str] | None:
        (fields,) = await self._client.hashes([self._keys.watermark])
        watermark = watermark_in(fields)
        if watermark is not None and watermark.claim.log != self._log:
            return Reason.ELSEWHERE, f"agent {watermark.claim.agent!r} projects from another log"
        (marker,) = await self._client.command("HMGET", self._keys.served, MARKER)
        (is_filling,) = await self._client.existing([self._keys.filling])
        if watermark is None or is_filling or marker != watermark.tenure.encode():
            return Reason.FILLING, "the profiles are being rebuilt"
        return None

    async def _compare_sample(self, random: Random, result: Comparison) -> None:
        _, in_redis = await self._scan_redis(random.getrandbits(32))
        in_sqlite, _ = await self._members_after(random.choice([b"", *in_redis]))
        members = [*dict.fromkeys([*in_redis, *in_sqlite])]
        await self._compare(members, result)
        result.members = len(members)

    async def _members_after(self, after: bytes) -> tuple[list[bytes], bytes | None]:
        read = partial(profiles_after, after=after, limit=PAGE_PROFILES)
        profiles, last = await self._async_store.read(read)
        return [*profiles], last

    async def _scan_redis(self, cursor: int) -> tuple[int, list[bytes]]:
        try:
            following, fields = await self._client.command(
                "HSCAN", self._keys.served, cursor, "COUNT", PAGE_PROFILES
            )
        except NoPermissionError:  # the ACL may omit HSCAN
            return 0, []
        return int(following), [name for name in fields[::2] if name != MARKER]

    async def _read_sqlite(self, members: Collection[bytes]) -> Expected[Profile]:
        return await self._async_store.read(partial(_expected, members=[*members]))

    async def _read_redis(self, members: Collection[bytes]) -> dict[bytes, Profile]:
        texts = await self._client.command("HMGET", self._keys.served, *members) if members else ()
        return dict(zip(members, texts, strict=True))

    def _report(self, name: bytes, stored: Profile, actual: Profile, result: Comparison) -> None:
        other = "another profile" if stored else "a profile"
        result.add(
            name, "a profile" if stored else "nothing", "nothing" if actual is None else other
        )


def _expected(snapshot: SqliteSnapshot, members: Sequence[bytes]) -> Expected[Profile]:
    values = snapshot.values_of(map(profile_key, members))
    profiles = dict(zip(members, read_profiles(snapshot, members), strict=True))
    cells = {member: (profiles[member], values.get(profile_key(member))) for member in members}
    return profiles, cells, snapshot.newest_lsn
