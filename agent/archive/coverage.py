"""Records for which periods the archive has all results of one agent's shard.

    _archive/RING/_coverage/AGENT.SHARD.json

A *run* is a period in which the spool missed nothing. A full spool, a lost disk and a disabled
archive all end it, so the next upload belongs to another run. Segments are numbered, so that a
loss that the agent did not see, such as a deleted file or another store, shows too.

Times are by the agent's clock. Whoever reads a record first corrects it, in case that was wrong.
"""

from __future__ import annotations

import msgspec

from agent.archive.objects import ring_folder
from agent.backups.bucket import Bucket
from agent.errors import StoreError
from agent.limits import CLOCK_OFF_MS

FORMAT = 1
GAPS_MAX = 1_000
LEAP_MS, LEAPS_MAX = 15 * 60_000, 16


class Run(msgspec.Struct, frozen=True, array_like=True):
    """When a run began, and a random ID."""

    began_ms: int
    id: str


class Coverage(msgspec.Struct):
    """Every result accepted from `since_ms` to `until_ms` was uploaded, except within `gaps`.

    sequence: of the last segment that is accounted for.
    has_left: the agent left the ring, and accepted nothing afterwards.
    saved_ms: the agent's time when it stored this, to compare with the store's; 0 if unknown.
    new_gaps: how many of the last gaps that upload added.
    leaps: the last large steps of `until_ms`, each an outage or a clock that was set forward.
    """

    format: int
    agent: str
    shard: int
    run: Run | None = None
    since_ms: int = 0
    until_ms: int = 0
    gaps: list[tuple[int, int]] = []
    has_left: bool = False
    sequence: int = 0
    saved_ms: int = 0
    new_gaps: int = 0
    leaps: list[tuple[int, int]] = []

    def extend(self, run: Run, until_ms: int, now_ms: int, *, is_intact: bool = True) -> None:
        """Add a run's results up to a time. Unless `is_intact`, some of them were lost.

        A time after `now_ms` is from a clock that has since been set back, and covers nothing.
        """
        if self.run is None:
            self.since_ms = self.until_ms = min(run.began_ms, now_ms)
        elif run != self.run and is_intact:
            self._add_gap(min(run.began_ms, now_ms))
        if not is_intact:
            self._add_gap(min(until_ms, now_ms))
        self.run = run
        if self.until_ms < until_ms <= now_ms:
            if until_ms - self.until_ms > LEAP_MS:
                self.leaps = [*self.leaps, (self.until_ms, until_ms)][-LEAPS_MAX:]
            self.until_ms = until_ms

    def correct(self, written_ms: int, now_ms: int) -> None:
        """Correct the times of a stored record. `written_ms` is by the store's clock.

        The store's clock may be the wrong one, so on its own it only ever reduces what is covered.
        """
        ahead_ms = self.saved_ms - written_ms if self.saved_ms else 0
        if ahead_ms > CLOCK_OFF_MS:
            latest_ms = max(written_ms, now_ms) + CLOCK_OFF_MS

            def corrected(ms: int) -> int:
                return ms - ahead_ms if ms > latest_ms else ms

            self.since_ms, self.until_ms = corrected(self.since_ms), self.until_ms - ahead_ms
            self.gaps = [(corrected(first), corrected(last)) for first, last in self.gaps]
        elif ahead_ms < -CLOCK_OFF_MS and (count := self.new_gaps):
            self.gaps[-count:] = [(first, last - ahead_ms) for first, last in self.gaps[-count:]]
        if (back_ms := self.until_ms - now_ms) > CLOCK_OFF_MS:  # a local folder shares the clock
            starts = [first for first, last in self.leaps if first <= min(now_ms, last - back_ms)]
            self.until_ms = starts[-1] if starts else min(self.since_ms, now_ms)
        self.saved_ms = self.new_gaps = 0

    def _add_gap(self, end_ms: int) -> None:
        self.gaps.append((min(self.until_ms, end_ms), max(self.until_ms, end_ms)))
        self.new_gaps += 1
        if len(self.gaps) > GAPS_MAX:
            bounds = self.gaps[0] + self.gaps[1]
            self.gaps[:2] = [(min(bounds), max(bounds))]


def coverage_key(ring: str, agent: str, shard: int) -> str:
    """The key that only this shard of this agent writes."""
    return f"{_folder(ring)}/{agent}.{shard}.json"


def read_coverages(bucket: Bucket, ring: str, now_ms: int, only: str = "") -> list[Coverage]:
    """The corrected records of every shard that has ever uploaded, or that with the key `only`.

    A corrupt one is omitted, so that nothing counts as covered. Raises StoreError.
    """
    coverages = []
    for key, stored in bucket.objects(_folder(ring)).items():
        if key.endswith(".json") and only in ("", key) and (coverage := _read(bucket, key)):
            coverage.correct(stored.written_ms, now_ms)
            coverages.append(coverage)
    return coverages


def _read(bucket: Bucket, key: str) -> Coverage | None:
    try:
        coverage = msgspec.json.decode(b"".join(bucket.read(key)), type=Coverage)
    except ValueError:
        return None
    if coverage.format > FORMAT:
        raise StoreError(f"{bucket.url}: {key} was written by a newer version; upgrade first")
    return coverage


def _folder(ring: str) -> str:
    return f"{ring_folder(ring)}/_coverage"
