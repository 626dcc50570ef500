"""Redis client: limits connections and the time of each command, and never retries.

Connections are replaced after an error, and after `CONNECTION_S`: behind one address another server
may have become the primary, while the old one still answers old connections. The time limit is not
redis-py's `socket_timeout`, which in Python 3.11 can lose a cancellation.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from redis.asyncio import BlockingConnectionPool, Redis
from redis.asyncio.connection import AbstractConnection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import NoScriptError, RedisError, ResponseError

from agent.errors import words_of
from agent.ranks.keys import TAGS, Keys
from agent.ranks.primary import Finder, Servers

Answer = TypeVar("Answer")
READ_CONNECTIONS_MAX = 16  # each serves thousands of reads a second
WRITE_CONNECTIONS_MAX = 2  # the projector sends one command at a time
PIPELINE_MAX = 500  # commands in one round trip
SILENT_S = 1.0  # how long a command may take after one that had no answer
CONNECTION_S = 5.0  # then a new one is made, which takes about a millisecond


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

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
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
        if new and self.finder is not None and self.finder.reads_in_cluster:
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
            client_name="tallyring",
            **keepalive,
        )
        pool.make_connection()  # type: ignore[no-untyped-call]  # raises where an option is unknown
        pool.renewal = self.renewal
        if servers.kind or replica:
            settings = pool.connection_kwargs
            pool.finder = Finder(servers, TAGS[shard], settings, replica=replica)
        self._redis: Redis = Redis.from_pool(pool)

    async def command(self, *parts: str | bytes | int) -> Any:
        """Send one command; the answer has bytes, integers and lists of them."""
        return await self._limited(self._redis.execute_command(*parts))  # type: ignore[no-untyped-call]  # redis-py's own

    async def hashes(self, keys: Sequence[str]) -> list[dict[bytes, bytes]]:
        """Whole hashes; empty ones for missing keys."""
        return await self._each("HGETALL", keys)

    async def existing(self, keys: Sequence[str]) -> list[bool]:
        """Whether each key exists."""
        return [bool(answer) for answer in await self._each("EXISTS", keys)]

    async def _each(self, command: str, keys: Sequence[str]) -> list[Any]:
        """The answers to one command for many keys, in a round trip for each PIPELINE_MAX."""
        answers: list[Any] = []
        for start in range(0, len(keys), PIPELINE_MAX):
            async with self._redis.pipeline(transaction=False) as pipeline:
                for key in keys[start : start + PIPELINE_MAX]:
                    pipeline.execute_command(command, key)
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
        self._silent = False
        return result

    async def close(self) -> None:
        """Close the connections."""
        await self._redis.aclose()


_CLUSTER = "this is a node of a cluster: write redis+cluster:// in redis.url"
_MOVING = "the cluster moves these keys: nothing to do, ranks are back when they have moved"
# By redis-py's type of the error; by its first word where there is no type.
_HINTS = {
    "OutOfMemoryError": (
        "Redis has reached its maxmemory: raise it, or delete keys of other programs"
    ),
    "ReadOnlyError": "this server is a replica: promote it, or let redis.url lead to the primary",
    "BusyLoadingError": "Redis is loading its file: nothing to do, it answers afterwards",
    "AuthenticationError": "give the user and password in redis.url as Redis has them",
    "NoPermissionError": "let this user run all commands on lb:{s0}:*, ct:{s0}:* and tr:{s0}:*",
    "NOREPLICAS": (
        "Redis wants more replicas than it has (min-replicas-to-write): start them again"
    ),
    "MISCONF": "Redis can't save to its disk and refuses writes: see its log",
    "MasterDownError": "this replica has lost its primary: promote it, or repair the link",
    "ClusterDownError": "the cluster has lost a primary: nothing to do if a replica takes over",
    "MovedError": _CLUSTER,
    "ClusterCrossSlotError": _CLUSTER,
    "AskError": _MOVING,
    "TryAgainError": _MOVING,
}


def explain(error: Exception) -> str:
    """One line for an operator: the error and what to do. The agent retries in any case."""
    name, words = type(error).__name__, words_of(error)
    return f"{name if words == name else f'{name}: {words}'} ({_hint(error)})"


def _hint(error: Exception) -> str:
    for name in (type(error).__name__, str(error).partition(" ")[0]):
        if name in _HINTS:
            return _HINTS[name]
    if isinstance(error, ResponseError):
        return "Redis refuses the command: check its version and its ACL"
    return "check that the server of redis.url runs and can be reached"
