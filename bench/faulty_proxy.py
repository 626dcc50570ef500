"""A proxy that can also delay its link, and reset a connection in the middle of a transfer."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass

from cluster.local_ring.proxy import Address, Connection, Direction, Lane, Proxy

HELD_BYTES_MAX = 4 * 1024 * 1024  # per connection and direction; bounds bandwidth x delay
HELD_CHUNKS_MAX = 4096  # the same for a sender of tiny chunks


@dataclass(slots=True)
class _Fuse:
    """A pending connection reset, triggered after `size` more bytes."""

    size: int
    direction: Direction | None


class FaultyProxy(Proxy):
    """Delays and a pending `cut_after` outlast `heal`.

    cut_transfers: the number of connections that `cut_after` has reset.
    """

    def __init__(self, upstream: Address, *, host: str = "127.0.0.1", port: int = 0) -> None:
        super().__init__(upstream, host=host, port=port)
        self.cut_transfers = 0
        self._delays_s: dict[str | None, float] = {None: 0.0}  # by source; None for all others
        self._fuse: _Fuse | None = None

    def delay(self, seconds: float, source: str | None = None) -> None:
        """Delay every chunk by this time in each direction; 0 ends the delay.

        With `source`, this applies only to the client with that IP address.
        """
        if not (math.isfinite(seconds) and seconds >= 0):
            raise ValueError(f"a delay is a time of 0 s or more, not {seconds!r}")
        self._delays_s[source] = seconds

    def cut_after(self, size: int, direction: Direction | None = None) -> None:
        """Reset one connection after `size` more forwarded bytes.

        The next connection is relayed again, so that a transfer can be resumed. Bytes of all
        connections count, in one direction or (None) in both. A later call replaces one that has
        not triggered yet.
        """
        if size < 0:
            raise ValueError(f"a transfer is cut after 0 bytes or more, not {size!r}")
        self._fuse = _Fuse(size, direction)

    async def _carry(self, connection: Connection, lane: Lane) -> None:
        """Keep reading while earlier chunks wait, so that their delays do not add up."""
        now = asyncio.get_running_loop().time
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(HELD_CHUNKS_MAX)
        has_room = asyncio.Event()

        async def receive() -> None:
            while True:
                while lane.held_bytes >= HELD_BYTES_MAX:
                    has_room.clear()
                    await has_room.wait()
                data = await lane.read()
                delay_s = self._delays_s.get(connection.source, self._delays_s[None])
                await chunks.put((now() + delay_s, data))
                if not data:
                    return

        async with asyncio.TaskGroup() as group:
            group.create_task(receive())
            while True:
                due_s, data = await chunks.get()
                if due_s > now():
                    await asyncio.sleep(due_s - now())
                if not data:
                    break
                await self._forward(connection, lane, data)
                has_room.set()
        lane.end()

    async def _forward(self, connection: Connection, lane: Lane, data: bytes) -> None:
        fuse = self._fuse
        if fuse is None or fuse.direction not in (None, lane.direction):
            await lane.write(data)
        elif fuse.size > len(data):
            fuse.size -= len(data)
            await lane.write(data)
        else:
            self._fuse = None
            self.cut_transfers += 1
            await lane.write(data[: fuse.size])
            connection.sever()
            await asyncio.sleep(0)  # the cancellation arrives here
