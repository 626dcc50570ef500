"""Policy: the board definitions, bans, retention marks and erasures that Redis includes.

It is read at the start from a snapshot at or above the watermark, then updated with the rows of the
log. The same row may come twice; it is applied each time, so nothing depends on whether it is new.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from agent.boards.bans import Bans, board_in
from agent.boards.catalog import BoardWindow, Catalog
from agent.boards.erasures import Erasures, ban_scope
from agent.boards.windows.retention_marks import RetentionMarks
from agent.crdt.cell import Row
from agent.crdt.space import BANS_SPACE, BOARDS_SPACE, ERASED_SPACE, MARKS_SPACE, PROFILES_SPACE
from agent.pairs import label_in
from agent.replica.state import State

FOLLOWED = frozenset({BOARDS_SPACE, BANS_SPACE, MARKS_SPACE, ERASED_SPACE, PROFILES_SPACE})


@dataclass(frozen=True, slots=True)
class Policy:
    """Decides which windows and members Redis should have."""

    catalog: Catalog = field(default_factory=Catalog)
    bans: Bans = field(default_factory=Bans)
    marks: RetentionMarks = field(default_factory=RetentionMarks)
    erased: Erasures = field(default_factory=Erasures)

    def with_rows(self, rows: Sequence[Row]) -> Policy:
        """The policy after these changed cells; rows of other spaces are ignored."""
        return Policy(
            self.catalog.with_rows(rows),
            self.bans.with_rows(rows),
            self.marks.with_rows(rows),
            self.erased.with_rows(rows),
        )

    @property
    def hides_any(self) -> bool:
        """False if `hides` need not be called."""
        return bool(self.bans or self.erased or self.catalog.version_count)

    def hides(self, member: bytes, scope: str) -> bool:
        """Whether a member must not be ranked in a scope: it is excluded, or a superseded pair."""
        if label_in(member) and self.catalog.supersedes(board_in(scope), member):
            return True
        return self.excludes(member, scope)

    def excludes(self, member: bytes, scope: str) -> bool:
        """Whether a member is banned or erased in a window's scope."""
        if self.erases(member, scope):
            return True
        # An erasure deletes the bans of a counter that it keeps, but deletions are not in the log.
        return self.bans.hides(member, scope) and not self.erases(member, ban_scope(scope))

    def erases(self, member: bytes, scope: str) -> bool:
        """Whether an erasure applies to a member in a scope."""
        return self.erased.in_scope(scope).closed(member)

    def window_of(self, space: bytes, now_ms: int) -> BoardWindow | None:
        """The window that ranks a space's members at `now_ms`; None if it has no sorted set."""
        board_window = self.catalog.window_of(space)
        if board_window is None or not board_window.counted.shown:
            return None
        if board_window.expires_ms is not None and board_window.expires_ms <= now_ms:
            return None
        return None if self.marks.collects(space) else board_window


def policy_of(state: State) -> Policy:
    """The policy of a snapshot's state."""
    return Policy(state.catalog, state.bans, state.marks, state.erased)
