"""Restores corrupt cells from peers, or from their own fingerprints and totals."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

import structlog

from agent.boards.erasures import REDACTED, Erasures
from agent.crdt.cell import Key, Row
from agent.crdt.fingerprint import Stored, is_intact
from agent.crdt.slot import COUNTER_KINDS, Kind
from agent.crdt.space import ERASED_SPACE
from agent.crdt.total import Total
from agent.errors import ExchangeRefused
from agent.gossip.peers import Peers
from agent.limits import INT64_MAX, SLOT_BYTES_MAX, STORED_MEMBER_BYTES_MAX
from agent.repair.page_compare import Pair
from agent.repair.range_calls import Ranges
from agent.repair.verdict import PeerCell, Verdict, Wanted, judge, repair_of
from agent.scheduling.background_loop import BackgroundLoop
from agent.store.async_store import AsyncStore
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

CELLS_MAX = 200  # repaired at a time
RETRY_S = 5.0  # between attempts to repair a cell
_IN_TOTALS = COUNTER_KINDS | {Kind.COMPENSATION}


@dataclass(slots=True)
class RepairCounts:
    """Counters since startup. The field names are those of the metrics.

    cells: cells compared.
    passes: passes over all cells.
    recounts: recounts of all sums.
    damaged: corrupt cells found.
    mended: corrupt cells restored.
    lost: of those, the cells whose last value no agent had.
    repaired: cells copied from a peer that had a newer value.
    sums: sums corrected.
    """

    cells: int = 0
    passes: int = 0
    recounts: int = 0
    damaged: int = 0
    mended: int = 0
    lost: int = 0
    repaired: int = 0
    sums: int = 0


_CorruptCell: TypeAlias = tuple[Stored, Total | None, Total | None]
"""A corrupt cell, its member's stored total, and the total of the member's other cells."""


class CellRepair:
    """Restores the cells listed in `peers.damaged` until it is cancelled.

    Args:
        ranges: calls that fetch cells from peers.
        restored: called after cells were restored.
    """

    def __init__(
        self, peers: Peers, ranges: Ranges, async_store: AsyncStore, restored: Callable[[], None]
    ) -> None:
        self._peers = peers
        self._ranges = ranges
        self._async_store = async_store
        self._restored = restored
        self._repairing = asyncio.Lock()
        self._loop = BackgroundLoop("cell_repair", self._turn, retry_s=RETRY_S)
        self.counts = RepairCounts()
        peers.damage_found = self._loop.wake

    async def run(self) -> None:
        """Repair corrupt cells as they are found, until cancelled."""
        await self._loop.run()

    async def _turn(self) -> float | None:
        if self._peers.damaged:
            await self.repair(list(self._peers.damaged)[:CELLS_MAX])
        return RETRY_S if self._peers.damaged else None

    async def repair(self, keys: Sequence[Key], *, decide: bool = False) -> dict[Key, Verdict]:
        """Restore cells; returns the verdict on each one that was corrupt.

        Args:
            decide: do not wait for unreachable peers, even though they may have the value.

        Raises:
            Refused, Indefinite: the change was not stored.
            StoreError: the file cannot be read.
        """
        async with self._repairing:
            cells = await self._async_store.read(
                lambda snapshot: [_read(snapshot, k) for k in keys]
            )
            corrupt = {key: cell for key, cell in zip(keys, cells, strict=True) if cell}
            for key in keys:
                if key not in corrupt:
                    self._peers.damaged.pop(key, None)  # it was restored meanwhile
            verdicts = await self._judge(corrupt, decide=decide)
            await self._restore(corrupt, verdicts)
            self._set_alarm()
            return verdicts

    async def _judge(self, corrupt: dict[Key, _CorruptCell], *, decide: bool) -> dict[Key, Verdict]:
        versions, unreachable = await self._query_peers(corrupt)

        def judge_all() -> dict[Key, Verdict]:
            return {
                key: judge(cell, total, others, versions[key], unreachable, decide=decide)
                for key, (cell, total, others) in corrupt.items()
            }

        return await asyncio.to_thread(judge_all)

    async def _query_peers(
        self, corrupt: dict[Key, _CorruptCell]
    ) -> tuple[dict[Key, dict[str, PeerCell]], list[str]]:
        """Returns each cell's versions by peer, and the names of the unreachable peers."""
        requested = [
            Wanted(key, *(part if type(part) is int else INT64_MAX for part in cell.row[6:8]))
            for key, (cell, _, _) in corrupt.items()
            if len(key[1]) <= STORED_MEMBER_BYTES_MAX and 0 < len(key[2]) <= SLOT_BYTES_MAX
        ]
        async with asyncio.TaskGroup() as tasks:
            fetches = {
                peer.name: tasks.create_task(self._fetch(peer.name, requested))
                for peer in self._peers.others()
            }
        versions: dict[Key, dict[str, PeerCell]] = {key: {} for key in corrupt}
        unreachable = []
        for name, task in fetches.items():
            cells = task.result()
            if cells is None:
                unreachable.append(name)
                continue
            for each, cell in zip(requested, cells, strict=True):
                versions[each.key][name] = cell
        return versions, unreachable

    async def _fetch(self, peer: str, requested: Sequence[Wanted]) -> list[PeerCell] | None:
        """A peer's versions of these cells; None if it is unreachable."""
        link = self._peers.link_of(peer)
        if link is None:
            return None
        try:
            return await self._ranges.fetch(link, requested) if requested else []
        except ExchangeRefused as error:
            logger.info("damaged_cells_not_fetched", peer=peer, error=str(error))
            return None

    async def _restore(
        self, corrupt: dict[Key, _CorruptCell], verdicts: dict[Key, Verdict]
    ) -> None:
        """Store the rows that the verdicts chose, and report lost values."""
        peers = self._peers
        erased = peers.state.erased  # read first: a tombstone may be among the lost cells
        repair = repair_of({key: cell.row for key, (cell, _, _) in corrupt.items()}, verdicts)
        if repair.rows or repair.fix:
            await peers.queue.submit(repair)
            if repair.fix:  # the agent's own ring entry may have been deleted
                await peers.queue.submit(peers.announcement())
            self._restored()
        for key, verdict in verdicts.items():
            previous_reason = peers.damaged.get(key)  # why it could not be repaired before
            self.counts.damaged += not previous_reason
            cell = corrupt[key][0]
            fields = log_fields(Pair(key, cell.row, verdict.row), erased)
            if verdict.row is None and not verdict.dropped:
                if previous_reason != verdict.why:
                    logger.error("damaged_cell_not_repaired", **fields, reason=verdict.why)
                peers.damaged[key] = verdict.why
                continue
            peers.damaged.pop(key, None)
            self.counts.mended += 1
            if not verdict.lost:
                logger.warning("damaged_cell_repaired", **fields, reason=verdict.why)
                continue
            self.counts.lost += 1
            logger.error("damaged_cell_lost", **fields, reason=verdict.why)
            peers.incidents.note(
                "tail_lost",
                f"the last values of {self.counts.lost} corrupt cells had reached no other"
                f" agent and are lost, most recently on board {fields['board']}:"
                " correct the scores named in the damaged_cell_lost log events, and check the disk",
            )

    def _set_alarm(self) -> None:
        corrupt = self._peers.damaged
        if not corrupt:
            self._peers.alarms.pop("damaged", None)
            return
        (board, _, _), why = cell_name(next(iter(corrupt))), next(iter(corrupt.values()))
        self._peers.alarms["damaged"] = (
            f"{len(corrupt)} cells are corrupt, including one on board {board}:"
            f" {why or 'not examined yet'}; bring any unreachable agent back, and check the disk."
            " 'tallyring audit --repair' repairs them without waiting, but deletes the cells that"
            " no reachable agent has"
        )


