"""Memtable: the changes of one journal segment, which the tables may not have yet.

Each change is one immutable `bytes` object, a packed `Version`, reachable by lsn and by key. That
takes a third of the memory of Python tuples and is invisible to the garbage collector, so one flush
covers more writes and rewrites fewer pages per write.

A version links to the one it replaced. A `View` follows these links past commits newer than itself,
so readers see one state while the writer continues (multi-version concurrency control).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, groupby
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

import msgspec

from agent.crdt.cell import Key, MemberKey, Row, RowParts, SlotGroup, row_of
from agent.crdt.own_counter import (
    IMPLIED,
    NO_COUNTER_CHANGES,
    STORED,
    CounterChanges,
    OwnCounter,
)
from agent.crdt.total import Total, total_with
from agent.store.key_index import RECORD, is_key_prefix, key_prefix
from agent.store.lookup import TotalColumns, columns_of
from agent.store.recent import Recent

if TYPE_CHECKING:  # this loads the scoring rules, which flushes and backups do not need
    from agent.replica.state import State

Members: TypeAlias = dict[bytes, bytes | dict[bytes, bytes]]
"""By member, the packed version of its only changed slot, or its versions by slot."""

# Memory overheads in CPython: of a version in the log, of a new member or slot in its dictionary,
# and of the dictionary of a member with several slots.
VERSION_BYTES, NAME_BYTES, SLOTS_BYTES = 50, 70, 200
SORTED_MEMBERS = 8_192  # sorted at once, which holds the interpreter lock
_TOTAL = b""  # in place of a slot: the newest version that carries the member's total


class Version(msgspec.Struct, array_like=True, gc=False):
    """One change of a cell, of its member's total, or of both.

    number: the commit number.
    lsn: negative for changes that are not in the log: a deletion, or a total alone.
    older, older_total: the lsn of the previous version of each in this memtable; 0 for none.
    space: an index into the memtable's spaces.
    implied: whether the value follows from a record of the same commit.
    columns: the total; None if the member has none, False if this version does not change it.
    """

    number: int
    lsn: int
    older: int
    older_total: int
    space: int
    member: bytes
    slot: bytes
    major: int
    minor: int
    body: bytes
    inc: int
    seq: int
    implied: bool
    columns: TotalColumns | bool | None

    def row(self, space: bytes) -> Row | None:
        """The cell, or None if it was deleted."""
        if self.lsn < 0:
            return None
        return row_of(
            (space, self.member, self.slot, self.major, self.minor, self.body, self.inc, self.seq)
        )

    @property
    def total(self) -> Total | None:
        """The member's total."""
        if not isinstance(self.columns, tuple):
            return None
        score, reached_ms, rose, slots = self.columns
        return total_with((int(score), reached_ms, rose, slots))

    @property
    def counter(self) -> OwnCounter | None:
        """The cell with the member's total; None unless this version has both."""
        if not isinstance(self.columns, tuple) or self.lsn < 0:
            return None
        score, reached_ms, rose, slots = self.columns
        return (int(score), reached_ms, rose, slots, self.major, self.minor, STORED)


_pack_into = msgspec.msgpack.Encoder().encode_into
_unpack = msgspec.msgpack.Decoder(Version).decode


