"""Reads profiles from the shards' hashes; see docs/reference/redis.md."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from tallyring.answers import Profile, RankedEntry, answer
from tallyring.redis.connection import Connection
from tallyring.redis.layout import TAGS, Topology, error, watermark_key

CALL_MEMBERS = 1_000  # Redis serves no other client during a script call
# Without its marker field, a hash is lost, unless the shard has never had a profile.
_SCRIPT = """
local watermark = redis.call('HMGET', KEYS[1], 'ring', 'region', 'code')
local values = redis.call('HMGET', KEYS[2], '', unpack(cjson.decode(ARGV[1])))
if not table.remove(values, 1) and redis.call('HMGET', KEYS[1], 'profiles')[1] then
  return {watermark, false}
end
for i = 1, #values do
  values[i] = values[i] or 'null'
end
return {watermark, '[' .. table.concat(values, ',') .. ']'}
"""


async def with_profiles(
    connection: Connection, topology: Topology, entries: Sequence[RankedEntry]
) -> list[RankedEntry]:
    """The entries with their profiles. Raises Rebuilding if a shard's hash is missing."""
    by_shard: defaultdict[int, list[str]] = defaultdict(list)
    for entry in entries:
        by_shard[topology.shard_of(entry.member)].append(entry.member)
    profiles: dict[str, Profile | None] = {}

    async def read(shard: int, members: list[str]) -> None:
        key = f"tr:{{{TAGS[shard]}}}:profiles"
        keys = (watermark_key(shard), key)
        watermark, text = await connection.run(_SCRIPT, keys, json.dumps(members))
        topology.check(watermark)
        try:
            for member, document in zip(members, json.loads(text), strict=True):
                profiles[member] = document and answer(Profile, document)
        except (TypeError, ValueError, AttributeError):
            raise error("rebuilding", 503, "profiles are missing or being rebuilt") from None

    await asyncio.gather(
        *(
            read(shard, members[start : start + CALL_MEMBERS])
            for shard, members in by_shard.items()
            for start in range(0, len(members), CALL_MEMBERS)
        )
    )
    return [replace(entry, profile=profiles[entry.member]) for entry in entries]
