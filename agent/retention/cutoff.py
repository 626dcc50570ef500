"""Lets final standings be certified while bans and erasures keep arriving.

Agents must agree on a window's banned and erased members for as long as it takes to sum and copy
it. If they repeatedly fail to, each picks the next cutoff on a common time grid. It then certifies
with the bans and erasures made before the cutoff, and keeps the cells of later erasures for a
limited time. Later changes apply to the certified standings as usual. A window with a long step
gets a cutoff at once, which lasts while it makes progress.

Only progress depends on this: agents with different cutoffs have different digests and try again.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace

from agent.boards.bans import Bans, ban_in, ban_of
from agent.boards.erasures import Erasures
from agent.crdt.cell import Row
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE, ERASED_SPACE
from agent.replica.state import Outcome, State
from agent.store.committer import Commit

ATTEMPTS_MAX = 12  # steps for one version before it gets a cutoff; it needs 5
GRID_MIN_S, GRID_MAX_S = 4, 1_024  # powers of two
HELD_SHARE = 0.75  # of the time until the next cutoff; erasures catch up in the rest
LONG_STEP_S = 5.0
KEPT_S = 15.0  # after a sign of work; it exceeds the time between two turns of the certifier


class Cutoff:
    """The bans and erasures as of a cutoff, for the windows that need one.

    A cutoff lasts in proportion to the coarsest grid that it lies on, and the next one is on a
    coarser grid. Agents that begin at different times therefore meet, and large windows get longer.

    Args:
        state: returns the newest state.
        confirmed_ms: returns the time; None while it is not confirmed.
        steady_s: a clock for waiting.
        attempts_max: replaces ATTEMPTS_MAX.
    """

    def __init__(
        self,
        state: Callable[[], State],
        confirmed_ms: Callable[[], int | None],
        steady_s: Callable[[], float] = time.monotonic,
        attempts_max: int | None = None,
    ) -> None:
        self._state, self._confirmed_ms, self._steady_s = state, confirmed_ms, steady_s
        self._attempts_max = attempts_max or ATTEMPTS_MAX
        self._attempts: Counter[tuple[bytes, int]] = Counter()  # by window and version
        self._grid_s = GRID_MIN_S
        self._cutoff_s: int | None = None
        self._adopted_s = 0
        self._bans, self._erased = Bans(), Erasures()
        # Both are set by the first change after the cutoff.
        self._held: dict[tuple[bytes, int], int] = {}  # each window's attempts at that time
        self._held_until = 0.0
        self._working_until: dict[tuple[bytes, int], float] = {}

    def attempted(self, space: bytes, version: int) -> None:
        """Count a step that moderation can force to be repeated."""
        self._attempts[space, version] += 1
        self._begin_if_starved(space, version)

    def working(self, space: bytes, version: int, for_s: float) -> None:
        """Note a step that is still running. Its cutoff also waits for a peer of half the speed."""
        key = space, version
        if for_s < LONG_STEP_S and key not in self._working_until:
            return
        attempts = self._attempts[key] = max(self._attempts[key], self._attempts_max + 1)
        # Otherwise a window that keeps failing would postpone erasures forever.
        if attempts - self._held.get(key, attempts) <= ATTEMPTS_MAX:
            until_s = self._steady_s() + for_s + KEPT_S
            self._working_until[key] = max(until_s, self._working_until.get(key, 0.0))
        self._begin_if_starved(space, version)

    def _begin_if_starved(self, space: bytes, version: int) -> None:
        self._expire()
        if self._cutoff_s is not None or self._attempts[space, version] <= self._attempts_max:
            return
        if (now_ms := self._confirmed_ms()) is not None:
            self._begin((now_ms // 1_000 // self._grid_s + 1) * self._grid_s)

    def _begin(self, cutoff_s: int) -> None:
        state = self._state()
        self._cutoff_s, self._bans, self._erased = cutoff_s, state.bans, state.erased
        self._drop_bans(each.name for each in state.erased.unfinished() if each.name)

    def time_for(self, space: bytes, version: int) -> int | None:
        """The cutoff that the other shards must adopt for a window, in seconds since 1970."""
        self._expire()
        return self._cutoff_s if self._attempts[space, version] > self._attempts_max else None

    def adopt(self, space: bytes, version: int, cutoff_s: int) -> None:
        """Follow shard 0's cutoff for a window, for as long as it keeps naming it."""
        self._attempts[space, version] = self._attempts_max + 1
        self._working_until[space, version] = self._steady_s() + KEPT_S
        if cutoff_s > self._adopted_s:
            self._release()
            self._adopted_s = cutoff_s
            self._begin(cutoff_s)

    def finished(self, space: bytes) -> None:
        """Forget a window that is no longer being certified."""
        for key in [key for key in self._attempts if key[0] == space]:
            del self._attempts[key]
            self._held.pop(key, None)
            self._working_until.pop(key, None)
        if not self._starved():
            self._grid_s = GRID_MIN_S
        if not self._held and (self._held_until or not self._starved()):
            self._release()

    def state_for(self, space: bytes, version: int, state: State) -> State:
        """The state to certify a window with."""
        self._expire()
        if (space, version) not in self._held:
            return state
        return replace(state, bans=self._bans, erased=self._erased)

    def erasures(self) -> Erasures | None:
        """The erasures whose cells may be deleted now; None for all."""
        self._expire()
        return self._erased if self._held else None

    def committed(self, commit: Commit) -> None:
        """Follow the changes made before the cutoff. Call after each commit."""
        if commit.repaired:
            self._release()
        if self._cutoff_s is not None:
            for outcome in commit.outcomes:
                self._follow(outcome, self._cutoff_s)

    def _follow(self, outcome: Outcome, cutoff_s: int) -> None:
        rows: list[Row] = []
        for row in () if outcome.spaces.isdisjoint((BANS_SPACE, ERASED_SPACE)) else outcome.rows:
            made_ms = self._made_ms(row)
            if made_ms is not None and made_ms < cutoff_s * 1_000:
                rows.append(row)
            elif made_ms is not None and not self._held_until:
                grid_s = min(cutoff_s & -cutoff_s, GRID_MAX_S)
                self._held, self._grid_s = self._starved(), min(2 * grid_s, GRID_MAX_S)
                self._held_until = self._steady_s() + HELD_SHARE * grid_s
        self._bans, self._erased = self._bans.with_rows(rows), self._erased.with_rows(rows)
        self._drop_bans(row.body for row in rows if row.slot[0] == Kind.ERASURE)

    def _drop_bans(self, names: Iterable[bytes]) -> None:
        """Omit the bans of erased members at once: agents delete them at different times."""
        if self._bans:
            self._bans = self._bans.copy()
            for name in names:
                self._bans.drop(name)

    def _made_ms(self, row: Row) -> int | None:
        """When a ban was changed or a name erased; None for rows that do not affect standings."""
        if place := ban_in(row):
            return ban_of(place[1], row.value).at_ms
        if row.space != ERASED_SPACE or row.slot[0] == Kind.ACK or self._erased.has(row.member):
            return None
        return row.minor  # 0 for a key

    def _starved(self) -> dict[tuple[bytes, int], int]:
        return {key: count for key, count in self._attempts.items() if count > self._attempts_max}

    def _expire(self) -> None:
        ends_s = [self._held_until, *(self._working_until.get(key, 0.0) for key in self._held)]
        if self._held_until and self._steady_s() >= max(ends_s):
            self._release()

    def _release(self) -> None:
        self._cutoff_s, self._held, self._held_until = None, {}, 0.0
        self._bans, self._erased = Bans(), Erasures()
