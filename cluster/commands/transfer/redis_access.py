"""Connects to the Redis that an import reads, without revealing its password."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import click
import redis

from cluster.tables.errors import InputError

SCAN_COUNT = 2_000
REDIS_TIMEOUT_S = 30.0


def is_redis_url(source: str, redis_key: str | None) -> bool:
    """Whether SOURCE is a Redis URL and not a file; a usage error unless --redis-key agrees."""
    is_redis = source.startswith(("redis://", "rediss://", "unix://"))
    if "://" in source and not is_redis:
        raise click.UsageError("SOURCE must be a file, or a redis://, rediss:// or unix:// URL")
    if is_redis != (redis_key is not None):
        raise click.UsageError("a Redis URL and --redis-key must be used together")
    return is_redis


@contextmanager
def redis_client(url: str, name: str) -> Iterator[redis.Redis]:
    """Connect to the source called `name`. Every failure is an InputError without the password."""
    try:
        # RESP2 also works with servers older than Redis 6.
        with redis.Redis.from_url(url, socket_timeout=REDIS_TIMEOUT_S, protocol=2) as client:
            yield client
    except redis.exceptions.MovedError as error:
        raise InputError(
            f"{name} is on cluster node {error.host}:{error.port}; use that node's URL"
        ) from None
    except redis.RedisError as error:
        raise InputError(f"cannot read {name}: {error}") from None
    except (ValueError, TypeError):  # their messages can quote part of the password
        raise InputError(
            "invalid Redis URL; expected redis://[USER:PASSWORD@]HOST[:PORT][/DB],"
            " with special characters percent-encoded"
        ) from None


def require_type(client: redis.Redis, key: str, kinds: tuple[bytes, ...], noun: str) -> object:
    """Return the key's TYPE. Raises InputError unless it is one of `kinds`."""
    actual = client.type(key)
    if actual == b"none":
        raise InputError(f"Redis key {key!r} does not exist; check the database number in the URL")
    if actual not in kinds:
        raise InputError(f"Redis key {key!r} is not a {noun}")
    return actual


def masked(url: str) -> str:
    """Replace the credentials of a URL with `***`, even if they are not percent-encoded."""
    if "://" not in url:
        return url
    if "@" in url.partition("?")[2]:
        return f"{url.partition('://')[0]}://***"
    return re.sub(r"(?s)(?<=://).*(?=@)|(?<=password=).*", "***", url)


def database_id(url: str) -> tuple[object, int]:
    """Identify a database. If INFO is allowed, its aliases and replicas get the same ID."""
    with redis_client(url, masked(url)) as client:
        options = client.get_connection_kwargs()
        server = options.get("path") or (options.get("host"), options.get("port", 6379))
        with suppress(redis.ResponseError):
            server = client.info("replication").get("master_replid") or server
        return server, options.get("db", 0)
