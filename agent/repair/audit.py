"""Audit: compares all cells, sums and ranks once, at an operator's request.

    cells   every cell with its fingerprint, and with every active peer, page by page
    sums    of runs and totals, recomputed from the cells
    ranks   SQLite with Redis, board by board, and then the profiles

Without `repair` it changes nothing. With `repair`, each difference is repaired when it is found and
then compared again, so a difference is reported as `mended` only after that has been verified.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Annotated

import msgspec
from redis.exceptions import RedisError

from agent.boards.catalog import Board, BoardWindow
from agent.boards.erasures import REDACTED, Erasures
from agent.crdt.cell import Key, Row
from agent.crdt.slot import KINDS_OF_NAME, KINDS_OF_REPLICA, Kind, incarnation_of, name_of
from agent.entry import Numbers, Whole
from agent.errors import ExchangeRefused, TallyringError, Unavailable, words_of
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.peers import Peers
from agent.pairs import is_family, subboard_name
from agent.projection.profiles import PROFILES
from agent.projection.projector import Projector
from agent.ranks.client import RankClient
from agent.repair.cell_repair import cell_name
from agent.repair.cell_scrubber import CellScrubber, Walk
from agent.repair.comparer import Comparison, Reason
from agent.repair.page_compare import Findings, Pair
from agent.repair.profile_compare import ProfileComparer
from agent.repair.recount import Recount
from agent.repair.redis_compare import WindowComparer
from agent.replica.membership import Ring
from agent.store.profiles import has_profiles

CELLS_RECHECK_S = 10.0  # timeout for repaired cells to match
RANKS_RECHECK_S = 120.0  # timeout for a repaired board to be rebuilt
FILLING_S = 15.0  # timeout for a window that is being rebuilt when the audit reaches it
POLL_S = 0.1
LISTED_MAX = 1_000  # differences


class AuditState(StrEnum):
    """The state of the latest audit."""

    NEVER = "never"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class DifferenceKind(StrEnum):
    """The kind of inconsistency that an audit found."""

    DAMAGED = "damaged"
    DAMAGED_THERE = "damaged_there"
    LACKING = "lacking"
    LACKING_THERE = "lacking_there"
    FORKED = "forked"
    BUCKET = "bucket"
    TOTAL = "total"
    RANK = "rank"


class AuditRequest(Numbers, frozen=True, forbid_unknown_fields=True):
    """Options of an audit: repair, which boards, and how many differences to list."""

    repair: bool = False
    boards: list[str] | None = None
    limit: Annotated[Whole, msgspec.Meta(ge=0, le=LISTED_MAX)] = 100


@dataclass(slots=True)
class AuditDifference:
    """An inconsistency found by an audit.

    `kind` is `damaged` (a corrupt cell), `lacking` (a peer has a value that this agent should
    have), `forked` (one write with two values), `damaged_there` or `lacking_there` (the same at the
    peer), `bucket` (a wrong checksum over cells), `total` (a wrong member total) or `rank` (Redis
    differs). `other` is the peer's name, `redis`, or empty for a local check. `note` gives the
    source of a repaired value, or the reason why it was not repaired.
    """

    kind: DifferenceKind
    board: str
    member: str
    slot: str
    other: str
    here: str
    there: str
    mended: bool = False
    note: str = ""


@dataclass(slots=True)
class AuditPart:
    """The result of a comparison with one peer, or with one board in Redis.

    `reason` tells why items were skipped. No action is needed for `computed` (sliding windows and
    trends are recomputed continuously), `elsewhere` (another agent in the region maintains Redis)
    or `changing` (scores changed during every comparison). Repeat the audit for `filling`, `behind`
    or `unreachable`.
    """

    name: str
    compared: int = 0
    differences: int = 0
    skipped: str = ""
    reason: Reason = Reason.NONE


@dataclass(slots=True)
class Report:
    """The latest audit. Times are ms since 1970."""

    state: AuditState = AuditState.NEVER
    options: AuditRequest = field(default_factory=AuditRequest)
    began_ms: int = 0
    ended_ms: int = 0
    step: str = ""
    progress: float = 0.0
    found: int = 0
    mended: int = 0
    cells: int = 0
    peers: list[AuditPart] = field(default_factory=list)
    boards: list[AuditPart] = field(default_factory=list)
    listed: list[tuple[AuditDifference, Sequence[bytes]]] = field(default_factory=list)
    error: str = ""

    def includes(self, board: str) -> bool:
        """Whether differences of a board are reported."""
        return not self.options.boards or board in self.options.boards

    def add(self, difference: AuditDifference, names: Sequence[bytes]) -> None:
        """Count a difference that concerns some names, and list it if there is room."""
        self.found += 1
        self.mended += difference.mended
        if len(self.listed) < self.options.limit:
            member, _, label = difference.member.partition("\0")
            if label and is_family(difference.board):
                board = subboard_name(difference.board, label.encode())
                difference = replace(difference, board=board, member=member)
            self.listed.append((difference, names))

    def differences(self, erased: Erasures) -> list[AuditDifference]:
        """The listed differences, with names redacted that have been erased since."""
        return [
            replace(each, member=REDACTED, slot="") if erased.redacts(names) else each
            for each, names in self.listed
        ]


class Auditor:
    """Runs audits, one at a time, until it is cancelled.

    Args:
        cell_scrubber: reads, compares and repairs cells.
        client: connects to the region's Redis.
        projector: writes the ranks to Redis.
    """

    def __init__(
        self,
        peers: Peers,
        cell_scrubber: CellScrubber,
        client: RankClient,
        projector: Projector,
    ) -> None:
        self._peers = peers
        self._cell_scrubber = cell_scrubber
        self._ranges = cell_scrubber.ranges
        self._async_store = cell_scrubber.async_store
        self._client = client
        self._projector = projector
        self._now_ms = peers.now_ms
        self._started = asyncio.Event()
        self._reported: set[tuple[str, Key]] = set()  # (peer, cell), during this audit
        self.report = Report()

    def start(self, options: AuditRequest) -> Report:
        """Start an audit.

        Raises:
            Unavailable: an audit is already running.
        """
        if self.report.state == AuditState.RUNNING:
            raise Unavailable("busy", "an audit is running", hint="GET /v1/audit shows progress")
        self.report = Report(AuditState.RUNNING, options, self._now_ms())
        self._started.set()
        return self.report

    async def run(self) -> None:
        """Run each audit that `start` requests, until cancelled."""
        while True:
            await self._started.wait()
            self._started.clear()
            report = self.report
            try:
                await self._cells()
                await self._sums()
                await self._ranks()
                report.state, report.progress = AuditState.DONE, 1.0
            except TallyringError as error:  # the writer is busy, or the file is unreadable
                report.state, report.error = AuditState.FAILED, str(error)
            report.step, report.ended_ms = "", self._now_ms()

    # --- cells -----------------------------------------------------------------------------

    async def _cells(self) -> None:
        """Compare all cells with each peer; without peers only with their fingerprints."""
        report = self.report
        report.peers = [AuditPart(peer.name) for peer in self._peers.others()]
        self._reported.clear()
        parts = report.peers or [AuditPart("")]
        for number, part in enumerate(parts):
            report.step = f"cells, with {part.name}" if part.name else "cells"
            link = self._peers.link_of(part.name) if part.name else None
            if part.name and (link is None or not link.log):
                part.reason, part.skipped = Reason.UNREACHABLE, "was never reached"
                link = None
            await self._walk(part, link, (number, len(parts)))

    async def _walk(
        self, part: AuditPart, link: PeerConnection | None, share: tuple[int, int]
    ) -> None:
        """Compare all cells with one peer, and continue locally if it becomes unreachable.

        Args:
            share: (number, count) of this pass. Together, the passes are the first third of the
                progress.
        """
        report, walk, before = self.report, self._cell_scrubber.walk(link), 0
        while not walk.done:
            try:
                findings = await walk.step()
                cells, before = walk.cells - before, walk.cells
                if findings:
                    await self._page(part, walk, findings)
            except ExchangeRefused as error:
                part.reason, part.skipped = Reason.UNREACHABLE, str(error)
                walk.link = None
                continue
            if walk.link is not None:
                part.compared = walk.cells
            report.cells = max(report.cells, walk.cells)
            all_cells = max(1, self._peers.queue.cells)
            report.progress = (share[0] + min(1.0, walk.cells / all_cells)) / share[1] / 3
            await self._cell_scrubber.pace(cells)

    async def _page(self, part: AuditPart, walk: Walk, findings: Findings) -> None:
        """Report a page's differences, after repairing them if that was requested."""
        report, wrong = self.report, _by_kind(findings)
        left, notes = set(wrong), dict[Key, str]()
        if report.options.repair:
            notes = await self._repair(walk.link, findings)
            left = await self._compare_again(walk, left)
        ring = self._peers.state.ring
        for (kind, key), pair in wrong.items():
            other = "" if kind == DifferenceKind.DAMAGED else part.name
            board, member, _ = cell_name(key)
            if (other, key) in self._reported or not report.includes(board):
                continue
            self._reported.add((other, key))
            part.differences += kind != DifferenceKind.DAMAGED
            is_corrupt_at_peer = kind == DifferenceKind.DAMAGED_THERE
            report.add(
                AuditDifference(
                    kind=kind,
                    board=board,
                    member=member,
                    slot=_slot_text(key[2], ring),
                    other=other,
                    here=_value_text(pair.here),
                    there="damaged" if is_corrupt_at_peer else _value_text(pair.there),
                    mended=report.options.repair and (kind, key) not in left,
                    note=notes.get(key, ""),
                ),
                pair.names(),
            )

    async def _repair(self, link: PeerConnection | None, findings: Findings) -> dict[Key, str]:
        """Repair a page locally and at the peer; returns notes on corrupt cells."""
        notes: dict[Key, str] = {}
        if findings.damaged:
            keys = [pair.key for pair in findings.damaged]
            verdicts = await self._cell_scrubber.cell_repair.repair(keys, decide=True)
            for key, verdict in verdicts.items():
                notes[key] = verdict.why + ("; its last value is lost" if verdict.lost else "")
        if link is None:
            return notes
        if findings.lacking:
            await self._cell_scrubber.join_lacking(findings.lacking, link.name)
            self._cell_scrubber.recount_soon()
        own = await self._async_store.read(  # read again, as it may have been repaired
            lambda snapshot: [snapshot.cell(pair.key) for pair in findings.damaged_there]
        )
        rows = [pair.here for pair in findings.lacking_there if pair.here is not None]
        rows += [cell[0] for cell in own if cell is not None]
        if rows:
            await self._ranges.offer(link, rows)
        return notes

    async def _compare_again(
        self, walk: Walk, wrong: set[tuple[DifferenceKind, Key]]
    ) -> set[tuple[DifferenceKind, Key]]:
        """The last page's differences that remain, after waiting a while for them to disappear."""
        deadline_s = asyncio.get_running_loop().time() + CELLS_RECHECK_S
        while True:
            left = wrong & _by_kind(await walk.repeat()).keys()
            if not left or asyncio.get_running_loop().time() > deadline_s:
                return left
            await asyncio.sleep(POLL_S)

    # --- sums ------------------------------------------------------------------------------

    async def _sums(self) -> None:
        report = self.report
        report.step, report.progress = "sums", 1 / 3
        repair, left = report.options.repair, set[tuple[DifferenceKind, str, str, str]]()
        if repair:
            result = await self._cell_scrubber.recount_and_correct()
            if result:
                left = set(_wrong_sums(await self._cell_scrubber.recount()))
        else:
            result = await self._cell_scrubber.recount()
        for wrong, (stored, counted) in _wrong_sums(result).items():
            kind, board, member, slot = wrong
            if report.includes(board):
                is_repaired = repair and wrong not in left
                difference = AuditDifference(
                    kind, board, member, slot, "", stored, counted, is_repaired
                )
                report.add(difference, [member.encode()])

    # --- ranks -----------------------------------------------------------------------------

    async def _ranks(self) -> None:
        report = self.report
        boards: dict[str, Board | None] = {board.name: board for board in self._peers.state.catalog}
        if await self._async_store.read(has_profiles):
            boards[PROFILES] = None
        names = [*filter(report.includes, boards)]
        for number, name in enumerate(names):
            report.step = f"ranks of {name}"
            report.progress = (2 + number / len(names)) / 3
            part = AuditPart(name)
            report.boards.append(part)
            try:
                await self._board(boards[name], part)
            except (RedisError, OSError) as error:
                part.reason = Reason.UNREACHABLE
                part.skipped = f"Redis is unreachable: {words_of(error)}"

    async def _board(self, board: Board | None, part: AuditPart) -> None:
        """Compare all windows of a board, or the profiles for None. A repair rebuilds them all."""
        windows: Sequence[BoardWindow | None] = self._projector.followed_windows(part.name)
        if not windows:  # comparing the default window gives the reason
            windows = [None if board is None else board.place(board.resolve(None, self._now_ms()))]
        results = [await self._compare(board_window) for board_window in windows]
        part.compared = sum(result.members for result in results)
        part.differences = sum(result.count for result in results)
        unsettled = sum(result.unsettled for result in results)
        skipped = next((result for result in results if result.reason), None)
        if skipped is not None:
            part.reason, part.skipped = skipped.reason, skipped.skipped
        elif unsettled:
            behind = any(result.behind for result in results)
            part.reason = Reason.BEHIND if behind else Reason.CHANGING
            how = "did not reach Redis in time" if behind else "kept changing"
            part.skipped = f"members whose scores {how}: {unsettled}"
        repaired = (
            self.report.options.repair
            and part.differences > 0
            and self._projector.rebuild([part.name]) is not None
        )
        for board_window, result in zip(windows, results, strict=True):
            if result.count:
                left = await self._remaining_after_repair(board_window) if repaired else None
                self._report_ranks(board_window, result, left)

    def _report_ranks(
        self, board_window: BoardWindow | None, result: Comparison, left: set[bytes] | None
    ) -> None:
        """Report a window's differences. `left` are those after a repair; None if unknown."""
        report = self.report
        for each in result.differences:
            report.add(
                AuditDifference(
                    kind=DifferenceKind.RANK,
                    board=PROFILES if board_window is None else board_window.board.name,
                    member=each.member.decode(errors="backslashreplace"),
                    slot=""
                    if board_window is None or board_window.counted.series.endless
                    else board_window.window.id,
                    other="redis",
                    here=each.in_sqlite,
                    there=each.in_redis,
                    mended=left is not None and each.member not in left,
                ),
                [each.member],
            )
        unlisted = result.count - len(result.differences)
        report.found += unlisted
        report.mended += unlisted if left is not None and not left else 0

    async def _compare(self, board_window: BoardWindow | None) -> Comparison:
        """Compare a window, waiting up to FILLING_S if it is being rebuilt."""
        deadline_s = asyncio.get_running_loop().time() + FILLING_S
        while True:
            log = self._peers.state.log
            comparer = (
                ProfileComparer(self._async_store, self._client, log)
                if board_window is None
                else WindowComparer(self._async_store, self._client, board_window, log)
            )
            result = await comparer.compare_all()
            if result.reason != Reason.FILLING or asyncio.get_running_loop().time() > deadline_s:
                return result
            await asyncio.sleep(POLL_S)

    async def _remaining_after_repair(self, board_window: BoardWindow | None) -> set[bytes] | None:
        """The members that still differ after a window was rebuilt; None if that is unknown."""
        deadline_s = asyncio.get_running_loop().time() + RANKS_RECHECK_S
        while True:
            result = await self._compare(board_window)
            if not (result.count or result.reason):
                return set()
            if asyncio.get_running_loop().time() > deadline_s:
                return None if result.reason else {each.member for each in result.differences}
            await asyncio.sleep(POLL_S)


