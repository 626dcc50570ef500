"""One materialised window: the state of its sorted set in Redis."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import TypeAlias

from agent.boards.catalog import BoardWindow
from agent.boards.definition import COUNTERS
from agent.boards.score_encoding import WEIGHTS_SUFFIX
from agent.projection.background_scan import BackgroundScan
from agent.ranks.group_index import index_keys
from agent.ranks.keys import CORRECTED, DETAILS, DETAILS_SUFFIX, TENURE, WEIGHTS, Keys
from agent.ranks.scripts import Change

WindowId: TypeAlias = tuple[str, str]
"""A board's name and a window's id."""

# Redis expires a window's keys this long after the window expires. The agent deletes them sooner.
EXPIRY_MARGIN_MS = 600_000
# A key's TTL is reset if it is off by more than this. The slack tolerates clock corrections.
EXPIRY_SLACK_MS = 60_000


@dataclass(frozen=True, slots=True)
class Clock:
    """The clock that decides when windows begin and end.

    now_ms: the board time, as Unix time in ms.
    expiring: whether keys get a TTL. With a manual clock, the time of expiry is unknown.
    """

    now_ms: Callable[[], int]
    expiring: bool = True


@dataclass(frozen=True, slots=True)
class Included:
    """The writes in a set, as a version vector, an LSN of this agent, and a time per region."""

    vv: Mapping[int, int]
    lsn: int
    as_of: Mapping[str, int | None]


@dataclass(slots=True, eq=False)
class Filling:
    """The backfill of one window into a new key.

    key: the new sorted set; it exists once `filled` is set, unless all its members were removed.
    served: the window's current set is served meanwhile, and also receives all changes.
    in_place: the old set was deleted to free memory, so a set of this size is known to fit.
    wide: the new set uses the headroom of the score encoding.
    after: the last member that the scan has written.
    scanned: whether the scan has finished.
    strings_cursor: the SCAN cursor of the search for deleted counters' keys; None if not running.
    members: the number of members written so far.
    total: the number of members at the start; None until they are counted.
    is_requested: a client has tried to read the window.
    is_past: the window had ended when it was queued.
    order: its sort key in the rebuild queue.

    For computed windows only:
    since: the writes that the new set includes; None before the scan begins.
    at_ms: the board time as of which it is computed.
    scan: the scan over the buckets of a range or a sliding window.
    """

    board_window: BoardWindow
    key: str
    served: bool = False
    in_place: bool = False
    wide: bool = False
    since: Included | None = None
    at_ms: int = 0
    scan: BackgroundScan | None = None
    after: bytes = b""
    filled: bool = False
    scanned: bool = False
    strings_cursor: int | None = None
    members: int = 0
    total: int | None = None
    is_requested: bool = False
    is_past: bool = False
    order: tuple[float, ...] = ()

    def end_scan(self) -> None:
        """Note that every member is written."""
        self.scanned, self.strings_cursor = True, 0 if self.counts else None

    @property
    def counts(self) -> bool:
        """Whether this is the `counters` board, whose values are also stored as string keys."""
        return self.board_window.board.name == COUNTERS

    @property
    def ready(self) -> bool:
        """Whether the new key can replace the window's current one."""
        return self.scanned and self.strings_cursor is None

    @property
    def id(self) -> WindowId:
        """The window's id."""
        return self.board_window.board.name, self.board_window.redis_id

    @property
    def is_routine(self) -> bool:
        """Whether this is a refresh or a `keep_yesterday` copy, rather than a rebuild."""
        return self.refreshes or self.board_window.day is not None

    @property
    def refreshes(self) -> bool:
        """Whether this computes a range, or a computed window whose current set is served."""
        return self.board_window.is_range or (self.served and self.board_window.computed)


@dataclass(slots=True, eq=False)
class MaterialisedWindow:
    """A window of a board that has a sorted set in Redis.

    keys: builds the names of Redis keys.
    id: the board's name and the window's id.
    key, meta: the keys of the served sorted set, and of the hash that describes how to decode it.
    stored: whether its space is known to have cells.
    has_details: whether its sets have hashes of details.
    filling: its backfill; None if the set is complete.
    wide: the served set uses the headroom of the score encoding.
    needs_wide: new sets must use that headroom.
    reached_limit: a score at the limit was written since the last check for clamping began.
    regrouping: its groupings changed, so the served set has no group index until it is refilled.
    taken_ms: the time that a `keep_yesterday` copy reports; None means the end of its backfill.

    For computed windows only:
    outdated: whether it must be recomputed.
    included: the writes that it includes; None if it is as current as the other windows.
    begun_s: when the last computation began, by the event loop's clock.
    members: the number of members that the last computation wrote; None if unknown.
    """

    board_window: BoardWindow
    keys: Keys
    stored: bool
    has_details: bool = False
    filling: Filling | None = None
    wide: bool = False
    needs_wide: bool = False
    reached_limit: bool = False
    regrouping: bool = False
    taken_ms: int | None = None
    outdated: bool = False
    included: Included | None = None
    begun_s: float = -inf
    members: int | None = None
    id: WindowId = field(init=False)
    key: str = field(init=False)
    meta: str = field(init=False)

    def __post_init__(self) -> None:
        """Derive the names, which stay the same when `board_window` is updated."""
        self.id = self.board_window.board.name, self.board_window.redis_id
        self.key = self.keys.board(*self.id)
        self.meta = self.keys.meta(*self.id)

    def keys_of(self, set_key: str) -> tuple[str, ...]:
        """A sorted set's key, followed by the keys of its weights, group index and details."""
        if self.board_window.encoding.is_fractional:
            return set_key, set_key + WEIGHTS_SUFFIX
        index = index_keys(set_key) if self.board_window.definition.groups else ()
        return (set_key, *index, *([set_key + DETAILS_SUFFIX] if self.has_details else ()))

    def unlink(self, set_key: str, change: Change) -> None:
        """Add the steps that delete a set and its auxiliary keys, whatever the definition."""
        change.unlink_set(set_key)
        change.unlink(set_key + WEIGHTS_SUFFIX)

    def fill_metadata(self, tenure: str) -> dict[str, str]:
        """The meta fields that say how a complete set was filled."""
        if self.board_window.slides:
            return {TENURE: tenure, CORRECTED: "1"}
        if self.board_window.encoding.is_fractional:
            return {TENURE: tenure, WEIGHTS: "1"}
        return {TENURE: tenure, DETAILS: "1"} if self.has_details else {TENURE: tenure}

    @property
    def served(self) -> bool:
        """Whether ranks can be read: from the complete set, or from an older one."""
        return self.filling is None or self.filling.served

    def ttl_ms(self, clock: Clock) -> int | None:
        """The TTL for the window's keys, or None if they do not expire.

        It is relative, because the clocks of Redis and of this agent may differ by days.
        """
        expires_ms = self.board_window.expires_ms
        if expires_ms is None or not clock.expiring:
            return None
        return max(0, expires_ms - clock.now_ms()) + EXPIRY_MARGIN_MS

    def expire(self, change: Change, clock: Clock) -> None:
        """Add the steps that set the expiry of its keys."""
        ttl_ms = self.ttl_ms(clock)
        if ttl_ms is not None:
            for key in (*self.keys_of(self.key), self.meta):
                change.expire(key, ttl_ms)
        elif self.board_window.expires_ms is not None:  # clear TTLs set under the system clock
            for key in (*self.keys_of(self.key), self.meta):
                change.persist(key)
