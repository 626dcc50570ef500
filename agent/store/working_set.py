"""Working set: reads what a batch needs, from memory and from the tables."""

from __future__ import annotations

from binascii import unhexlify
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from typing import Any

from agent.boards.rules.counting import Buckets, EntryKey, ReadSet
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup, row_of
from agent.crdt.fingerprint import fingerprint_of
from agent.crdt.group import GROUP_KINDS
from agent.crdt.own_counter import (
    NO_COUNTER,
    STORED,
    Column,
    OwnCounter,
)
from agent.crdt.slot import COUNTER_KINDS
from agent.crdt.total import Total, contribution
from agent.errors import DamagedCell
from agent.replica.state import WorkingSet
from agent.store.key_index import (
    RECORD,
    KeyIndex,
    is_key_prefix,
    key_hash,
    key_prefix,
    runs_with_keys,
)
from agent.store.lookup import (
    BLOB,
    CELLS,
    COUNTERS,
    GROUPS,
    OWN_COUNTERS,
    OWN_COUNTERS_AND_CELL,
    TOTALS,
    above,
    cell_in,
    look_up,
    look_up_members,
    prefetch_runs,
    total_in,
)
from agent.store.memtable import Members, View
from agent.store.runs import Runs


def load(view: View, runs: Runs, index: KeyIndex | None, reads: ReadSet) -> WorkingSet:
    """Read cells, totals and groups of one state; None for those never written.

    The cells of groups are among the working set's cells as well.

    Args:
        index: without it, records are searched on disk.

    Raises:
        DamagedCell: a cell does not match its fingerprint.
    """
    loaded = WorkingSet(
        dict.fromkeys(reads.cells), dict.fromkeys(reads.totals), dict.fromkeys(reads.groups, ())
    )
    if reads.groups or reads.totals:  # an imported history has a space per row
        prefetch_runs(runs, {key[0] for key in chain(reads.groups, reads.totals)})
    sources = _Sources(view, runs)
    rest = ReadSet(
        counters=_load_counters(sources, reads, loaded) if reads.counters else {},
        keys=_load_new_keys(sources, index, reads, loaded),
    )
    complete = _load_totals(sources, loaded) if reads.totals else []
    if not all(loaded.cells.values()):
        _load_cells(sources, index, complete, loaded)
    if reads.groups:
        _load_groups(sources, index, loaded)
    if rest.counters or rest.keys:
        loaded.derive(rest, load(view, runs, index, rest.expanded()))
    return loaded


class _Sources(dict[bytes, tuple[int | None, list[Members]]]):
    """By space, its first run and its changed members in each memtable, newest first."""

    def __init__(self, view: View, runs: Runs) -> None:
        super().__init__()
        self.view = view
        self.runs = runs

    def __missing__(self, space: bytes) -> tuple[int | None, list[Members]]:
        layers = [changes.members for changes in self.view.changes_in(space)]
        source = self[space] = (self.runs.first(space), layers)
        return source


def _load_counters(
    sources: _Sources, reads: ReadSet, loaded: WorkingSet
) -> dict[Column, set[bytes]]:
    """Read the counters that are in one version or only in the tables; returns the others."""
    rest: dict[Column, set[bytes]] = {}
    in_tables: list[tuple[Column, int, set[bytes]]] = []
    for column, members in reads.counters.items():
        space, own = column
        run, layers = sources[space]
        counters = loaded.counters[column] = dict.fromkeys(members, NO_COUNTER)
        stored = set(members)
        for layer in layers:
            for member in layer.keys() & stored:
                stored.remove(member)
                version = sources.view.sole_version(layer[member])
                if version and version.slot == own and (counter := version.counter):
                    counters[member] = counter
                else:
                    rest.setdefault(column, set()).add(member)
        if run is not None and stored:
            in_tables.append((column, run, stored))
    if in_tables:
        _load_stored_counters(sources, in_tables, loaded)
    return rest