def _by_kind(findings: Findings) -> dict[tuple[DifferenceKind, Key], Pair]:
    """A page's differences, by kind and cell.

    A cell is reported once, under its first kind. A forked cell is also lacking on one side, so
    the forked cells come first.
    """
    forked = {(DifferenceKind.FORKED, pair.key): pair for pair in findings.forked}
    return forked | {
        (DifferenceKind(kind), pair.key): pair
        for kind, pairs in findings._asdict().items()
        for pair in pairs
    }


def _wrong_sums(
    result: Recount,
) -> dict[tuple[DifferenceKind, str, str, str], tuple[str, str]]:
    """The wrong sums of a recount: (kind, board, member, sum) -> (stored, recomputed)."""
    wrong: dict[tuple[DifferenceKind, str, str, str], tuple[str, str]] = {}
    bucket = DifferenceKind.BUCKET
    for number, stored, counted in result.sums:
        wrong[bucket, "", "", f"bucket {number}"] = (_sum_text(stored), _sum_text(counted))
    for (space, member), stored_total, counted_total in result.totals:
        board, name, _ = cell_name((space, member, b""))
        texts = [
            "none" if total is None else f"score {total.score}"
            for total in (stored_total, counted_total)
        ]
        wrong[DifferenceKind.TOTAL, board, name, ""] = (texts[0], texts[1])
    if result.flips and not result.sums:
        wrong[bucket, "", "", "root"] = ("wrong", "the XOR of all cells")
    if result.missing and not result.sums:
        stored_cells = result.cells - result.missing
        wrong[bucket, "", "", "number of cells"] = (f"{stored_cells}", f"{result.cells}")
    return wrong


def _sum_text(part: tuple[int, ...]) -> str:
    return f"{part[0] % 2**64:016x} of {part[1]} cells"


def _slot_text(slot: bytes, ring: Ring) -> str:
    """The kind of a slot, and the agent or name that it belongs to."""
    try:
        kind = Kind(slot[0])
    except (ValueError, IndexError):
        return f"unknown {slot.hex()}"
    word = kind.name.lower()
    if kind in KINDS_OF_REPLICA and len(slot) >= 9:
        inc = incarnation_of(slot)
        owner = next((agent.name for agent in ring.agents.values() if inc in agent.incs), "")
        return f"{word} of {owner or 'an agent'}, incarnation {inc:x}"
    return f"{word} of {name_of(slot)}" if kind in KINDS_OF_NAME else word


def _value_text(row: Row | None) -> str:
    """A cell's value and the write that made it."""
    if row is None:
        return "nothing"
    more = f", {len(row.body)} bytes" if row.body else ""
    by = f"{row.inc:x}-{row.seq}" if type(row.inc) is int else f"{row.inc!r}"
    return f"{row.major}, {row.minor}{more} (write {by})"
