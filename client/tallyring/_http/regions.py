"""Chooses the region and the time of each attempt. It has no I/O or clock: `now` is in seconds.

The first region in the list is preferred whenever it responds. After a failure it is retried
immediately, because most failures are a broken connection. A second failure starts a back-off, and
the call continues in another region. Later calls avoid the region too, until a background probe
gets a response or no other region is available. One call at a time then tries it again.

A region whose Redis is down, or that lacks the write passed as `after`, still serves all other
requests. If another region serves such a read, rank reads avoid the first for a few seconds.

A region may not have received a new board yet. A write of entries then continues in the others, and
its board counts as unknown only if every region says so.

A region that reports stale ranks is still tried first, so that its response is available as a last
resort. The call then looks for current ranks with one brief attempt in each of its `alternatives`.

The first read of a range waits in the agent, and may end in `rebuilding`. Neither is a fault of the
region, and another region would have to start the computation again, so the call stays.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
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
    Rebuilding,
    Refused,
    Removed,
    TallyringError,
    TooStale,
    Unavailable,
    Unreachable,
)

BACKOFF_MIN_S, BACKOFF_MAX_S = 0.1, 5.0
ELSEWHERE_S = 0.05  # a region is delayed by this much to make a call prefer any other
PROBE_S = 1.0  # while one call retries a failed region, other calls avoid it for this long
IN_PROGRESS_S = 900.0  # the longest extension of a deadline while an agent reports progress
RANGE_S = 4.0  # an agent lets the read of a range wait 3 s
RESERVE_MAX_S = 5.0  # see `Call.reserve_s`
MOVE_CHECK_S = 4.0  # between a stream's checks of nearer regions; its first page waits for none
FAILED_MOVE_S = 30.0  # for how long a stream avoids a region that it failed to move to

RedisRead: TypeAlias = Literal["ranks", "lookup", "range"]
"""Reads that may wait for the agent's Redis. If they fail, its other reads may still work."""


@dataclass(slots=True)
class Region:
    """A region's URL and its health, which all calls share."""

    url: str = field(repr=False)
    takes_writes: bool = False  # a region has one health record for reads, and one for writes
    failures: int = 0  # consecutive
    failed_at: float = -inf
    free_at: float = -inf  # the end of its back-off
    failed_read: RedisRead | None = None  # if set, the back-off delays only these reads
    avoid_ranks_until: float = -inf  # until then, rank reads prefer other regions
    alternative_at: float = -inf  # until then, `alternatives` skips it
    needs_probe: bool = False  # calls prefer other regions until it responds
    probe_at: float = -inf  # until then, no second probe starts
    name: str = field(init=False)  # its URL for results and messages, without credentials

    def __post_init__(self) -> None:
        self.name = without_credentials(self.url)

    def failed(
        self, now: float, began_at: float, *, timed_out: bool, read: RedisRead | None = None
    ) -> None:
        """Record a failed attempt. Attempts that were in flight together count as one failure."""
        if began_at < self.failed_at:
            return
        self.failed_at, self.failed_read = now, read
        self.failures += 1
        if self.failures > 1 or timed_out:
            exponential_s = min(BACKOFF_MIN_S * 2.0 ** min(self.failures, 30), BACKOFF_MAX_S)
            pause_s = BACKOFF_MAX_S if timed_out else exponential_s  # each timeout costs seconds
            self.free_at = now + pause_s * random.uniform(0.5, 1.0)  # noqa: S311 -- jitter
            self.needs_probe = True

    def backed_off_since(self, since: float, now: float) -> bool:
        """Whether it is in a back-off because of a failure after `since`."""
        return self.failed_at > since and self.free_at > now

    def reopen(self) -> None:
        """End the wait for a probe, so that a call can try this region again."""
        self.needs_probe, self.probe_at = False, -inf

    def no_alternative(self, now: float, *, timed_out: bool) -> None:
        """Record that it had no current ranks as an alternative. This starts no back-off."""
        if timed_out:
            self.needs_probe = True
        self.alternative_at = now + (BACKOFF_MAX_S if timed_out else PROBE_S)


def alternatives(regions: Sequence[Region], now: float) -> Iterator[Region]:
    """Yield the regions that may have current ranks. Those that recently had none come last."""
    for region in sorted(regions, key=lambda region: region.alternative_at):
        if not region.needs_probe and max(region.free_at, region.alternative_at) <= now:
            if region.alternative_at > -inf:  # it has failed before, so only one call tries it
                region.alternative_at = now + BACKOFF_MAX_S
            yield region


