"""The certifier's index of certified windows, and the two marks that can follow a certificate.

Invariant: the index holds only what follows from the stored certificates and lists. The certifier
updates a window's entry whenever it examines that window, and a restart rebuilds the index.

For example, `eu` and `us` certify a week while `ap` is unreachable:

- If a deadline or an override excluded `ap`, the week must not expire before every shard has
  received the entries of `ap`. Shard 0 then writes a *return mark*.
- If nothing excluded `ap`, because the others did not know of it, and it turns out to have entries
  in that week, shard 0 writes an *omission mark*. The window then has a conflict.

agent/boards/finals/protocol.py has the formats of both marks.
"""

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
    """The certified windows, by space, as the certifier last examined them.

    Attributes:
        current: the list that is served, of each window that has not expired.
        conflicts: the windows with a conflict that still needs an operator.
        in_review: the windows that are held for review.
    """

    def __init__(self, log: FilteringBoundLogger) -> None:
        self._log = log
        self.current: dict[bytes, StoredList] = {}
        self._excluding: dict[bytes, int] = {}  # the version that still needs a return mark
        self.conflicts: set[bytes] = set()
        self.in_review: set[bytes] = set()

    def note(self, space: bytes, final: Final, stored: Collection[bytes], state: State) -> bool:
        """Update a window's entry, and return whether anything but its conflict has changed.

        Args:
            stored: the hashes of the window's lists that this agent has on disk.
        """
        before = self._record_of(space)
        current = final.in_force
        is_retained = gets_final(space, state)
        if is_retained and current is not None and current.hash in stored:
            self.current[space] = StoredList(space, current.hash, current.members)
        if is_retained and final.certified_by(()) and awaits_return(final, state):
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
        """Whether the window has a current list, needs a return mark, or is held."""
        return self._record_of(space) != (None, None, False)

    def return_marks(
        self, spaces: Iterable[bytes], reports: Sequence[BoardReport], now_ms: int
    ) -> list[tuple[Key, Value]]:
        """The return marks that are due, given the other shards' reports on one board."""
        return [
            return_cell(space, self._excluding[space], now_ms)
            for space in spaces
            if space in self._excluding and has_returned(space, reports)
        ]


def omission_marks(
    snapshot: Snapshot, late: Sequence[tuple[bytes, LateCount]]
) -> list[tuple[Key, Value]]:
    """The omission marks that are due, given each window's entries that its list lacks."""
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
