"""Bootstraps a new agent of a large ring from a snapshot of a seed.

Below `gossip.snapshot_cells_min` cells, ordinary exchanges are as fast. Above that, a seed makes a
backup of itself. The new agent downloads it in parts, verifies it and adopts it as its database;
later writes arrive through ordinary exchanges. A partial download survives a restart, and resumes
at the same byte. After any failure, ordinary exchanges transfer everything.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path

import structlog

from agent.config import Config
from agent.errors import ExchangeRefused, StoreError
from agent.gossip.client import Client
from agent.gossip.frame import Call, Frame, Kind, pack_call
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.ring_secret import Secrets
from agent.gossip.wire import LOOK, PART_BYTES_MAX, WANT, Offer, unpack_offer, unpack_part
from agent.replica.exchange import Boot, Sender
from agent.store.backup import adopt
from agent.store.identity import Identity, random_id

logger = structlog.get_logger()

PART, NOTE = "bootstrap.part", "bootstrap.json"
NO_DATA_S = 20.0  # a seed is abandoned after this long without any data
STALLED_S = 300.0  # or after this long without progress in creating the snapshot
CELLS_PER_S_MIN = 10_000  # adds time for the integrity check, which reports no steps
RETRY_S = 0.25
PART_BYTES_MIN = 16 * 1024  # for links on which larger parts time out
LOG_EVERY_S = 2.0


class SnapshotClient:
    """Makes calls for an agent that has no database yet. The caller must close its `client`.

    Args:
        inc: an incarnation that no agent has used for writes.
    """

    def __init__(self, config: Config, ring_secrets: Secrets, inc: int) -> None:
        self._secrets = ring_secrets
        self._ring = config.ring.name
        self._me = Sender(config.name, inc, random_id(), Boot(1, random_id()))
        self._numbers = count(1)
        self._query_timeout_s = config.ring.confirm_s
        self.client = Client.for_agent(config)

    async def query_offer(self, link: PeerConnection) -> Offer:
        """Query a seed's size. Raises as `Client.call` does, with `removed` for a removed agent."""
        try:
            async with asyncio.timeout(self._query_timeout_s):
                return unpack_offer(await self.send(link, Kind.SNAPSHOT, LOOK, b""))
        except TimeoutError:
            raise ExchangeRefused(
                "unreachable", f"no response within {self._query_timeout_s:g} s"
            ) from None

    async def send(self, link: PeerConnection, kind: Kind, *body: object) -> Frame:
        """Send one call; raises ExchangeRefused as `Client.call` does."""
        call = Call(kind, self._ring, next(self._numbers), self._me, body)
        return await self.client.call(link, self._secrets.current(), pack_call(call))


async def bootstrap(
    config: Config,
    ring_secrets: Secrets,
    database: Path,
    identity_above: Callable[[int], Identity],
    set_status: Callable[[str], None],
) -> bool:
    """Download a snapshot for a new agent, if the ring is large.

    Returns whether that created the database. If not, the log gives the reason, and ordinary
    exchanges transfer everything.
    """
    urls, download = _seed_urls(config), _Download(database.parent)
    if not urls or await asyncio.to_thread(database.exists):
        download.discard()
        return False
    calls = SnapshotClient(config, ring_secrets, identity_above(0).inc)
    try:
        for link in await _large_seeds(config, calls, urls, download):
            if await _fetch_snapshot(config, calls, link, download, set_status):
                is_adopted = await _adopt_snapshot(download.part, database, identity_above)
                download.discard()
                return is_adopted
        download.discard()
        return False
    finally:
        await calls.client.close()


async def any_seed_responds(config: Config, ring_secrets: Secrets, inc: int) -> bool:
    """Whether a running agent of the ring can supply its data. `inc`: see `SnapshotClient`."""
    calls = SnapshotClient(config, ring_secrets, inc)

    async def responds(url: str) -> bool:
        with suppress(ExchangeRefused):
            await calls.query_offer(PeerConnection(url))
            return True
        return False

    try:
        return any(await asyncio.gather(*map(responds, _seed_urls(config))))
    finally:
        await calls.client.close()


def _seed_urls(config: Config) -> list[str]:
    return [url for seed in config.ring.seeds if (url := seed.rstrip("/")) != config.advertise]


class _Download:
    """The partial file of a snapshot, and a note that identifies the snapshot and its seed."""

    def __init__(self, folder: Path) -> None:
        self.part, self._note = folder / PART, folder / NOTE
        self.id, self.url = b"", ""
        with suppress(OSError, ValueError, KeyError, TypeError):
            note = json.loads(self._note.read_bytes())
            self.id, self.url = bytes.fromhex(note["id"]), str(note["url"])

    @property
    def size_bytes(self) -> int:
        """The number of bytes downloaded."""
        return self.part.stat().st_size if self.id and self.part.exists() else 0

    def begin(self, id_: bytes, url: str) -> None:
        """Start downloading a snapshot, or resume if the partial file belongs to it."""
        if id_ != self.id:
            self.part.write_bytes(b"")
        self.id, self.url = id_, url
        self._note.write_text(json.dumps({"id": id_.hex(), "url": url}))

    def append(self, data: bytes) -> None:
        """Add the next bytes."""
        with self.part.open("ab") as file:
            file.write(data)

    def discard(self) -> None:
        """Remove the file and the note."""
        self.id = b""
        for path in (self.part, self._note):
            path.unlink(missing_ok=True)


