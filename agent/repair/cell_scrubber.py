"""Cell scrubber: compares all cells with peers and recounts all sums, in the background.

    pass     a slow walk over all cells, with each peer in turn; a fast one with a peer that reports
             the same writes but has different cells
    recount  once a day, and after a repair, all sums over cells are recomputed

Corrupt cells go to `cell_repair.py`. Reads run on dedicated threads, at a limited rate; changes go
through the commit queue.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import structlog

from agent.boards.erasures import REDACTED
from agent.crdt.cell import Key
from agent.crdt.space import is_own
from agent.errors import ExchangeRefused, StoreError
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.peers import Peers
from agent.repair.cell_repair import CellRepair, cell_name, log_fields
from agent.repair.page_compare import (
    PAGE_CELLS,
    START,
    Findings,
    Page,
    PageAnswer,
    Pair,
    Position,
    compare,
    end_of,
    read_page,
)
from agent.repair.range_calls import CELLS_MAX, Ranges
from agent.repair.recount import Recount, Recounting
from agent.replica.collection import DeleteCells
from agent.replica.received import RepairCorrupt, RepairMissing
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.pace import Pace, is_serving, slowdown
from agent.store.async_store import AsyncStore
from agent.store.committer import Commit
from agent.store.own_spaces import impossible_in
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

DIVERGED_WAIT_S, DIVERGED_WAIT_MAX_S = 10.0, 600.0  # between fast passes with the same peer
FIRST_RECOUNT_S = 600.0  # after startup, unless `repair.recount_s` is less
CHECK_S = 0.5  # between checks for a diverged peer or a recount that is due
BUSY_PAGE_CELLS = 64  # of a slow pass while clients wait: about 2 ms with the interpreter lock
PAGE_COST_CELLS = 50  # the minimum cost of a page for rate limiting
SPACE_COST_CELLS = 200  # the same for a space's last page in a slow pass, as many may be small
LOGGED_MAX = 20  # differences of one recount
DROP_CELLS = 20  # per transaction, which reads all cells of each one's member


class Walk:
    """One pass over all cells, page by page, locally or with a peer. Read-only.

    Only the first page is read of a space that appears after the pass began. Key buckets fill
    faster than a pass reads them, so it would otherwise never reach the boards that follow.
    """

    def __init__(
        self, async_store: AsyncStore, ranges: Ranges, link: PeerConnection | None
    ) -> None:
        self._async_store = async_store
        self._ranges = ranges
        self.link = link
        self.done = False
        self.cells = 0
        self._space, self._after = b"", START
        self._initial_spaces: set[bytes] | None = None
        self._last: tuple[bytes, Position, Position | None] = (b"", START, None)

    async def step(self, cells_max: int = PAGE_CELLS) -> Findings:
        """Compare the next page. Call it until `done`.

        Raises:
            ExchangeRefused: the peer is unreachable; the next call compares the same page.
            StoreError: the file cannot be read.
        """
        if self._initial_spaces is None:
            self._initial_spaces = set(await self._async_store.read(SqliteSnapshot.spaces))
        link, space, after = self.link, self._space, self._after
        log = 0 if link is None else link.log
        page: Page = await self._async_store.read(
            lambda snapshot: read_page(snapshot, space, after, log, limit=cells_max)
        )
        response = None if link is None else await self._ranges.compare(link, page)
        findings = await self._findings(page, response)
        end = page.upto if response is None else end_of(page, response)
        self._last = (space, after, end)
        self.cells += len(page.cells)
        is_new = after == START and page.cells and space not in self._initial_spaces
        if end is not None and not is_new:
            self._after = end
        else:
            spaces = {page.following, None if response is None else response.following} - {None}
            self.done = not spaces
            if not self.done:
                self._space, self._after = min(space for space in spaces if space), START
        return findings

    async def repeat(self) -> Findings:
        """Compare the last page again, after a repair.

        Raises:
            ExchangeRefused, StoreError: as `step`.
        """
        link, (space, after, upto) = self.link, self._last
        log = 0 if link is None else link.log
        page: Page = await self._async_store.read(
            lambda snapshot: read_page(snapshot, space, after, log, upto=upto, limit=CELLS_MAX)
        )
        response = None if link is None else await self._ranges.compare(link, page)
        return await self._findings(page, response)

    async def _findings(self, page: Page, response: PageAnswer | None) -> Findings:
        """A page's errors, except erased or expired cells, which either agent may be deleting."""
        state = self._async_store.store.state()
        findings = compare(page, response).without(state.erased).without_expired(state)
        if findings.lacking_there and self.link is not None:
            names = {name for pair in findings.lacking_there for name in pair.names()}
            findings = findings.without(await self._ranges.erasures(self.link, names))
        return findings


