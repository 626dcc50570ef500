"""Routes profile writes to their members' shards, and looks up the profiles of any members."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import chain

import msgspec
from redis.exceptions import RedisError

from agent.crdt.profile import Profile
from agent.errors import EntryError, Indefinite, Refused, Unavailable
from agent.ranks.client import RankClient
from agent.ranks.coalesce import Coalescer
from agent.ranks.profiles import Fetched, fetch_profiles
from agent.region.consistency import least_fresh
from agent.region.importing import COMMIT_ROWS_MAX, ImportReceipt
from agent.region.region import Region
from agent.region.shard_client import ShardCall, Shards
from agent.replica.operation import Imported
from agent.replica.profiles import ProfileChange, SetProfiles
from agent.store.async_store import AsyncStore
from agent.store.profiles import read_profiles

TOGETHER_MAX = 32  # requests per script call

SHARD_SET_PROFILES = ShardCall("set_profiles", list[ProfileChange], ImportReceipt, writes=True)
SHARD_SET_NAMES = ShardCall("set_names", list[ProfileChange], ImportReceipt, writes=True)
SHARD_PROFILES = ShardCall("profiles", list[bytes], list[bytes | None], is_read=True)

_Profiles = list[Profile | None]
decode_profile = msgspec.json.Decoder(Profile).decode


async def set_profiles(
    region: Region, changes: Sequence[ProfileChange], *, keep_data: bool = False
) -> ImportReceipt:
    """Store profiles. Those of a failed shard are listed as refused, unless every shard fails."""
    shards, parts = region.shards, defaultdict[int, list[ProfileChange]](list)
    for change in changes:
        parts[shards.of(change.member.decode())].append(change)
    order = sorted(parts) or [shards.own]
    call = SHARD_SET_NAMES if keep_data else SHARD_SET_PROFILES
    calls = (call.run_in(region, shard, parts[shard]) for shard in order)
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    receipts = [outcome for outcome in outcomes if isinstance(outcome, ImportReceipt)]
    if not receipts:
        errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
        raise min(errors, key=lambda error: isinstance(error, Refused))
    summary = Imported()
    for shard, outcome in zip(order, outcomes, strict=True):
        if isinstance(outcome, ImportReceipt):
            summary.add(outcome.summary)
        elif isinstance(outcome, Refused | Indefinite):
            summary.refused += _failed(parts[shard], outcome)
        else:
            raise outcome
    position = ",".join(receipt.position for receipt in receipts)
    return ImportReceipt(summary, position, least_fresh([receipt.fresh for receipt in receipts]))


@SHARD_SET_NAMES
async def _set_names_here(region: Region, changes: list[ProfileChange]) -> ImportReceipt:
    return await _set_here(region, changes, keep_data=True)


@SHARD_SET_PROFILES
async def _set_profiles_here(region: Region, changes: list[ProfileChange]) -> ImportReceipt:
    return await _set_here(region, changes, keep_data=False)


async def _set_here(
    region: Region, changes: list[ProfileChange], *, keep_data: bool
) -> ImportReceipt:
    summary, state = Imported(), region.queue.state
    for start in range(0, len(changes), COMMIT_ROWS_MAX):
        operation = SetProfiles(changes[start : start + COMMIT_ROWS_MAX], keep_data)
        try:
            receipt = await region.queue.submit(operation)
        except Refused as error:
            if not start:
                raise
            summary.refused += _failed(changes[start:], error)  # the earlier ones are stored
            break
        assert isinstance(receipt.answer, Imported)
        summary.add(receipt.answer)
        state = receipt.state
    return ImportReceipt(summary, region.position(state), region.freshness.of(state))


def _failed(changes: Sequence[ProfileChange], error: Refused | Indefinite) -> list[EntryError]:
    hint = "resend this profile"
    return [
        EntryError(change.position, error.code, error.detail, hint, definite=error.definite)
        for change in changes
    ]


class ProfileLookup:
    """Reads profiles from Redis, or from their shards' databases while a hash is unavailable."""

    def __init__(
        self,
        client: RankClient,
        async_store: AsyncStore | None,
        shards: Shards,
        owners: Sequence[tuple[str, str]],
    ) -> None:
        self._owners = owners
        self._client = client
        self._async_store = async_store
        self._shards = shards
        self._coalescer: Coalescer[None, Sequence[str], _Profiles] = Coalescer(
            self._read_together, TOGETHER_MAX
        )

    async def of(self, members: Sequence[str]) -> _Profiles:
        """The profile of each member. Raises `busy` if neither Redis nor its shard can tell."""
        return await self._coalescer.ask(None, members) if members else []

    async def _read_together(self, _: None, requests: Sequence[Sequence[str]]) -> list[_Profiles]:
        members = [*dict.fromkeys(chain.from_iterable(requests))]
        by_shard: dict[int, list[str]] = {0: members}
        if self._shards.count > 1:
            by_shard = defaultdict(list)
            for member in members:
                by_shard[self._shards.of(member)].append(member)
        fetched: dict[int, Fetched] = {}
        with suppress(RedisError, OSError):
            fetched = await fetch_profiles(self._client, by_shard, self._owners)
        profiles: dict[str, Profile | None] = {}
        for shard, names in by_shard.items():
            part = fetched.get(shard)
            if part is None or not part.is_current:
                part = await self._read_stored(shard, names, part)
            profiles.update(zip(names, part.profiles, strict=True))
        return [[profiles[member] for member in request] for request in requests]

    async def _read_stored(
        self, shard: int, members: Sequence[str], stale: Fetched | None
    ) -> Fetched:
        names = [member.encode() for member in members]
        if self._async_store is not None and shard == self._shards.own:
            texts = await self._async_store.read(partial(read_profiles, members=names))
        else:
            try:
                texts = await SHARD_PROFILES.ask(self._shards, shard, names)
            except Unavailable:
                if stale is None:
                    raise
                return stale
        return Fetched([None if text is None else decode_profile(text) for text in texts], True)


@SHARD_PROFILES
async def _read_for_shard(region: Region, members: list[bytes]) -> list[bytes | None]:
    return await region.async_store.read(partial(read_profiles, members=members))