async def _large_seeds(
    config: Config, calls: SnapshotClient, urls: list[str], download: _Download
) -> list[PeerConnection]:
    """The seeds with enough cells for a snapshot. That of a partial download comes first."""
    seeds: list[tuple[bool, int, PeerConnection]] = []

    async def query_seed(url: str) -> None:
        link = PeerConnection(url)
        try:
            offer = await calls.query_offer(link)
        except ExchangeRefused as error:
            logger.info("seed_has_no_snapshot", seed=url, error=str(error))
            return
        link.name = offer.sender.agent
        if offer.cells >= config.gossip.snapshot_cells_min:
            seeds.append((url == download.url, offer.cells, link))

    await asyncio.gather(*map(query_seed, urls))  # each unreachable seed costs a timeout
    return [link for *_, link in sorted(seeds, key=lambda each: each[:2], reverse=True)]


async def _fetch_snapshot(
    config: Config,
    calls: SnapshotClient,
    link: PeerConnection,
    download: _Download,
    set_status: Callable[[str], None],
) -> bool:
    """Fetch a seed's snapshot from the first missing byte; returns whether it is complete.

    Creating the snapshot has no time limit while the seed reports progress.
    """
    loop = asyncio.get_running_loop()
    began_s, resumed_bytes = loop.time(), download.size_bytes
    last_s = logged_s = stepped_s = began_s
    largest = length = max(1, min(config.gossip.chunk_bytes_max, PART_BYTES_MAX))
    size = cells = steps = 0
    first_boot = None
    set_status("waiting for a seed to create a snapshot")
    while True:
        try:
            if not size:
                offer = unpack_offer(await calls.send(link, Kind.SNAPSHOT, WANT, download.id))
                first_boot = first_boot or offer.sender.boot
                if not offer.id:
                    if offer.sender.boot == first_boot:  # a seed in a crash loop never finishes
                        last_s = loop.time()
                        if offer.size != steps:
                            steps, stepped_s = offer.size, last_s
                    if loop.time() - stepped_s > STALLED_S + offer.cells / CELLS_PER_S_MIN:
                        logger.warning("snapshot_not_fetched", seed=link.url, error="no progress")
                        return False
                    await asyncio.sleep(RETRY_S)
                    continue
                await asyncio.to_thread(download.begin, offer.id, link.url)
                size, cells, resumed_bytes = offer.size, offer.cells, download.size_bytes
                last_s = loop.time()
            left = cells * (size - download.size_bytes) // max(1, size)
            set_status(f"fetching a snapshot, {left:,} cells remaining")
            if download.size_bytes >= size:
                break
            frame = await calls.send(link, Kind.PART, download.id, download.size_bytes, length)
            size, data = unpack_part(frame)
            await asyncio.to_thread(download.append, data)
            if data:
                last_s = stepped_s = loop.time()
                length = min(2 * length, largest)
        except (ExchangeRefused, OSError) as error:
            if loop.time() - last_s > NO_DATA_S or _is_permanent(error):
                logger.warning("snapshot_not_fetched", seed=link.url, error=str(error))
                return False
            length = max(length // 2, min(PART_BYTES_MIN, largest))
            await asyncio.sleep(RETRY_S)
        if loop.time() - logged_s > LOG_EVERY_S:
            logged_s = loop.time()
            rate = (download.size_bytes - resumed_bytes) / (logged_s - began_s)
            left = size - download.size_bytes
            logger.info("snapshot_progress", seed=link.name, bytes_left=left, bytes_per_s=int(rate))
    logger.info(
        "snapshot_fetched",
        seed=link.name,
        bytes=size,
        resumed_at=resumed_bytes,
        seconds=round(loop.time() - began_s, 2),
    )
    return True


def _is_permanent(error: Exception) -> bool:
    """Whether retrying with this seed cannot succeed."""
    return not isinstance(error, ExchangeRefused) or error.reason != "unreachable"


async def _adopt_snapshot(
    path: Path, database: Path, identity_above: Callable[[int], Identity]
) -> bool:
    """Make the snapshot this agent's database; returns whether that succeeded."""
    try:
        done = await asyncio.to_thread(adopt, path, database, identity_above)
    except StoreError as error:
        logger.warning("snapshot_refused", error=str(error))
        return False
    logger.info("started_from_snapshot", peer=done.backup.agent, cells=done.backup.cells)
    return True