class SpaceChanges:
    """The newest versions in one space.

    names: the members in order of arrival.
    record_suffixes: what follows the key in the slots of records, normally an incarnation.
    """

    __slots__ = ("_sorted", "index", "members", "names", "record_suffixes")

    def __init__(self, index: int) -> None:
        self.index = index
        self.members: Members = {}
        self.names: list[bytes] = []
        self.record_suffixes: frozenset[bytes] = frozenset()
        self._sorted: dict[int, list[bytes]] = {}

    def slots(self, member: bytes) -> set[bytes]:
        """A member's changed slots."""
        entry = self.members.get(member, ())
        return ({_unpack(entry).slot} if isinstance(entry, bytes) else set(entry)) - {_TOTAL}

    def hits(self, keys: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        """Those of the keys, as (member, prefix), that may have records here."""
        for key in keys:
            if (entry := self.members.get(key[0])) is None:
                continue
            if isinstance(entry, bytes):
                if entry.find(key[1]) >= 0:
                    yield key
                continue
            for suffix in self.record_suffixes:
                if key[1] + suffix in entry:
                    yield key

    def sorted_parts(self) -> Iterator[list[bytes]]:
        """All members, as several sorted lists."""
        count = len(self.names)
        for start in range(0, count, SORTED_MEMBERS):
            part = self._sorted.get(start, [])
            if more := self.names[start + len(part) : min(count, start + SORTED_MEMBERS)]:
                part = self._sorted[start] = sorted(part + more)
            yield part

    def newest(self, members: Iterable[bytes]) -> tuple[list[Version], list[Version]]:
        """The newest versions of these members' cells, in slot order, and of their totals."""
        cells: list[Version] = []
        totals: list[Version] = []
        for member in members:
            entry = self.members[member]
            if isinstance(entry, bytes):
                version = _unpack(entry)
                if version.slot:
                    cells.append(version)
                if version.columns is not False:
                    totals.append(version)
            else:
                for slot in sorted(entry):
                    (cells if slot else totals).append(_unpack(entry[slot]))
        return cells, totals


class Memtable:
    """The changes of one journal segment. One thread writes; any may read.

    log: the versions in order of their lsns, starting at `first`.
    lacks_records: whether cells were deleted here from which implied values may follow.
    emptied: spaces in which cells were deleted. late: as in journal.Changes.
    dropped: spaces whose stored runs were dropped. dropped_runs: run -> the commit that did it.
    size: approximate memory use in bytes.
    """

    def __init__(self) -> None:
        self.spaces: dict[bytes, SpaceChanges] = {}
        self.first = 0
        self.log: list[bytes] = []
        self.lacks_records = False
        self.emptied: set[bytes] = set()
        self.late: set[bytes] = set()
        self.dropped: set[bytes] = set()
        self.dropped_runs: Mapping[int, int] = {}
        self.size = 0
        self._space_names: list[bytes] = []
        self._sorted_spaces: list[bytes] = []
        self._unlogged: list[bytes] = []
        self._buffer = bytearray()

    def put(
        self,
        number: int,
        lsn: int,
        rows: Sequence[RowParts],
        totals: Mapping[MemberKey, TotalColumns | None],
        deleted: Collection[Key] = (),
        implied: Collection[Key] = (),
        counters: CounterChanges = NO_COUNTER_CHANGES,
    ) -> None:
        """Add the changes of commit `number`; `lsn` precedes that of its first row."""
        if not self.log:
            self.first = lsn + 1
        pending = dict(totals)
        self._add(number, enumerate(rows, lsn + 1), self.log, pending, implied)
        self._add_counters(number, lsn + len(rows), counters)
        if deleted or pending:
            self.emptied.update([key[0] for key in deleted])
            owners = pending.keys() - {key[:2] for key in deleted}
            keys = enumerate([*deleted, *((*key, _TOTAL) for key in owners)], len(self._unlogged))
            blanks = [(~index, (*key, 0, 0, b"", 0, 0)) for index, key in keys]
            self._add(number, blanks, self._unlogged, pending, ())

    def _add(
        self,
        number: int,
        rows: Iterable[tuple[int, RowParts]],
        log: list[bytes],
        totals: dict[MemberKey, TotalColumns | None],
        implied: Collection[Key],
    ) -> None:
        """Add one version per row. A member's first row takes its total out of `totals`."""
        for lsn, (space, member, slot, major, minor, body, inc, seq) in rows:
            changes = self.spaces.get(space) or self._add_space(space)
            total = totals.pop((space, member), False) if totals else False
            if slot and slot[0] == RECORD:
                suffix = slot[len(key_prefix(slot)) :]
                if suffix not in changes.record_suffixes:
                    changes.record_suffixes |= {suffix}
            version = Version(
                number, lsn, 0, 0, changes.index, member, slot, major, minor, body, inc, seq,
                (space, member, slot) in implied if implied else False,
                columns_of(total) if isinstance(total, tuple) else total,
            )  # fmt: skip
            self._enter(changes, version, log)

    def _add_counters(self, number: int, lsn: int, changed: CounterChanges) -> None:
        columns, inc, seq = changed
        for (space, slot), counters in columns.items():
            changes = self.spaces.get(space) or self._add_space(space)
            for member, (score, reached_ms, rose, slots, up, up_ms, status) in counters.items():
                lsn += 1
                version = Version(
                    number, lsn, 0, 0, changes.index, member, slot, up, up_ms, b"", inc, seq,
                    status == IMPLIED, (score, reached_ms, rose, slots),
                )  # fmt: skip
                self._enter(changes, version, self.log)

    def _enter(self, changes: SpaceChanges, version: Version, log: list[bytes]) -> None:
        """Pack a version, and make it the newest of its cell."""
        member = version.member
        entry = changes.members.get(member)
        slots = None if entry is None else self._link(version, entry)
        _pack_into(version, self._buffer)
        packed = b"" + self._buffer  # `encode` would keep its spare capacity
        log.append(packed)
        size = len(packed) + VERSION_BYTES
        if slots is not None:
            slots[version.slot] = packed
            if version.columns is not False:
                slots[_TOTAL] = packed
        changes.members[member] = slots or packed
        if entry is None:
            changes.names.append(member)
            size += NAME_BYTES + len(member)
        self.size += size

    def _add_space(self, space: bytes) -> SpaceChanges:
        changes = self.spaces[space] = SpaceChanges(len(self._space_names))
        self._space_names.append(space)
        self.size += 4 * SLOTS_BYTES
        return changes

    def _link(self, new: Version, entry: bytes | dict[bytes, bytes]) -> dict[bytes, bytes] | None:
        """Link a version to those it replaces. Returns the member's slots, unless one suffices."""
        if isinstance(entry, bytes):
            old = _unpack(entry)
            had_total = old.columns is not False
            if old.slot == new.slot and (new.columns is not False or not had_total):
                new.older, new.older_total = old.lsn, old.lsn if had_total else 0
                return None
            entry = {old.slot: entry, _TOTAL: entry} if had_total else {old.slot: entry}
            self.size += SLOTS_BYTES + len(old.slot)
        if new.slot in entry:
            new.older = _unpack(entry[new.slot]).lsn
        else:
            self.size += NAME_BYTES + len(new.slot)
        if _TOTAL in entry:
            new.older_total = _unpack(entry[_TOTAL]).lsn
        return entry

    def spaces_from(self, first: bytes) -> Iterator[bytes]:
        """The spaces that have had a change here, in order, from `first` on."""
        names = self._sorted_spaces
        if more := self._space_names[len(names) :]:
            names = self._sorted_spaces = sorted(names + more)
        return map(names.__getitem__, range(bisect_left(names, first), len(names)))

    def drop(self, spaces: Iterable[bytes]) -> None:
        """Discard everything in these spaces so far, here and in the tables."""
        for space in spaces:
            self.dropped.add(space)
            self.spaces.pop(space, None)

    def find(self, space: bytes, member: bytes, slot: bytes, number: int) -> Version | None:
        """The version of a cell as of a commit; of the member's total for an empty slot."""
        changes = self.spaces.get(space)
        entry = None if changes is None else changes.members.get(member)
        if isinstance(entry, dict):
            entry = entry.get(slot)
        if entry is None or entry.find(slot) < 0:  # a substring test is cheaper than unpacking
            return None
        version = _unpack(entry)
        if version.slot != slot if slot else version.columns is False:
            return None
        while version.number > number:
            lsn = version.older if slot else version.older_total
            if not lsn:
                return None
            version = _unpack(self.log[lsn - self.first] if lsn > 0 else self._unlogged[~lsn])
        return version

    def logged(self, after: int, upto: int) -> Iterator[Key]:
        """The cells that changed in a range of lsns, which starts in this memtable."""
        for index in range(after + 1 - self.first, min(upto + 1 - self.first, len(self.log))):
            version = _unpack(self.log[index])
            yield self._space_names[version.space], version.member, version.slot


class View(NamedTuple):
    """One state, and the memtables that the tables may lack, newest first.

    `number` is the newest commit that it includes, and `cells` is the store's cell count.
    """

    state: State
    number: int
    cells: int
    memtables: tuple[Memtable, ...] = ()
    recent: Recent = Recent()

    def cell(self, key: Key) -> Version | None:
        """The version of a cell; None if it must be read from the tables."""
        space, member, slot = key
        for memtable in self.memtables:
            if version := memtable.find(space, member, slot, self.number):
                return version
        return None

    def total(self, member: MemberKey) -> Version | None:
        """The version with a member's total; None if it must be read from the tables."""
        return self.cell((*member, _TOTAL))

    def sole_version(self, entry: bytes | dict[bytes, bytes]) -> Version | None:
        """The version that holds both a member's newest total and a cell's newest value, if any.

        `entry` is the member's entry in the newest memtable that has it.
        """
        if isinstance(entry, bytes):
            version = _unpack(entry)
        elif packed := entry.get(_TOTAL):  # for example, the member's group changed as well
            version = _unpack(packed)
            if entry.get(version.slot) is not packed:
                return None
        else:
            return None
        return version if version.number <= self.number and version.columns is not False else None

    def changes_in(self, space: bytes) -> list[SpaceChanges]:
        """The changes of a space in each memtable, including those newer than this view."""
        return [memtable.spaces[space] for memtable in self.memtables if space in memtable.spaces]

    def slots(self, space: bytes, member: bytes) -> set[bytes]:
        """The slots of a member that may have changed."""
        return {slot for changes in self.changes_in(space) for slot in changes.slots(member)}

    def versions_of(self, group: SlotGroup) -> list[Version]:
        """The versions of the changed cells in a group of slots."""
        space, member, prefix = group
        slots: set[bytes] = set()
        for changes in self.changes_in(space):
            entry = changes.members.get(member)
            if entry is None or (isinstance(entry, bytes) and entry.find(prefix) < 0):
                continue
            if is_key_prefix(prefix):  # a member may have very many other keys
                for suffix in changes.record_suffixes:
                    if isinstance(entry, bytes) or prefix + suffix in entry:
                        slots.add(prefix + suffix)
            else:
                slots.update(slot for slot in changes.slots(member) if slot.startswith(prefix))
        return [version for slot in slots if (version := self.cell((space, member, slot)))]

    def members(self, space: bytes, first: bytes) -> Iterator[bytes]:
        """The members of a space that may have changed, in order, from `first` on."""
        parts = [
            map(part.__getitem__, range(bisect_left(part, first), len(part)))
            for changes in self.changes_in(space)
            for part in changes.sorted_parts()
        ]
        return (name for name, _ in groupby(merge(*parts)))

    def spaces(self) -> set[bytes]:
        """The spaces in which cells may have changed."""
        return set(chain.from_iterable(memtable.spaces.copy() for memtable in self.memtables))

    def spaces_from(self, first: bytes) -> Iterator[bytes]:
        """As `spaces`, in order and with repetitions, from `first` on."""
        return iter(merge(*(memtable.spaces_from(first) for memtable in self.memtables)))

    def has_cell(self, space: bytes) -> bool:
        """A quick test for a cell in a space. It checks only each memtable's first member."""
        versions = (
            self.cell((space, member, slot))
            for changes in self.changes_in(space)
            for member in changes.names[:1]
            for slot in changes.slots(member)
        )
        return any(version is not None and version.lsn > 0 for version in versions)

    def emptied(self, spaces: set[bytes]) -> set[bytes]:
        """Those of some spaces in which cells may have been deleted."""
        each_kind = (
            spaces & its for each in self.memtables for its in (each.emptied, each.dropped)
        )
        return set(chain.from_iterable(each_kind))

    def dropped_runs(self) -> set[int]:
        """The runs that no longer count, although the tables may still list them."""
        drops = chain.from_iterable(each.dropped_runs.items() for each in self.memtables)
        return {run for run, number in drops if number <= self.number}

    def late(self) -> set[bytes]:
        """The closed windows that may have changed."""
        return set(chain.from_iterable(memtable.late.copy() for memtable in self.memtables))

    def has_log_after(self, lsn: int) -> bool:
        """Whether the memtables have all changes above an lsn."""
        oldest = next((memtable for memtable in reversed(self.memtables) if memtable.log), None)
        return lsn == self.state.lsn or (oldest is not None and oldest.first <= lsn + 1)

    def log_after(self, lsn: int) -> Iterator[tuple[int, Key, Version | None]]:
        """The changes above an lsn: each with the version that it made, None if superseded."""
        for memtable in reversed(self.memtables):
            if not memtable.log:
                continue
            after = max(lsn, memtable.first - 1)
            for at, key in enumerate(memtable.logged(after, self.state.lsn), after + 1):
                version = self.cell(key)
                yield at, key, version if version is not None and version.lsn == at else None
