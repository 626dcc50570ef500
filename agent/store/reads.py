"""The reads that the SQLite store and the simulator's memory store both provide."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Protocol

from agent.crdt.cell import Key, MemberKey, Row, Value
from agent.crdt.fingerprint import Stored
from agent.crdt.slot import Kind
from agent.crdt.total import Total
from agent.replica.exchange import LogSnapshot
from agent.replica.state import State


class Snapshot(LogSnapshot, Protocol):
    """One consistent, immutable state of a store. Code that the simulator runs reads only this."""

    @property
    def state(self) -> State:
        """The replica's state as of this snapshot."""

    def spaces(self) -> list[bytes]:
        """All spaces, in the order of their bytes."""

    def spaces_of(self, prefix: bytes) -> list[bytes]:
        """The spaces that begin with `prefix`, in the order of their bytes."""

    def spaces_with(self, member: bytes, prefix: bytes = b"") -> list[bytes]:
        """The boards' spaces with a prefix in which a member has a cell, in order of bytes."""

    def locate(self, members: Collection[bytes], prefix: bytes = b"") -> set[MemberKey]:
        """Each (space, member) that has a cell, among all spaces with a prefix, even own ones."""

    def marked(self, kinds: Iterable[Kind], prefix: bytes = b"", first: bytes = b"") -> list[bytes]:
        """The spaces with a prefix and marks of some kinds, in order, from `first` on."""

    def space_after(self, space: bytes) -> bytes | None:
        """The next space in the order of their bytes."""

    def collects(self, space: bytes) -> bool:
        """Whether a space is collected, so that its remaining cells are being deleted."""

    def cells_after(
        self, space: bytes, member: bytes, slot: bytes, limit: int
    ) -> list[tuple[Row, int]]:
        """The next cells of a space by (member, slot), each with its stored fingerprint."""

    def stored_after(
        self, space: bytes, after: tuple[bytes, bytes], upto: tuple[bytes, bytes] | None, limit: int
    ) -> list[Stored]:
        """Up to `limit` cells with (member, slot) in (after, upto]; None means no upper bound."""

    def cell(self, key: Key) -> tuple[Row, int] | None:
        """One cell and its stored fingerprint; None if it does not exist."""

    def log_after(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None]]:
        """At most `limit` log entries above `lsn`, in order; None for a superseded one."""

    def rows_in(self, space: bytes) -> list[Row]:
        """All rows of a space, by member and slot."""

    def slots_of(self, space: bytes, member: bytes) -> list[tuple[bytes, Value]]:
        """All cells of one member, as (slot, value)."""

    def rows_of_member(self, space: bytes, member: bytes, limit: int) -> list[Row]:
        """The first cells of one member, by slot."""

    def slots_from(
        self, space: bytes, member: bytes, prefix: bytes, after: bytes, limit: int
    ) -> list[tuple[bytes, Value]]:
        """The next of a member's cells whose slots begin with `prefix`."""

    def values_of(self, keys: Iterable[Key]) -> dict[Key, Value]:
        """The values of those cells that exist."""

    def totals_of(self, members: Iterable[MemberKey]) -> dict[MemberKey, Total]:
        """The totals of those members that have one."""

    def totals_after(self, space: bytes, member: bytes, limit: int) -> list[tuple[bytes, Total]]:
        """The next totals of a space in the order of their members' names."""

    def members_after(
        self, space: bytes, member: bytes, cells_max: int
    ) -> list[tuple[bytes, list[tuple[bytes, Value]]]]:
        """The next members of a space by name, each with all of its cells."""

    def count_members(self, space: bytes, limit: int) -> int:
        """How many members a space has, counted up to `limit`."""
