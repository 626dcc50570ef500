"""Collects the journal's synced commits in memory, for continuous backups."""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass, field

from agent.replica.state import State


@dataclass(slots=True)
class Tapped:
    """Consecutive commits, as the journal encodes them.

    state: after the last of them.
    first_s: the monotonic time of the first.
    has_gap: the tables were changed without a commit, so no earlier copy can be continued.
    had_failure: a commit failed, which a concurrent copy may have read before it was truncated.
    """

    state: State
    commits: list[bytes] = field(default_factory=list)
    size_bytes: int = 0
    first_s: float | None = None
    has_gap: bool = False
    had_failure: bool = False


class CommitTap:
    """Passes commits from the writer thread to one consumer.

    Attributes:
        is_open: until this is set, only the state is kept.
        waiting: what `take` would return.
    """

    def __init__(self, state: State) -> None:
        self._lock = threading.Lock()
        self.is_open = False
        self.waiting = Tapped(state)

    def add(self, commit: bytes, state: State) -> None:
        """Note a synced commit, and the state after it."""
        with self._lock:
            waiting = self.waiting
            waiting.state = state
            if self.is_open:
                waiting.commits.append(commit)
                waiting.size_bytes += len(commit)
                waiting.first_s = waiting.first_s or time.monotonic()

    def note_gap(self) -> None:
        """Call after changing cells without a commit, and before the next commit."""
        with self._lock:
            self.waiting.has_gap = self.is_open
            self.waiting.first_s = self.waiting.first_s or time.monotonic()

    def note_failure(self) -> None:
        """Call after a failed commit."""
        with self._lock:
            self.waiting.had_failure = self.is_open

    def take(self) -> Tapped:
        """Remove and return everything since the last call."""
        with self._lock:
            taken, self.waiting = self.waiting, Tapped(self.waiting.state)
        return taken
