"""The tail of the log as finished batches, for readers that keep up with the writer.

Projection and gossip take their changes from here. Only a reader that has fallen behind the tail
reads the memtables and tables.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import TYPE_CHECKING, NamedTuple

from agent.crdt.cell import Key, MemberKey, Row
from agent.crdt.total import Total

if TYPE_CHECKING:  # these load the scoring rules, which flushes and backups do not need
    from agent.boards.rules.base import Standing
    from agent.replica.state import Outcome, State

ROWS_MAX = 24_000  # about 10 MiB of counters, or half a second at full load
BATCHES_MAX = 512  # bounds the copy that each commit makes


class Batch(NamedTuple):
    """The durable changes of one commit; `rows[i]` has the lsn `start + 1 + i`."""

    start: int
    rows: Sequence[Row]
    totals: Mapping[MemberKey, Total | None]
    implied: Set[Key]
    standings: Mapping[Row, Standing | None] = {}

    @property
    def end(self) -> int:
        """The lsn of the last row."""
        return self.start + len(self.rows)


class Recent(NamedTuple):
    """Consecutive batches up to the head of the log, oldest first. Immutable."""

    batches: tuple[Batch, ...] = ()

    def after(self, before: State, outcome: Outcome) -> Recent:
        """Return the tail after a commit.

        It restarts when cells are deleted, so that it never brings them back.
        """
        if outcome.deleted:
            return Recent()
        if not outcome.rows:
            return self
        newest = Batch(before.lsn, outcome.rows, outcome.totals, outcome.implied, outcome.standings)
        batches = (*self.batches, newest)
        first = max(0, len(batches) - BATCHES_MAX)
        while first < len(batches) and outcome.state.lsn - batches[first].start > ROWS_MAX:
            first += 1
        return Recent(batches[first:])

    def since(self, lsn: int) -> list[Batch] | None:
        """Return all changes above `lsn`, or None if the tail does not reach back that far."""
        if not self.batches or lsn < self.batches[0].start:
            return None
        batches = []
        for batch in reversed(self.batches):
            if batch.start < lsn:
                if lsn < batch.end:
                    batches.append(batch._replace(start=lsn, rows=batch.rows[lsn - batch.start :]))
                break
            batches.append(batch)
        return batches[::-1]

    def news_after(self, lsn: int, limit: int) -> list[tuple[int, Row | None]] | None:
        """Return up to `limit` log entries above `lsn` for a peer, or None as `since` does.

        Superseded rows and counters that a record implies are None.
        """
        batches = self.since(lsn)
        if batches is None:
            return None
        newer: set[Key] = set()
        rows: list[Row | None] = []
        for _, changed, _, implied, _ in reversed(batches):
            for row in reversed(changed):
                key = row[:3]
                rows.append(None if key in implied or key in newer else row)
                newer.add(key)
        return list(enumerate(rows[: -limit - 1 : -1], lsn + 1))
