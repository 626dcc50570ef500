"""Tracks shard 0's certified windows: their current lists, conflicts and the marks that follow."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from structlog.typing import FilteringBoundLogger

from agent.boards.finals.protocol import Final
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.cell import Key, Value
from agent.finals.shard_calls import BoardReport, LateCount
from agent.finals.steps import gets_final
from agent.finals.surveys import has_returned
from agent.replica.final_marks import omission_cell, return_cell
from agent.replica.state import State
from agent.retention.due import awaits_return
from agent.store.lists.list_file import StoredList
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot


class CertifiedWindows:
    """What the certifier has last seen of the windows with certificates.

    Attributes:
        current: the current lists of the windows that have not expired.
        in_review: the held windows.
    """

    def __init__(self, log: FilteringBoundLogger) -> None:
        self._log = log
        self.current: dict[bytes, StoredList] = {}
        self._excluding: dict[bytes, int] = {}  # the versions that await a return
        self.conflicts: set[bytes] = set()
        self.in_review: set[bytes] = set()

    def note(self, space: bytes, final: Final, stored: Collection[bytes], state: State) -> bool:
        """Record a window's certificates, given its stored hashes; returns whether that is news."""
        before = self._record_of(space)
        current, is_kept = final.in_force, gets_final(space, state)
        if is_kept and current is not None and current.hash in stored:
            self.current[space] = StoredList(space, current.hash, current.members)
        if is_kept and final.certified_by(()) and awaits_return(final, state):
            self._excluding[space] = final.version
        else:
            self._excluding.pop(space, None)
        if final.is_held:
            self.in_review.add(space)
        else:
            self.in_review.discard(space)
        if not final.has_unsettled_conflict:
            self.conflicts.discard(space)
        elif space not in self.conflicts:
            self.conflicts.add(space)
            self._log.error("finals_conflict", **window_fields(space))
        return self._record_of(space) != before

    def _record_of(self, space: bytes) -> tuple[StoredList | None, int | None, bool]:
        return self.current.get(space), self._excluding.get(space), space in self.in_review

    def is_known(self, space: bytes) -> bool:
        """Whether anything is recorded that belongs in a report or a mark."""
        return self._record_of(space) != (None, None, False)

    def return_marks(
        self, spaces: Iterable[bytes], reports: Sequence[BoardReport], now_ms: int
    ) -> list[tuple[Key, Value]]:
        """The marks of a board's versions whose excluded agents have returned in every shard."""
        return [
            return_cell(space, self._excluding[space], now_ms)
            for space in spaces
            if space in self._excluding and has_returned(space, reports)
        ]


def omission_marks(
    snapshot: Snapshot, late: Sequence[tuple[bytes, LateCount]]
) -> list[tuple[Key, Value]]:
    """The marks of the agents that a certificate omits and that turn out to have entries."""
    marks = []
    for space, count in late:
        final = final_in(snapshot, space)
        certificate = final.in_force
        if certificate is not None and certificate.hash == count.hash:
            marks += [
                omission_cell(snapshot.state.shard, space, certificate.version, name)
                for name in count.writers
                if (certificate.version, name) not in final.omissions
                and final.omits(certificate, name)
            ]
    return marks
