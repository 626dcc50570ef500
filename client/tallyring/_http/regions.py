"""Chooses the region and the time of each attempt. It has no I/O or clock: `now` is in seconds.

The first region in the list is preferred whenever it responds. After a failure it is retried
immediately, because most failures are a broken connection. A second failure starts a back-off, and
the call continues in another region. Later calls avoid the region too, until a background probe
gets a response or no other region is available. One call at a time then tries it again.

A region that has no ranks, or lacks the write of `after`, still serves all other requests. If
another region could serve such a read, later reads of ranks prefer that one for a few seconds.

A region that reports stale ranks is still tried first, so that its response is available as a last
resort. The call then makes one brief attempt in each of its `alternatives`.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import Literal, TypeAlias

from tallyring._http.endpoints import without_credentials
from tallyring.errors import (
    BadCertificate,
    Busy,
    Fork,
    Leaving,
    NotReplicated,
    RankStoreDown,
    RateLimited,
    Refused,
    Removed,
    TallyringError,
    TooStale,
    Unavailable,
    Unreachable,
)

BACKOFF_MIN_S, BACKOFF_MAX_S = 0.1, 5.0
ELSEWHERE_S = 0.05  # the delay that makes a call prefer another region, if there is one
PROBE_S = 1.0  # between two calls that try a failed region; other calls go elsewhere
IN_PROGRESS_S = 900.0  # the longest extension of a call whose work continues in the agent
RESERVE_MAX_S = 5.0  # see `Call.reserve_s`
RETURN_S = 4.0  # before a stream checks nearer regions, so that its first page does not wait
FAILED_MOVE_S = 30.0  # in which a stream does not move to a region that has rejected it

RedisRead: TypeAlias = Literal["ranks", "lookup"]
"""Reads that may wait for the agent's Redis. Their failure says little about its other reads."""


@dataclass(slots=True)
class Region:
    """A region's URL and its health, which all calls share."""

    url: str
    takes_writes: bool = False  # reads and writes judge a region separately
    failures: int = 0  # consecutive
    failed_at: float = -inf
    free_at: float = -inf  # the end of its back-off
    failed_read: RedisRead | None = None  # if set, the back-off delays only these reads
    ranks_at: float = -inf  # until then reads of ranks prefer other regions
    alternative_at: float = -inf  # until then it is not tried as an alternative
    needs_probe: bool = False  # calls prefer other regions until it responds
    probe_at: float = -inf  # until then a probe may still be running

    @property
    def name(self) -> str:
        """Its URL for messages, without credentials."""
        return without_credentials(self.url)

    def failed(
        self, now: float, began: float, *, timed_out: bool, read: RedisRead | None = None
    ) -> None:
        """Record a failed attempt. Attempts that were in flight together count as one failure."""
        if began < self.failed_at:
            return
        self.failed_at, self.failed_read = now, read
        self.failures += 1
        if self.failures > 1 or timed_out:
            growing = min(BACKOFF_MIN_S * 2.0 ** min(self.failures, 30), BACKOFF_MAX_S)
            pause = BACKOFF_MAX_S if timed_out else growing  # another timeout would cost seconds
            self.free_at = now + pause * random.uniform(0.5, 1.0)  # noqa: S311 -- spreads load
            self.needs_probe = True

    def was_held_off(self, since: float, now: float) -> bool:
        """Whether it is in a back-off because of a failure after `since`."""
        return self.failed_at > since and self.free_at > now

    def reopen(self) -> None:
        """Let a call try it, after a probe."""
        self.needs_probe, self.probe_at = False, -inf

    def no_alternative(self, now: float, *, timed_out: bool) -> None:
        """Record that it had no current ranks. This starts no back-off."""
        self.needs_probe |= timed_out
        self.alternative_at = now + (BACKOFF_MAX_S if timed_out else PROBE_S)


def alternatives(regions: Sequence[Region], now: float) -> Iterator[Region]:
    """Yield the regions that may have current ranks. Those that had none come last."""
    for region in sorted(regions, key=lambda region: region.alternative_at):
        if not region.needs_probe and max(region.free_at, region.alternative_at) <= now:
            if region.alternative_at > -inf:  # concurrent calls do not wait for it too
                region.alternative_at = now + BACKOFF_MAX_S
            yield region


