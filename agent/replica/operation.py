"""Operation: one change of the state, with its cost, reads and effect. Pure.

Each kind is one frozen dataclass beside its subject. The store knows none of them by name.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

import msgspec

from agent.boards.rules.base import Note, ReadSet, Standing
from agent.crdt.cell import Row
from agent.crdt.space import BOARDS_SPACE
from agent.errors import EntryError, Refused
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch


class Written(msgspec.Struct, frozen=True):
    """Answer to a Write: by group, the member's scores after each entry, by window.

    notes: by group and place in it, what else is to be said of an entry.
    refused: of a partial Write, the entries that were not counted. Their scores mean nothing.
    """

    scores: tuple[list[dict[str, int]], ...]
    notes: tuple[Mapping[int, Note], ...] = ()
    refused: tuple[EntryError, ...] = ()


@dataclass(frozen=True, slots=True)
class Merged:
    """Answer to Merge, Import, Mend, Repair: whether it was joined, and how many cells changed."""

    joined: bool
    changed: int


@dataclass(frozen=True, slots=True)
class Corrected:
    """Answer to Correct: the member's standing per window, before and after."""

    changed: bool
    at_ms: int
    previous: Mapping[str, Standing | None]
    current: Mapping[str, Standing | None]


@dataclass(frozen=True, slots=True)
class Discounted:
    """Answer to Discount.

    amounts: the stored amount that was subtracted, per window.
    corrected: the windows in which a correction has already replaced some or all of it.
    """

    amounts: dict[str, int]
    corrected: list[str]


@dataclass(slots=True)
class Imported:
    """Answer to ImportScores and ImportResults: rows per outcome, and per closed window."""

    imported: int = 0
    unchanged: int = 0
    superseded: int = 0
    closed: dict[str, int] = field(default_factory=dict)
    refused: list[EntryError] = field(default_factory=list)
    repeats_live: list[int] = field(default_factory=list)
    groups_kept: list[int] = field(default_factory=list)

    def add(self, other: Imported) -> None:
        """Include the outcome of further rows."""
        self.imported += other.imported
        self.unchanged += other.unchanged
        self.superseded += other.superseded
        self.refused += other.refused
        self.repeats_live += other.repeats_live
        self.groups_kept += other.groups_kept
        for window, rows in other.closed.items():
            self.closed[window] = self.closed.get(window, 0) + rows


@dataclass(frozen=True, slots=True)
class Rewound:
    """Answer to Rewind.

    counts: the number of members per outcome.
    changes: each member whose standing changed, with its standing before and after.
    """

    counts: Mapping[str, int]
    changes: Sequence[tuple[bytes, Standing | None, Standing | None]]


Answer: TypeAlias = Written | Corrected | Discounted | Imported | Rewound | bool | Merged | Refused
"""A bool: whether anything changed."""


class Operation:  # not an ABC, whose `isinstance` would slow every write
    """One change of an agent's state. A subclass says what differs from the answers here."""

    __slots__ = ()

    @property
    def received(self) -> Sequence[Row]:
        """The rows that it brings from another agent."""
        return ()

    @property
    def cost(self) -> int:
        """How much work it is, in entries or rows."""
        return len(self.received) + 1

    @property
    def from_client(self) -> bool:
        """Whether it waits with the clients' writes, and is refused while this agent leaves."""
        return False

    @property
    def is_revision(self) -> bool:
        """Whether it begins a version of final standings: see `CommitQueue.is_revising`."""
        return False

    @property
    def is_entries(self) -> bool:
        """Whether it only counts local entries: see `WriteBatch.only_entries`."""
        return False

    @property
    def alone(self) -> bool:
        """Whether it is a transaction of its own: the operations behind it may meet other boards,
        or write as another incarnation."""
        return any(row.space == BOARDS_SPACE for row in self.received)

    def writes(self, state: State) -> bool:
        """Whether it makes this agent's own changes, which need an incarnation to write as."""
        return True

    def reads(self, batch: WriteBatch) -> ReadSet:
        """What to load before it is applied, all at once. The rest is loaded when it is met."""
        return ReadSet()

    @abstractmethod
    def apply(self, batch: WriteBatch) -> Answer:
        """Change the batch, or raise Refused and change nothing."""

    def apply_all(self, batch: WriteBatch) -> list[Answer]:
        """Apply it, and answer each request that it stands for: one, but for coalesced writes."""
        try:
            return [self.apply(batch)]
        except Refused as error:
            return [error]


class StoreOperation(Operation):
    """A change that the store makes by itself, not through a batch."""

    __slots__ = ()

    alone = True

    def writes(self, state: State) -> bool:
        """It makes no cells of this agent's own."""
        return False

    def apply(self, batch: WriteBatch) -> Answer:
        """Not here."""
        raise AssertionError("see agent/store/committer.py")
