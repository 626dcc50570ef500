"""The components through which one process serves its whole region."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from agent.boards.catalog import Board, BoardWindow
from agent.config import Config
from agent.entry import rfc3339
from agent.errors import NotFound
from agent.gossip.peers import Peers
from agent.projection.projector import Projector
from agent.ranks.reads import Ranks
from agent.region.consistency import FreshnessCache, Position
from agent.region.counts import Counts
from agent.region.overload import Overload
from agent.region.policy_copies import PolicyCopies
from agent.region.rate_limit import Rates
from agent.region.shard_client import Shards
from agent.region.standings import Standings
from agent.replica.state import State
from agent.store.commit_queue import CommitQueue
from agent.store.manual_clock import ManualClock
from agent.store.readers import Readers

OPEN_WINDOWS_MAX = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Region:
    """This shard's components, and its access to the other shards.

    now_ms: the physical clock, for `as_of`.
    clock: the manual clock; None if entries use system time.
    counts, policy: their `committed` must be called after each commit.
    windows: a cache of open windows, by the names that clients use.
    """

    config: Config
    queue: CommitQueue
    readers: Readers
    ranks: Ranks
    projector: Projector
    now_ms: Callable[[], int]
    peers: Peers
    clock: ManualClock | None = None
    shards: Shards = field(default_factory=Shards)
    counts: Counts = field(default_factory=Counts)
    rates: Rates = field(default_factory=lambda: Rates(time.monotonic))
    policy: PolicyCopies = field(init=False)
    freshness: FreshnessCache = field(init=False)
    standings: Standings = field(init=False)
    overload: Overload = field(init=False)
    windows: dict[tuple[str, str | None], BoardWindow] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Create the derived components."""
        object.__setattr__(self, "overload", Overload(self.config.api.late_ms_max))
        policy = PolicyCopies(self.shards, self.queue, self.readers)
        object.__setattr__(self, "policy", policy)
        object.__setattr__(self, "freshness", FreshnessCache(self.now_ms))
        object.__setattr__(self, "standings", Standings(self.readers, self.shards, self.ranks))

    def position(self, state: State) -> str:
        """The position of a state of this agent: a read `after` it includes all of the state."""
        position = str(Position(state.inc, state.seq, state.lsn))
        return position if self.shards.count == 1 else f"{self.shards.own}:{position}"

    def window(self, name: str, text: str | None) -> BoardWindow:
        """A window of a board in use; see `window_of`."""
        state = self.queue.state
        board = state.catalog.board(name)
        placed = self.windows.get((name, text))
        if placed is not None and placed.board is board:
            window = placed.window
            if window.start_ms <= self.board_now_ms() < window.end_ms:
                return placed
        placed = window_of(self, state, board, text)
        if not placed.slides and self.board_now_ms() < placed.window.end_ms:
            if len(self.windows) >= OPEN_WINDOWS_MAX:
                self.windows.clear()
            self.windows[name, text] = placed
        return placed

    def board_now_ms(self) -> int:
        """The boards' time in ms since 1970: for entries without `at`, and for ends of windows."""
        return self.now_ms() if self.clock is None else self.clock.now_ms()


def window_of(region: Region, state: State, board: Board, text: str | None) -> BoardWindow:
    """A window by name (the one open now) or id, by default the first one; or `unknown_window`."""
    now_ms = region.board_now_ms()
    placed = board.place(board.resolve(text, now_ms))
    if is_gone(state, placed, now_ms):
        over = placed.expires_ms if placed.expires_ms is not None else placed.window.end_ms
        raise NotFound(
            "unknown_window",
            f"window: {placed.window.id!r} of board {board.name!r} expired at {rfc3339(over)}",
            hint="`keep` in the board definition sets how long windows are retained after their"
            " grace period",
        )
    return placed


def is_gone(state: State, placed: BoardWindow, now_ms: int) -> bool:
    """Whether a window has expired by this agent's clock, or was collected in all regions."""
    if placed.expires_ms is not None and placed.expires_ms <= now_ms:
        return True
    return not placed.slides and state.marks.collects(placed.space)