class Moves:
    """Decides when an open live stream looks for a nearer region, or one with current ranks."""

    def __init__(self, regions: Sequence[Region]) -> None:
        self._regions = regions
        self._check_at: float | None = None
        self._blocked_until: dict[str, float] = {}

    def due(self, region: Region, now: float, *, is_stale: bool) -> list[Region]:
        """The regions to check after a keep-alive: all others if stale, else nearer ones."""
        self._blocked_until.pop(region.url, None)
        if self._check_at is None:
            self._check_at = now + MOVE_CHECK_S
        if now < self._check_at and not is_stale:
            return []
        self._check_at = now + MOVE_CHECK_S
        index = self._regions.index(region)
        others = [*self._regions[:index], *(self._regions[index + 1 :] if is_stale else ())]
        return [each for each in others if self._blocked_until.get(each.url, now) <= now]

    def begin(self, region: Region, now: float) -> None:
        """Block further moves there until a keep-alive: it may serve pages but reject streams."""
        self._blocked_until[region.url] = now + FAILED_MOVE_S


def reserve_of(timeout_s: float) -> float:
    """See `Call.reserve_s`."""
    return min(timeout_s / 10, RESERVE_MAX_S)


def is_regional(error: TallyringError) -> bool:
    """Whether an error describes the region, so that any other request would have had it too."""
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
        first: the name of a region to prefer to the first in the list.

    region: the region of the latest attempt.
    size: how many of the application's calls it carries.
    reserve_s: a call stops waiting in a queue this long before its deadline. A later attempt would
        probably finish too late, and waste the agent's work.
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
        self._regions = sorted(regions, key=lambda region: region.name != first)
        self.deadline = now + timeout_s  # may be changed between attempts
        self._timeout_s, self._deadline_max = timeout_s, self.deadline + IN_PROGRESS_S
        self._wait_max_s = wait_max_s
        self.repeatable = repeatable  # may be changed between attempts
        self.ranks = ranks
        self.redis_read: RedisRead | None = "ranks" if ranks else None  # set for each request
        self._retry_rate_limited = retry_rate_limited
        self._lagging: list[Region] = []  # those that lacked ranks or the `after` write
        self._retry_at: dict[str, float] = {}  # by URL; a back-off for only this call
        self._error: TallyringError | None = None
        self._untrusted: set[str] = set()  # URLs whose certificate was rejected
        self._is_definite = True  # true while no attempt can have stored anything
        self._is_batch = False
        self._began_at = now
        self.region = self._regions[0]
        self.size = 1
        self.reserve_s = reserve_of(timeout_s)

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
        """Prepare to send this call alone, after a batch that may already have stored its write."""
        self._is_definite = self._is_definite and batch._is_definite

    @property
    def is_definite(self) -> bool:
        """Whether all failed attempts certainly stored nothing."""
        return self._is_definite

    @property
    def reads_range(self) -> bool:
        """Whether the agent may have to compute a range first."""
        return self.redis_read == "range"

    def seek_board(self, error: Refused) -> bool:
        """Exclude the latest attempt's region, which lacks a board. False if it was the last.

        The call no longer pauses for the others: the name is as likely to be misspelled.
        """
        others = [each for each in self._regions if each is not self.region]
        if not others:
            return False
        self._regions, self._wait_max_s = others, 0
        text = f"{error.detail} ({self.region.name}), and the other regions failed recently"
        self.note(Unreachable(text, definite=True))
        return True

    def left_s(self, now: float) -> float:
        """The time until the deadline."""
        return self.deadline - now

    def share_s(self, left_s: float, now: float) -> float:
        """This attempt's share of `left_s`, split evenly among the available regions."""
        return left_s / (1 + self.others_available(now))

    def others_available(self, now: float) -> int:
        """How many regions, other than that of the latest attempt, are available now."""
        others = (each for each in self._regions if each is not self.region)
        return sum(self._delay_s(each, now) == 0 and not each.needs_probe for each in others)

    def elsewhere_s(self, now: float) -> float:
        """The time until a region other than that of the latest attempt is available."""
        others = (self._delay_s(each, now) for each in self._regions if each is not self.region)
        return min(others, default=inf)

    def next(self, now: float) -> tuple[Region, float]:
        """Choose the region of the next attempt, and the seconds to wait before it.

        Raises:
            TallyringError: the latest attempt's error, if there is no time for another.
        """

        def order(region: Region) -> tuple[float, bool, bool]:
            lacks_ranks = self.ranks and region.avoid_ranks_until > now
            return self._delay_s(region, now), region.needs_probe, lacks_ranks

        region = min(self._regions, key=order)  # a tie goes to the earlier region
        pause_s = self._delay_s(region, now)
        if pause_s > self._wait_max_s or now + pause_s > self.deadline:
            raise self._error or self.note(
                Unreachable("all regions failed recently", definite=True)
            )
        self._began_at, self.region = now + pause_s, region
        # Only one call at a time retries a failed region. Calls that wait for the end of its
        # back-off have no other choice, so they do not delay each other.
        if region.free_at > -inf and not pause_s:
            region.free_at = now + PROBE_S
        if self.ranks and region.avoid_ranks_until > -inf:
            region.avoid_ranks_until = self._began_at + BACKOFF_MAX_S
        return region, pause_s

    def begin(self, now: float) -> None:
        """Record that the attempt starts, after any wait in a queue."""
        self._began_at = now

    def take_probes(self, now: float) -> list[Region]:
        """Return the other regions that are due for a probe, which the caller must start."""
        failed = (each for each in self._regions if each.needs_probe and each is not self.region)
        due = [each for each in failed if max(each.free_at, each.probe_at) <= now]
        for region in due:
            region.probe_at = now + BACKOFF_MAX_S
        return due

    def _delay_s(self, region: Region, now: float) -> float:
        is_exempt = region.failed_read not in (None, self.redis_read)
        free_at = now if is_exempt else region.free_at
        return max(free_at, self._retry_at.get(region.url, now), now) - now

    def note(self, error: TallyringError) -> TallyringError:
        """Record an error without blaming a region. Returns the error to raise for the call."""
        # NotReplicated is kept, because it tells the caller that a copy exists.
        if not isinstance(self._error, NotReplicated):
            self._error = error
        self._is_definite = self._is_definite and error.definite
        error.definite = self._is_definite
        return self._error

    def note_deadline(self, error: Unreachable) -> TallyringError:
        """As `note`, for an attempt that had too little time. `Rebuilding` says more than that."""
        return self._error if isinstance(self._error, Rebuilding) else self.note(error)

    def is_fair_try(self, elapsed_s: float) -> bool:
        """Whether a timeout is the region's fault. `elapsed_s` excludes local stalls."""
        return elapsed_s >= max(self._timeout_s / 2, RANGE_S if self.reads_range else 0)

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
                if all(each.url in self._untrusted for each in self._regions):
                    raise error
                region.failed(now, self._began_at, timed_out=False)
            case Unreachable():
                region.failed(now, self._began_at, timed_out=error.timed_out, read=self.redis_read)
                if error.timed_out:  # try another region next, even if the back-off has ended
                    self._retry_at[region.url] = now + ELSEWHERE_S
            case RateLimited() if not self._retry_rate_limited:
                raise error
            case RateLimited():  # trying another region would evade the limit
                until = now + error.retry_after_s
                self._retry_at = dict.fromkeys((each.url for each in self._regions), until)
            case Rebuilding() if self.reads_range:
                until = now + error.retry_after_s
                self._retry_at = {each.url: until + ELSEWHERE_S for each in self._regions}
                self._retry_at[region.url] = until
            case Unavailable() if error.document.get("in_progress"):
                self._regions = [region]  # only this region has the work in progress
                until = now + error.retry_after_s
                self._retry_at[region.url] = until
                self.deadline = min(until + self._timeout_s, self._deadline_max)
            case Unavailable():
                self._retry_at[region.url] = now + error.retry_after_s
                if isinstance(error, RankStoreDown | TooStale):
                    self._lagging.append(region)
            case Refused() | _:
                raise error

    def begin_again(self, now: float) -> None:
        """Forget the rejections of a read with `after`, before it is repeated without `after`.

        The regions that rejected it before the latest attempt are tried last. If there are none,
        the region of the latest attempt is tried last.
        """
        earlier = [region.url for region in self._lagging if region is not self.region]
        self._retry_at = dict.fromkeys(earlier or [self.region.url], now + ELSEWHERE_S)
        self._lagging.clear()

    def succeeded(self, region: Region, now: float) -> None:
        """Record a success. Later rank reads avoid the regions that could not serve this call."""
        region.failures, region.free_at, region.needs_probe = 0, -inf, False
        if self.ranks:
            for lagging in () if self.reads_range else self._lagging:  # a range lags by design
                lagging.avoid_ranks_until = now + BACKOFF_MAX_S
            self._lagging.clear()
            region.avoid_ranks_until = -inf
