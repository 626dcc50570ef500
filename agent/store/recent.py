"""The tail of the log as finished batches, for readers that keep up with the writer.

Projection and gossip take their changes from here. Only a reader that has fallen behind the tail
reads the memtables and tables.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from agent.crdt.cell import Key, MemberKey, Row
from agent.crdt.own_counter import (
    IMPLIED,
    NO_COUNTER_CHANGES,
    CounterChanges,
)
from agent.crdt.total import Total

if TYPE_CHECKING:  # these load the scoring rules, which flushes and backups do not need
    from agent.boards.rules.base import Standing
    from agent.replica.state import Outcome, State

ROWS_MAX = 24_000  # about 10 MiB of counters, or half a second at full load
SHORT_ROWS = 1_000
BATCHES_MAX = 512  # bounds the copy that each commit makes
BATCHES_DROPPED = 64  # at once, because dropping any takes a second copy


class Batch(NamedTuple):
    """The durable changes of one commit; rows and then counters have the lsns above `start`."""

    start: int
    rows: Sequence[Row]
    totals: Mapping[MemberKey, Total | None]
    implied: Set[Key]
    standings: Mapping[Row, Standing | None] = {}
    counters: CounterChanges = NO_COUNTER_CHANGES

    @property
    def end(self) -> int:
        """The lsn of the last change."""
        return self.start + len(self.rows) + sum(map(len, self.counters.columns.values()))


class Recent(NamedTuple):
    """Consecutive batches up to the head of the log, oldest first. Immutable."""

    batches: tuple[Batch, ...] = ()

    def after(self, before: State, outcome: Outcome) -> Recent:
        """Return the tail after a commit.

        It restarts when cells are deleted, so that it never brings them back.
        """
        if outcome.deleted:
            return Recent()
        if outcome.state.lsn == before.lsn:
            return self
        newest = Batch(
            before.lsn,
            outcome.rows,
            outcome.totals,
            outcome.implied,
            outcome.standings,
            outcome.counters,
        )
        batches = self.batches + (newest,)  # noqa: RUF005 -- unpacking would copy them twice
        first = BATCHES_DROPPED if len(batches) > BATCHES_MAX else 0
        while first < len(batches) and outcome.state.lsn - batches[first].start > ROWS_MAX:
            first += 1
        return Recent(batches[first:])

    def since(self, lsn: int) -> list[Batch] | None:
        """Return the batches with changes above `lsn`, or None if the tail is too short for that.

        The first batch may begin below `lsn`.
        """
        if not self.batches or lsn < self.batches[0].start:
            return None
        batches = []
        for batch in reversed(self.batches):
            if batch.start < lsn:
                if lsn < batch.end:
                    batches.append(batch)
                break
            batches.append(batch)
        return batches[::-1]

    def rows_to_send_after(self, lsn: int, limit: int) -> list[tuple[int, Row | None]] | None:
        """Return up to `limit` log entries above `lsn` for a peer, or None as `since` does.

        Superseded rows and counters that a record implies are None. Finding the superseded ones
        takes a pass to the head, so a short range far below it is left to the memtables too.
        """
        batches = self.since(lsn)
        if batches is None or (batches and batches[-1].end - lsn > 4 * limit + SHORT_ROWS):
            return None
        newer: set[Key] = set()
        rows: list[Row | None] = []
        for start, changed, _, implied, _, counters in reversed(batches):
            skipped = max(0, lsn - start)
            cells = islice(counters.cells(), max(0, skipped - len(changed)), None)
            for key, counter in reversed([*cells]):
                omitted = counter[6] == IMPLIED or key in newer
                rows.append(None if omitted else counters.row(key, counter))
                newer.add(key)
            for row in reversed(changed[skipped:]):
                key = row[:3]
                rows.append(None if key in implied or key in newer else row)
                newer.add(key)
        return list(enumerate(rows[::-1][:limit], lsn + 1))
