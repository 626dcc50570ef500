"""Decisions about the watermark in Redis: follow, take over, rebuild, wait or refuse. Pure.

The watermark is stored with the data, so it alone determines what to do after a flush, a failover,
a restore or another agent's writes.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from agent.ranks.keys import (
    CODE_VERSION,
    Claim,
    Fields,
    Guard,
    Watermark,
    guard_in,
    watermark_in,
)
from agent.shards import ring_name


@dataclass(frozen=True, slots=True)
class Follow:
    """Resume from this watermark, which is this agent's and not beyond the head of its log."""

    watermark: Watermark


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Replace another log's watermark; the existing ranks are served until they are refilled."""

    watermark: Watermark
    reason: str


@dataclass(frozen=True, slots=True)
class Rebuild:
    """Refill everything."""

    reason: str


@dataclass(frozen=True, slots=True)
class Wait:
    """Another agent of the region is projecting and has reached this watermark. Retry later."""

    watermark: Watermark
    rebuilding: bool
    reason: str


@dataclass(frozen=True, slots=True)
class Refuse:
    """This Redis belongs to another ring or region. Never change it; read it again later."""

    reason: str


Decision: TypeAlias = Follow | TakeOver | Rebuild | Wait | Refuse


def decide(
    live: Fields, progress: Fields, me: Claim, newest_lsn: int, *, lapsed: bool, deposed: bool
) -> Decision:
    """Decide what to do, given the live watermark and a full rebuild's (`progress`).

    Args:
        newest_lsn: the head of this agent's log.
        lapsed: the watermark has not changed for the duration of a lease.
        deposed: this process has projected this log before. A watermark with this agent's name but
            another log must then come from a second process with the same name.
    """
    for fields in (live, progress):
        ring, region, *_ = guard_in(fields)
        own_ring_and_region = ring_name(me.ring), me.region
        if fields and (ring or region) and (ring_name(ring), region) != own_ring_and_region:
            return Refuse(
                f"this Redis belongs to ring {ring!r}, region {region!r}, but the agent is in ring"
                f" {me.ring!r}, region {me.region!r}; use a separate Redis for each region"
            )
        if ring and ring != me.ring:
            return Rebuild("the ring was split into shards")
    if not live:
        rebuild = watermark_in(progress)
        if rebuild is not None and not lapsed and _is_rival(rebuild, me, deposed=deposed):
            return Wait(rebuild, rebuilding=True, reason=_describe_holder(rebuild, me))
        return Rebuild("there is no watermark")
    watermark = watermark_in(live)
    if watermark is None:
        return Rebuild("the watermark is corrupt")
    if not lapsed and _is_rival(watermark, me, deposed=deposed):
        return Wait(watermark, rebuilding=False, reason=_describe_holder(watermark, me))
    if watermark.code != CODE_VERSION:
        return Rebuild(f"Redis has format version {watermark.code}; expected {CODE_VERSION}")
    if watermark.claim.agent != me.agent:
        return TakeOver(watermark, f"the lease of agent {watermark.claim.agent!r} has expired")
    if watermark.claim.log != me.log:
        return TakeOver(watermark, "the watermark belongs to another log of this agent")
    if watermark.lsn > newest_lsn:
        return TakeOver(
            watermark,
            f"the watermark, {watermark.lsn}, is beyond the head of the log, {newest_lsn}",
        )
    return Follow(watermark)


def _is_rival(watermark: Watermark, me: Claim, *, deposed: bool) -> bool:
    """Whether another process wrote the watermark and has not released the lease."""
    is_other_process = watermark.claim.agent != me.agent or (
        deposed and watermark.claim.log != me.log
    )
    return is_other_process and watermark.lease_until_ms > 0


def _describe_holder(watermark: Watermark, me: Claim) -> str:
    if watermark.claim.agent == me.agent:
        return f"another process is writing to Redis as agent {me.agent!r}: stop one of the two"
    return f"agent {watermark.claim.agent!r} holds the lease"


class LeaseTimer:
    """Measures how long another agent's watermark has stayed unchanged."""

    def __init__(self, lease_s: float) -> None:
        self._lease_s = lease_s
        self._seen: tuple[Guard, bytes] | None = None
        self._since_s = 0.0

    def lapsed(self, fields: Fields, now_s: float) -> bool:
        """Whether the watermark has been unchanged for a lease period; `now_s` is monotonic."""
        state = (guard_in(fields), fields.get(b"lease_until_ms", b""))
        if state != self._seen:
            self._seen, self._since_s = state, now_s
        return now_s - self._since_s >= self._lease_s

    def forget(self) -> None:
        """Restart the measurement: while Redis was down no agent could move the watermark."""
        self._seen = None
