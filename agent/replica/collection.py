"""Garbage collection operations: set retention marks, delete cells and confirm erasures.

agent/retention/due.py decides which are due.
"""

from __future__ import annotations

from dataclasses import dataclass

from agent.boards import erasures
from agent.boards.due_marks import DueMark
from agent.boards.possible import ASIDE, is_possible
from agent.boards.rules.counting import ReadSet
from agent.boards.windows.retention_marks import cell_of
from agent.crdt import heavy_hitters
from agent.crdt.cell import Key, Row
from agent.crdt.group import erased_seat
from agent.crdt.slot import TALLIED_KINDS, Kind
from agent.crdt.space import BANS_SPACE, is_own
from agent.crdt.total import Total, grown, total_of
from agent.entry import pseudonym
from agent.limits import INT64_MAX
from agent.replica.join import Join
from agent.replica.operation import Operation, StoreOperation
from agent.replica.write_batch import WriteBatch


@dataclass(frozen=True, slots=True)
class SetRetentionMarks(Operation):
    """Record how far series are closed, acknowledged and collected (`DueMark`)."""

    marks: tuple[DueMark, ...]

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The cells of this agent's marks."""
        agent = batch.state.agent
        return ReadSet({cell_of(m.kind, m.series, agent, m.window)[0] for m in self.marks})

    def apply(self, batch: WriteBatch) -> bool:
        """Write the marks that advance, and give uncovered marks with `again` a new stamp."""
        changed = False
        for mark in self.marks:
            state = batch.state
            inc = state.inc if mark.kind == Kind.CLOSE else 0
            key, value = cell_of(mark.kind, mark.series, state.agent, mark.window, inc)
            current = batch.row(key)
            if current is None or current.body < value[2]:
                batch.write(key, value)
                changed = True
            elif (
                mark.again
                and current.seq > state.vv.get(current.inc, 0)
                and current.minor < INT64_MAX  # only a faulty peer reaches the limit
            ):
                batch.write(key, (current.major, current.minor + 1, current.body))
                changed = True
        return changed


@dataclass(frozen=True, slots=True)
class ConfirmErasures(Operation):
    """Confirm that this agent has deleted all cells of some erased names.

    ids: the IDs of the names' tombstones.
    purged: the names are also gone from all of its files.
    """

    ids: tuple[bytes, ...]
    purged: bool = False

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The cells of this agent's confirmations."""
        return ReadSet({erasures.confirmation_cell(id_, batch.state.agent) for id_ in self.ids})

    def apply(self, batch: WriteBatch) -> bool:
        """Write the confirmations that are missing."""
        major, changed = erasures.PURGED if self.purged else erasures.CONFIRMED, False
        for id_ in self.ids:
            key = erasures.confirmation_cell(id_, batch.state.agent)
            current = batch.value(key)
            if current is None or current[0] < major:
                batch.write(key, (major, batch.now_ms if current is None else current[1], b""))
                changed = True
        return changed


@dataclass(frozen=True, slots=True)
class ForgetNames(Operation):
    """Remove the names from tombstones that every agent has confirmed."""

    ids: tuple[bytes, ...]

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The cells of the tombstones."""
        return ReadSet({*map(erasures.tombstone_cell, self.ids)})

    def apply(self, batch: WriteBatch) -> bool:
        """Rewrite each tombstone that still contains its name."""
        changed = False
        for key in map(erasures.tombstone_cell, self.ids):
            current = batch.value(key)
            if current is not None and current[0] == 1:
                batch.write(key, (2, current[1], b""))
                changed = True
        return changed


@dataclass(frozen=True, slots=True)
class DropSpaces(StoreOperation):
    """Remove collected spaces with all their cells. Spaces that are not collected are kept."""

    spaces: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class DeleteCells(Operation):
    """Delete cells of erased names, and the temporary marks of collected spaces.

    Cells with an impossible value are quarantined. Any other cells in `keys` are kept.
    """

    keys: tuple[Key, ...]

    @property
    def cost(self) -> int:
        """The number of cells."""
        return len(self.keys) + 1

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The cells and, for flags, their totals and the pseudonymous cells that replace them."""
        flags = [key for key in self.keys if key[2][0] == Kind.FLAG and not is_own(key[0])]
        moved = {
            (space, member, slot[:1] + pseudonym(slot[1:]))
            for space, member, slot in flags
            if batch.erased(slot[1:])
        }
        return ReadSet({*self.keys} | moved, {key[:2] for key in flags})

    def apply(self, batch: WriteBatch) -> bool:
        """Delete the cells, one by one."""
        deleted = [_delete(batch, key) for key in self.keys]
        return any(deleted)


