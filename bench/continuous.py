"""Measures continuous backups into a folder: their cost, their size, and the loss of a disk.

Two agents get the same rate of writes at the same time, and one of them backs up. That one then
gets batches until its chain is nearly as long as a chain can be, and loses its disk under load.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from functools import cache
from pathlib import Path

import psutil
import zstandard

from agent.backups.bucket import Bucket
from agent.backups.catalog import ShardBackup
from agent.backups.kept_times import REPLAY_BYTES_MAX
from agent.backups.lineage import History
from agent.backups.piece_format import read_piece
from agent.config import BackupSection
from agent.store.schema import open_reader
from bench import workload
from bench.commands import start_restore
from bench.design_load.shares import long_s
from bench.figures import Aim, Figure
from bench.load import LoadError
from bench.mix import P99_AIMS, WRITE, Mix
from bench.rig import Rig
from bench.systems import KEYS_MAX, VALKEY, Round, System, note_of, system_of
from bench.workload import MIB, POLL_S, match_results, pid_of
from cluster.local_ring.ring import LocalRing

RESULTS_PER_S = 600
FILL_SHARE, FILL_TURN = 0.92, 2  # of the longest chain; in multiples of `Scale.seconds`
BASELINE, MARKER = "without backups", "marker"


class Stored:
    """The newest chain in a folder."""

    def __init__(self, folder: Path) -> None:
        self._bucket = Bucket(str(folder))
        self._journal_bytes = cache(self._read_size)

    def sizes(self) -> tuple[int, int, int]:
        """The bytes of the full copy, of the pieces, and of their commits before compression."""
        keys = self._bucket.objects()
        chains = History(self._bucket, keys).chains
        if not (points := chains.reachable(chains.all[-1]) if chains.all else []):
            return 0, 0, 0
        copy, pieces = chains.copy_of(points[-1]), self._bucket.objects(points[-1].folder)
        assert copy is not None
        journal_bytes = sum(map(self._journal_bytes, chains.pieces(points[-1].chain)))
        stored_bytes = sum(each.size_bytes for each in pieces.values())
        return keys[copy.data_key].size_bytes, stored_bytes, journal_bytes

    def _read_size(self, piece: ShardBackup) -> int:
        return zstandard.frame_content_size(read_piece(self._bucket, piece.data_key).commits)


async def continuous(rig: Rig) -> AsyncIterator[Figure]:
    """Measure CPU time and uploads under writes, and then a restore."""
    players, rate = rig.scale.population, rig.scale.rate or RESULTS_PER_S
    (store := rig.folder / "store").mkdir(parents=True)
    clients, stored = rig.clients(2), Stored(store)
    (ring, on), (other, off) = await asyncio.gather(
        _start(rig, "on", players, store), _start(rig, "off", players, None)
    )
    while not (before := stored.sizes())[0]:  # noqa: ASYNC110 -- no event
        await asyncio.sleep(POLL_S)

    def play(system: System, seconds: float) -> asyncio.Task[Round]:
        mix = Mix(system.targets, players, rate, seconds, has_reads=False, has_markers=False)
        return asyncio.create_task(system.play(clients, mix))

    rounds = await asyncio.gather(play(on, long_s(rig.scale)), play(off, long_s(rig.scale)))
    while await workload.metric(ring["on"], "tallyring_backup_pending_seconds"):  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
    other.kill("off")
    for figure in _figures(rounds, players, before, stored.sizes()):
        yield figure

    seed, limit = 0, min(FILL_SHARE * REPLAY_BYTES_MAX, 1_000 * players)
    while stored.sizes()[2] < limit:
        load = match_results(players, seed := seed + 1)
        await clients.drive(load.at(ring["on"].port, FILL_TURN * rig.scale.seconds))
    interval_s = BackupSection().upload_every_ms / 1_000
    end_s = (time.time() // interval_s + 2) * interval_s - 3 * POLL_S  # just before an upload
    writes, acknowledged_s = play(on, 3 * interval_s), []
    while time.time() < end_s:
        await workload.write(ring["on"], {"member": MARKER, "add": 1})
        acknowledged_s.append(time.monotonic())
        await asyncio.sleep(POLL_S)
    ring.kill("on")
    shutil.rmtree(ring["on"].data_dir)
    await asyncio.gather(writes, return_exceptions=True)  # its connections have failed
    async for figure in _restore(ring, store, stored.sizes()[2], acknowledged_s):
        yield figure


async def _start(rig: Rig, name: str, players: int, store: Path | None) -> tuple[LocalRing, System]:
    ring = await workload.start_ring(rig.at(name), (name,))
    if store is not None:
        ring.change(name, "backup", "to", str(store))
        ring.change(name, "backup", "continuous", value=True)
    await workload.populate(ring, players, min(players, KEYS_MAX))
    await workload.flushed(ring[name])
    return ring, await system_of([ring[name]], [pid_of(ring[name])])


def _figures(
    rounds: tuple[Round, Round], players: int, before: tuple[int, ...], after: tuple[int, ...]
) -> list[Figure]:
    on_us, off_us = (each.cost.total_us - sum(each.cost.each_us(VALKEY)) for each in rounds)
    on_ms, off_ms = (each.played.latency_ms(WRITE, 0.99) for each in rounds)
    copy_bytes, results = after[0], rounds[0].cost.units
    piece_bytes, journal_bytes = ((after[n] - before[n]) / results for n in (1, 2))
    name, note = f"continuous backup, {players:,} players", note_of(rounds)
    cpu_aim, p99_aim = Aim(1.05, at_least=False), P99_AIMS[WRITE]
    return [
        Figure(f"{name}: CPU per result", "µs", (on_us,), cpu_aim, {BASELINE: (off_us,)}, BASELINE),
        Figure(
            f"{name}: p99 of a write", "ms", (on_ms,), p99_aim, {BASELINE: (off_ms,)}, note=note
        ),
        Figure(f"{name}: full copy", "MiB", (copy_bytes / MIB,)),
        Figure("journal per result", "bytes", (journal_bytes,)),
        Figure("continuous backup per result", "bytes", (piece_bytes,)),
    ]


async def _restore(
    ring: LocalRing, store: Path, journal_bytes: int, acknowledged_s: list[float]
) -> AsyncIterator[Figure]:
    """Restore with the command, and count the marker's writes that return."""
    agent, began_s, peak_bytes = ring["on"], time.monotonic(), 0
    command = await start_restore(store, agent.config)
    while command.returncode is None:
        with suppress(psutil.NoSuchProcess):
            peak_bytes = max(peak_bytes, psutil.Process(command.pid).memory_info().rss)
        await asyncio.sleep(POLL_S)
    if command.returncode:
        raise LoadError("the restore failed")
    note = f"{journal_bytes / MIB:.0f} MiB of commits; a chain ends at {REPLAY_BYTES_MAX // MIB}"
    duration_s = time.monotonic() - began_s
    yield Figure("restore of a chain", "s", (duration_s,), Aim(300, at_least=False), note=note)
    yield Figure("restore of a chain, peak memory", "MiB", (peak_bytes / MIB,))
    with closing(open_reader(agent.databases[0])) as database:  # Valkey still has the lost writes
        query = "SELECT max(major) FROM cells WHERE member = ?"
        (score,) = database.execute(query, (MARKER.encode(),)).fetchone()
    lost_s = acknowledged_s[-1] - acknowledged_s[score - 1]
    yield Figure("writes lost with the disk", "s", (lost_s,), Aim(15, at_least=False))
