"""Freshness of responses (`as_of`, `max_lag_ms`), and positions for reads of own writes."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from agent.config import SHARDS
from agent.entry import rfc3339
from agent.errors import Malformed, Unavailable
from agent.limits import INT64_MAX
from agent.ranks.keys import least_as_of
from agent.replica.state import State
from agent.shards import ShardId

AsOf = dict[str, str | None]


class Freshness(NamedTuple):
    """Up to which time a response includes each region's writes.

    as_of: region -> RFC 3339, None while nothing is known of one of its agents.
    max_lag_ms: over all regions; None while one of them is unknown.
    """

    as_of: dict[str, str | None]
    max_lag_ms: int | None

    def require(self, lag_ms_max: int | None) -> None:
        """Reject (`too_stale`) a response that is staler than the caller accepts."""
        if lag_ms_max is None or (self.max_lag_ms is not None and self.max_lag_ms <= lag_ms_max):
            return
        behind = [region for region, at in self.as_of.items() if at is None]
        what = (
            f"replication lag is unknown for {', '.join(sorted(behind))}"
            if behind
            else f"the data is {self.max_lag_ms} ms behind"
        )
        raise Unavailable(
            "too_stale",
            f"max_lag_ms: {what} (requested limit: {lag_ms_max} ms)",
            hint="as_of in GET /v1/ring shows which region is behind; during a split, it stops for"
            " the regions that have another shard count",
        )


def least_fresh(parts: Sequence[Freshness]) -> Freshness:
    """The freshness of a response that combines several."""
    if len(parts) == 1:
        return parts[0]
    as_of = least_as_of(*(part.as_of for part in parts))  # these strings sort by time
    lags = [part.max_lag_ms for part in parts]
    behind = [lag for lag in lags if lag is not None]
    return Freshness(as_of, max(behind) if len(behind) == len(lags) else None)


def lag_ms_of(as_of: Mapping[str, int | None], now_ms: int) -> int | None:
    """The lag of the region that is furthest behind in `as_of`; None if one is unknown."""
    times: Collection[Any] = as_of.values()
    return max(0, now_ms - min(times)) if times and None not in times else None


def freshness_of(as_of: Mapping[str, int | None], now_ms: int) -> Freshness:
    """The freshness of a response that includes each region up to `as_of` (ms since 1970)."""
    shown = {region: None if ms is None else rfc3339(ms) for region, ms in as_of.items()}
    return Freshness(shown, lag_ms_of(as_of, now_ms))


class FreshnessCache:
    """Caches the formatted times of responses while they do not change."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._stored_for: tuple[int, object, object] = (-1, None, None)
        self._stored = Freshness({}, None)
        self._shown_for: Mapping[str, int | None] = {}
        self._shown: AsOf = {}

    def of(self, state: State) -> Freshness:
        """The freshness of a response that was made from this agent's newest state."""
        now_ms = self._now_ms()
        stored_ms, times, ring = self._stored_for
        if stored_ms != now_ms or times is not state.times or ring is not state.ring:
            as_of = state.as_of(now_ms)
            self._stored = freshness_of(as_of, now_ms)
            self._stored_for = (now_ms, state.times, state.ring)
        return self._stored

    def shown(self, as_of: Mapping[str, int | None]) -> Freshness:
        """The freshness of a response that was read from Redis."""
        if self._shown_for != as_of:
            self._shown_for, self._shown = as_of, freshness_of(as_of, 0).as_of
        return Freshness(self._shown, lag_ms_of(as_of, self._now_ms()))


_POSITION = re.compile(r"(?:([0-9]{1,2}):)?([0-9a-f]{1,16})-([0-9a-f]{1,16})-([0-9a-f]{1,22})")
POSITION_PARTS_MAX = 2 * SHARDS[-1]


class Position(NamedTuple):
    """A commit, to which a later read can refer with `after`."""

    inc: int
    seq: int
    lsn: int

    def __str__(self) -> str:
        return f"{self.inc:x}-{self.seq:x}-{self.lsn:x}"

    def text(self, shard: ShardId) -> str:
        """INC-SEQ-LSN without shards, else SHARD:INC-SEQ-LSN.

        The LSN has one leading zero per doubling of the shard count.
        """
        if shard.count == 1:
            return str(self)
        zeros = "0" * SHARDS.index(shard.count)
        return f"{shard.shard}:{self.inc:x}-{self.seq:x}-{zeros}{self.lsn:x}"

    def covered(self, state: State) -> bool:
        """Whether a state includes this commit, whichever agent made it."""
        if self.inc == state.inc:
            return self.lsn <= state.lsn and self.seq <= state.seq
        return state.vv.get(self.inc, 0) >= self.seq


def parse_position(text: str, shards: int = 1) -> dict[int, list[Position]]:
    """The commits of a comma-separated position, by the shards that may have their members.

    The position may come from another shard count. Raises Malformed for any other text.
    """
    positions: dict[int, list[Position]] = {}
    for part in text.split(",", POSITION_PARTS_MAX - 1):
        match = _POSITION.fullmatch(part)
        numbers = [int(digits, 16) for digits in match.groups()[1:]] if match else []
        writer = match and _writer(match[1], match[4], shards)
        if writer is None or max(numbers) > INT64_MAX:
            raise Malformed(
                f"after: {text[:60]!r} is not a valid write position",
                hint="pass the `position` from a write response unchanged; to get the next page,"
                " use `cursor`",
            )
        for shard in writer.relatives(shards):
            positions.setdefault(shard, []).append(Position(*numbers))
    return positions


def _writer(prefix: str | None, lsn: str, shards: int) -> ShardId | None:
    """The shard that made a position; None if there is no such shard."""
    if prefix is None:
        return ShardId(0, 1)
    shard, zeros = int(prefix), len(lsn) - len(f"{int(lsn, 16):x}")
    # A position that a caller has stored may predate the zeros.
    counts = SHARDS[zeros : zeros + 1] if zeros else SHARDS[SHARDS.index(shards) :]
    return next((ShardId(shard, count) for count in counts if shard < count), None)
