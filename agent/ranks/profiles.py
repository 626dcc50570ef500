"""Profiles in Redis: one hash per shard, from member to JSON. See docs/reference/redis.md."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import NamedTuple

import msgspec

from agent.crdt.profile import Profile
from agent.ranks.client import RankClient
from agent.ranks.keys import TAGS, Keys
from agent.ranks.scripts import Script, ScriptCall, pack

READ_PROFILES = Script("lookups.lua", "profiles.lua")
MARKER = b""
"""The field with the tenure in which a hash was filled. A hash without it is incomplete."""

_decode = msgspec.json.Decoder(list[Profile | None]).decode


class ProfileKeys(NamedTuple):
    """One shard's keys. Neither hash exists until the shard has a profile.

    filling: the hash that will replace `served`.
    """

    watermark: str
    served: str
    filling: str


@cache
def profile_keys(shard: int) -> ProfileKeys:
    """The keys of a shard."""
    served = f"tr:{{{TAGS[shard]}}}:profiles"
    return ProfileKeys(Keys(shard).watermark, served, f"{served}:new")


class Fetched(NamedTuple):
    """Profiles from one shard's hash. It is not current while it is refilled after a takeover."""

    profiles: list[Profile | None]
    is_current: bool


async def fetch_profiles(
    client: RankClient, members: Mapping[int, Sequence[str]], owners: Sequence[tuple[str, str]]
) -> dict[int, Fetched]:
    """Read the profiles of members by shard, omitting shards whose hash is missing or corrupt.

    `owners` has each shard's ring and region. A hash of another owner counts as missing.

    Raises:
        redis.exceptions.RedisError, OSError: Redis did not respond.
    """
    calls: dict[int, ScriptCall] = {}
    for shard, names in members.items():
        keys = profile_keys(shard)
        calls[shard] = (keys.watermark, keys.served), (pack(names), *owners[shard])
    replies: dict[int, bytes] = {}

    async def fetch(node: RankClient, shards: Sequence[int]) -> None:
        if len(shards) == 1:
            replies[shards[0]] = await READ_PROFILES.call(node, *calls[shards[0]])
        else:
            results = await READ_PROFILES.call_many(node, [calls[shard] for shard in shards])
            replies.update(zip(shards, results, strict=True))

    await client.fan_out([*calls], fetch)
    fetched: dict[int, Fetched] = {}
    for shard, reply in replies.items():
        try:
            profiles = _decode(reply[1:])
        except (ValueError, RecursionError, msgspec.DecodeError):
            continue
        if len(profiles) == len(members[shard]):
            fetched[shard] = Fetched(profiles, reply[:1] == b"C")
    return fetched
