"""Redis client: limits connections and the time of each command, and never retries.

Connections are replaced after an error, and after `CONNECTION_S`: behind one address another server
may have become the primary, while the old one still answers old connections. The time limit is not
redis-py's `socket_timeout`, which in Python 3.11 can lose a cancellation.
"""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from redis.asyncio import BlockingConnectionPool, Redis
from redis.asyncio.connection import AbstractConnection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import ClusterCrossSlotError, NoScriptError, RedisError, ResponseError

from agent.errors import words_of
from agent.ranks.keys import TAGS, Keys
from agent.ranks.primary import Finder, Servers

Answer = TypeVar("Answer")
READ_CONNECTIONS_MAX = 16  # each serves thousands of reads a second
WRITE_CONNECTIONS_MAX = 2  # the projector sends one command at a time
PIPELINE_MAX = 500  # commands in one round trip
SILENT_S = 1.0  # how long a command may take after one that had no answer
BLOCKED_RETRY_S = 60.0  # until a rejected optional command is tried again
CONNECTION_S = 5.0  # then a new one is made, which takes about a millisecond
# Everything that an agent sends, directly or from its scripts; valid from Redis 6.2 on.
ACL_RULES = (
    "~lb:* ~ct:* ~tr:* -@all +eval +evalsha +get +mget +set +hgetall +hmget +hset +exists +unlink"
    " +rename +scan +pexpire +persist +pttl +zadd +zrem +zcard +zcount +zscore +zmscore +zrange"
    " +zrevrange +zrank +zrevrank +zrandmember +zscan +select +readonly +cluster|slots +ping +role"
    " +time +info +client|setname +hdel +hscan"
)


@dataclass(slots=True)
class Renewal:
    """Replaces old connections to one Redis, for all clients of a process.

    since_s: connections made before this time are replaced.
    """

    since_s: float = -math.inf

    def demand(self) -> None:
        """Replace every present connection before its next command."""
        self.since_s = time.monotonic()


class _Pool(BlockingConnectionPool):
    """A pool that replaces old connections when they are used.

    finder: where there is one, each connection goes where it says.
    """

    renewal: Renewal
    finder: Finder | None = None

    def __init__(self, client_name: str = "tallyring", **settings: Any) -> None:
        super().__init__(**settings)
        self._client_name = client_name  # redis-py would fail to connect where CLIENT is blocked
        self._made_s: dict[AbstractConnection, float] = {}

    async def ensure_connection(self, connection: AbstractConnection) -> None:
        """Connect; replace a connection that is older than the last error or CONNECTION_S."""
        now_s = time.monotonic()
        oldest_s = max(self.renewal.since_s, now_s - CONNECTION_S)
        if connection.is_connected and self._made_s[connection] <= oldest_s:
            await connection.disconnect(nowait=True)
        new = not connection.is_connected
        if new:
            self._made_s[connection] = now_s
            if self.finder is not None:
                found = await self.finder.find(self.renewal.since_s)
                vars_of: Any = connection
                vars_of.host, vars_of.port = found
        await super().ensure_connection(connection)
        if not new:
            return
        with suppress(ResponseError):
            await connection.send_command("CLIENT", "SETNAME", self._client_name)
            await connection.read_response()
        if self.finder is not None and self.finder.reads_in_cluster:
            await connection.send_command("READONLY")
            await connection.read_response()


