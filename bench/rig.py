"""What every measurement starts from: a folder, a size, and an owner for its processes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeAlias

from bench.figures import Figure
from bench.load import Clients
from bench.rank_servers import Server, start_server
from bench.scale import FULL, Scale


class Rig(AsyncExitStack):
    """Leaving its `async with` stops everything that was started with it."""

    def __init__(self, folder: Path, scale: Scale = FULL) -> None:
        super().__init__()
        self.folder = folder
        self.scale = scale

    def part(self, name: str, **sizes: Any) -> Rig:
        """Return a rig in a subfolder, for its own `async with`. `sizes` are fields of `Scale`."""
        return Rig(self.folder / name, replace(self.scale, **sizes))

    def at(self, name: str, **sizes: Any) -> Rig:
        """Like `part`, but the new rig ends with this one."""
        return self.push_async_exit(self.part(name, **sizes))

    def clients(self, concurrent_loads: int = 1) -> Clients:
        """Start the processes that send loads."""
        return self.enter_context(Clients(concurrent_loads))

    async def valkey(self, name: str) -> Server:
        """Start a Valkey without persistence in a subfolder."""
        return await start_server(self, self.folder / name, "--save", "")


Group: TypeAlias = Callable[[Rig], AsyncIterator[Figure]]


async def figures_of(group: Group, rig: Rig) -> AsyncIterator[Figure]:
    """Run a group on a new rig, and then stop what it has started."""
    async with rig:
        async for figure in group(rig):
            yield figure