def _load_stored_counters(
    sources: _Sources, requests: list[tuple[Column, int, set[bytes]]], loaded: WorkingSet
) -> None:
    """Read counters from the tables, given each column's run and members.

    One wanted group cell per member is read with its counter, which saves a statement.
    """
    names: list[bytes] = []
    targets: list[tuple[bytes, bytes, str, dict[bytes, OwnCounter], bytes]] = []
    probes: list[tuple[object, ...]] = []
    cells = loaded.cells
    group_slots = {space: slot for space, _, slot in cells if slot[0] in GROUP_KINDS}
    for column, run, members in requests:
        space, own = column
        group_slot = group_slots.get(space, b"")
        names += members
        target = (space, own, own.hex().upper(), loaded.counters[column], group_slot)
        targets += repeat(target, len(members))
        if group_slots:
            blob = BLOB + group_slot
            probes += [(run, BLOB + member, blob) for member in members]
        else:
            probes += [(run, BLOB + member) for member in members]
    statements = OWN_COUNTERS_AND_CELL if group_slots else OWN_COUNTERS
    for at, columns in look_up(sources.runs.db, statements, probes):
        member, (space, own, own_digits, counters, group_slot) = names[at], targets[at]
        if group_slots:
            major, minor, body, inc, seq, fingerprint = columns[7:]
            if fingerprint is not None and (key := (space, member, group_slot)) in cells:
                body = _check(space, member, group_slot, major, minor, body, fingerprint)
                cells[key] = row_of((space, member, group_slot, major, minor, body, inc, seq))
            del columns[7:]
        _, digits, major, minor, body, fingerprint, total = columns
        if digits:
            slot = own if digits == own_digits else unhexlify(digits)
            _check(space, member, slot, major, minor, body, fingerprint)
            if slot is own:
                counters[member] = (major, minor, major > 0, 1, major, minor, STORED)
            elif total is None:  # then the member has no other cell that is tallied
                counters[member] = (
                    contribution(slot[0], (major, minor, b""))[:] + counters[member][4:]
                )
        if total is not None:
            counters[member] = _total_of((space, member), total)[:] + counters[member][4:]


def _load_new_keys(
    sources: _Sources, index: KeyIndex | None, reads: ReadSet, loaded: WorkingSet
) -> dict[Buckets, set[EntryKey]]:
    """Record all keys as new, and return those that may have records and need a lookup."""
    rest = {}
    for buckets, keys in reads.keys.items():
        loaded.keys[buckets], hits = dict.fromkeys(keys, ()), set[EntryKey]()
        for space in buckets if keys else ():
            if bucket := index and index.get(space):
                hits.update(bucket.hits(keys))
            elif sources.runs[space]:
                hits |= keys
            for changes in sources.view.changes_in(space):
                hits.update(changes.hits(keys))
        if hits:
            rest[buckets] = hits
    return rest


def _load_totals(sources: _Sources, loaded: WorkingSet) -> list[MemberKey]:
    """Read totals, and the wanted cells that are stored with them.

    Returns the members whose counter slots were all read from the tables.
    """
    view, cells, totals = sources.view, loaded.cells, loaded.totals
    stored: list[MemberKey] = []
    probes: list[tuple[int, bytearray]] = []
    outdated: set[MemberKey] = set()  # the tables have their total, but perhaps not their cells
    for owner in totals:
        space, member = owner
        run, layers = sources[space]
        for members in layers:
            if member in members:
                if version := view.sole_version(members[member]):
                    if (key := (space, member, version.slot)) in cells:
                        cells[key] = version.row(space)
                elif not (version := view.total(owner)):
                    outdated.add(owner)
                    break
                totals[owner], run = version.total, None
                break
        if run is not None:
            stored.append(owner)
            probes.append((run, BLOB + member))
    for at, columns in look_up(sources.runs.db, COUNTERS, probes):
        _, slot, major, minor, body, inc, seq, fingerprint, total = columns
        space, member = owner = stored[at]
        key = (space, member, slot := unhexlify(slot))
        body = _check(space, member, slot, major, minor, body, fingerprint)
        if total is None:  # then the member has no other cell that is tallied
            totals[owner] = contribution(slot[0], (major, minor, body))
        else:
            totals[owner] = _total_of(owner, total)
        if key in cells and not (outdated and owner in outdated):
            cells[key] = row_of((space, member, slot, major, minor, body, inc, seq))
    if not all(totals.values()):
        others = [owner for owner in stored if totals[owner] is None]
        for owner, columns in look_up_members(sources.runs, TOTALS, others):
            totals[owner] = _total_of(owner, columns[1:])
    return [owner for owner in stored if owner not in outdated] if outdated else stored


