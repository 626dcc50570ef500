"""Purge of erased names: finds the cells that still hold them.

Cells with a known name as member are found by seeks, in every space. Where the name may be an actor
or a candidate, and everywhere if the tombstone has dropped the name, each cell is read. Names are
also in the rows of finals, which keep their digests.

The file is read in bounded steps, each in a snapshot of its own. No cell that an erasure forbids is
accepted once its tombstone is here, so the part that was read stays clean.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from agent.boards.erasures import Erasures
from agent.boards.final_rows import CHUNK_ROWS, without_names
from agent.boards.possible import ASIDE
from agent.crdt.cell import Key, Row
from agent.crdt.fingerprint import is_row
from agent.crdt.group import DIVISIONS_MEMBER, GROUP_KINDS
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import Kind
from agent.crdt.space import ERASED_SPACE, is_own
from agent.limits import SLOT_BYTES_MAX
from agent.replica.final_marks import StoreFinalChunks
from agent.store.finals import chunks_after
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 1_000  # read in one step
SPACES_MAX = 1_000  # searched in one step
_LAST_SLOT = b"\xff" * (SLOT_BYTES_MAX + 1)
_START = (b"", b"")


class PurgeStep(NamedTuple):
    """The result of one step.

    cells: to be deleted.
    looked: how many cells, spaces or rows the step has read.
    chunks: of finals, rewritten without the names.
    """

    cells: list[Key]
    looked: int
    chunks: tuple[StoreFinalChunks, ...] = ()


class Purge:
    """One pass over the file for some tombstones. It changes nothing.

    Args:
        erased: all erasures; the pass reports every cell that one of them forbids.
        names: those for which the pass is made; None if some are unknown: then every cell is read.
    """

    def __init__(self, erased: Erasures, names: Collection[bytes] | None) -> None:
        self._erased = erased
        self._names = sorted(names or ())
        self._everywhere = names is None
        self._space, self._after = b"", _START
        self._slot = b""
        self._scanned = False
        self._chunk = 0  # of a final, read last
        self.done = False
        self.is_whole = True  # until a damaged cell or a name in a chunk has to stay

    def step(self, snapshot: SqliteSnapshot) -> PurgeStep:
        """Read the next part. Call it until `done`, each time with a newer snapshot."""
        if self._names:
            cells: list[Key] = []
            looked, spaces = 0, snapshot.spaces()
            while self._names and looked < SPACES_MAX:
                found = self._seek(snapshot, spaces)
                cells, looked = cells + found.cells, looked + found.looked + 1
            return PurgeStep(cells, looked)
        if not self._scanned:
            return self._scan(snapshot)
        return self._read_final(snapshot)

    def _seek(self, snapshot: SqliteSnapshot, spaces: Sequence[bytes]) -> PurgeStep:
        """The cells of one name as a member, in the next spaces."""
        name = self._names[-1]
        cells: list[Key] = []
        looked = 0
        for space in spaces:
            if space < self._space:
                continue
            after = (name, self._slot if space == self._space else b"")
            left = PAGE_CELLS - len(cells)
            page = snapshot.stored_after(space, after, (name, _LAST_SLOT), left)
            cells += [cell.row.key for cell in page if self._forbids(cell.row)]
            looked += 1 + len(page)
            self._space, self._slot = space, page[-1].row.slot if page else after[1]
            if len(page) == left or looked >= SPACES_MAX:
                return PurgeStep(cells, looked)
        self._names.pop()
        self._space, self._slot = b"", b""
        return PurgeStep(cells, looked)

    def _scan(self, snapshot: SqliteSnapshot) -> PurgeStep:
        """The next cells that may have a name in their slot or body."""
        looked = 0
        while looked < SPACES_MAX:
            if self._after == _START and not self._may_name(snapshot, self._space):
                page = []
            else:
                page = snapshot.stored_after(self._space, self._after, None, PAGE_CELLS)
            looked += 1 + len(page)
            if len(page) == PAGE_CELLS:
                self._after = (page[-1].row.member, page[-1].row.slot)
            else:
                following = snapshot.space_after(self._space)
                self._scanned = following is None
                self._space, self._after = following or b"", _START
            cells = [cell.row.key for cell in page if self._forbids(cell.row)]
            if page or self._scanned:
                return PurgeStep(cells, looked)
        return PurgeStep([], looked)

    def _may_name(self, snapshot: SqliteSnapshot, space: bytes) -> bool:
        """Whether to read each cell of a space. All have the same rule, so the first one tells."""
        if self._everywhere:
            return space != ERASED_SPACE
        first = snapshot.stored_after(space, _START, None, 1)
        if first and first[0].row.slot[0] == Kind.DIVISION:
            first = snapshot.stored_after(space, (DIVISIONS_MEMBER, b"\xff"), None, 1)
        if not first or is_own(space):
            return False
        row = first[0].row  # a group without a score does not reveal the rule
        return row.member == SKETCH_MEMBER or row.slot[0] in (Kind.FLAG, ASIDE, *GROUP_KINDS)

    def _read_final(self, snapshot: SqliteSnapshot) -> PurgeStep:
        """The next chunk of a final. A rewritten one comes again at the end."""
        page = chunks_after(snapshot, self._chunk, 1)
        self._chunk = page[0][0] if page else self._chunk
        self.done = not page
        chunks = []
        for _, space, hash_, number, chunk in page:
            try:
                kept = without_names(chunk, self._erased.closed)
            except ValueError:  # unreadable: a request for this final fails too
                continue
            if kept is not None:
                chunks.append(StoreFinalChunks(space, hash_, ((number, kept),), None))
        return PurgeStep([], CHUNK_ROWS * len(page), tuple(chunks))

    def _forbids(self, row: Row) -> bool:
        """Whether an erasure forbids a row. A damaged row is repaired first."""
        named = type(row.member) is bytes and type(row.slot) is bytes and bool(row.slot)
        return named and is_row(row) and self._erased.forbids(row)
