"""What a simulated process knows of windows that it has not certified yet."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from agent.finals.changes import FinalChanges, Revision
from agent.finals.shard_calls import Report
from agent.finals.steps import PendingWindow, follow
from agent.store.committer import Commit


@dataclass(slots=True)
class Certifying:
    """What a process knows of windows that it has not certified yet.

    pending: by space.
    prepared: what it is about to do, in order.
    turn: which window is looked at next.
    now_ms: the agent's clock, when it was last asked for a move.
    purged: the erased names, by their ids, that were looked for in the rows of finals.
    followed: the windows whose sums have changed since somebody compared them.
    changes, feed_revision: of certificates, and up to where the feed has read them.
    reports: in shard 0, the last ones of the other shards.
    listeners: also called after each commit.
    granted: in another shard, what shard 0 has let expire.
    """

    pending: dict[bytes, PendingWindow] = field(default_factory=dict)
    prepared: deque[Callable[[], object]] = field(default_factory=deque)
    turn: int = 0
    now_ms: int = 0
    purged: set[bytes] = field(default_factory=set)
    followed: set[bytes] = field(default_factory=set)
    changes: FinalChanges = field(default_factory=FinalChanges)
    feed_revision: Revision | None = None
    reports: list[Report] = field(default_factory=list)
    listeners: list[Callable[[Commit], object]] = field(default_factory=list)
    granted: dict[bytes, str] = field(default_factory=dict)

    def committed(self, commit: Commit) -> None:
        """Called after each commit: updates sums and `changes`."""
        self.changes.committed(commit)
        for listener in self.listeners:
            listener(commit)
        follow(self.pending, commit)
        for outcome in commit.outcomes:
            self.followed |= outcome.late.keys() & self.pending.keys()
