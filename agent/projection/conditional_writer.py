"""Conditional writer: changes Redis only if it has the expected watermark, and renews the lease.

All of the projector's changes go through this writer, and each advances the watermark. The expected
watermark is the live one or, while Redis is prepared for a full rebuild (`is_preparing`), the draft
in the progress key. On a mismatch nothing is changed and `WatermarkMismatch` is raised.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, TypeVar, cast

from agent.ranks.client import RankClient
from agent.ranks.keys import (
    ABSENT,
    Claim,
    Fields,
    Guard,
    Watermark,
    guard_in,
    watermark_in,
)
from agent.ranks.scripts import Change
from agent.scheduling.background_loop import is_set_within

Result = TypeVar("Result")
SCAN_KEYS = 1_000  # keys examined per SCAN call
RENEWALS_PER_LEASE = 4
RELEASE_ATTEMPTS = 3  # a delayed change may still advance the watermark


class WatermarkMismatch(Exception):
    """The watermark is not the expected one. Nothing was changed; read the watermark again."""


class ConditionalWriter:
    """Applies changes to Redis one at a time; each renews the lease.

    Raises `WatermarkMismatch` if Redis has a different watermark. After RedisError or OSError
    the change may or may not have been applied, so the caller must reread the watermark.

    is_stale: whether changes mark the ranks as stale.
    is_behind_peers: also marks them, because a pause can end in the middle of a projector's turn.
    """

    def __init__(
        self,
        client: RankClient,
        lease_s: float,
        now_ms: Callable[[], int],
        on_move: Callable[[], None],
        is_behind_peers: Callable[[], bool] = bool,
    ) -> None:
        self._is_behind_peers = is_behind_peers
        self.client = client
        self._lease_ms = max(1, int(lease_s * 1000))
        self._renew_s = lease_s / RENEWALS_PER_LEASE
        self._now_ms = now_ms
        self._on_move = on_move
        self._watermark: Watermark | None = None
        self.is_preparing = False
        self.is_stale = False
        self.changes = 0

    @property
    def watermark(self) -> Watermark:
        """The expected watermark; available only after `adopt`, `take_over` or `begin`."""
        assert self._watermark is not None
        return self._watermark

    def lease_until_ms(self) -> int:
        """The end of a lease that begins now."""
        return self._now_ms() + self._lease_ms

    def next(self, **fields: Any) -> Watermark:
        """The watermark after one more change. Unless `fields` has another, it keeps its LSN."""
        batch, until_ms = self.watermark.batch + 1, self.lease_until_ms()
        self.is_stale |= self._is_behind_peers()
        return replace(
            self.watermark, batch=batch, lease_until_ms=until_ms, is_stale=self.is_stale, **fields
        )

    async def read_watermarks(self) -> tuple[Fields, Fields]:
        """Read the live watermark and the draft."""
        live, progress = await self.client.hashes(
            [self.client.keys.watermark, self.client.keys.progress]
        )
        return live, progress

    async def keys(self, cursor: int, pattern: str) -> tuple[int, list[bytes]]:
        """Run one SCAN call; returns the next cursor (0 at the end) and the keys."""
        response = await self.client.command("SCAN", cursor, "MATCH", pattern, "COUNT", SCAN_KEYS)
        return int(response[0]), list(response[1])

    def adopt(self, watermark: Watermark) -> None:
        """Expect this live watermark from now on."""
        self._watermark, self.is_preparing = watermark, False

    async def rename_log(self, log: int) -> None:
        """Write the new id of this agent's log into the watermark."""
        moved = self.next(claim=replace(self.watermark.claim, log=log))
        change = Change()
        change.fields(self.client.keys.watermark, {"log": str(log)} | moved.steps_of())
        await self._apply(change, self._guards(), moved)

    async def take_over(self, watermark: Watermark, replaced: Watermark) -> None:
        """Replace the watermark of another log, if it has not changed since it was read."""
        change = Change()
        change.fields(self.client.keys.watermark, watermark.fields())
        await self._apply(change, {self.client.keys.watermark: replaced.guard()}, watermark)
        self.is_preparing = False

    async def begin(self, watermark: Watermark, live: Fields, progress: Fields) -> None:
        """Replace the watermark with a draft, if neither hash has changed since it was read."""
        change = Change()
        change.unlink(self.client.keys.watermark)
        change.unlink(self.client.keys.progress)
        change.fields(self.client.keys.progress, watermark.fields())
        guards = {
            self.client.keys.progress: guard_in(progress),
            self.client.keys.watermark: guard_in(live),
        }
        await self._apply(change, guards, watermark)
        self.is_preparing = True

    async def write(
        self, change: Change, moved: Watermark | None = None, *, head: bool = False
    ) -> None:
        """Apply a change and advance the watermark atomically. `change` is not modified.

        If the change is too large for one command, only its last part is written with `moved`.

        moved: the new watermark; by default, `next()`.
        head: also write its `vv` and `as_of`.
        """
        *earlier, last = change.split()
        for part in earlier:
            await self.write(part)
        if moved is not None and earlier:
            moved = replace(moved, batch=self.watermark.batch + 1)
        moved, change = moved or self.next(), last.copy()
        fields = moved.steps_of() | (moved.includes() if head else {})
        change.fields(
            self.client.keys.progress if self.is_preparing else self.client.keys.watermark,
            fields,
        )
        await self._apply(change, self._guards(), moved)

    async def publish(self) -> None:
        """Make the draft the live watermark, which lets readers trust the other keys."""
        moved, change = self.next(), Change()
        change.unlink(self.client.keys.progress)
        change.fields(self.client.keys.watermark, moved.fields())
        await self._apply(change, self._guards(), moved)
        self.is_preparing = False

    async def with_lease(
        self,
        reading: Callable[[], Awaitable[Result]],
        meanwhile: Callable[[], Awaitable[None]] | None = None,
    ) -> Result:
        """Await a long read, renewing the lease until it finishes.

        `meanwhile` runs concurrently with the read, and renewals start after it. Nothing else may
        use this writer until the call returns. Both have finished when this returns or raises, and
        a write error takes precedence over a read error.
        """
        ended = asyncio.Event()

        async def read() -> Result:
            try:
                return await reading()
            finally:
                ended.set()

        async def renew() -> None:
            if meanwhile is not None:
                await meanwhile()
            while not await is_set_within(ended, self._renew_s):
                await self.write(Change())

        renewed, result = await asyncio.gather(renew(), read(), return_exceptions=True)
        for each in (renewed, result):
            if isinstance(each, BaseException):
                raise each
        return cast("Result", result)

    async def release_lease(self, claim: Claim) -> bool:
        """Release the lease if `claim` holds it, so that another agent can take over immediately.

        Returns whether it was released. `batch` advances too, so that a delayed change can't renew
        the lease.
        """
        for _ in range(RELEASE_ATTEMPTS):
            live, progress = await self.read_watermarks()
            key, fields = (
                (self.client.keys.watermark, live)
                if live
                else (self.client.keys.progress, progress)
            )
            watermark = watermark_in(fields)
            if watermark is None or watermark.claim != claim:
                return False
            released = replace(watermark, batch=watermark.batch + 1, lease_until_ms=0)
            change = Change()
            change.fields(key, released.steps_of())
            if await change.apply(self.client, {key: watermark.guard()}):
                return True
        return False

    def own_keys(self) -> set[bytes]:
        """The watermark keys that are currently in use."""
        return {key.encode() for key in self._guards()}

    def _guards(self) -> dict[str, Guard]:
        guard = self.watermark.guard()
        if self.is_preparing:
            return {self.client.keys.progress: guard, self.client.keys.watermark: ABSENT}
        return {self.client.keys.watermark: guard}

    async def _apply(self, change: Change, guards: dict[str, Guard], moved: Watermark) -> None:
        if not await change.apply(self.client, guards):
            raise WatermarkMismatch
        self.changes += 1
        self._watermark = moved
        self._on_move()
