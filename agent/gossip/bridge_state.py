"""What a shard knows of a peer that has another shard count. In memory only."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from agent.shards import ShardId


@dataclass(slots=True)
class Source:
    """One related shard of the peer. Times are those of the event loop's clock.

    read_s: all of its rows from before this time are here; None until its log was read to the end.
    its_lag_s: how far it was behind this agent; None if unknown, or while it cannot serve clients.
    """

    responded_s: float | None = None
    read_s: float | None = None
    its_lag_s: float | None = None
    alarms: Sequence[str] = ()


class Bridge:
    """The progress of replication with a peer that has `shards` shards."""

    def __init__(self, own: ShardId, shards: int) -> None:
        self.shards = shards
        self.sources = {shard: Source() for shard in own.relatives(shards)}

    @property
    def responded_s(self) -> float | None:
        """Since when every source has responded; None if one never has."""
        return _earliest(source.responded_s for source in self.sources.values())

    @property
    def read_s(self) -> float | None:
        """The time up to which this shard has the peer's rows; None if unknown."""
        return _earliest(source.read_s for source in self.sources.values())

    def own_lag_s(self, now_s: float) -> float | None:
        """How far this shard is behind the peer; None if unknown."""
        return None if self.read_s is None else now_s - self.read_s

    def lag_s(self, now_s: float) -> float | None:
        """The greater lag of the two directions; None if either is unknown."""
        lags = [self.own_lag_s(now_s), *(source.its_lag_s for source in self.sources.values())]
        return None if None in lags else max(lag or 0.0 for lag in lags)


def _earliest(times: Iterable[float | None]) -> float | None:
    return min(times, key=lambda time: float("-inf") if time is None else time)
