"""Reads ranks and counters directly from a region's Redis. Requires `tallyring-client[redis]`."""

from importlib.util import find_spec

if find_spec("redis") is None:
    raise ModuleNotFoundError(
        "tallyring.redis requires redis-py: pip install 'redis[hiredis]'", name="redis"
    )

from tallyring.redis.reader import AsyncReader, Reader

__all__ = ["AsyncReader", "Reader"]