class CellScrubber:
    """Finds wrong cells and sums, and has them repaired, until it is cancelled.

    Args:
        ranges: calls that compare cells with peers.
        async_store: a dedicated one, so that it never delays exchanges and reads.
    """

    def __init__(self, peers: Peers, ranges: Ranges, async_store: AsyncStore) -> None:
        self._peers = peers
        self.ranges = ranges
        self.async_store = async_store
        self._settings = peers.config.repair
        self._loop = BackgroundLoop("cell_scrubber", self._turn, retry_s=CHECK_S)
        self.cell_repair = CellRepair(peers, ranges, async_store, self.recount_soon)
        self.counts = self.cell_repair.counts
        self._pace = Pace()
        self._stopping = False
        # These times are on the event loop's clock.
        self._pass_at = 0.0
        self._recount_at: float | None = None
        self._recounted_at = float("-inf")
        self._recounting = asyncio.Lock()
        self._waits: dict[str, tuple[float, float]] = {}  # diverged peer -> (not before, next wait)
        self._last_peer = ""
        ranges.repaired = self.recount_soon

    def committed(self, commit: Commit) -> None:
        """Record the corrupt cells that a commit encountered. Called after each commit."""
        for key in commit.damaged:
            self._peers.found_damage(key)

    async def run(self) -> None:
        """Compare and repair until cancelled.

        Raises:
            StoreError: the file itself has become unreadable.
        """
        now = asyncio.get_running_loop().time()
        self._recount_at = now + min(FIRST_RECOUNT_S, self._settings.recount_s)
        try:
            async with asyncio.TaskGroup() as loops:
                loops.create_task(self.async_store.watch())
                loops.create_task(self.cell_repair.run())
                loops.create_task(self._loop.run())
        finally:
            self._stopping = True

    def walk(self, link: PeerConnection | None) -> Walk:
        """A walk over all cells, from the first one."""
        return Walk(self.async_store, self.ranges, link)

    async def pace(self, cells: int) -> None:
        """Pause after comparing cells, to keep to the fast rate, which audits use."""
        await self._pace.rest(max(cells, PAGE_COST_CELLS) / self._settings.fast_cells_per_s)

    # --- passes ----------------------------------------------------------------------------

    async def _turn(self) -> float:
        """Run what is due: a pass with a diverged peer, a recount, or the next slow pass."""
        await self._run_urgent_work()
        loop = asyncio.get_running_loop()
        if loop.time() >= self._pass_at:
            try:
                await self._pass(self._next_peer(), fast=False)
            finally:
                self._pass_at = loop.time() + self._settings.rest_s
        return min(CHECK_S, self._pass_at - loop.time())

    async def _run_urgent_work(self) -> None:
        """Compare cells with a diverged peer, and recount sums if that is due."""
        diverged = self._diverged()
        if diverged is not None:
            logger.error("states_differ", peer=diverged.name, hint="both claim the same writes")
            self._back_off(diverged.name)
            await self._pass(diverged, fast=True)
            self.recount_soon()
        if self._recount_is_due():
            await self.recount_and_correct()

    def _recount_is_due(self) -> bool:
        now = asyncio.get_running_loop().time()
        return self._recount_at is not None and now >= self._recount_at

    def _next_peer(self) -> PeerConnection | None:
        """The next reachable peer, in rotation; None if there is none."""
        links = [link for agent in self._peers.others() if (link := self._reachable(agent.name))]
        links.sort(key=lambda link: (link.name <= self._last_peer, link.name))
        if not links:
            return None
        self._last_peer = links[0].name
        return links[0]

    def _reachable(self, name: str) -> PeerConnection | None:
        link = self._peers.link_of(name)
        return link if link is not None and link.log and not link.failures_in_a_row else None

    def _diverged(self) -> PeerConnection | None:
        """A peer with the same writes but different cells that is due for a fast pass."""
        now = asyncio.get_running_loop().time()
        for link in self._peers.links.values():
            if not link.has_diverged:
                self._waits.pop(link.name, None)
            elif link.log and now >= self._waits.get(link.name, (0.0, 0.0))[0]:
                return link
        return None

    def _back_off(self, name: str) -> None:
        wait_s = min(DIVERGED_WAIT_MAX_S, self._waits.get(name, (0.0, DIVERGED_WAIT_S))[1])
        now = asyncio.get_running_loop().time()
        self._waits[name] = (now + wait_s, 2 * wait_s)

    async def _pass(self, link: PeerConnection | None, *, fast: bool) -> None:
        """Walk over all cells, and continue locally if the peer becomes unreachable."""
        walk = self.walk(link)
        repaired = False
        while not walk.done:
            before = walk.cells
            cells_max = BUSY_PAGE_CELLS if is_serving() and not fast else PAGE_CELLS
            try:
                findings = await walk.step(cells_max)
            except ExchangeRefused as error:
                peer = link.name if link else ""
                logger.info("scrub_continues_alone", peer=peer, error=str(error))
                walk.link = None
                continue
            self.counts.cells += walk.cells - before
            repaired = await self._handle(findings, walk.link) or repaired
            if fast:
                await self.pace(walk.cells - before)
                continue
            cells = walk.cells - before
            cost = cells if cells == cells_max else max(cells, SPACE_COST_CELLS)
            await self._rest(cost * slowdown() / self._settings.cells_per_s)
            await self._run_urgent_work()
        self.counts.passes += 1
        if repaired:
            self.recount_soon()

    async def _handle(self, findings: Findings, link: PeerConnection | None) -> bool:
        """Repair or report a page's findings; returns whether any local cell was wrong."""
        peer = link.name if link else ""
        for pair in findings.damaged:
            self._peers.found_damage(pair.key)
        for pair in findings.forked:
            fields = log_fields(pair, self._peers.state.erased)
            logger.error("write_with_two_values", **fields, peer=peer)
        if findings.lacking:
            await self.join_lacking(findings.lacking, peer)
        return bool(findings.damaged or findings.lacking)

    async def join_lacking(self, pairs: Sequence[Pair], peer: str) -> int:
        """Join cells that a peer has and this agent should have; returns how many changed.

        Raises:
            Refused: the writer is busy or the agent is stopping.
        """
        for pair in pairs:
            fields = log_fields(pair, self._peers.state.erased)
            logger.error("acknowledged_cell_missing", **fields, peer=peer)
        rows = tuple(pair.there for pair in pairs if pair.there is not None)
        changed = (await self._peers.queue.submit(RepairMissing(rows, peer))).changed
        self.counts.repaired += changed
        return changed

    async def _rest(self, seconds: float) -> None:
        """Sleep, but return early if a peer diverges or a recount is due."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + seconds
        while (left := deadline_s - loop.time()) > 0:
            await asyncio.sleep(min(CHECK_S, left))
            if self._recount_is_due() or self._diverged() is not None:
                return

    # --- recounts --------------------------------------------------------------------------

    def recount_soon(self) -> None:
        """Schedule a recount: sums may be wrong after a repair."""
        now = asyncio.get_running_loop().time()
        self._recount_at = max(now, self._recounted_at + self._settings.rest_s)

    async def recount(self, *, is_paced: bool = True) -> Recount:
        """Recompute all sums from the cells, without changing anything.

        Args:
            is_paced: keep to the fast rate, which leaves time for requests.

        Raises:
            StoreError: the file cannot be read, or the agent is stopping.
        """
        counting, pace = await self.async_store.read(Recounting), Pace()
        while not counting.done:
            if self._stopping:
                raise StoreError("the agent is stopping")
            cells = await self.async_store.read(counting.step)
            if is_paced:
                await pace.rest(cells / self._settings.fast_cells_per_s)
        self.counts.recounts += 1
        return counting.result

    async def recount_and_correct(self, *, is_paced: bool = True) -> Recount:
        """Recompute all sums from the cells, correct the wrong ones, and return those.

        A correction adds the difference, which preserves concurrent writes. Two concurrent recounts
        would both add it, so the second one waits.

        Raises:
            StoreError: the file cannot be read, or the agent is stopping.
            Refused, Indefinite: the change was not stored.
        """
        async with self._recounting:
            self._recounted_at = asyncio.get_running_loop().time()
            self._recount_at = self._recounted_at + self._settings.recount_s
            result = await self.recount(is_paced=is_paced)
            for cell in result.damaged:
                self._peers.found_damage(cell.row.key)
            await self._correct(result)
        return result

    async def _correct(self, result: Recount) -> None:
        for run, kept, counted in result.sums[:LOGGED_MAX]:
            logger.error("bucket_sum_wrong", bucket=run, kept=kept[:2], counted=counted[:2])
        for total in result.totals[:LOGGED_MAX]:
            space, member = total.member
            board, name, _ = cell_name((space, member, b""))
            name = REDACTED if self._peers.state.erased.closed(member) else name
            logger.error(
                "total_wrong", board=board, member=name, kept=total.kept, counted=total.counted
            )
        if result.flips or result.missing:
            logger.error("root_or_cell_count_wrong", missing_cells=result.missing)
        if result:
            await self._peers.queue.submit(RepairCorrupt(fix=result.fix()))
            self.counts.sums += len(result.sums) + len(result.totals)
        await self._quarantine(result.impossible)

    async def set_own_aside(self) -> None:
        """Quarantine impossible values in the internal spaces. Call before the agent serves.

        An older version may have accepted them.

        Raises:
            StoreError: the file cannot be read.
            Refused, Indefinite: the change was not stored.
        """

        def read(snapshot: SqliteSnapshot) -> list[Key]:
            own = filter(is_own, snapshot.spaces())
            return [key for space in own for key in impossible_in(snapshot.connection, space)]

        await self._quarantine(await self.async_store.read(read))

    async def _quarantine(self, impossible: Sequence[Key]) -> None:
        for start in range(0, len(impossible), DROP_CELLS):
            keys = tuple(impossible[start : start + DROP_CELLS])
            logger.error("impossible_values_set_aside", cells=len(keys))
            await self._peers.queue.submit(DeleteCells(keys))
