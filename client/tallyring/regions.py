"""Where each try of a call goes, and when. No I/O and no clock: `now` is an argument, in seconds.

The first region of the list is the home: it is preferred whenever it answers. A failure is followed
by one more try there at once, since most are a connection that broke; the next one holds the region
off, and the call goes on in another. So do calls that follow, until a background probe finds the
region responsive or no other region is available. Then one call at a time tries it again.
A region without ranks, or without the write that a read is to include, still takes all else: where
another one did better, reads of ranks that follow ask that one first for a while.

A region that reports stale ranks is still tried first, so that its response is at hand as a last
resort. The call then makes one brief attempt in each of its `alternatives`.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf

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
ELSEWHERE_S = 0.05  # in which another region is tried first, if there is one
PROBE_S = 1.0  # between two calls that try a region which has failed: others go elsewhere
IN_PROGRESS_S = 900.0  # the longest extension of a call whose work continues in the agent
RESERVE_MAX_S = 5.0  # see `Call.reserve_s`
RETURN_S = 4.0  # before a stream checks nearer regions, so that its first page does not wait
FAILED_MOVE_S = 30.0  # in which a stream does not move to a region that has rejected it


@dataclass(slots=True)
class Region:
    """A region's URL, and what all calls know of it."""

    url: str
    takes_writes: bool = False  # reads and writes judge a region separately
    failures: int = 0  # in a row
    failed_at: float = -inf
    free_at: float = -inf
    ranks_at: float = -inf  # until then reads of ranks ask others first
    alternative_at: float = -inf  # until then it is not tried as an alternative
    needs_probe: bool = False  # calls prefer other regions until it responds
    probe_at: float = -inf  # until then a probe may still be running

    def failed(self, now: float, began: float, *, timed_out: bool) -> None:
        """Note that a try failed which began at `began`; those that failed together are one."""
        if began < self.failed_at:
            return
        self.failed_at = now
        self.failures += 1
        if self.failures > 1 or timed_out:
            growing = min(BACKOFF_MIN_S * 2.0 ** min(self.failures, 30), BACKOFF_MAX_S)
            pause = BACKOFF_MAX_S if timed_out else growing  # each try there takes seconds
            self.free_at = now + pause * random.uniform(0.5, 1.0)  # noqa: S311 -- spreads load
            self.needs_probe = True

    def was_held_off(self, since: float, now: float) -> bool:
        """Whether it is held off because of a failure after `since`."""
        return self.failed_at > since and self.free_at > now

    def reopen(self) -> None:
        """Let a call try it, after a probe."""
        self.needs_probe, self.probe_at = False, -inf

    def no_alternative(self, now: float, *, timed_out: bool) -> None:
        """Note that it had no current ranks to offer. This does not hold it off."""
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
    """The tries of one call.

    Args:
        regions: shared by all reads, or by all writes, of a client.
        timeout_s: for all tries together.
        wait_max_s: the longest pause between two tries.
        repeatable: whether it may be sent again where a try may have been carried out.
        ranks: whether it reads ranks.
        retry_rate_limited: whether to wait for a rate limit, instead of raising at once.
        first: the URL of the region that is preferred to the home.

    region: of the last try.
    reserve_s: the end of the call's time, in which it no longer waits in a queue. A try that began
        then would probably be served too late, and waste the work.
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
        self.deadline = now + timeout_s  # may be changed between tries
        self._timeout_s, self._latest = timeout_s, self.deadline + IN_PROGRESS_S
        self._wait_max_s = wait_max_s
        self.repeatable = repeatable  # may be changed between tries
        self.ranks = ranks
        self._retry_rate_limited = retry_rate_limited
        self._worse: list[Region] = []  # could not read what another one may
        self._refused_until: dict[str, float] = {}  # by this call's region: others may be served
        self._error: TallyringError | None = None
        self._untrusted: set[str] = set()  # URLs whose certificate was rejected
        self._is_definite = True  # no try of it may have been carried out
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
        """How long a try that begins now may take."""
        return self.deadline - now

    def share_s(self, left_s: float, now: float) -> float:
        """How much of this time a try may wait, so that others that can be asked have some, too."""
        return left_s / (1 + self.others_available(now))

    def others_available(self, now: float) -> int:
        """How many regions, besides that of the last try, could take this call now."""
        others = (its for its in self._regions if its is not self.region)
        return sum(self._wait_s(its, now) == 0 and not its.needs_probe for its in others)

    def elsewhere_s(self, now: float) -> float:
        """How long it is until another region than that of the last try may be asked."""
        others = (self._wait_s(its, now) for its in self._regions if its is not self.region)
        return min(others, default=inf)

    def next(self, now: float) -> tuple[Region, float]:
        """The region of the next try, and the seconds to wait before it.

        Raises:
            TallyringError: the last try's error, where there is no time for another one.
        """

        def order(region: Region) -> tuple[float, bool, bool]:
            lacks_ranks = self.ranks and region.ranks_at > now
            return self._wait_s(region, now), region.needs_probe, lacks_ranks

        region = min(self._regions, key=order)  # of equal ones the first
        pause = self._wait_s(region, now)
        if pause > self._wait_max_s or now + pause > self.deadline:
            raise self._error or self.note(
                Unreachable("all regions failed recently", definite=True)
            )
        self._began, self.region = now + pause, region
        if region.free_at > -inf and not pause:  # those that wait go together
            region.free_at = now + PROBE_S
        if self.ranks and region.ranks_at > -inf:
            region.ranks_at = self._began + BACKOFF_MAX_S
        return region, pause

    def begin(self, now: float) -> None:
        """Note that the try leaves, after any wait in a queue."""
        self._began = now

    def take_probes(self, now: float) -> list[Region]:
        """The regions that this call passed over and that are due for a probe, now reserved."""
        others = (region for region in self._regions if region is not self.region)
        due = [its for its in others if its.needs_probe and max(its.free_at, its.probe_at) <= now]
        for region in due:
            region.probe_at = now + BACKOFF_MAX_S
        return due

    def _wait_s(self, region: Region, now: float) -> float:
        return max(region.free_at, self._refused_until.get(region.url, now), now) - now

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
        """Note why a try failed.

        Raises:
            TallyringError: another try would not help, or count twice.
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
                region.failed(now, self._began, timed_out=error.timed_out)
                if error.timed_out:  # the region's own back-off may have ended meanwhile
                    self._refused_until[region.url] = now + ELSEWHERE_S
            case RateLimited() if not self._retry_rate_limited:
                raise error
            case RateLimited():  # in another region the rate would be exceeded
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
        """Forget refusals, for a request that asks for less.

        Regions that were given up come last: the one of the last try too, if it was the only one.
        """
        before = [region.url for region in self._worse if region is not self.region]
        self._refused_until = dict.fromkeys(before or [self.region.url], now + ELSEWHERE_S)
        self._worse.clear()

    def succeeded(self, region: Region, now: float) -> None:
        """Note that a region answers, and which ones it did better than."""
        region.failures, region.free_at, region.needs_probe = 0, -inf, False
        if self.ranks:
            for worse in self._worse:
                worse.ranks_at = now + BACKOFF_MAX_S
            self._worse.clear()
            region.ranks_at = -inf
