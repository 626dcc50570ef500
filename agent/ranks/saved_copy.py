"""Saved copy: the file in which the embedded server's data survives a clean restart.

Each shard leaves a `Seal` in the server after its database is final (agent/startup/saved_ranks.py).
The server is saved only if every shard did. The copy has its watermarks under another name, so no
rank is served from it until a shard has compared its seal with its database.

The copy omits the identity marker, which in a file would be rolled back together with the database.
"""

from __future__ import annotations

import asyncio

import msgspec
import structlog
from redis.exceptions import RedisError

from agent.config import Config
from agent.errors import words_of
from agent.ranks.client import RankClient
from agent.ranks.connection import Command
from agent.ranks.keys import TAGS, Keys
from agent.ranks.saved_files import FOLDER, SAVED, WORKING
from agent.store.disk_reserve import missing_bytes

logger = structlog.get_logger()

RESPONSE_S = 2.0  # so that a frozen server barely delays a stop
SAVE_S = 30.0  # half of the time that the deployments allow for a stop


class Seal(msgspec.Struct):
    """A shard's consent to a copy: the state of its database, and the keys to leave out."""

    database: str
    omitted: list[str]


def saved_keys(shard: int) -> tuple[str, str]:
    """The keys of a shard's seal, and of its watermark in a copy."""
    return f"tr:{{{TAGS[shard]}}}:saved:seal", f"tr:{{{TAGS[shard]}}}:saved:wm"


async def save(config: Config, url: str) -> None:
    """Save the server at `url`, or log why not. The caller must stop the server afterwards."""
    client = RankClient(url, SAVE_S, 1)
    try:
        async with asyncio.timeout(SAVE_S):
            obstacle = await _save(config, client)
    except (RedisError, OSError, ValueError) as error:
        obstacle = words_of(error)
    finally:
        await client.close()
    if obstacle:
        logger.info("ranks_not_saved", reason=obstacle)
    else:
        logger.info("ranks_saved")


async def _save(config: Config, client: RankClient) -> str | None:
    folder, shards = config.agent.data_dir / FOLDER, config.served
    async with asyncio.timeout(RESPONSE_S):
        seals = await client.command("MGET", *(saved_keys(shard)[0] for shard in shards))
    if not all(seals):
        return "a shard did not stop cleanly, left the ring, or has unfinished work in Redis"
    # The file is smaller than the data in memory.
    share_bytes = int((await client.command("INFO", "memory"))["used_memory"]) // len(shards)
    if missing_bytes(folder, config.agent.disk_free_min_bytes, len(shards), share_bytes):
        return "not enough free disk space"
    # A marker would be rolled back with the database, and no seal covers other shards' keys.
    markers = tuple(Keys(shard).identity_marker("").encode() for shard in shards)
    tags = tuple(f":{{{TAGS[shard]}}}:".encode() for shard in shards)
    commands: list[Command] = [
        ("UNLINK", key)
        for key in await client.command("KEYS", "*")
        if key.startswith(markers) or not key[2:].startswith(tags)
    ]
    for shard, seal in zip(shards, seals, strict=True):
        commands += [("UNLINK", key) for key in msgspec.json.decode(seal, type=Seal).omitted]
        commands.append(("RENAME", Keys(shard).watermark, saved_keys(shard)[1]))
    await client.pipeline([*commands, ("SAVE",)])
    (folder / WORKING).replace(folder / SAVED)
    return None
