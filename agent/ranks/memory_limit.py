"""Converts `redis.maxmemory` to the embedded server's limit on this machine."""

from __future__ import annotations

from agent.config import MEMORY_UNITS, Config
from agent.host.machine_memory import usable_bytes

# For a shard and its workers. 80% of the rest is at least what `tallyring size` plans for Redis.
SHARD_BYTES = 512 * 2**20


def limit_bytes(config: Config) -> int:
    """The server's `maxmemory`; 0 for no limit."""
    setting = config.redis.maxmemory
    if not setting:
        return 0
    if not setting.endswith("%"):
        return int(setting[:-2]) * MEMORY_UNITS[setting[-2:].lower()]
    usable = usable_bytes()
    reserved = min(len(config.served) * SHARD_BYTES, usable * 3 // 4)
    return (usable - reserved) * int(setting[:-1]) // 100
