"""Paces the projector's turns (loop iterations) by commits, timers and waiting requests."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from agent.config import ProjectionSection
from agent.projection.conditional_writer import RENEWALS_PER_LEASE
from agent.scheduling import batching
from agent.scheduling.background_loop import is_set_within

SUSTAINED_PAUSE_S = 0.15  # well below the limit of the rank age
# While a request waits, in case the projecting agent does not report its turn: it may be
# unreachable.
STANDBY_POLL_S = 0.02


class Pace:
    """Waits between two turns of the projector.

    check_interval_s: the time between turns of an idle agent, which renews its lease in each.
    """

    def __init__(self, section: ProjectionSection) -> None:
        self.check_interval_s = min(section.check_s, section.lease_s / RENEWALS_PER_LEASE)
        self._section = section
        self._next_check_s = 0.0
        self._gap = batching.Gap(section.interval_s)
        self._woken = asyncio.Event()
        self._urgent = asyncio.Event()
        self._waiters = 0
        self._commits = self._turn_commits = 0  # since the last turn began, and in that turn

    def committed(self) -> None:
        """Count a commit toward the pause after the turn that projects it."""
        self._commits += 1

    def wake(self) -> None:
        """Request another turn after a commit. Has no effect while another agent projects."""
        self._woken.set()

    def hurry(self) -> None:
        """Request a turn without the batching delay, even while another agent projects."""
        self._woken.set()
        self._urgent.set()

    def begin(self) -> None:
        """Record the start of a turn; any later wake-up causes another turn."""
        self._woken.clear()
        self._urgent.clear()
        self._turn_commits, self._commits = self._commits, 0
        self._gap.begin(needs_gap=self._turn_commits != 1)

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Take turns without a pause within this context, because a request waits for one."""
        self._waiters += 1
        self._urgent.set()
        try:
            yield
        finally:
            self._waiters -= 1

    def expect_request(self) -> None:
        """Project the next commit without a pause, because a request has waited for the last one.

        The turn then runs while the write's response travels, before the next request arrives.
        """
        self._urgent.set()

    def due(self) -> bool:
        """Whether the periodic checks of Redis are due; true once per `check_s`."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self._next_check_s:
            return False
        self._next_check_s = now_s + self._section.check_s
        return True

    async def pause(self) -> None:
        """Wait for a commit, normally for at most `check_interval_s`.

        A turn costs about as much as a hundred increments. Unless a request waits, commits are
        therefore collected for `interval_s`, and for longer if the last turn had several.
        """
        clock, pause_s = asyncio.get_running_loop().time, self._section.interval_s
        check_s = clock() + self.check_interval_s
        if self._turn_commits > 1:
            pause_s = max(pause_s, min(SUSTAINED_PAUSE_S, self.check_interval_s))
        if not self._waiters:
            await is_set_within(self._urgent, pause_s)
        if not self._woken.is_set():
            await is_set_within(self._woken, check_s - clock())
        await self._keep_gap()

    async def rest(self) -> None:
        """Wait before rereading another agent's watermark."""
        interval_s = STANDBY_POLL_S if self._waiters else self.check_interval_s
        await is_set_within(self._urgent, interval_s)
        await self._keep_gap()
        self.begin()

    async def _keep_gap(self) -> None:
        await asyncio.sleep(self._gap.left_s())  # even without a gap, requests run between turns
