"""Exact scores, times and data in Redis, with `redis.details`: one hash beside each sorted set.

The hash changes in the same script calls as its set. A missing field is unknown, so readers then
ask the member's shard. See docs/reference/redis.md for the format.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from agent.boards.catalog import BoardWindow
from agent.boards.definition import COUNTERS
from agent.boards.rules.base import Standing
from agent.ranks.client import RankClient
from agent.ranks.keys import DETAILS_SUFFIX, TAGS, Keys

_KEYS = [*map(Keys, range(len(TAGS)))]


def sort_keys_suffice(placed: BoardWindow) -> bool:
    """Whether a window's members have no data, and its sort keys have times in milliseconds."""
    encoding = placed.encoding
    return encoding.b > 0 and encoding.tick_ms == 1 and placed.definition.rule_type.register is None


def needs_details(placed: BoardWindow) -> bool:
    """Whether a window has a hash of details when the setting is on."""
    return not (placed.computed or placed.board.name == COUNTERS or sort_keys_suffice(placed))


def pack_details(score: int, reached_ms: int, data: bytes) -> bytes:
    """A member's value in the hash."""
    return b"%d:%d:%b" % (score, reached_ms, data)


def _unpack(value: bytes | None) -> Standing | None:
    try:
        score, reached_ms, data = (value or b"").split(b":", 2)
        return Standing(int(score), int(reached_ms), data)
    except ValueError:
        return None


async def fetch_details(
    client: RankClient, placed: BoardWindow, members: Mapping[int, Sequence[bytes]]
) -> dict[bytes, Standing | None]:
    """Read the details of members by shard; None for a member whose field is missing or corrupt.

    Raises:
        redis.exceptions.RedisError, OSError: Redis did not respond.
    """
    window = placed.board.name, placed.window.id
    standings: dict[bytes, Standing | None] = {}

    async def fetch(node: RankClient, shards: Sequence[int]) -> None:
        replies = await node.pipeline(
            [("HMGET", _KEYS[n].board(*window) + DETAILS_SUFFIX, *members[n]) for n in shards]
        )
        for shard, values in zip(shards, replies, strict=True):
            standings.update(zip(members[shard], map(_unpack, values), strict=True))

    await client.fan_out([*members], fetch)
    return standings
