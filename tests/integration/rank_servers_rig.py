"""What happens to the servers of ranks while agents use them."""

from __future__ import annotations

import asyncio
import hashlib
from binascii import crc_hqx

import pytest
from redis.asyncio import Redis

from agent.ranks.keys import TAGS
from agent.ranks.primary import SLOTS, Finder, Servers
from agent.ranks.scripts import APPLY, RANKS
from cluster.local_ring.rank_servers import SERVICE, RankServers


@pytest.fixture(autouse=True)
def strict_scripts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have a cluster refuse each script that touches keys of two slots, wherever these are.

    Without its first line it does so only where one of them is on another server.
    """
    for script in (APPLY, RANKS):
        flags = "" if script is APPLY else " flags=no-writes"  # else no replica runs it
        strict = f"#!lua{flags}\n{script.text}"
        monkeypatch.setattr(script, "text", strict)
        monkeypatch.setattr(script, "digest", hashlib.sha1(strict.encode()).hexdigest())  # noqa: S324 -- Redis' own


async def fail(servers: RankServers) -> None:
    """Kill the primary that has the ranks."""
    (await servers.primary()).kill()


async def hand_over(servers: RankServers) -> None:
    """Have a replica take over from the primary as planned."""
    parts, old = Servers.of(servers.url), await servers.primary()
    if parts.kind == "sentinel":
        async with Redis(port=parts.addresses[0][1]) as watcher:
            await watcher.execute_command("SENTINEL", "FAILOVER", SERVICE)  # type: ignore[no-untyped-call]
        return
    port = old.port
    while port == old.port:
        port = (await Finder(parts, TAGS[0], {}, replica=True).find(0.0))[1]
    replica = next(server for server in servers.servers if server.port == port)
    await replica.ask("CLUSTER", "FAILOVER")


async def move_slot(servers: RankServers) -> None:
    """Move the slot with the ranks to another primary, key by key, as a cluster is resharded."""
    old, slot = await servers.primary(), crc_hqx(TAGS[0].encode(), 0) % SLOTS
    roles = [(server, (await server.ask("ROLE"))[0]) for server in servers.servers]
    new = next(server for server, role in roles if role == b"master" and server is not old)
    names = {server: (await server.ask("CLUSTER", "MYID")).decode() for server in (old, new)}
    await new.ask("CLUSTER", "SETSLOT", slot, "IMPORTING", names[old])
    await old.ask("CLUSTER", "SETSLOT", slot, "MIGRATING", names[new])
    while keys := await old.ask("CLUSTER", "GETKEYSINSLOT", slot, 1):
        await old.ask("MIGRATE", "127.0.0.1", new.port, keys[0], 0, 5_000)
        await asyncio.sleep(0)
    for server in (new, old):
        await server.ask("CLUSTER", "SETSLOT", slot, "NODE", names[new])