def _load_cells(
    sources: _Sources, index: KeyIndex | None, complete: list[MemberKey], loaded: WorkingSet
) -> None:
    """Read the cells that did not come with a total."""
    view, runs, cells, has_counters = sources.view, sources.runs, loaded.cells, set(complete)
    probed_keys, probes = [], []
    records: dict[SlotGroup, list[Key]] = {}
    for key, row in cells.items():
        if row is not None:
            continue
        space, member, slot = key
        if slot[0] in COUNTER_KINDS and (space, member) in has_counters:
            continue
        first_run, layers = sources[space]
        for members in layers:
            if member in members and (version := view.cell(key)):
                cells[key] = version.row(space)
                break
        else:
            if slot[0] == RECORD:
                records.setdefault((space, member, key_prefix(slot)), []).append(key)
            elif first_run is not None:
                probed_keys.append(key)
                probes.append((first_run, BLOB + member, BLOB + slot))
    for group, run in _candidates(runs, index, records):
        probed_keys += records[group]
        probes += [(run, BLOB + member, BLOB + slot) for _, member, slot in records[group]]
    for at, columns in look_up(runs.db, CELLS, probes):
        key = probed_keys[at]
        cells[key] = cell_in(key[0], key[1], columns)


def _load_groups(sources: _Sources, index: KeyIndex | None, loaded: WorkingSet) -> None:
    runs = sources.runs
    stored: list[SlotGroup] = []
    changed: list[SlotGroup] = []
    for group in loaded.groups:
        space, member, _ = group
        first_run, layers = sources[space]
        if first_run is not None:
            stored.append(group)
        for members in layers:
            if member in members:
                changed.append(group)
                break
    candidates = sorted(_candidates(runs, index, stored))  # neighbours share pages
    probes = [(run, member, prefix, above(prefix)) for (_, member, prefix), run in candidates]
    grouped: dict[SlotGroup, dict[Key, Row | None]] = {}
    for at, columns in look_up(runs.db, GROUPS, probes):
        group = candidates[at][0]
        row = cell_in(group[0], group[1], columns)
        grouped.setdefault(group, {})[row[:3]] = row
    for group in changed:
        for version in sources.view.versions_of(group):
            grouped.setdefault(group, {})[(*group[:2], version.slot)] = version.row(group[0])
    for group, rows in grouped.items():
        loaded.cells.update(rows)
        loaded.groups[group] = tuple(sorted(row for row in rows.values() if row is not None))


def _candidates(
    runs: Runs, index: KeyIndex | None, groups: Iterable[SlotGroup]
) -> Iterator[tuple[SlotGroup, int]]:
    """Pair groups of slots with the runs that may hold them."""
    unindexed: dict[bytes, list[SlotGroup]] = {}
    for group in groups:
        space, member, prefix = group
        if not is_key_prefix(prefix):
            yield from zip(repeat(group), runs.holding(space, prefix))
        elif bucket := index and index.get(space):
            for run in bucket.runs_of(key_hash(member, prefix)):
                if run in runs[space]:
                    yield group, run
        else:
            unindexed.setdefault(space, []).append(group)
    for space, keys in unindexed.items():
        yield from runs_with_keys(runs.db, runs[space], keys)


def _check(
    space: bytes,
    member: bytes,
    slot: bytes,
    major: object,
    minor: object,
    body: str,
    fingerprint: object,
) -> bytes:
    """Return a cell's decoded body; raise DamagedCell unless its columns match its fingerprint."""
    data = unhexlify(body) if body else b""
    if not (
        type(major) is int
        and type(minor) is int
        and fingerprint_of(space, member, slot, major, minor, data) == fingerprint
    ):
        raise DamagedCell((space, member, slot))
    return data


def _total_of(member: MemberKey, columns: Sequence[Any]) -> Total:
    """The total in a row of `totals`, whose columns may be of any type if it is corrupt."""
    if not type(columns[1]) is type(columns[3]) is int:
        raise DamagedCell((*member, b""))
    try:
        return total_in(*columns)
    except (TypeError, ValueError):
        raise DamagedCell((*member, b"")) from None
