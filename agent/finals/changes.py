"""Tracks which windows' certificates have changed, so that readers need not scan them all."""

from __future__ import annotations

import secrets
from typing import TypeAlias

TRACKED_MAX = 20_000

Revision: TypeAlias = tuple[int, int]
"""A random epoch and a counter. Revisions of different epochs cannot be compared."""


class FinalChanges:
    """The last change of each window's certification marks in this process.

    Take a revision before the snapshot that it describes: a concurrent change is then seen twice,
    but never missed.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start a new epoch, in which anything may have changed."""
        self.revision: Revision = secrets.randbits(63), 0
        self._changed: dict[bytes, int] = {}

    def add(self, space: bytes) -> None:
        """Record a change."""
        if len(self._changed) >= TRACKED_MAX:
            self.reset()
        epoch, counter = self.revision
        self.revision = epoch, counter + 1
        self._changed[space] = counter + 1

    def has_changed(self, space: bytes, since: Revision) -> bool:
        """Whether a window may have changed after a revision."""
        return since[0] != self.revision[0] or self._changed.get(space, 0) > since[1]

    def since(self, revision: Revision | None) -> list[bytes] | None:
        """The windows that changed after a revision; None if any may have."""
        if revision is None or revision[0] != self.revision[0]:
            return None
        return [space for space, counter in self._changed.items() if counter > revision[1]]
