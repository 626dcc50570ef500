"""Live channels: read each top-N page once, however many clients stream it.

Each board, window, group and limit has one reader. It reads when the projector has changed Redis,
and publishes only changes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TypeAlias

from aiohttp import web

from agent.api.http.bodies import JSON, encode
from agent.api.http.problem import problem_of
from agent.api.http.shares import Shares
from agent.errors import Refused, StoreError, TallyringError, Unavailable
from agent.limits import LISTENERS_MAX, LIVE_BOARDS_MAX
from agent.ranks.sorted_sets import Watermarks
from agent.ranks.staleness import Staleness
from agent.region.overload import Overload, Reads
from agent.scheduling.background_loop import is_set_within

READ_EVERY_S = 0.2  # minimum interval between reads of a page
READ_UNDER_LOAD_EVERY_S = 5.0
POLL_EVERY_S = 1.0  # if other processes also project, since they do not notify this one
IDLE_READ_EVERY_S = 15.0  # if nothing changes

Key: TypeAlias = tuple[object, ...]
"""Identifies a top-N page: its board, window, limit and options."""
ReadTop: TypeAlias = Callable[[], Awaitable[tuple[str, bytes]]]


@dataclass(slots=True, eq=False)
class Channel:
    """A top-N page, and the newest event for the clients that stream it.

    id, event: the newest state's ID and encoded event; empty before the first read.
    changed: set on each update, and then replaced by a new Event.
    over: the event that ends the stream; empty until then.
    caller: the first client, whose quota of pages the channel uses.
    """

    key: Key
    caller: str
    listeners: int = 0
    id: str = ""
    event: bytes = b""
    stale: bytes = b""
    over: bytes = b""
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None

    def show(self, id_: str, page: bytes) -> None:
        """Publish a state, if it differs from the last one."""
        if id_ != self.id or self.stale:
            self.id, self.stale = id_, b""
            self.event = event("top", page, id_)
            self.tell()

    def trouble(self, error: TallyringError) -> None:
        """Publish a `stale` event, once, while the page cannot be read."""
        if not self.stale:
            self.stale = problem_event("stale", error)
            self.tell()

    def tell(self) -> None:
        """Wake all streams of this channel."""
        self.changed.set()
        self.changed = asyncio.Event()


class Live:
    """All channels with a stream. Their readers run while `run` does.

    Args:
        overload: pages are read less often under load.
        shards: the number of shards that write the region's ranks.
        staleness: runs with the readers, and wakes all streams when it changes.

    streams, tops: the quotas for open streams and for distinct pages.
    keep: called for each connection in use, so that the server does not close it as idle.
    sent, dropped: the numbers of events sent and of stalled clients disconnected.
    """

    def __init__(
        self, overload: Overload, watermarks: Watermarks, shards: int, staleness: Staleness
    ) -> None:
        self._staleness = staleness
        self._watermarks = watermarks
        self._overload = overload
        self._shards = shards
        self._channels: dict[Key, Channel] = {}
        self._group: asyncio.TaskGroup | None = None
        self.keep: Callable[[web.RequestHandler], None] = lambda _handler: None
        self.streams = Shares("live streams", LISTENERS_MAX)
        self.tops = Shares("distinct live top-N pages", LIVE_BOARDS_MAX)
        self.sent = 0
        self.dropped = 0

    async def run(self) -> None:
        """Run the channels' readers until it is cancelled; then all streams end."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                group.create_task(self._staleness.pauses.run())
                await self._staleness.run(self._wake_all)
        finally:
            self._group = None
            for channel in self._channels.values():
                stopping = Unavailable("busy", "agent is shutting down", hint="reconnect")
                channel.over = problem_event("end", stopping)
                channel.tell()

    def _wake_all(self) -> None:
        for channel in self._channels.values():
            channel.tell()

    def join(self, key: Key, caller: str, read_top: ReadTop) -> Channel:
        """Subscribe to a channel. Raises `busy` at shutdown, or over the quota of pages."""
        if self._group is None:
            raise Unavailable("busy", "agent is shutting down", hint="retry shortly")
        channel = self._channels.get(key)
        if channel is None:
            self.tops.take(caller)
            channel = self._channels[key] = Channel(key, caller)
            channel.task = self._group.create_task(self._read(channel, read_top))
        channel.listeners += 1
        return channel

    def leave(self, channel: Channel) -> None:
        """Unsubscribe from a channel, and cancel its reader if no stream remains."""
        channel.listeners -= 1
        if not channel.listeners:
            self._forget(channel)
            if channel.task is not None:
                channel.task.cancel()

    def _forget(self, channel: Channel) -> None:
        """Remove a channel and release its share; the next stream makes a new one."""
        key = channel.key
        if self._channels.get(key) is channel:
            del self._channels[key]
            self.tops.give_back(channel.caller)

    async def _read(self, channel: Channel, read_top: ReadTop) -> None:
        """Read a page whenever it may have changed, and publish changes."""
        while not channel.over:
            moved = self._watermarks.moved
            try:
                channel.show(*await read_top())
                alone = self._watermarks.follows and self._shards == 1
                wait_s = IDLE_READ_EVERY_S if alone else POLL_EVERY_S
            except (Unavailable, StoreError) as error:
                channel.trouble(error)
                wait_s = POLL_EVERY_S
            except Refused as error:  # for example, the board was retired
                channel.over = problem_event("end", error)
                channel.tell()
                self._forget(channel)
                return
            rare = self._overload.gives_way(Reads.TOPS)
            await asyncio.sleep(READ_UNDER_LOAD_EVERY_S if rare else READ_EVERY_S)
            await is_set_within(moved, wait_s)


def event(name: str, data: bytes, id_: str = "") -> bytes:
    """Format a server-sent event."""
    head = f"id: {id_}\n" if id_ else ""
    return f"{head}event: {name}\ndata: ".encode() + data + b"\n\n"


def problem_event(name: str, error: TallyringError) -> bytes:
    """Format an error as a server-sent event with a problem document."""
    return event(name, encode(problem_of(error), JSON))
