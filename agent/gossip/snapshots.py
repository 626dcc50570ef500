"""Snapshot server: gives new agents a copy of all cells, in parts.

A snapshot is a backup (agent/store/archive.py) that is made for new agents, which ask until it is.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import structlog

from agent.background_loop import BackgroundLoop
from agent.errors import StoreError, Unavailable
from agent.gossip.frame import Call, array, integer, octets, pack
from agent.gossip.peer_connection import Joiner
from agent.gossip.peers import Peers
from agent.gossip.wire import LOOK, PART_BYTES_MAX, SNAPSHOT_ID_BYTES, Offer, pack_offer
from agent.store.archive import verify
from agent.store.backup import write_backup

logger = structlog.get_logger()

FOLDER = "snapshots"
KEPT_S = 600.0  # a snapshot is offered for so long, and kept for so long after it was last read
READING_S = 30.0  # since a part was read: its reader is still there
RETRY_S = 30.0  # after one could not be made
ROOM_FACTOR = 2  # an uncompressed copy is there for a moment as well


@dataclass(slots=True)
class _Snapshot:
    """A snapshot that new agents read. Times are the event loop's.

    began: by new agent, when and from which byte on it began to read.
    """

    id: bytes
    path: Path
    size: int
    made_s: float
    read_s: float
    began: dict[str, tuple[float, int]] = field(default_factory=dict)


class SnapshotServer:
    """Makes a snapshot when a new agent asks, and keeps it for a while.

    One snapshot at a time, made on a thread, in the data folder; what a former process left there
    is removed at the start.

    Args:
        peers: this agent.
        database: its file.
        now_ms: the agent's clock.
        room: how much must stay free on the disk, in bytes.
    """

    def __init__(self, peers: Peers, database: Path, now_ms: Callable[[], int], room: int) -> None:
        self._peers = peers
        self._database = database
        self._folder = database.parent / FOLDER
        self._now_ms = now_ms
        self._room = room
        self._snapshot: _Snapshot | None = None
        self._is_wanted = False
        self._loop = BackgroundLoop(
            "snapshots", self._turn, retry_s=RETRY_S, survives=(StoreError, OSError)
        )
        self._stopping = False
        self._made = 0
        self._steps = 0  # of all snapshots so far: new agents see progress by it

    async def run(self) -> None:
        """Make and remove snapshots until cancelled."""
        await asyncio.to_thread(shutil.rmtree, self._folder, True)
        try:
            await self._loop.run()
        finally:
            await asyncio.to_thread(shutil.rmtree, self._folder, True)

    async def _turn(self) -> float:
        if not self._is_wanted:
            await self._expire()
            return KEPT_S / 10
        try:
            await self._make()
        finally:
            self._is_wanted = False
        return KEPT_S / 10

    async def offer(self, call: Call) -> bytes:
        """Answer a snapshot call.

        Raises:
            ExchangeRefused: malformed.
            Unavailable: (`busy`) no snapshot can be made.
        """
        self._peers.check_joined()
        want, has = array(tuple(call.body), "snapshot", 2)
        integer(want, "snapshot.want", LOOK)
        has = octets(has, "snapshot.id", SNAPSHOT_ID_BYTES)
        state = self._peers.state
        id_, size = b"", 0
        if want:
            snapshot = self._current(has)
            if snapshot is None:
                self._want()
                size = self._steps
            else:
                id_, size = snapshot.id, snapshot.size
        vv = {} if want else state.vv
        return pack_offer(
            Offer(self._peers.me(), self._peers.queue.cells, state.lsn, vv, id_, size)
        )

    async def part(self, call: Call) -> bytes:
        """Answer a part call.

        Raises:
            ExchangeRefused: malformed.
        """
        id_, offset, length = array(tuple(call.body), "part", 3)
        octets(id_, "part.id", SNAPSHOT_ID_BYTES)
        integer(offset, "part.offset", 0)
        integer(length, "part.length", 1)
        snapshot = self._snapshot
        if snapshot is None or snapshot.id != id_:
            return pack([0, b""])
        snapshot.read_s = asyncio.get_running_loop().time()
        data = await asyncio.to_thread(_read_at, snapshot.path, offset, min(length, PART_BYTES_MAX))
        if data is None:
            if not snapshot.path.exists():  # the caller asks for another one, which is made then
                self._snapshot = None
            return pack([0, b""])
        self._note(call.sender.agent, snapshot, offset + len(data))
        return pack([snapshot.size, data])

    def _note(self, name: str, snapshot: _Snapshot, offset: int) -> None:
        """Note how far a new agent has read the snapshot."""
        now = snapshot.read_s
        began_s, began_at = snapshot.began.setdefault(name, (now, offset))
        share = self._peers.queue.cells / snapshot.size
        left = round(max(0, snapshot.size - offset) * share)
        rate = max(0, offset - began_at) * share / (now - began_s) if now > began_s else 0.0
        self._peers.joining[name] = Joiner(name, left, rate, now)

    def _current(self, has: bytes) -> _Snapshot | None:
        """The snapshot to offer to a new agent that has begun to read `has`."""
        snapshot = self._snapshot
        now = asyncio.get_running_loop().time()
        if snapshot is None:
            return None
        is_read = now - snapshot.read_s < READING_S  # another one would take it from its reader
        if snapshot.id != has and not is_read and now - snapshot.made_s > KEPT_S:
            return None
        snapshot.read_s = now
        return snapshot

    def _want(self) -> None:
        if self._loop.error:
            raise Unavailable("busy", f"cannot create a snapshot: {self._loop.error}")
        self._is_wanted = True
        self._loop.wake()

    async def _make(self) -> None:
        loop = asyncio.get_running_loop()
        making = loop.run_in_executor(None, self._write)
        try:
            path, id_, size = await asyncio.shield(making)
        except asyncio.CancelledError:
            self._stopping = True  # the thread gives up at its next step
            await asyncio.wait([making])
            raise
        former, now = self._snapshot, loop.time()
        self._snapshot = _Snapshot(id_, path, size, made_s=now, read_s=now)
        if former is not None:
            await asyncio.to_thread(former.path.unlink, missing_ok=True)
        logger.info("snapshot_made", bytes=size, cells=self._peers.queue.cells)

    def _write(self) -> tuple[Path, bytes, int]:
        """Write a snapshot, on a thread; the one before is kept until it is complete."""
        self._folder.mkdir(exist_ok=True)
        self._made += 1
        path = self._folder / f"snapshot-{self._made}"
        needed = ROOM_FACTOR * self._database.stat().st_size + self._room
        if shutil.disk_usage(self._folder).free < needed:
            raise StoreError(f"{needed} bytes of free disk space are required")

        def progress(_stage: str, _done: int, _total: int) -> None:
            if self._stopping:
                raise StoreError("the agent is stopping")
            self._steps += 1

        write_backup(
            self._database,
            path,
            self._now_ms(),
            progress=progress,
            with_lists=False,
            gradually=True,
        )
        _, id_ = verify(path, progress)
        return path, id_, path.stat().st_size

    async def _expire(self) -> None:
        snapshot = self._snapshot
        if snapshot is not None and asyncio.get_running_loop().time() - snapshot.read_s > KEPT_S:
            self._snapshot = None
            await asyncio.to_thread(shutil.rmtree, self._folder, True)


def _read_at(path: Path, offset: int, length: int) -> bytes | None:
    """Read bytes of a file; None where the file is missing, or no file is so large."""
    try:
        handle = os.open(path, os.O_RDONLY)
        try:
            return os.pread(handle, length, offset)
        finally:
            os.close(handle)
    except OSError:
        return None
