"""Snapshot server: gives new agents a copy of all cells, in parts.

A snapshot is a backup (agent/store/backup_format.py) created on demand. New agents poll until it
exists.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import structlog

from agent.errors import StoreError, Unavailable
from agent.gossip.frame import Call, array, integer, octets, pack
from agent.gossip.peer_connection import Joiner
from agent.gossip.peers import Peers
from agent.gossip.wire import LOOK, PART_BYTES_MAX, SNAPSHOT_ID_BYTES, Offer, pack_offer
from agent.scheduling.background_loop import BackgroundLoop
from agent.store.backup import write_backup
from agent.store.backup_format import verify

logger = structlog.get_logger()

FOLDER = "snapshots"
KEPT_S = 600.0  # how long a snapshot is offered, and how long it is kept after its last read
READING_S = 30.0  # a reader counts as active for this long after its last request
RETRY_S = 30.0  # delay after a failure to create a snapshot
ROOM_FACTOR = 2  # an uncompressed copy also exists briefly


@dataclass(slots=True)
class _Snapshot:
    """A snapshot that new agents read. Times are the event loop's.

    began: by new agent, the time and byte offset at which its download started.
    """

    id: bytes
    path: Path
    size: int
    made_s: float
    read_s: float
    began: dict[str, tuple[float, int]] = field(default_factory=dict)


class SnapshotServer:
    """Creates a snapshot when a new agent requests one, and keeps it for a while.

    Snapshots are created one at a time, on a thread, in the data directory. Files left there by a
    previous process are removed at startup.

    Args:
        peers: the state of this agent and its peers.
        database: the path of the agent's database.
        now_ms: the agent's clock.
        room: the disk space that must remain free, in bytes.
    """

    def __init__(self, peers: Peers, database: Path, now_ms: Callable[[], int], room: int) -> None:
        self._peers = peers
        self._database = database
        self._folder = database.parent / FOLDER
        self._now_ms = now_ms
        self._reserve_bytes = room
        self._snapshot: _Snapshot | None = None
        self._is_requested = False
        self._loop = BackgroundLoop(
            "snapshots", self._run_once, retry_s=RETRY_S, survives=(StoreError, OSError)
        )
        self._stopping = False
        self._created_count = 0
        self._steps = 0  # total over all snapshots; new agents use it to detect progress

    async def run(self) -> None:
        """Create and remove snapshots until cancelled."""
        await asyncio.to_thread(shutil.rmtree, self._folder, True)
        try:
            await self._loop.run()
        finally:
            await asyncio.to_thread(shutil.rmtree, self._folder, True)

    async def _run_once(self) -> float:
        if not self._is_requested:
            await self._expire()
            return KEPT_S / 10
        try:
            await self._create()
        finally:
            self._is_requested = False
        return KEPT_S / 10

    async def offer(self, call: Call) -> bytes:
        """Handle a snapshot call.

        Raises:
            ExchangeRefused: malformed.
            Unavailable: (`busy`) no snapshot can be created.
        """
        self._peers.check_joined()
        want, partial_id = array(tuple(call.body), "snapshot", 2)
        integer(want, "snapshot.want", LOOK)
        partial_id = octets(partial_id, "snapshot.id", SNAPSHOT_ID_BYTES)
        state = self._peers.state
        id_, size = b"", 0
        if want:
            snapshot = self._current(partial_id)
            if snapshot is None:
                self._request_snapshot()
                size = self._steps
            else:
                id_, size = snapshot.id, snapshot.size
        vv = {} if want else state.vv
        return pack_offer(
            Offer(self._peers.me(), self._peers.queue.cells, state.lsn, vv, id_, size)
        )

    async def part(self, call: Call) -> bytes:
        """Handle a part call.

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
            if not snapshot.path.exists():  # the caller's next request creates a new snapshot
                self._snapshot = None
            return pack([0, b""])
        self._record_progress(call.sender.agent, snapshot, offset + len(data))
        return pack([snapshot.size, data])

    def _record_progress(self, name: str, snapshot: _Snapshot, offset: int) -> None:
        """Record how far a new agent has read the snapshot."""
        now = snapshot.read_s
        started_s, start_offset = snapshot.began.setdefault(name, (now, offset))
        cells_per_byte = self._peers.queue.cells / snapshot.size
        rows_left = round(max(0, snapshot.size - offset) * cells_per_byte)
        rate = (
            max(0, offset - start_offset) * cells_per_byte / (now - started_s)
            if now > started_s
            else 0.0
        )
        self._peers.joining[name] = Joiner(name, rows_left, rate, now)

    def _current(self, partial_id: bytes) -> _Snapshot | None:
        """The snapshot to offer to a new agent that has partially downloaded `partial_id`."""
        snapshot = self._snapshot
        now = asyncio.get_running_loop().time()
        if snapshot is None:
            return None
        # Replacing the snapshot would interrupt an active download.
        has_reader = now - snapshot.read_s < READING_S
        if snapshot.id != partial_id and not has_reader and now - snapshot.made_s > KEPT_S:
            return None
        snapshot.read_s = now
        return snapshot

    def _request_snapshot(self) -> None:
        if self._loop.error:
            raise Unavailable("busy", f"cannot create a snapshot: {self._loop.error}")
        self._is_requested = True
        self._loop.wake()

    async def _create(self) -> None:
        loop = asyncio.get_running_loop()
        creation = loop.run_in_executor(None, self._write)
        try:
            path, id_, size = await asyncio.shield(creation)
        except asyncio.CancelledError:
            self._stopping = True  # the thread aborts at its next step
            await asyncio.wait([creation])
            raise
        previous, now = self._snapshot, loop.time()
        self._snapshot = _Snapshot(id_, path, size, made_s=now, read_s=now)
        if previous is not None:
            await asyncio.to_thread(previous.path.unlink, missing_ok=True)
        logger.info("snapshot_made", bytes=size, cells=self._peers.queue.cells)

    def _write(self) -> tuple[Path, bytes, int]:
        """Write a snapshot, on a thread; the previous one is kept until it is complete."""
        self._folder.mkdir(exist_ok=True)
        self._created_count += 1
        path = self._folder / f"snapshot-{self._created_count}"
        needed = ROOM_FACTOR * self._database.stat().st_size + self._reserve_bytes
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
    """Read bytes of a file; None on an I/O error, such as a missing file or an invalid offset."""
    try:
        handle = os.open(path, os.O_RDONLY)
        try:
            return os.pread(handle, length, offset)
        finally:
            os.close(handle)
    except OSError:
        return None
