"""Chooses `at` for the entries whose order matters, so that the later of two calls wins.

On a `latest` board the later `at` wins, and with equal times the higher score. Groups behave alike.
So each score or change of groups of a member gets a later time than the one before, even within
one millisecond. Increments and likes do not depend on their order, and get the clock's time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from typing import NamedTuple, TypeAlias

from tallyring._host import process

LEAD_MAX_MS = 10_000  # ahead of the clock; it orders the largest write, and agents allow a minute
MEMBERS_MAX = 10_000  # that are remembered, the most recent ones

Name: TypeAlias = tuple[Hashable, str, str]
"""A client's `clock`, which is None for the system's, a board and a member."""


class _Last(NamedTuple):
    at_ms: int
    groups: object


class DefaultTimes:
    """The last default time of each member. It is thread-safe."""

    def __init__(self) -> None:
        self._last = OrderedDict[Name, _Last]()
        self._after_fork()
        process.reset_after_fork(self)

    def _after_fork(self) -> None:
        self._lock = process.new_reentrant_lock()  # a signal handler may write

    def __len__(self) -> int:
        """Return the number of remembered members."""
        return len(self._last)

    def next(self, name: Name, now_ms: int, groups: object = None, *, is_score: bool = True) -> int:
        """The time of a new entry. One that only repeats the member's `groups` needs no new one."""
        process.notice_fork()
        with self._lock:
            at_ms, last = now_ms, self._recent(name, now_ms)
            if last is not None:
                step_ms = 1 if is_score or groups != last.groups else 0
                at_ms = min(max(now_ms, last.at_ms + step_ms), now_ms + LEAD_MAX_MS)
            self._last[name] = _Last(at_ms, groups)
            self._last.move_to_end(name)
            if len(self._last) > MEMBERS_MAX:
                self._last.popitem(last=False)
        return at_ms

    def current(self, name: Name, now_ms: int) -> int:
        """The time of a correction, which must override the member's last entry."""
        last = self._recent(name, now_ms)
        return now_ms if last is None else max(now_ms, last.at_ms)

    def _recent(self, name: Name, now_ms: int) -> _Last | None:
        """A time beyond the greatest lead means that the clock was set back, and is ignored."""
        last = self._last.get(name)
        return last if last is not None and last.at_ms <= now_ms + LEAD_MAX_MS else None


default_times = DefaultTimes()
"""Shared by all clients of the process."""


def name_of(clock: object, board: str, member: str) -> Name:
    """Tests give each ring a clock of its own, so that their times do not affect each other."""
    is_hashable = type(clock).__hash__ is not None
    return clock if is_hashable else id(clock), board, member
