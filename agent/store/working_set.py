"""Working set: reads what a batch needs, from memory and from the tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from agent.boards.rules.base import ReadSet
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup
from agent.crdt.slot import COUNTER_KINDS
from agent.crdt.total import Total, contribution
from agent.errors import DamagedCell
from agent.replica.state import WorkingSet
from agent.store.key_index import RECORD, KeyIndex, is_key_prefix, key_hash, key_prefix
from agent.store.lookup import (
    CELLS,
    COUNTERS,
    GROUPS,
    TOTALS,
    above,
    cell_in,
    look_up,
    look_up_members,
    total_in,
)
from agent.store.memtable import View
from agent.store.runs import Runs


def load(view: View, runs: Runs, index: KeyIndex | None, reads: ReadSet) -> WorkingSet:
    """Read cells, totals and groups of one state; None for those never written.

    The cells of groups are among the working set's cells as well.

    Args:
        index: without it, records are looked up in every run of their space.

    Raises:
        DamagedCell: a cell does not match its fingerprint.
    """
    loaded = WorkingSet(
        dict.fromkeys(reads.cells), dict.fromkeys(reads.totals), dict.fromkeys(reads.groups, ())
    )
    changed = _changed_members(view, reads)
    newer: dict[Key, Row | None] = {}
    stored_members = _load_changed(view, changed, loaded, newer)
    _load_totals(runs, stored_members, loaded)
    has_counters = set(stored_members)
    stored_cells = [
        key
        for key, row in loaded.cells.items()
        if row is None
        and key not in newer
        and not (key[2][0] in COUNTER_KINDS and key[:2] in has_counters)
    ]
    _load_cells(runs, index, stored_cells, loaded)
    grouped = _stored_groups(runs, index, reads)
    for group in reads.groups:
        if group[1] in changed[group[0]]:
            for version in view.versions_of(group):
                grouped.setdefault(group, {})[(*group[:2], version.slot)] = version.row(group[0])
    for group, rows in grouped.items():
        loaded.cells.update(rows)
        loaded.groups[group] = tuple(sorted(row for row in rows.values() if row is not None))
    loaded.cells.update(newer)
    return loaded


def _changed_members(view: View, reads: ReadSet) -> dict[bytes, set[bytes]]:
    """By space, the members that a memtable may know. This rules out most reads in bulk."""
    by_space: dict[bytes, list[bytes]] = {}
    for keys in (reads.cells, reads.totals, reads.groups):
        for key in keys:
            try:
                by_space[key[0]].append(key[1])
            except KeyError:
                by_space[key[0]] = [key[1]]
    changed = {space: set[bytes]() for space in by_space}
    for space, members in by_space.items():
        for changes in view.changes_in(space):
            changed[space].update(filter(changes.members.__contains__, members))
    return changed


def _load_changed(
    view: View, changed: dict[bytes, set[bytes]], loaded: WorkingSet, newer: dict[Key, Row | None]
) -> list[MemberKey]:
    """Read totals into `loaded` and cells into `newer` from memory; returns the missing totals."""
    cells, totals, missing = loaded.cells, loaded.totals, []
    for owner in totals:
        space, member = owner
        if member not in changed[space]:
            missing.append(owner)
        elif version := view.sole_version(space, member):
            totals[owner] = version.total
            if (key := (space, member, version.slot)) in cells:
                newer[key] = version.row(space)
        elif version := view.total(owner):
            totals[owner] = version.total
        else:
            missing.append(owner)
    for key in cells:
        if key[1] in changed[key[0]] and key not in newer and (version := view.cell(key)):
            newer[key] = version.row(key[0])
    return missing


def _load_totals(runs: Runs, members: Sequence[MemberKey], loaded: WorkingSet) -> None:
    """Read totals from the tables, and with them the wanted counter slots of their members."""
    cells, totals = loaded.cells, loaded.totals
    for member, columns in look_up_members(runs, COUNTERS, members):
        row = cell_in(member, columns)
        if columns[8] is None:  # then the member has no other cell that is tallied
            totals[member] = contribution(row[2][0], row[3:6])
        else:
            totals[member] = _total_of(member, columns[8])
        if (key := row[:3]) in cells:
            cells[key] = row
    others = [member for member in members if totals[member] is None]
    for member, columns in look_up_members(runs, TOTALS, others):
        totals[member] = _total_of(member, columns[1:])


def _load_cells(
    runs: Runs, index: KeyIndex | None, keys: Sequence[Key], loaded: WorkingSet
) -> None:
    wanted, probes = [], []
    for key in keys:
        space, member, slot = key
        prefix = key_prefix(slot) if slot[0] == RECORD else slot
        for run in _candidates(runs, index, space, member, prefix):
            wanted.append(key)
            probes.append((run, member, slot))
    for at, columns in look_up(runs.db, CELLS, probes):
        loaded.cells[wanted[at]] = cell_in(wanted[at][:2], columns)


def _stored_groups(
    runs: Runs, index: KeyIndex | None, reads: ReadSet
) -> dict[SlotGroup, dict[Key, Row | None]]:
    wanted = [
        (group, run)
        for group in reads.groups
        if runs[group[0]]
        for run in _candidates(runs, index, *group)
    ]
    wanted.sort()  # neighbours share pages
    probes = [(run, member, prefix, above(prefix)) for (_, member, prefix), run in wanted]
    grouped: dict[SlotGroup, dict[Key, Row | None]] = {}
    for at, columns in look_up(runs.db, GROUPS, probes):
        group = wanted[at][0]
        row = cell_in(group[:2], columns)
        grouped.setdefault(group, {})[row[:3]] = row
    return grouped


def _candidates(
    runs: Runs, index: KeyIndex | None, space: bytes, member: bytes, prefix: bytes
) -> Sequence[int]:
    """The runs that may hold a member's slots with a prefix."""
    if index is None or not is_key_prefix(prefix):
        return runs.holding(space, prefix)
    bucket = index.get(space)
    hits = bucket.runs_of(key_hash(member, prefix)) if bucket else ()
    return [run for run in hits if run in runs[space]] if hits else ()


def _total_of(member: MemberKey, columns: Sequence[Any]) -> Total:
    """The total in a row of `totals`, whose columns may be of any type if it is corrupt."""
    if not type(columns[1]) is type(columns[3]) is int:
        raise DamagedCell((*member, b""))
    try:
        return total_in(*columns)
    except (TypeError, ValueError):
        raise DamagedCell((*member, b"")) from None
