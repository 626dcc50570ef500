"""Starts the two Valkeys to compare with: `appendfsync always` and `everysec`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from cluster.local_ring.rank_servers import start_server

POLICIES = ("always", "everysec")


@asynccontextmanager
async def valkeys(folder: Path) -> AsyncIterator[dict[str, int]]:
    """Run both Valkeys, of the same build as the agent's; yields their ports by policy."""
    async with AsyncExitStack() as stack:
        ports = {}
        for policy in POLICIES:
            options = ("--appendonly", "yes", "--appendfsync", policy, "--save", "")
            server = await start_server(stack, folder / f"valkey-{policy}", *options)
            ports[policy] = server.port
        yield ports