class Moves:
    """Decides when a working stream looks for a better region."""

    def __init__(self, regions: Sequence[Region]) -> None:
        self._regions = regions
        self._return_at: float | None = None
        self._barred_until: dict[str, float] = {}

    def due(self, region: Region, now: float, *, is_stale: bool) -> list[Region]:
        """The regions to check after a keep-alive: all others if stale, else nearer ones."""
        self._barred_until.pop(region.url, None)
        if self._return_at is None:
            self._return_at = now + RETURN_S
        if now < self._return_at and not is_stale:
            return []
        self._return_at, index = now + RETURN_S, self._regions.index(region)
        others = [*self._regions[:index], *(self._regions[index + 1 :] if is_stale else ())]
        return [each for each in others if self._barred_until.get(each.url, now) <= now]

    def begin(self, region: Region, now: float) -> None:
        """Bar the target until its first keep-alive: it may serve pages, but reject streams."""
        self._barred_until[region.url] = now + FAILED_MOVE_S


def is_regional(error: TallyringError) -> bool:
    """Whether an error is independent of the content of its request."""
    if isinstance(error, Refused) and not error.code:  # from a proxy
        return error.status == 429
    return isinstance(error, Unreachable | Busy | RankStoreDown | Leaving | Removed | Fork)


class Call:
    """The attempts of one call.

    Args:
        regions: shared by all reads, or by all writes, of a client.
        timeout_s: for all attempts together.
        wait_max_s: the longest pause between two attempts.
        repeatable: whether it may be resent after an attempt whose outcome is unknown.
        ranks: whether it reads ranks.
        retry_rate_limited: whether to wait for a rate limit, instead of raising at once.
        first: the URL of a region to prefer to the first in the list.

    region: that of the latest attempt.
    reserve_s: the end of the call's time, in which it no longer waits in a queue. An attempt that
        began then would probably be served too late, and waste the work.
    """

    def __init__(
        self,
        regions: Sequence[Region],
        now: float,
        *,
        timeout_s: float,
        wait_max_s: float = inf,
        repeatable: bool = True,
        ranks: bool = False,
        retry_rate_limited: bool = True,
        first: str = "",
    ) -> None:
        self._regions = sorted(regions, key=lambda region: region.url != first)
        self.deadline = now + timeout_s  # may be changed between attempts
        self._timeout_s, self._latest = timeout_s, self.deadline + IN_PROGRESS_S
        self._wait_max_s = wait_max_s
        self.repeatable = repeatable  # may be changed between attempts
        self.ranks = ranks
        self.redis_read: RedisRead | None = "ranks" if ranks else None  # set for each request
        self._retry_rate_limited = retry_rate_limited
        self._worse: list[Region] = []  # failed a read that another region may serve
        self._refused_until: dict[str, float] = {}  # by URL; it affects only this call
        self._error: TallyringError | None = None
        self._untrusted: set[str] = set()  # URLs whose certificate was rejected
        self._is_definite = True  # no attempt can have stored anything
        self._is_batch = False
        self._began = now
        self.region = self._regions[0]
        self.reserve_s = min(timeout_s / 10, RESERVE_MAX_S)

    def for_batch(self, now: float) -> Call:
        """A call with the same options and deadline, which retries only after regional errors."""
        batch = Call(
            self._regions,
            now,
            timeout_s=self._timeout_s,
            wait_max_s=self._wait_max_s,
            ranks=self.ranks,
        )
        batch.deadline, batch._is_batch = self.deadline, True
        return batch

    def continue_after(self, batch: Call) -> None:
        """Take over from a batch that included this call, and may have stored it."""
        self._is_definite = self._is_definite and batch._is_definite

    def left_s(self, now: float) -> float:
        """The time until the deadline."""
        return self.deadline - now

    def share_s(self, left_s: float, now: float) -> float:
        """This attempt's share of `left_s`, which leaves as much for each available region."""
        return left_s / (1 + self.others_available(now))

    def others_available(self, now: float) -> int:
        """How many regions, besides that of the latest attempt, could take this call now."""
        others = (its for its in self._regions if its is not self.region)
        return sum(self._wait_s(its, now) == 0 and not its.needs_probe for its in others)

    def elsewhere_s(self, now: float) -> float:
        """The time until a region other than that of the latest attempt is available."""
        others = (self._wait_s(its, now) for its in self._regions if its is not self.region)
        return min(others, default=inf)

    def next(self, now: float) -> tuple[Region, float]:
        """Choose the region of the next attempt, and the seconds to wait before it.

        Raises:
            TallyringError: the latest attempt's error, if there is no time for another.
        """

        def order(region: Region) -> tuple[float, bool, bool]:
            lacks_ranks = self.ranks and region.ranks_at > now
            return self._wait_s(region, now), region.needs_probe, lacks_ranks

        region = min(self._regions, key=order)  # a tie goes to the earlier region
        pause = self._wait_s(region, now)
        if pause > self._wait_max_s or now + pause > self.deadline:
            raise self._error or self.note(
                Unreachable("all regions failed recently", definite=True)
            )
        self._began, self.region = now + pause, region
        if region.free_at > -inf and not pause:  # calls that wait out the back-off leave together
            region.free_at = now + PROBE_S
        if self.ranks and region.ranks_at > -inf:
            region.ranks_at = self._began + BACKOFF_MAX_S
        return region, pause

    def begin(self, now: float) -> None:
        """Record that the attempt leaves, after any wait in a queue."""
        self._began = now

    def take_probes(self, now: float) -> list[Region]:
        """The regions that this call passed over and that are due for a probe, now reserved."""
        others = (region for region in self._regions if region is not self.region)
        due = [its for its in others if its.needs_probe and max(its.free_at, its.probe_at) <= now]
        for region in due:
            region.probe_at = now + BACKOFF_MAX_S
        return due

    def _wait_s(self, region: Region, now: float) -> float:
        is_exempt = region.failed_read not in (None, self.redis_read)
        free_at = now if is_exempt else region.free_at
        return max(free_at, self._refused_until.get(region.url, now), now) - now

    def note(self, error: TallyringError) -> TallyringError:
        """Record an error without judging any region. Returns the error to raise for the call."""
        # NotReplicated is kept, because it tells the caller that a copy exists.
        if not isinstance(self._error, NotReplicated):
            self._error = error
        self._is_definite = error.definite = self._is_definite and error.definite
        return self._error

    def is_fair_try(self, own_s: float) -> bool:
        """Whether a region has had enough of this call's time to be blamed for its timeout."""
        return own_s >= self._timeout_s / 2

    def failed(self, region: Region, error: TallyringError, now: float) -> None:
        """Record why an attempt failed, and when each region may be tried again.

        Raises:
            TallyringError: another attempt would not help, or could count twice.
        """
        self.note(error)
        if not (self.repeatable or error.definite):
            raise error
        if self._is_batch and not is_regional(error):
            raise error
        match error:
            case BadCertificate():
                self._untrusted.add(region.url)
                if all(its.url in self._untrusted for its in self._regions):
                    raise error
                region.failed(now, self._began, timed_out=False)
            case Unreachable():
                region.failed(now, self._began, timed_out=error.timed_out, read=self.redis_read)
                if error.timed_out:  # the region's own back-off may have ended meanwhile
                    self._refused_until[region.url] = now + ELSEWHERE_S
            case RateLimited() if not self._retry_rate_limited:
                raise error
            case RateLimited():  # trying another region would evade the limit
                until = now + error.retry_after_s
                self._refused_until = dict.fromkeys((its.url for its in self._regions), until)
            case Unavailable() if error.document.get("in_progress"):
                self._regions = [region]  # another may not know what this one is checking
                until = self._refused_until[region.url] = now + error.retry_after_s
                self.deadline = min(until + self._timeout_s, self._latest)
            case Unavailable():
                self._refused_until[region.url] = now + error.retry_after_s
                if isinstance(error, RankStoreDown | TooStale):
                    self._worse.append(region)
            case Refused() | _:
                raise error

    def begin_again(self, now: float) -> None:
        """Forget the rejections of a read with `after`, before it is repeated without.

        The regions that rejected it earlier come last. If there are none, the latest one does.
        """
        before = [region.url for region in self._worse if region is not self.region]
        self._refused_until = dict.fromkeys(before or [self.region.url], now + ELSEWHERE_S)
        self._worse.clear()

    def succeeded(self, region: Region, now: float) -> None:
        """Record a success. Later reads of ranks avoid the regions that failed this one."""
        region.failures, region.free_at, region.needs_probe = 0, -inf, False
        if self.ranks:
            for worse in self._worse:
                worse.ranks_at = now + BACKOFF_MAX_S
            self._worse.clear()
            region.ranks_at = -inf
