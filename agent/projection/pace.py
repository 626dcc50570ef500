"""Paces the projector's turns (loop iterations) by commits, timers and waiting requests."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from agent.background_loop import is_set_within
from agent.config import ProjectionSection
from agent.projection.conditional_writer import RENEWALS_PER_LEASE

REST_FACTOR, REST_MAX_S = 2.0, 0.25  # the pause after a turn, as a multiple of its duration
REST_PER_COMMIT_S, BATCHING_MAX_S = 0.05, 0.15
COMMIT_ROWS = 16  # a larger commit counts as several: a peer's chunk combines many of its commits
READER_POLL_S = 0.02  # interval for polling another agent's watermark while a request waits


class Pace:
    """Waits between two turns of the projector.

    check_interval_s: the time between turns of an idle agent, which renews its lease in each.
    """

    def __init__(self, section: ProjectionSection) -> None:
        self.check_interval_s = min(section.check_s, section.lease_s / RENEWALS_PER_LEASE)
        self._section = section
        self._next_check_s = 0.0
        self._began_s = 0.0
        self._woken = asyncio.Event()
        self._urgent = asyncio.Event()
        self._waiters = 0
        self._commits = self._turn_commits = 0  # since the last turn began, and in that turn

    def committed(self, rows: int) -> None:
        """Count a commit toward the pause after the turn that projects it."""
        self._commits += max(1, rows // COMMIT_ROWS)

    def wake(self) -> None:
        """Request another turn after a commit. Has no effect while another agent projects."""
        self._woken.set()

    def hurry(self) -> None:
        """Request a turn without the batching delay, even while another agent projects."""
        self._woken.set()
        self._urgent.set()

    def begin(self) -> None:
        """Record the start of a turn; any later wake-up causes another turn."""
        self._began_s = asyncio.get_running_loop().time()
        self._woken.clear()
        self._urgent.clear()
        self._turn_commits, self._commits = self._commits, 0

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Take turns promptly within this context, or poll often while another agent projects."""
        self._waiters += 1
        self._urgent.set()
        try:
            yield
        finally:
            self._waiters -= 1

    def due(self) -> bool:
        """Whether the periodic checks of Redis are due; true once per `check_s`."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._next_check_s:
            return False
        self._next_check_s = now_s + self._section.check_s
        return True

    async def pause(self) -> None:
        """Wait for a commit, at least `interval_s` and normally at most `check_interval_s`.

        A turn costs about as much as a hundred increments, so commits share one under load: the
        pause grows with the number of commits in the last turn, unless a request is waiting. It
        also grows with the turn's duration, which accounts for a busy CPU.
        """
        clock, interval_s = asyncio.get_running_loop().time, self._section.interval_s
        ended_s = clock()
        commit_delay_s = REST_PER_COMMIT_S * self._turn_commits if self._turn_commits > 1 else 0.0
        batching_s = min(commit_delay_s, BATCHING_MAX_S, self.check_interval_s)
        busy_s = min(REST_MAX_S, REST_FACTOR * (ended_s - self._began_s))
        if batching_s and not self._waiters:
            await is_set_within(self._urgent, batching_s)
        await asyncio.sleep(ended_s + max(busy_s, interval_s) - clock())
        if not self._woken.is_set():
            await is_set_within(self._woken, ended_s + self.check_interval_s - clock())

    async def rest(self) -> None:
        """Wait before rereading another agent's watermark; only briefly if a request waits."""
        if self._waiters:
            await asyncio.sleep(READER_POLL_S)
            return
        self._urgent.clear()
        await is_set_within(self._urgent, self.check_interval_s)
