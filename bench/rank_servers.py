"""Starts local rank stores: a single server, a Valkey Cluster, or a primary with Sentinels."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from redis.asyncio import Redis
from redis.exceptions import RedisError

from agent.ranks.embedded import agent_user, server_binary
from agent.ranks.keys import TAGS
from agent.ranks.primary import SLOTS, Finder, Servers
from cluster.local_ring.agent import free_port

PRIMARIES = 3
SERVICE = "main"
POLL_S = 0.03
READY_S = 100.0
DOWN_MS = 2_000  # failover timeout; longer than the pauses of a busy machine


@dataclass(slots=True, eq=False)
class Server:
    """A Valkey or Sentinel process."""

    port: int
    process: asyncio.subprocess.Process
    redis: Redis

    @property
    def url(self) -> str:
        """For the unrestricted default user; `as_agent` gives the one with the manual's ACL."""
        return f"redis://127.0.0.1:{self.port}"

    async def ask(self, *command: str | int) -> Any:
        """Run a command and return its reply."""
        return await self.redis.execute_command(*command)  # type: ignore[no-untyped-call]

    def kill(self) -> None:
        """Kill the server with SIGKILL, to simulate a power failure."""
        self.process.kill()

    def pause(self) -> None:
        """Suspend the server with SIGSTOP; its connections stay open."""
        self.process.send_signal(signal.SIGSTOP)


@dataclass(slots=True)
class RankServers:
    """The servers of one deployment, and the URL that an agent uses for them."""

    url: str
    servers: Sequence[Server]

    async def primary(self) -> Server:
        """The server that has the keys of the first shard now."""
        parts = Servers.of(self.url)
        port = (await Finder(parts, TAGS[0], {}).find(0.0))[1]
        return next(server for server in self.servers if server.port == port)


async def _until(holds: Callable[[], Awaitable[bool]]) -> None:
    """Poll until a condition holds, for at most READY_S."""
    async with asyncio.timeout(READY_S):
        while not await holds():  # noqa: ASYNC110 -- they have no event
            await asyncio.sleep(POLL_S)


async def start_server(
    stack: AsyncExitStack, folder: Path, *options: str, port: int | None = None
) -> Server:
    """Start a server, by default on a free port, and wait until it responds."""
    await asyncio.to_thread(folder.mkdir, parents=True)
    port = port or free_port()
    line = [await asyncio.to_thread(server_binary), *options, "--port", str(port)]
    line += ["--bind", "127.0.0.1", "--dir", str(folder), "--logfile", "log"]
    if "--sentinel" not in options:
        line += ["--user", *agent_user()]
    process = await asyncio.create_subprocess_exec(*line)
    redis = await stack.enter_async_context(Redis(port=port, protocol=2))

    async def end() -> None:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()

    stack.push_async_callback(end)
    server = Server(port, process, redis)

    async def answers() -> bool:
        with suppress(RedisError, OSError):
            return bool(await server.ask("PING"))
        return False

    await _until(answers)
    return server


@asynccontextmanager
async def cluster(folder: Path, *, has_replicas: bool = True) -> AsyncIterator[RankServers]:
    """Three primaries, by default each with a replica."""
    async with AsyncExitStack() as stack:
        servers, buses = list[Server](), list[int]()
        for number in range((1 + has_replicas) * PRIMARIES):
            buses.append(free_port())
            settings = {
                "cluster-enabled": "yes",
                "cluster-port": str(buses[-1]),
                "cluster-node-timeout": str(DOWN_MS),
                "cluster-replica-validity-factor": "0",
                "save": "",
                "repl-diskless-sync-delay": "0",
            }
            options = [part for name, value in settings.items() for part in (f"--{name}", value)]
            servers.append(await start_server(stack, folder / str(number), *options))
        primaries, replicas = servers[:PRIMARIES], servers[PRIMARIES:]
        for number, server in enumerate(primaries):
            first, last = (SLOTS * each // PRIMARIES for each in (number, number + 1))
            await server.ask("CLUSTER", "ADDSLOTSRANGE", first, last - 1)
        for server, bus in zip(servers[1:], buses[1:], strict=True):
            await servers[0].ask("CLUSTER", "MEET", "127.0.0.1", server.port, bus)
        for primary, replica in zip(primaries, replicas, strict=has_replicas):
            name = (await primary.ask("CLUSTER", "MYID")).decode()
            await _until(_succeeds(replica, "CLUSTER", "REPLICATE", name))

        async def ready() -> bool:
            for server in servers:
                if b"cluster_state:ok" not in await server.ask("CLUSTER", "INFO"):
                    return False
                slots = await server.ask("CLUSTER", "SLOTS")
                if [len(each) for each in slots] != [3 + has_replicas] * PRIMARIES:
                    return False
            return True

        await _until(ready)
        addresses = ",".join(f"127.0.0.1:{server.port}" for server in servers)
        yield RankServers(f"redis+cluster://{addresses}", servers)


def _succeeds(server: Server, *command: str) -> Callable[[], Awaitable[bool]]:
    async def done() -> bool:
        with suppress(RedisError):
            await server.ask(*command)
            return True
        return False

    return done


@asynccontextmanager
async def sentinels(folder: Path) -> AsyncIterator[RankServers]:
    """A primary with two replicas, and three Sentinels that watch them."""
    async with AsyncExitStack() as stack:
        options = ("--save", "", "--repl-diskless-sync-delay", "0")
        servers = [await start_server(stack, folder / "0", *options)]
        primary = servers[0].port
        for number in (1, 2):
            replica = await start_server(stack, folder / str(number), *options)
            await replica.ask("REPLICAOF", "127.0.0.1", primary)
            servers.append(replica)
        ports = []
        for number in range(3):
            file = folder / f"sentinel-{number}.conf"
            lines = (
                f"sentinel monitor {SERVICE} 127.0.0.1 {primary} 2",
                f"sentinel down-after-milliseconds {SERVICE} {DOWN_MS}",
                f"sentinel failover-timeout {SERVICE} 2000",
            )
            file.write_text("\n".join(lines) + "\n")
            place = folder / f"sentinel-{number}"
            watcher = await start_server(stack, place, str(file), "--sentinel")
            ports.append(watcher.port)

            async def knows(watcher: Server = watcher) -> bool:
                return len(await watcher.ask("SENTINEL", "REPLICAS", SERVICE)) == 2

            await _until(knows)
        addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
        yield RankServers(f"redis+sentinel://{addresses}/{SERVICE}", servers)


KINDS = {"cluster": cluster, "sentinels": sentinels}
