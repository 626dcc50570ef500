"""Bounds the attempts in flight, and queues the rest.

Each scheduler has one lane per region and kind of request, so a frozen region or a kind that waits
in the agent cannot take the places of the others. A place is held for one attempt only, and never
while waiting for another place.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from enum import Enum, auto
from math import inf
from operator import attrgetter
from time import monotonic
from typing import NamedTuple
from weakref import ref

from tallyring._host.scheduler import Outcome, Scheduler
from tallyring._http.admission import Admission
from tallyring._http.backlog import Backlog
from tallyring._http.regions import Call

PLACES_MIN, PLACES_MAX = 16, 256
BATCHED_MIN = 256  # so many calls in batches fill the first places, and do not wait
GROWTH = 0.5  # the places that one response adds; each new place costs a handshake
LASTING_S = 1.0  # for how long the oldest calls must keep giving up before the newest go first
STALLED_S = 2.0  # without a response, after which the calls in a queue try another region


class Kind(Enum):
    """Requests that share a lane."""

    READ = auto()  # never needs the agent's Redis
    RANKS = auto()  # always needs it
    LOOKUP = auto()  # needs it in some windows
    RANGE = auto()  # may wait for its computation
    WRITE = auto()
    READ_AFTER = auto()
    RANKS_AFTER = auto()
    LOOKUP_AFTER = auto()
    WRITE_AFTER = auto()
    RANKED_WRITE = auto()  # its response waits for the agent's Redis
    REPLICATED = auto()
    OUTBOX = auto()
    STREAM = auto()  # holds its place only while it opens


WITH_AFTER = {
    Kind.READ: Kind.READ_AFTER,
    Kind.RANKS: Kind.RANKS_AFTER,
    Kind.LOOKUP: Kind.LOOKUP_AFTER,
    Kind.WRITE: Kind.WRITE_AFTER,
}
# The agent delays these on purpose, so they need many places from the start.
_DELAYED_KINDS = frozenset({*WITH_AFTER.values(), Kind.RANGE, Kind.RANKED_WRITE, Kind.REPLICATED})


class _Waiter(NamedTuple):
    gives_up_at: float
    holder: Call
    admitted: Outcome


class Lane:
    """The places for attempts, and the calls that wait for one.

    The number of places grows while calls wait and the region responds, because a distant or slow
    region needs more attempts in flight for the same rate. It stops growing when this process is
    the bottleneck, and shrinks only when the region reports an error or the lane is idle.

    The call with the least time goes first, which loses none to a passing backlog. Under lasting
    overload that order would make every call wait for its whole timeout, so the newest goes first
    until the queue is empty.

    Args:
        admission: the calls that will use this lane in batches.
        patience_s: how long a new call can wait. Streams have no deadline.

    silent_s: for how much of its own time the region has responded to none of the attempts.
    """

    def __init__(
        self, scheduler: Scheduler, kind: Kind, admission: Admission, patience_s: float
    ) -> None:
        self._scheduler, self.admission = scheduler, admission
        self._places_min = PLACES_MAX if kind in _DELAYED_KINDS else PLACES_MIN
        self._places = float(self._places_min)
        # A signal's handler can raise before `leave`. The place is then freed with its holder.
        self._holders: set[ref[Call]] = set()
        self._waiters = deque[_Waiter]()  # sorted by time; may include some that have left
        self._queued_calls = 0  # a batch counts as its calls
        self._backlog = Backlog(inf if kind is Kind.STREAM else patience_s)
        self._losing_since = inf
        self._is_overloaded = False
        self._responded_at, self.silent_s = -inf, 0.0

    def rejects(self) -> bool:
        """Apply `Backlog.rejects`, unless the queue is long because the region is silent."""
        with self._scheduler.lock:
            return self.silent_s < STALLED_S and self._backlog.rejects(self._waiting, monotonic())

    async def enter(self, holder: Call, patience_s: float) -> bool:
        """Take a place, which `holder` must `leave`. False after `patience_s`, or `dismiss`."""
        with self._scheduler.lock:
            if not self._holders:  # what an idle lane has learned about its region is outdated
                self._places, self.silent_s = self._places_min, 0.0
            if len(self._holders) < self._places and not self._waiters:
                self._admit(holder)
                return True
            if patience_s <= 0:
                return False
            waiter = _Waiter(monotonic() + patience_s, holder, self._scheduler.outcome())
            if self._waiters and waiter.gives_up_at < self._waiters[-1].gives_up_at:
                insort(self._waiters, waiter, key=attrgetter("gives_up_at"))
            else:
                self._waiters.append(waiter)
            self._queued_calls += holder.size
            self._admit_waiters()
        is_admitted = False
        try:
            has_place = await self._scheduler.wait(waiter.admitted, patience_s)
            # A busy event loop may continue this call long after it was given a place.
            is_admitted = bool(has_place) and monotonic() < waiter.gives_up_at
        finally:
            with self._scheduler.lock:
                self._queued_calls -= holder.size
            if not is_admitted:
                self.leave(holder)
        return is_admitted

    def leave(self, holder: Call) -> None:
        """Free the place of a holder, if it has one."""
        with self._scheduler.lock:
            self._holders.discard(ref(holder))
            if self._waiters:
                self._drop_oldest()
                self._admit_waiters()

    def dismiss(self) -> None:
        """End every wait, so that the calls can choose another region."""
        with self._scheduler.lock:
            while self._waiters:
                self._scheduler.settle(self._waiters.popleft().admitted, value=False)
            self._reset_if_empty()

    @property
    def has_waiters(self) -> bool:
        """Whether any call is waiting for a place."""
        return bool(self._waiters)

    def note_silence(self, own_s: float) -> None:
        """Note that an attempt has had no response for so much of the region's own time."""
        self.silent_s = max(self.silent_s, min(own_s, monotonic() - self._responded_at))

    def note_response(self, call: Call, *, is_busy: bool, was_loop_behind: bool) -> None:
        """Adjust the number of places to a response.

        Args:
            is_busy: the region reported an error of its own.
            was_loop_behind: the attempt spent much of its time waiting for this process.
        """
        self._responded_at, self.silent_s = monotonic(), 0.0
        if is_busy:
            self._places = max(self._places - 1, self._places_min)
        elif self._waiters and not was_loop_behind:
            self._places = min(self._places + GROWTH, PLACES_MAX)
        with self._scheduler.lock:
            self._backlog.note_response(call.size, self._waiting, self._places, self._responded_at)

    @property
    def _waiting(self) -> int:
        """A busy event loop starts thousands of calls before their batches reach the lane."""
        return max(self._queued_calls, self.admission.calls - BATCHED_MIN)

    def _admit(self, holder: Call) -> None:
        self._holders.add(ref(holder, self._holders.discard))

    def _admit_waiters(self) -> None:
        while self._waiters and len(self._holders) < self._places:
            waiter = self._waiters.pop() if self._is_overloaded else self._waiters.popleft()
            if self._scheduler.settle(waiter.admitted, value=True):
                self._admit(waiter.holder)
        self._reset_if_empty()

    def _drop_oldest(self) -> None:
        """Remove the calls that have given up from the front of the queue."""
        while self._waiters and self._waiters[0].admitted.done():
            self._waiters.popleft()
            now = monotonic()
            self._losing_since = min(self._losing_since, now)
            self._is_overloaded = now - self._losing_since >= LASTING_S
        self._reset_if_empty()

    def _reset_if_empty(self) -> None:
        if not self._waiters:
            self._losing_since, self._is_overloaded = inf, False
