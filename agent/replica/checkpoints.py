"""Checkpoints: the progress of local background work, stored with the data and not replicated.

They are kept among the cursors of peers' logs, under small negative keys, which no log has. An old
copy of a file therefore has old checkpoints.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import IntEnum

from agent.replica.exchange import Reading
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch


class Checkpoint(IntEnum):
    """What a checkpoint records. The values are stored."""

    CONFIRMED = -1  # the lsn up to which this agent has confirmed tombstones
    ATTESTED = -2  # the lsn up to which it has reported them as purged
    POLICY_LOG = -3  # the log of shard 0 that this shard copies
    POLICY_LSN = -4  # the lsn up to which it has copied that log
    JOINING = -5  # 1 while a database that started empty lacks the ring's data
    RESTORED = -6  # when the database was restored from a backup, in ms since 1970
    MERGE_UNTIL = -7  # backups up to this time have yet to be merged: agent/backups/merging.py
    PARENT_LOG = -8  # the log of the shard that this one was split from
    PARENT_LSN = -9  # that log's last lsn
    SKIPPED_UNTIL = -10  # a merge of the backups up to this time had to skip writes
    REWRITE_DUE = -11  # when erasures have the database rewritten next, in ms since 1970
    REWRITE_RESTED = -12  # when the rest after the last large rewrite ends, in ms since 1970
    GUESTS_PURGED = -13  # 1 once a purge has searched guests' profiles, which 0.10.0 did not

    def of(self, state: State) -> int:
        """The stored value; 0 if there is none, or if the file was copied from another agent."""
        reading = state.cursors.get(self)
        return reading.lsn if reading is not None and reading.agent == state.agent else 0


@dataclass(frozen=True, slots=True)
class SetCheckpoints(Operation):
    """Store checkpoints together."""

    values: Mapping[Checkpoint, int]

    def writes(self, state: State) -> bool:
        """Checkpoints are not cells."""
        return False

    def apply(self, batch: WriteBatch) -> bool:
        """Store changed checkpoints at the end of the cursors, where the store expects changes."""
        state = batch.state
        requested = {int(key): Reading(state.agent, value) for key, value in self.values.items()}
        changed = {key: at for key, at in requested.items() if state.cursors.get(key) != at}
        if changed:
            unchanged = {log: at for log, at in state.cursors.items() if log not in changed}
            batch.state = replace(state, cursors=unchanged | changed)
        return bool(changed)
