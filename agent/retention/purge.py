"""Purge of erased names: finds the cells that still hold them.

Cells with a known name as member are found by `Snapshot.locate`. Where the name may be an actor
or a candidate, and everywhere if the tombstone has dropped the name, each cell is read. Names are
also in the lists of final standings, whose rows keep their digests. A user's display name may
also be in the profile of a guest that was merged into it.

The file is read in bounded steps, each in a snapshot of its own. No cell that an erasure forbids is
accepted once its tombstone is here, so the part that was read stays clean.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from agent.boards.erasures import Erasures
from agent.boards.finals.rows import CHUNK_ROWS, unpack_chunk
from agent.crdt.cell import Key, MemberKey, Row
from agent.crdt.fingerprint import Stored, is_row, is_value
from agent.crdt.group import DIVISIONS_MEMBER
from agent.crdt.merge_record import ALL_BOARDS, merged_into, scopes_in
from agent.crdt.profile import MERGED_AWAY, PROFILE_SLOT
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import KINDS_OF_KEY, TALLIED_KINDS, Kind
from agent.crdt.space import ERASED_SPACE, PROFILES_SPACE, is_own, shape_prefix
from agent.crdt.tier import is_tiers_space
from agent.limits import SLOT_BYTES_MAX
from agent.scheduling.pace import Pace
from agent.store.lists.folder import ListFolder
from agent.store.lists.old_rows import OldChunk, old_chunk_after
from agent.store.reads import Snapshot
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 1_000  # read in one step
SPACES_MAX = 1_000  # searched in one step
PROBES_PER_CELL = 10  # of `Snapshot.locate`, which cost as much as reading one cell
GUESTS_MAX = 100  # whose profiles one transaction deletes
LISTS_STEP_S = 0.02
LAST_SLOT = b"\xff" * (SLOT_BYTES_MAX + 1)
_START = (b"", b"")
# Kinds that only rules without stored actors write. Any other, such as a group, reveals no rule.
_WITHOUT_ACTORS = (TALLIED_KINDS - {Kind.FLAG}).union(
    KINDS_OF_KEY, (Kind.BEST, Kind.LATEST, Kind.OVERLAY, Kind.SINCE_CORRECTION)
)


def spaces_to_scan(snapshot: Snapshot, spaces: Iterable[bytes]) -> list[bytes]:
    """Omit the windows whose boards' definitions rule out actors and trend candidates."""
    skipped = {
        counted.prefix
        for board in snapshot.state.catalog
        if not (board.scoring.keeps_actors or board.scoring.sketched)
        for counted in board.counted
    }
    return [each for each in spaces if not each or shape_prefix(each) not in skipped]


def may_have_mentions(snapshot: Snapshot, space: bytes) -> bool:
    """Whether a space may name actors or candidates. Its cells share a rule, so the first tells."""
    first = snapshot.stored_after(space, _START, None, 1)
    if first and first[0].row.slot[0] == Kind.DIVISION:
        first = snapshot.stored_after(space, (DIVISIONS_MEMBER, b"\xff"), None, 1)
    if not first or is_own(space) or is_tiers_space(space):
        return False
    row = first[0].row
    return row.member == SKETCH_MEMBER or row.slot[0] not in _WITHOUT_ACTORS


class PurgeStep(NamedTuple):
    """The result of one step.

    cells: to be deleted.
    looked: how many cells, spaces or rows the step has read.
    chunk: rows that an older version stored, if they hold erased names. ids: of their tombstones.
    guests: members whose profiles are to be deleted.
    """

    cells: list[Key]
    looked: int
    chunk: OldChunk | None = None
    ids: frozenset[bytes] = frozenset()
    guests: Sequence[bytes] = ()


