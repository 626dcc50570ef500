"""Chooses which peer to read a backlog from and how much to request, and tracks the progress.

A vector is adopted only at the head of a log, so after an outage every peer would send the same
rows. One peer is read first, and its vector then filters the others' logs. These decisions affect
only speed: any request, at any time, is safe. Times are seconds of a monotonic clock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import ceil, inf
from typing import NamedTuple

from agent.replica.exchange import CHUNKS_MAX, Chunk, Reply, Request, contiguous

LIVE_S = 5.0  # a log that was read to its head this recently was not interrupted
STALL_S = 5.0  # other peers are read too if the backlog has not shrunk for this long
GROWING_S = 3.0  # merging stops yielding to requests if the backlog has not shrunk for this long
SHORTER = 0.9  # a backlog counts as shorter below this fraction of another
PACE_S = 10.0  # rates are averages over this time
ELAPSED_MIN_S = 0.05
GROWTH_MAX = 4  # the factor by which the chunk count may grow from one request to the next


class Progress(NamedTuple):
    """`seconds_left` allows for new writes, and is None unless the backlog is shrinking."""

    percent: int
    seconds_left: int | None
    waits_for: str


class _Sample(NamedTuple):
    at_s: float
    lsn: int
    left: int


@dataclass(slots=True)
class Transfer:
    """The progress of one reader through one log.

    left: unread entries; None before the first chunk.
    done: entries read since the reader was last at the head.
    waits_for: the peer whose backlog is read first; empty if none.
    """

    left: int | None = None
    done: int = 0
    waits_for: str = ""
    _has_grown: bool = False
    _head_s: float = -inf
    _began_s: float = inf  # when this backlog was first seen
    _reading_s: float = inf  # when uninterrupted reading began
    _shrank_s: float = -inf
    _least_left: float = inf
    _samples: deque[_Sample] = field(default_factory=deque)

    def advance(self, chunk: Chunk, now_s: float, waits_for: str = "") -> None:
        """Record a received chunk. With `waits_for`, it only reports the backlog's size."""
        if chunk.head:
            self._pause()
            self.left, self.done, self._head_s, self._began_s = 0, 0, now_s, inf
            return
        self.left = left = max(0, chunk.newest - chunk.to)
        self._began_s = min(self._began_s, now_s)
        samples = self._samples
        if waits_for or (samples and chunk.to < samples[-1].lsn):  # a lower lsn means a new log
            self._pause()
        self.waits_for = waits_for
        if waits_for:
            return
        self.done += chunk.to - (samples[-1].lsn if samples else chunk.start)
        samples.append(_Sample(now_s, chunk.to, left))
        while len(samples) > 2 and now_s - samples[1].at_s > PACE_S:
            samples.popleft()
        self._reading_s = min(self._reading_s, now_s)
        if left < self._least_left:
            self._least_left, self._shrank_s = left, now_s
        self._has_grown |= now_s - self._shrank_s > GROWING_S

    def interrupt(self) -> None:
        """Record a failed exchange, so that other transfers stop waiting for this one."""
        self._pause()
        self._head_s = -inf

    def _pause(self) -> None:
        self._samples.clear()
        self._has_grown = False
        self.waits_for, self._reading_s, self._shrank_s, self._least_left = "", inf, -inf, inf

    def rows_per_s(self, now_s: float) -> float:
        """The entries read per second recently; 0 at the head."""
        if not self._samples:
            return 0.0
        first, last = self._samples[0], self._samples[-1]
        return (last.lsn - first.lsn) / max(now_s - first.at_s, ELAPSED_MIN_S)

    def progress(self, now_s: float) -> Progress | None:
        """The state of the backlog; None unless one is being read or waits for another."""
        percent = 100 * self.done // max(1, self.done + (self.left or 0))
        if self.waits_for:
            return Progress(percent, None, self.waits_for)
        if not self._samples or now_s - self._samples[-1].at_s > PACE_S:
            return None
        first, last = self._samples[0], self._samples[-1]
        shrunk = first.left - last.left
        seconds = ceil(last.left * (now_s - first.at_s) / shrunk) if shrunk > 0 else None
        return Progress(percent, seconds, "")

    def precedes(self, other: Transfer, now_s: float) -> bool:
        """Whether the reader of another peer's log should wait until this backlog is read.

        Only interrupted logs take part, so that healthy regions keep replicating to each other
        while they read from one that has returned. The shorter backlog goes first, so a transfer
        resumes from its source after a failure; of two similar ones, the one that began first.
        """
        if not (self._was_interrupted(now_s) and other._was_interrupted(now_s)):
            return False
        left, other_left = self.left or 0, other.left or inf
        is_first = self._reading_s < other._reading_s and other_left >= SHORTER * left
        return now_s - self._shrank_s < STALL_S and (is_first or left < SHORTER * other_left)

    def can_wait(self, now_s: float) -> bool:
        """Whether merging may yield to requests: after an outage, while the backlog shrinks."""
        return self._was_interrupted(now_s) and not self._has_grown

    def _was_interrupted(self, now_s: float) -> bool:
        return min(now_s, self._began_s) - self._head_s > LIVE_S


def awaited_peer(transfer: Transfer, by_peer: Mapping[str, Transfer], now_s: float) -> str:
    """The peer whose backlog is to be read before this transfer continues; empty if none."""
    others = ((name, each) for name, each in by_peer.items() if each is not transfer)
    return next((name for name, each in others if each.precedes(transfer, now_s)), "")


def next_chunks(request: Request, reply: Reply, took_s: float, timeout_s: float) -> int:
    """How many chunks to request next: as many as arrive in a quarter of the timeout.

    A fast link gets enough to merge while the next reply travels. A slow one stays at one chunk.
    """
    if reply.head or not request.chunks:
        return 1
    received = len(reply.chunks)
    fitting = int(received * timeout_s / 4 / max(took_s, ELAPSED_MIN_S))
    return max(1, min(fitting, GROWTH_MAX * received, CHUNKS_MAX))


def reads_ahead(request: Request, reply: Reply, read_to: int | None) -> bool:
    """Whether to send the next request before this reply is committed.

    A backlog's first chunk is always committed first, because it decides which peer is read.
    """
    first = reply.chunk
    return (
        request.chunks > 1 and first is not None and not reply.head and contiguous(first, read_to)
    )
