"""Tracks which windows' certificates have changed, so that readers need not scan them all."""

from __future__ import annotations

from agent.boards.finals.protocol import FINAL_KINDS
from agent.crdt.cell import Row
from agent.crdt.space import MARKS_SPACE
from agent.scheduling.agenda import ChangeLog
from agent.store.committer import Commit

TRACKED_MAX = 20_000


def final_marks_in(commit: Commit) -> list[Row]:
    """The certification marks that a commit has changed."""
    return [
        row
        for outcome in commit.outcomes
        if MARKS_SPACE in outcome.spaces
        for row in outcome.rows
        if row.space == MARKS_SPACE and row.slot[0] in FINAL_KINDS
    ]


class FinalChanges(ChangeLog[bytes]):
    """The last change of each window's certification marks."""

    def committed(self, commit: Commit) -> None:
        """Record the certification marks that a commit has changed."""
        self.add(mark.member for mark in final_marks_in(commit))
        if commit.repaired or len(self.counters) > TRACKED_MAX:
            super().__init__()  # a new epoch, in which anything may have changed