class CellSearch:
    """One pass over the cells for some tombstones. The simulator runs it too.

    Args:
        erased: all erasures; the pass reports every cell that one of them forbids.
        names: those for which the pass is made; None if some are unknown: then every cell is read.
    """

    def __init__(self, erased: Erasures, names: Collection[bytes] | None) -> None:
        self._erased, self._names, self._everywhere = erased, sorted(names or ()), names is None
        self._located: list[MemberKey] = []  # still to be read, like `_unscanned` from the end
        self._unscanned: list[bytes] = []
        self._space_count = 0
        self._after = _START
        self.done = False

    def step(self, snapshot: Snapshot) -> PurgeStep:
        """Read the next part. Call it until `done`, each time with a newer snapshot."""
        if not self._space_count:
            self._plan(snapshot)
        cells: list[Key] = []
        looked = 0
        while looked < SPACES_MAX and not self.done:
            if self._names and not self._located:
                count = max(1, SPACES_MAX * PROBES_PER_CELL // self._space_count)
                names, self._names = self._names[:count], self._names[count:]
                self._located = sorted(snapshot.locate(names), reverse=True)
                looked += len(names) * self._space_count // PROBES_PER_CELL
            elif self._located or self._unscanned:
                page = self._next_page(snapshot)
                cells += [cell.row.key for cell in page if self._forbids(cell.row)]
                looked += 1 + len(page)
                if cells and not self._located:  # delete them before the scan finds them again
                    break
            else:
                self.done = True
        return PurgeStep(cells, looked)

    def _plan(self, snapshot: Snapshot) -> None:
        """Choose the spaces to scan. Those that appear later have no forbidden cells."""
        spaces = snapshot.spaces()
        self._space_count = len(spaces) + 1
        self._unscanned = (spaces if self._everywhere else spaces_to_scan(snapshot, spaces))[::-1]

    def _next_page(self, snapshot: Snapshot) -> list[Stored]:
        """The next cells of a located member, or else those that may name an actor or candidate."""
        if self._located:
            space, name = self._located[-1]
            after = name, self._after[1]
            page = snapshot.stored_after(space, after, (name, LAST_SLOT), PAGE_CELLS)
        elif self._after != _START or self._may_name(snapshot, self._unscanned[-1]):
            page = snapshot.stored_after(self._unscanned[-1], self._after, None, PAGE_CELLS)
        else:
            page = []
        if len(page) == PAGE_CELLS:
            self._after = page[-1].row[1:3]
        else:
            self._after = _START
            (self._located or self._unscanned).pop()
        return page

    def _may_name(self, snapshot: Snapshot, space: bytes) -> bool:
        """Whether to read each cell of a space."""
        return space != ERASED_SPACE if self._everywhere else may_have_mentions(snapshot, space)

    def _forbids(self, row: Row) -> bool:
        """Whether an erasure forbids a row. A damaged row is repaired first."""
        named = type(row.member) is bytes and type(row.slot) is bytes and bool(row.slot)
        return named and is_row(row) and self._erased.forbids(row)


class GuestSearch:
    """One pass over the profiles, for the guests that may have an erased user's display name.

    A guest's record has only a hash of its user. After a merge of some boards, that is compared
    with each name. After a merge of all boards, the guest must have no profile, whoever its user
    is. Version 0.10.0 left such profiles, and the user's name may have been dropped since.
    """

    def __init__(self, names: Collection[bytes]) -> None:
        self._names, self._after = names, b""
        self.done = False

    def step(self, snapshot: SqliteSnapshot) -> PurgeStep:
        """As `CellSearch.step`."""
        members = snapshot.members_after(PROFILES_SPACE, self._after, PAGE_CELLS)
        self.done = not members
        guests, probes = list[bytes](), 0
        for member, slots in members:
            self._after = member
            probes += len(slots)
            cells = {slot: value for slot, value in slots if is_value(value)}
            _, _, profile = cells.get(PROFILE_SLOT, MERGED_AWAY)
            if not profile or not (scopes := scopes_in(cells)):
                continue
            if ALL_BOARDS in scopes or any(
                merged_into(member, user, scope).keys() <= cells.keys()
                for user in self._names
                for scope in scopes
            ):
                guests.append(member)
            probes += len(self._names) * len(scopes)
            if probes >= PAGE_CELLS * PROBES_PER_CELL or len(guests) == GUESTS_MAX:
                break
        return PurgeStep([], probes // PROBES_PER_CELL, guests=guests)


class Purge:
    """Searches cells, guests' profiles, old rows and the lists. It changes only the lists."""

    def __init__(
        self, erased: Erasures, names: Collection[bytes] | None, lists: ListFolder
    ) -> None:
        self.erased, self.cells = erased, CellSearch(erased, names)
        users = [each.name for each in erased.unfinished() if each.name] if names is None else names
        self._guests = GuestSearch(users)
        self._lists = lists.erasing(erased, names, Pace())
        self._rowid: int | None = 0  # of the old chunk that was read last; None after all
        self.done = False
        self.is_whole = True  # until a damaged cell has to stay

    def step(self, snapshot: SqliteSnapshot) -> PurgeStep:
        """As `CellSearch.step`."""
        if not self.cells.done:
            return self.cells.step(snapshot)
        if not self._guests.done:
            return self._guests.step(snapshot)
        if self._rowid is not None:
            return self._read_old_chunk(snapshot, self._rowid)
        until_s = time.monotonic() + LISTS_STEP_S
        self.done = not any(time.monotonic() > until_s for _ in self._lists)
        return PurgeStep([], 0)

    def _read_old_chunk(self, snapshot: SqliteSnapshot, rowid: int) -> PurgeStep:
        chunk = old_chunk_after(snapshot.connection, rowid)
        self._rowid = None if chunk is None else chunk.rowid
        if chunk is None:
            return self.step(snapshot)
        try:
            names = [row.member for row in unpack_chunk(chunk.body) if row.member is not None]
        except ValueError:  # corrupt, and deleted with the others
            names = []
        ids = frozenset(each.id for each in map(self.erased.find, names) if each is not None)
        return PurgeStep([], CHUNK_ROWS, chunk if ids else None, ids)
