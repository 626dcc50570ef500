"""Requests from operators and the scrubber to rewrite data in Redis, and their progress."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from cachetools import FIFOCache

from agent.projection.follower import Follower
from agent.projection.profiles import PROFILES, PROFILES_ID
from agent.projection.window import Filling, MaterialisedWindow, WindowId
from agent.projection.windows import MaterialisedWindows


class RebuildRequests:
    """Collects requests on the event loop until the projector processes them.

    wake: wakes the projector.
    boards: the boards whose requested refill has not started.
    rebuilds: the rebuilds that operators have started.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self.boards: set[str] = set()
        self.rebuilds = Rebuilds()
        self._wake = wake
        self._windows: set[WindowId] = set()
        self._members: dict[WindowId, set[bytes]] = {}
        self._keys: set[WindowId] = set()
        self._written = asyncio.Event()
        self._sweep = False

    def add_boards(self, names: Iterable[str]) -> None:
        """Request that all windows of boards are refilled."""
        self.boards.update(names)
        self._wake()

    def add_window(self, window: WindowId) -> None:
        """Request that one window is refilled."""
        self._windows.add(window)
        self._wake()

    def add_members(self, window: WindowId, members: Iterable[bytes]) -> asyncio.Event:
        """Request that members of a window are rewritten; the event is set afterwards."""
        self._members.setdefault(window, set()).update(members)
        self._wake()
        return self._written

    def add_keys(self, window: WindowId) -> asyncio.Event:
        """Request that a window's meta and expiry are rewritten; the event is set afterwards."""
        self._keys.add(window)
        self._wake()
        return self._written

    def add_sweep(self) -> None:
        """Request a search for keys that belong to no window."""
        self._sweep = True
        self._wake()

    async def process(self, follower: Follower) -> None:
        """Write members and keys, and queue boards and windows.

        If Redis fails, boards and windows stay requested; the scrubber finds the rest again.
        """
        if self._members or self._keys:
            members, keys, written = self._members, self._keys, self._written
            self._members, self._keys, self._written = {}, set(), asyncio.Event()
            if profiles := members.pop(PROFILES_ID, None):
                await follower.profiles.rewrite([*profiles])
            await follower.rewrite(members, keys)
            written.set()
        if self.boards or self._windows:
            boards, windows = sorted(self.boards), sorted(self._windows)
            await follower.refill_all(boards, windows)
            if PROFILES in boards or PROFILES_ID in windows:
                await follower.profiles.refill(serve=True)
            self.rebuilds.begin(boards, follower.windows)
            self.boards.difference_update(boards)
            self._windows.difference_update(windows)
        if self._sweep:
            self._sweep = False
            follower.backfill.restart_sweep()


REBUILDS_MAX = 64  # rebuilds whose progress is kept


@dataclass(frozen=True, slots=True)
class RebuildState:
    """The progress of a rebuild.

    `windows` and `members` count the completed windows and their members. `ended` is true when
    nothing remains. `done` of `total` members are in Redis, including those of incomplete windows;
    `total` is null until it is known. Computed windows are counted only once complete.
    """

    id: str
    ended: bool
    windows: int
    members: int
    done: int
    total: int | None


@dataclass(slots=True)
class _Rebuild:
    """One rebuild: the boards that have not begun, and the windows that are not complete."""

    boards: set[str]
    incomplete: set[WindowId] = field(default_factory=set)
    awaits_profiles: bool = False
    windows: int = 0
    members: int = 0


class Rebuilds:
    """The progress of the newest rebuilds, by id."""

    def __init__(self) -> None:
        self._rebuilds: FIFOCache[str, _Rebuild] = FIFOCache(REBUILDS_MAX)

    def add(self, boards: Iterable[str]) -> str:
        """Record a rebuild of boards; returns its id, which is unique over all agents."""
        id_ = secrets.token_hex(8)
        self._rebuilds[id_] = _Rebuild({*boards})
        return id_

    def begin(self, boards: Iterable[str], windows: MaterialisedWindows) -> None:
        """Note that the windows of boards are in the rebuild queue."""
        begun = set(boards)
        for rebuild in self._rebuilds.values():
            for name in rebuild.boards & begun:
                rebuild.incomplete.update(
                    window.id for window in windows.of(name) if _is_pending(window)
                )
            rebuild.awaits_profiles |= PROFILES in rebuild.boards & begun
            rebuild.boards -= begun

    def on_swapped(self, window: WindowId, members: int) -> None:
        """Note that a window is complete."""
        for rebuild in self._rebuilds.values():
            if window == PROFILES_ID:
                rebuild.awaits_profiles = False
            elif window in rebuild.incomplete:
                rebuild.incomplete.discard(window)
                rebuild.windows += 1
                rebuild.members += members

    def progress(self, id_: str | None, windows: MaterialisedWindows | None) -> RebuildState | None:
        """The progress of a rebuild; None if its ID is unknown here or no longer kept."""
        rebuild = None if id_ is None else self._rebuilds.get(id_)
        if id_ is None or rebuild is None:
            return None
        fillings: list[Filling] = []
        if windows is not None:
            pending = [
                window for window in map(windows.find, rebuild.incomplete) if window is not None
            ]
            pending = [window for window in pending if _is_pending(window)]
            rebuild.incomplete = {window.id for window in pending}  # the others were removed
            fillings = [window.filling for window in pending if window.filling is not None]
        done, total = progress_of(fillings, rebuild.members)
        if rebuild.boards or (windows is None and rebuild.incomplete):
            total = None
        return RebuildState(
            id_,
            ended=not (rebuild.boards or rebuild.incomplete or rebuild.awaits_profiles),
            windows=rebuild.windows,
            members=rebuild.members,
            done=done,
            total=total,
        )


def progress_of(fillings: Iterable[Filling], completed: int) -> tuple[int, int | None]:
    """Return the members written and their total (None if unknown), excluding computed windows."""
    done, total, is_total_known = completed, completed, True
    for filling in fillings:
        if not filling.board_window.computed:
            done += filling.members
            total += max(filling.members, filling.total or 0)  # it may have grown since the count
            is_total_known = is_total_known and filling.total is not None
    return done, total if is_total_known else None


def _is_pending(window: MaterialisedWindow) -> bool:
    return window.filling is not None or (window.board_window.computed and window.outdated)
