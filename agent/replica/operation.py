"""The base class of operations, which change an agent's state, and the types of their results.

Each operation is a frozen dataclass in the module of its feature. The store schedules it by the
properties that `Operation` declares.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import TypeAlias

import msgspec

from agent.boards.rules.base import Standing
from agent.boards.rules.counting import Note, ReadSet
from agent.crdt.cell import Row
from agent.crdt.space import BOARDS_SPACE
from agent.entry import Score
from agent.errors import EntryError, Refused
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch


class Written(msgspec.Struct, frozen=True):
    """The result of a Write. `scores` and `notes` have one item per board of the request.

    scores: for each entry, the member's score per window after that entry.
    notes: further details, such as that an entry was a duplicate, by the entry's position.
    refused: the rejected entries of a partial Write. Their scores are meaningless.
    """

    scores: tuple[list[dict[str, int]], ...]
    notes: tuple[Mapping[int, Note], ...] = ()
    refused: tuple[EntryError, ...] = ()


@dataclass(frozen=True, slots=True)
class Merged:
    """The result of a merge, import or repair: whether it applied, and how many cells changed."""

    joined: bool
    changed: int


@dataclass(frozen=True, slots=True)
class Corrected:
    """The result of Correct: the member's standing per window, before and after."""

    changed: bool
    at_ms: int
    previous: Mapping[str, Standing | None]
    current: Mapping[str, Standing | None]


@dataclass(frozen=True, slots=True)
class Discounted:
    """The result of Discount.

    amounts: the stored amount that was subtracted, per window.
    corrected: the windows in which a correction has already replaced some or all of it.
    """

    amounts: dict[str, int]
    corrected: list[str]


@dataclass(slots=True)
class Imported:
    """The result of a bulk write, such as an import: rows per outcome, and per closed window."""

    imported: int = 0
    unchanged: int = 0
    superseded: int = 0
    closed: dict[str, int] = field(default_factory=dict)
    refused: list[EntryError] = field(default_factory=list)
    repeats_live: list[int] = field(default_factory=list)
    groups_kept: list[int] = field(default_factory=list)
    corrected: list[int] = field(default_factory=list)
    replaced: dict[int, Score] = field(default_factory=dict)  # the previous score by row index
    added_to: dict[int, Score] = field(default_factory=dict)  # likewise
    scores_kept: dict[str, int] = field(default_factory=dict)  # members by window
    merged: list[int] = field(default_factory=list)  # undone rows that a merge had moved

    def add(self, other: Imported) -> None:
        """Include the outcome of further rows."""
        self.imported += other.imported
        self.unchanged += other.unchanged
        self.superseded += other.superseded
        self.refused += other.refused
        self.repeats_live += other.repeats_live
        self.groups_kept += other.groups_kept
        self.corrected += other.corrected
        self.merged += other.merged
        self.replaced |= other.replaced
        self.added_to |= other.added_to
        for window, rows in other.closed.items():
            self.closed[window] = self.closed.get(window, 0) + rows
        for window, members in other.scores_kept.items():
            self.scores_kept[window] = self.scores_kept.get(window, 0) + members


@dataclass(frozen=True, slots=True)
class Rewound:
    """The result of Rewind.

    counts: the number of members per outcome.
    changes: each member whose standing changed, with its standing before and after.
    """

    counts: Mapping[str, int]
    changes: Sequence[tuple[bytes, Standing | None, Standing | None]]


Answer: TypeAlias = Written | Corrected | Discounted | Imported | Rewound | bool | Merged | Refused
"""An operation's result. A bool says whether anything changed."""


class Operation:  # not an ABC, whose `isinstance` would slow every write
    """One change to an agent's state. Subclasses implement `apply`, and override the defaults."""

    __slots__ = ()

    @property
    def received(self) -> Sequence[Row]:
        """The operation's rows that came from another agent."""
        return ()

    @property
    def cost(self) -> int:
        """The amount of work, in entries or rows."""
        return len(self.received) + 1

    @property
    def from_client(self) -> bool:
        """Whether it is queued with client writes, and rejected while this agent is leaving."""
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
        """Whether it needs its own transaction, for example to change a board or incarnation."""
        return any(row.space == BOARDS_SPACE for row in self.received)

    def writes(self, state: State) -> bool:
        """Whether it may make local writes, which require an incarnation that is not retired."""
        return True

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The data to prefetch in bulk before `apply`. Anything else is loaded on demand."""
        return ReadSet()

    @abstractmethod
    def apply(self, batch: WriteBatch) -> Answer:
        """Change the batch, or raise Refused and change nothing."""

    def apply_all(self, batch: WriteBatch) -> list[Answer]:
        """Apply it, and return a result or error per request. Coalesced writes have several."""
        try:
            return [self.apply(batch)]
        except Refused as error:
            return [error]


is_entries: Callable[[Operation], bool] = attrgetter("is_entries")


class StoreOperation(Operation):
    """An operation that the store executes directly, without a `WriteBatch`."""

    __slots__ = ()

    alone = True

    def writes(self, state: State) -> bool:
        """Store operations make no local writes."""
        return False

    def apply(self, batch: WriteBatch) -> Answer:
        """Never called: the committer dispatches these operations by type."""
        raise AssertionError("see agent/store/committer.py")
