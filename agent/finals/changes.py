"""Tracks which windows' certificates have changed, so that readers need not scan them all."""

from __future__ import annotations

import secrets
from typing import TypeAlias

from agent.boards.finals.protocol import FINAL_KINDS
from agent.crdt.cell import Row
from agent.crdt.space import MARKS_SPACE
from agent.store.committer import Commit

TRACKED_MAX = 20_000

Revision: TypeAlias = tuple[int, int]
"""A random epoch and a counter. Revisions of different epochs cannot be compared."""


def final_marks_in(commit: Commit) -> list[Row]:
    """The certification marks that a commit has changed."""
    return [
        row
        for outcome in commit.outcomes
        if MARKS_SPACE in outcome.spaces
        for row in outcome.rows
        if row.space == MARKS_SPACE and row.slot[0] in FINAL_KINDS
    ]


class FinalChanges:
    """The last change of each window's certification marks in this process.

    Take a revision before the snapshot that it describes: a concurrent change is then seen twice,
    but never missed.
    """

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        """Start a new epoch, in which anything may have changed."""
        self.revision: Revision = secrets.randbits(63), 0
        self._changed: dict[bytes, int] = {}

    def committed(self, commit: Commit) -> None:
        """Record the certification marks that a commit has changed."""
        if commit.repaired:
            self._reset()
        for mark in final_marks_in(commit):
            self._add(mark.member)

    def _add(self, space: bytes) -> None:
        if len(self._changed) >= TRACKED_MAX:
            self._reset()
        epoch, counter = self.revision
        self.revision = epoch, counter + 1
        self._changed[space] = counter + 1

    def since(self, revision: Revision | None) -> list[bytes] | None:
        """The windows that changed after a revision; None if any may have."""
        if revision is None or revision[0] != self.revision[0]:
            return None
        return [space for space, counter in self._changed.items() if counter > revision[1]]
