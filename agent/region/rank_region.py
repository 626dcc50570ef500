"""What reading ranks needs: the part of a region that both agents and readers have."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NoReturn, Protocol

from cachetools import TTLCache

from agent.boards.bans import BanIndex
from agent.boards.catalog import Board, BoardWindow, Catalog
from agent.boards.erasures import Erasures
from agent.boards.families import Subboard
from agent.boards.windows.retention_marks import RetentionMarks
from agent.config import Config
from agent.errors import Refused
from agent.gossip.ring_secret import Secrets, name_of_secret
from agent.ranks.reads import Ranks
from agent.region.consistency import FreshnessCache
from agent.region.counts import Counts
from agent.region.overload import Overload, Reads
from agent.region.saturation import Saturation
from agent.region.shard_client import Shards
from agent.region.standings import Standings
from agent.region.window_lookup import WindowLookup, ranked_window, ranks_expired, retained_window
from agent.shards import ring_name

OPEN_WINDOWS_MAX = 10_000
RANGE_CHECK_S = 1.0  # how often the reads of a range tell the shards that it is in use


class Policy(Protocol):
    """The part of a shard's state that rank reads use. An object that changes is replaced."""

    @property
    def catalog(self) -> Catalog:
        """The boards."""

    @property
    def bans(self) -> BanIndex:
        """The active bans."""

    @property
    def erased(self) -> Erasures:
        """At least the hashes of erased names."""

    @property
    def marks(self) -> RetentionMarks:
        """At least the marks of collected windows."""

    @property
    def lsn(self) -> int:
        """The position in this process's log; 0 without one."""


@dataclass(frozen=True, kw_only=True)
class RankRegion(ABC):
    """Access to the region's Redis and to its shards.

    now_ms: the physical clock, for `as_of`.
    windows: a cache of open windows, by the names that clients use.
    served_ranges: the ranges that all shards have just confirmed; see range_reads.py.
    awaited: by position, board and window, whether the running `shown_after` succeeds.
    """

    config: Config
    secrets: Secrets
    shards: Shards
    ranks: Ranks
    standings: Standings
    now_ms: Callable[[], int]
    counts: Counts = field(default_factory=Counts)
    freshness: FreshnessCache = field(init=False)
    overload: Overload = field(init=False)
    saturation: Saturation = field(init=False)
    windows: dict[tuple[str, str | None], BoardWindow] = field(default_factory=dict)
    served_ranges: TTLCache[object, None] = field(
        default_factory=lambda: TTLCache(OPEN_WINDOWS_MAX, RANGE_CHECK_S)
    )
    awaited: dict[tuple[str, str, str | None], asyncio.Future[bool]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Create the derived components."""
        overload = Overload(self.config.api.late_ms_max, self.ranks.backlog_s)
        object.__setattr__(self, "overload", overload)
        object.__setattr__(self, "saturation", Saturation(self.config.api.late_ms_max))
        object.__setattr__(self, "freshness", FreshnessCache(self.now_ms))

    async def watch_saturation(self, *waits: Callable[[], float]) -> NoReturn:
        """Sample the waits of rank reads, and these further ones, until cancelled."""
        await self.saturation.run(self.ranks.backlog_s, self.ranks.latency.under_load_s, *waits)

    def overload_problem(self) -> str:
        """How this process is overloaded, to follow its name; empty if it is not."""
        if self.overload.gives_way(Reads.FRIENDS):
            delay_ms = self.overload.late_s * 1_000
            return f"is overloaded (queueing delay {delay_ms:.0f} ms) and is shedding rank reads"
        if wait_s := self.saturation.excessive_wait_s():
            return f"is overloaded (requests typically wait {wait_s * 1_000:.0f} ms)"
        return ""

    @property
    @abstractmethod
    def state(self) -> Policy:
        """The newest definitions and bans that this process has."""

    @abstractmethod
    def board_now_ms(self) -> int:
        """The boards' time in ms since 1970: for entries without `at`, and for ends of windows."""

    @abstractmethod
    async def refresh_policy(self, newest: int | None = None, /) -> bool:
        """Make `state` include the definitions that shard 0 has acknowledged; False if it fails.

        Args:
            newest: the number of their version, if shard 0 has just reported it.
        """

    def origin(self, board: Board, subboard: Subboard | None = None) -> str:
        """`RING:SECRET_ID:GENERATION`, by which an import recognizes a saved response.

        The ID of the secret distinguishes rings with the same name, such as the default one.
        """
        secret_id = name_of_secret(self.secrets.current()[0])
        resets = board.generation + (subboard.generation if subboard else 0)
        return f"{ring_name(self.config.ring.name)}:{secret_id}:{resets}"

    def window(self, name: str, text: str | None) -> BoardWindow:
        """A window or range of a board or subboard, for a read of Redis; see window_lookup.py."""
        return self._find_window(name, text, ranked_window)

    def retained_window(self, name: str, text: str | None) -> BoardWindow:
        """The same for a read of the database, which may outlast the window's ranks."""
        return self._find_window(name, text, retained_window)

    def _find_window(self, name: str, text: str | None, lookup: WindowLookup) -> BoardWindow:
        board, subboard = self.state.catalog.select(name)
        board_window = self.whole_window(board, text, lookup)
        return board_window if subboard is None else board_window._replace(subboard=subboard)

    def whole_window(
        self, board: Board, text: str | None, lookup: WindowLookup = ranked_window
    ) -> BoardWindow:
        """Like `window`, but for a family it has the pairs of all subboards."""
        state, name = self.state, board.name
        board_window = self.windows.get((name, text))
        if board_window is not None and board_window.board is board:
            window = board_window.window
            if window.start_ms <= self.board_now_ms() < window.end_ms:
                return board_window
        board_window = lookup(board, text, state.marks, self.board_now_ms())
        if not board_window.is_combined and self.board_now_ms() < board_window.window.end_ms:
            if len(self.windows) >= OPEN_WINDOWS_MAX:
                self.windows.clear()
            self.windows[name, text] = board_window
        return board_window

    def ranks_expired(self, board_window: BoardWindow) -> bool:
        """Whether a window has left Redis."""
        return ranks_expired(self.state.marks, board_window, self.board_now_ms())

    def is_current(self, board_window: BoardWindow) -> bool:
        """Whether a window has neither expired nor moved, and its board was not redefined."""
        old = board_window.board
        try:
            new = self.whole_window(self.state.catalog.board(old.name), board_window.window.id)
        except Refused:
            return False
        is_same_board = (new.board.generation, new.board.version) == (old.generation, old.version)
        return is_same_board and new.window == board_window.window

    async def watch_reads(self) -> None:
        """Do the background work of rank reads until cancelled."""
        await self.ranks.run(self.is_current)
