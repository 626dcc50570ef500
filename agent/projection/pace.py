"""Pace of the projector: waits for a commit, an interval, or a reader."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from agent.background_loop import is_set_within
from agent.config import ProjectionSection
from agent.projection.conditional_writer import RENEWALS

REST_TIMES, REST_MAX_S = 2.0, 0.25  # after a turn, a rest of so many times what it took
REST_PER_COMMIT_S, BATCHING_MAX_S = 0.05, 0.15
COMMIT_ROWS = 16  # a larger commit counts as several: a peer's chunk combines many of its commits
READER_POLL_S = 0.02  # between reads of another agent's watermark, while a reader waits for it


class Pace:
    """Waits between two turns of the projector.

    look_s: the longest time between two turns; an idle agent renews its lease then.
    """

    def __init__(self, section: ProjectionSection) -> None:
        self.look_s = min(section.check_s, section.lease_s / RENEWALS)
        self._section = section
        self._look_at_s = 0.0
        self._began_s = 0.0
        self._woken = asyncio.Event()
        self._asked = asyncio.Event()
        self._waiters = 0
        self._commits = self._turn_commits = 0  # since the last turn began, and before that

    def committed(self, rows: int) -> None:
        """Count a commit toward the rest after the turn that projects it."""
        self._commits += max(1, rows // COMMIT_ROWS)

    def wake(self) -> None:
        """Begin the next turn, if this agent projects: there was a commit."""
        self._woken.set()

    def hurry(self) -> None:
        """Begin the next turn at once, also while another agent projects."""
        self._woken.set()
        self._asked.set()

    def begin(self) -> None:
        """Note that a turn begins: each later wake-up leads to another turn."""
        self._began_s = asyncio.get_running_loop().time()
        self._woken.clear()
        self._asked.clear()
        self._turn_commits, self._commits = self._commits, 0

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Take turns promptly within this context, or poll often while another agent projects."""
        self._waiters += 1
        self._asked.set()
        try:
            yield
        finally:
            self._waiters -= 1

    def due(self) -> bool:
        """Whether the checks of the server are due: true once in each `check_s`."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._look_at_s:
            return False
        self._look_at_s = now_s + self._section.check_s
        return True

    async def pause(self) -> None:
        """Wait for a commit, at most `look_s` and at least `interval_s` after the last turn.

        A turn costs about as much as a hundred increments, so commits share one under load: the
        rest grows with the commits of the last turn, unless a reader waits. It also grows with the
        turn's duration, which covers a busy CPU.
        """
        clock, interval_s = asyncio.get_running_loop().time, self._section.interval_s
        ended_s = clock()
        shared_s = REST_PER_COMMIT_S * self._turn_commits if self._turn_commits > 1 else 0.0
        batching_s = min(shared_s, BATCHING_MAX_S, self.look_s)
        busy_s = min(REST_MAX_S, REST_TIMES * (ended_s - self._began_s))
        if batching_s and not self._waiters:
            await is_set_within(self._asked, batching_s)
        await asyncio.sleep(ended_s + max(busy_s, interval_s) - clock())
        if not self._woken.is_set():
            await is_set_within(self._woken, ended_s + self.look_s - clock())

    async def rest(self) -> None:
        """Wait before the next read of another agent's watermark; shortly if a reader waits."""
        if self._waiters:
            await asyncio.sleep(READER_POLL_S)
            return
        self._asked.clear()
        await is_set_within(self._asked, self.look_s)
