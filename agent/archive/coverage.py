"""Records for which periods the archive has all results of one agent's shard.

    _archive/RING/_coverage/AGENT.SHARD.json

A *run* is a period in which the spool missed nothing. A full spool, a lost disk and a disabled
archive all end it, so the next upload belongs to another run. Segments are numbered, so that a
loss that the agent did not see, such as a deleted file or another store, shows too.
"""

from __future__ import annotations

import msgspec

from agent.archive.objects import ring_folder
from agent.backups.bucket import Bucket
from agent.errors import StoreError

FORMAT = 1
GAPS_MAX = 1_000


class Run(msgspec.Struct, frozen=True, array_like=True):
    """When a run began, and a random ID."""

    began_ms: int
    id: str


class Coverage(msgspec.Struct):
    """Every result accepted from `since_ms` to `until_ms` was uploaded, except within `gaps`.

    sequence: of the last segment that is accounted for.
    has_left: the agent left the ring, and accepted nothing afterwards.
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

    def extend(self, run: Run, until_ms: int, *, is_intact: bool = True) -> None:
        """Add a run's results up to a time. Unless `is_intact`, some of them were lost."""
        if self.run is None:
            self.since_ms = self.until_ms = run.began_ms
        elif run != self.run and is_intact:
            self._add_gap(run.began_ms)
        if not is_intact:
            self._add_gap(until_ms)
        self.run, self.until_ms = run, max(self.until_ms, until_ms)

    def _add_gap(self, end_ms: int) -> None:
        self.gaps.append((min(self.until_ms, end_ms), max(self.until_ms, end_ms)))
        if len(self.gaps) > GAPS_MAX:
            bounds = self.gaps[0] + self.gaps[1]
            self.gaps[:2] = [(min(bounds), max(bounds))]


def coverage_key(ring: str, agent: str, shard: int) -> str:
    """The key that only this shard of this agent writes."""
    return f"{_folder(ring)}/{agent}.{shard}.json"


def coverage_keys(bucket: Bucket, ring: str) -> list[str]:
    """The keys of every shard that has ever uploaded."""
    return sorted(key for key in bucket.objects(_folder(ring)) if key.endswith(".json"))


def read_coverage(bucket: Bucket, key: str) -> Coverage | None:
    """None if the object is corrupt, so that nothing counts as covered. Raises StoreError."""
    try:
        coverage = msgspec.json.decode(b"".join(bucket.read(key)), type=Coverage)
    except ValueError:
        return None
    if coverage.format > FORMAT:
        raise StoreError(f"{bucket.url}: {key} was written by a newer version; upgrade first")
    return coverage


def _folder(ring: str) -> str:
    return f"{ring_folder(ring)}/_coverage"