def _delete(batch: WriteBatch, key: Key) -> bool:
    """Delete a cell if it is erased, collected or impossible; returns whether it was deleted."""
    row = batch.row(key)
    if row is None:
        return False
    if not is_possible(row):
        _quarantine(batch, row)
        return True
    if not batch.is_discarded(row):
        return False
    state = batch.state
    collected = state.marks.collects(row.space)
    batch.delete(row)
    kind = row.slot[0]
    if kind == ASIDE:
        batch.state = state.with_quarantined(row._replace(major=1))
    elif row.space == BANS_SPACE:
        batch.writable_state(BANS_SPACE).bans.drop(row.member)
    elif kind in TALLIED_KINDS and not is_own(row.space):
        if kind != Kind.FLAG or collected or state.erased.in_space(row.space).closed(row.member):
            batch.totals[row[:2]] = None
        else:
            _rename_actor(batch, row)
    elif kind == Kind.SEAT and not collected:
        _vacate_seat(batch, row)
    elif kind == Kind.TOP and row.slot[1:9] == state.inc.to_bytes(8) and not collected:
        # Keep this agent's candidate slot, but empty: deleting it would restart its version.
        batch.write(key, heavy_hitters.vacated(row.value))
    return True


def _quarantine(batch: WriteBatch, row: Row) -> None:
    """Quarantine an impossible value that an older release stored in a cell.

    Repair then restores the previous value from the agents that still have it.
    """
    owner = row[:2]
    if row.slot[0] in TALLIED_KINDS and not is_own(row.space):
        cells = {each.slot: each.value for each in batch.rows_of((*owner, b""))}
        cells |= {each.slot: each.value for each in batch.rows.values() if each[:2] == owner}
        cells.pop(row.slot, None)
        batch.totals[owner] = total_of(cells.items())
    Join(batch).quarantine(row)
    batch.delete(row)


def _vacate_seat(batch: WriteBatch, row: Row) -> None:
    """Keep an erased member's seat in a league without its name, because moves count the seats."""
    board_window = batch.state.catalog.window_of(row.space)
    groupings = () if board_window is None else board_window.definition.groups or ()
    if row.body and any(each.tiers and each.slot == row.slot for each in groupings):
        key, value = (
            (row.space, erasures.seat_pseudonym(row.member), row.slot),
            erased_seat(row.body),
        )
        if (current := batch.value(key)) is None or value > current:
            batch.write(key, value)


def _rename_actor(batch: WriteBatch, row: Row) -> None:
    """Move an erased actor's flag on another member to a slot that does not contain the name."""
    owner = row[:2]
    total = batch.total(owner)
    if total is not None:
        score, slots = total.score - (row.major & 1), total.slots - 2
        batch.totals[owner] = Total(score, total.reached_ms, total.rose, slots)
    key = (*owner, bytes([Kind.FLAG]) + pseudonym(row.slot[1:]))
    current = batch.value(key)
    new = (row.major, 0, b"") if current is None else max(current, (row.major, 0, b""))
    if new != current:
        batch.write(key, new)
        batch.totals[owner] = grown(batch.totals.get(owner), Kind.FLAG, current, new)
    elif (renamed := batch.row(key)) is not None:
        # A peer has already sent the renamed flag. Append it to the log again, because the
        # projector learns only from the log that the score decreased.
        batch.put(renamed)