def _read(snapshot: SqliteSnapshot, key: Key) -> _CorruptCell | None:
    """A corrupt cell and the totals for `verdict.from_total`; None if it is intact or missing."""
    space, member, slot = key
    stored = snapshot.cell(key)
    if stored is None or is_intact(Stored(*stored, 0)):
        return None
    total = others = None
    if slot[:1] and slot[0] in _IN_TOTALS:
        _, total = next(snapshot.stored_totals(space, member, member + b"\0"), (member, None))
        if total is not None:
            others = snapshot.computed_total(space, member, without=slot)
    return Stored(*stored, 0), total, others


def cell_name(key: Key) -> tuple[str, str, str]:
    """The (board, member, slot) of a cell as text."""
    space, member, slot = key
    board = space[1 : 1 + space[0]].decode(errors="backslashreplace") if space else ""
    return board, member.decode(errors="backslashreplace"), slot.hex()


def log_fields(pair: Pair, erased: Erasures) -> dict[str, object]:
    """The fields of a log event about a cell and its value at a peer, without erased names."""
    board, member, slot = cell_name(pair.key)
    is_erased = pair.key[0] == ERASED_SPACE or erased.redacts(pair.names())
    return {
        "board": board,
        "member": REDACTED if is_erased else member,
        "slot": slot[:2] if is_erased else slot,
        "here": _value(pair.here, with_body=not is_erased),
        "there": _value(pair.there, with_body=not is_erased),
    }


def _value(row: Row | None, *, with_body: bool) -> str:
    if row is None:
        return "nothing"
    return f"{row[3:6] if with_body else row[3:5]!r} of write {row.inc:x}-{row.seq}"