class RankClient:
    """A client that connects with its first command.

    Every command raises redis.exceptions.RedisError or OSError (TimeoutError is one) after
    `timeout_s` at the latest. Then it is unknown whether Redis did it.

    Args:
        url: `redis.url`: of one server, or of Sentinels or a cluster.
        replica: read from a replica, where the primary has any.

    keys: the names of the keys that this agent uses.
    """

    def __init__(
        self,
        url: str,
        timeout_s: float,
        connections_max: int,
        renewal: Renewal | None = None,
        *,
        shard: int = 0,
        replica: bool = False,
    ) -> None:
        self.keys = Keys(shard)
        servers = Servers.of(url)
        self._timeout_s = timeout_s
        self._silent = False  # whether the last command had no answer
        self._blocked_until_s: dict[tuple[str, ...], float] = {}
        self.renewal = renewal or Renewal()
        # Only TCP connections take this setting.
        keepalive = {} if url.startswith("unix:") else {"socket_keepalive": True}
        pool = _Pool.from_url(
            servers.url,
            max_connections=connections_max,
            timeout=timeout_s,
            socket_timeout=None,
            socket_connect_timeout=timeout_s,
            retry=Retry(NoBackoff(), 0),
            protocol=2,
            decode_responses=False,
            driver_info=None,  # no CLIENT SETINFO, which an ACL for Redis 6.2 can't name
            **keepalive,
        )
        pool.make_connection()  # type: ignore[no-untyped-call]  # raises where an option is unknown
        pool.renewal = self.renewal
        if servers.kind or replica:
            settings = pool.connection_kwargs
            pool.finder = Finder(servers, TAGS[shard], settings, replica=replica)
        self._redis: Redis = Redis.from_pool(pool)
        self._finder = pool.finder
        self.is_cluster = servers.kind == "cluster"
        self._siblings: dict[int, RankClient] = {}  # each follows one shard around a cluster
        self._new_sibling = partial(
            RankClient, url, timeout_s, connections_max, self.renewal, replica=replica
        )

    async def command(self, *parts: str | bytes | int) -> Any:
        """Send one command; the answer has bytes, integers and lists of them."""
        return await self._limited(self._redis.execute_command(*parts))  # type: ignore[no-untyped-call]  # redis-py's own

    async def optional(self, *parts: str) -> Any:
        """Send a diagnostic command; None if the server rejects it, as managed Redis may."""

        async def send() -> Any:
            with suppress(ResponseError):
                return await self._redis.execute_command(*parts)  # type: ignore[no-untyped-call]
            return None

        if time.monotonic() < self._blocked_until_s.get(parts, -math.inf):
            return None
        response = await self._limited(send())
        if response is None:
            self._blocked_until_s[parts] = time.monotonic() + BLOCKED_RETRY_S
        return response

    async def hashes(self, keys: Sequence[str]) -> list[dict[bytes, bytes]]:
        """Whole hashes; empty ones for missing keys."""
        return await self.pipeline([("HGETALL", key) for key in keys])

    async def existing(self, keys: Sequence[str]) -> list[bool]:
        """Whether each key exists."""
        return [bool(answer) for answer in await self.pipeline([("EXISTS", key) for key in keys])]

    async def by_node(self, shards: Sequence[int]) -> list[tuple[RankClient, list[int]]]:
        """Group shards by the server that stores them, each group with a client for it."""
        if self._finder is None or not self.is_cluster:
            return [(self, list(shards))]
        tags = [TAGS[shard] for shard in shards]
        nodes = await self._limited(self._finder.primaries(tags, self.renewal.since_s))
        groups: dict[object, list[int]] = {}
        for shard, node in zip(shards, nodes, strict=True):
            groups.setdefault(node, []).append(shard)
        for first, *_ in groups.values():
            if first not in self._siblings:
                self._siblings[first] = self._new_sibling(shard=first)
        return [(self._siblings[group[0]], group) for group in groups.values()]

    async def pipeline(self, commands: Sequence[Sequence[str | bytes | int]]) -> list[Any]:
        """Send commands with one round trip per PIPELINE_MAX."""
        answers: list[Any] = []
        for start in range(0, len(commands), PIPELINE_MAX):
            async with self._redis.pipeline(transaction=False) as pipeline:
                for command in commands[start : start + PIPELINE_MAX]:
                    pipeline.execute_command(*command)
                answers += await self._limited(pipeline.execute())
        return answers

    async def _limited(self, answer: Awaitable[Answer]) -> Answer:
        """Await an answer within the time limit; after an error replace all connections.

        Where the last command had no answer the limit is SILENT_S, so that not everybody who reads
        ranks waits the whole time for a server that is gone.
        """
        limit_s = min(SILENT_S, self._timeout_s) if self._silent else self._timeout_s
        try:
            async with asyncio.timeout(limit_s):
                result = await answer
        except NoScriptError:  # the normal answer to a script's first call
            self._silent = False
            raise
        except (RedisError, OSError) as error:
            self._silent = isinstance(error, TimeoutError)
            self.renewal.demand()
            raise
        except RuntimeError as error:  # how uvloop reports a write to a connection that was reset
            if "the handler is closed" not in str(error):
                raise
            self._silent = False
            self.renewal.demand()
            raise ConnectionResetError("the connection was reset") from error
        self._silent = False
        return result

    async def close(self) -> None:
        """Close the connections."""
        await self._redis.aclose()
        for sibling in self._siblings.values():
            await sibling.close()


_CLUSTER = "this server is a cluster node; use redis+cluster:// in redis.url"
_MOVING = "the cluster is migrating these keys; ranks resume when it finishes"
# redis-py quotes the failed command of a pipeline, whose arguments can include member names.
_PIPELINE_COMMAND = re.compile(r"Command # \d+ \(.*\) of pipeline caused error: ", re.DOTALL)
# By redis-py's type of the error; by its first word where there is no type.
_HINTS = {
    "OutOfMemoryError": (
        "Redis has reached maxmemory: raise it or delete other applications' keys"
    ),
    "ReadOnlyError": "this server is a replica; promote it or point redis.url at the primary",
    "BusyLoadingError": "Redis is loading its dataset; ranks resume when it finishes",
    "AuthenticationError": "check the username and password in redis.url",
    "NoPermissionError": f"grant this user the ACL rules {ACL_RULES}",
    "NOREPLICAS": ("Redis has fewer replicas than min-replicas-to-write; restart them"),
    "MISCONF": "Redis rejects writes because it cannot save to disk; check its log",
    "MasterDownError": "this replica has lost its primary; promote it or restore replication",
    "ClusterDownError": "the cluster has lost a primary; ranks resume after failover",
    "MovedError": _CLUSTER,
    "ClusterCrossSlotError": _CLUSTER,
    "AskError": _MOVING,
    "TryAgainError": _MOVING,
}


def is_cross_slot(error: ResponseError) -> bool:
    """Whether the server rejected a command because its keys are in different cluster slots."""
    return isinstance(error, ClusterCrossSlotError) or "CROSSSLOT" in str(error)


def explain(error: Exception) -> str:
    """One line for an operator: the error and what to do. The agent retries in any case."""
    name, words = type(error).__name__, _PIPELINE_COMMAND.sub("", words_of(error))
    return f"{name if words == name else f'{name}: {words}'} ({_hint(error)})"


def _hint(error: Exception) -> str:
    for name in (type(error).__name__, str(error).partition(" ")[0]):
        if name in _HINTS:
            return _HINTS[name]
    if isinstance(error, ResponseError):
        return "Redis rejected a required command; check its version (6.2+), ACL and rename-command"
    return "check that the server at redis.url is running and reachable"
