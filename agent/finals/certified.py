"""Tracks shard 0's certified windows: their current lists, conflicts and the marks that follow."""

from __future__ import annotations

from collections.abc import Collection

import structlog

from agent.boards.finals import Final
from agent.boards.windows.retention_marks import window_fields
from agent.finals.expiry import has_returned
from agent.finals.late import LateChanges
from agent.finals.other_shards import OtherShards
from agent.finals.steps import gets_final
from agent.replica.final_marks import AddMarks, omission_cell, return_cell
from agent.replica.state import State
from agent.retention.due import awaits_return
from agent.store.commit_queue import CommitQueue
from agent.store.final_list import Held
from agent.store.finals import final_in
from agent.store.readers import Readers

logger = structlog.get_logger()


class CertifiedWindows:
    """What the certifier has last seen of the windows with certificates."""

    def __init__(
        self, queue: CommitQueue, readers: Readers, late: LateChanges, others: OtherShards
    ) -> None:
        self._queue, self._readers, self._late, self._others = queue, readers, late, others
        self._current: dict[bytes, Held] = {}
        self._excluding: dict[bytes, int] = {}  # the versions that await a return
        self.conflicts: set[bytes] = set()

    def note(self, space: bytes, final: Final, held: Collection[bytes], state: State) -> None:
        """Record a window's certificates, given the hashes of its lists that are here."""
        current, is_kept = final.in_force, gets_final(space, state)
        if is_kept and current is not None and current.hash in held:
            self._current[space] = Held(space, current.hash, current.members)
        if is_kept and final.certified_by(()) and awaits_return(final, state):
            self._excluding[space] = final.version
        else:
            self._excluding.pop(space, None)
        if not final.conflict:
            self.conflicts.discard(space)
        elif space not in self.conflicts:
            self.conflicts.add(space)
            logger.error("finals_conflict", **window_fields(space))

    def current_lists(self) -> list[Held]:
        """The current lists of the windows that have not expired."""
        state = self._queue.state
        self._current = {s: held for s, held in self._current.items() if gets_final(s, state)}
        return [*self._current.values()]

    def late_windows(self) -> int:
        """How many windows differ from their lists in any shard."""
        return len({*self._late.counts(), *dict(self._others.late())})

    def late_members(self, held: Held) -> int:
        """How many members of all shards differ from a list, as of their last comparisons."""
        counts = (report.late.get(held.space) for report in self._others.reports)
        elsewhere = sum(each.members for each in counts if each and each.hash == held.hash)
        return self._late.of(held).members + elsewhere

    async def add_marks(self, now_ms: int | None) -> None:
        """Record the omitted agents that turn out to have entries, and excluded ones' returns."""
        shard, cells = self._queue.state.shard, []
        counts = (*self._late.counts().items(), *self._others.late())
        if late := [(space, count) for space, count in counts if count.writers]:
            finals = await self._readers.read(
                lambda snapshot: [final_in(snapshot, space) for space, _ in late]
            )
            for (space, count), final in zip(late, finals, strict=True):
                certificate = final.in_force
                if certificate is not None and certificate.hash == count.hash:
                    cells += [
                        omission_cell(shard, space, certificate.version, name)
                        for name in count.writers
                        if (certificate.version, name) not in final.omissions
                        and final.omits(certificate, name)
                    ]
        if now_ms is not None:
            cells += [
                return_cell(space, version, now_ms)
                for space, version in self._excluding.items()
                if has_returned(space, self._others.reports)
            ]
        if cells:
            await self._queue.submit(AddMarks(tuple(cells)))
