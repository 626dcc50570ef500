"""Key names and score decoding, as specified in docs/reference/redis.md. No I/O."""

from __future__ import annotations

import json
from binascii import crc_hqx
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from tallyring.answers import Value
from tallyring.errors import Refused, TallyringError, refusal

CODE_VERSION = "2"
EXACT_BITS = 53  # of a Redis score
SORT_KEY_OFFSET = 2**63
# fmt: off
TAGS = (
    "s0", "s1.44", "s2.146", "s3", "s4.207", "s5.261", "s6.30", "s7.17",
    "s8.305", "s9.456", "s10.109", "s11.26", "s12.32", "s13.15", "s14.276", "s15.210",
    "s16.6", "s17.360", "s18.109", "s19.332", "s20.134", "s21.19", "s22.73", "s23.54",
    "s24.410", "s25.42", "s26.232", "s27.254", "s28.336", "s29.99", "s30.232", "s31.254",
    "s32.1", "s33.47", "s34.275", "s35.213", "s36.141", "s37.59", "s38.64", "s39.43",
    "s40.47", "s41.60", "s42.207", "s43.261", "s44.58", "s45.7", "s46.15", "s47.32",
    "s48.108", "s49.333", "s50.127", "s51.141", "s52.213", "s53.68", "s54.91", "s55.47",
    "s56.376", "s57.239", "s58.413", "s59.269", "s60.145", "s61.123", "s62.51", "s63.76",
)
# fmt: on


def error(code: str, status: int, detail: str, **fields: object) -> Refused:
    """Build the exception that the HTTP client raises for this error code."""
    return refusal({"code": code, "detail": detail, "definite": True, **fields}, status)


def watermark_key(shard: int) -> str:
    """The hash that identifies a shard and its freshness."""
    return f"lb:{{{TAGS[shard]}}}:wm"


def index_key(shard: int, board: str) -> str:
    """The string that lists a board's windows."""
    return f"tr:{{{TAGS[shard]}}}:board:{board}"


def window_keys(shard: int, board: str, window: str) -> tuple[str, str]:
    """A window's sorted set and metadata."""
    key = f"lb:{{{TAGS[shard]}}}:{board}:{window}"
    return key, f"{key}:meta"


def weights_key(shard: int, board: str, window: str) -> str:
    """The sorted set that ranks a decaying trend by unrounded weights."""
    key, _ = window_keys(shard, board, window)
    return f"{key}@weights"


def group_keys(shard: int, board: str, window: str) -> tuple[str, str]:
    """The sorted set and the hash of a window's group index."""
    key, _ = window_keys(shard, board, window)
    return f"{key}:groups", f"{key}:members"


def counter_key(shard: int, name: str, *, greedy_tags: bool) -> str:
    """The string with a counter's value."""
    if greedy_tags and "}" in name:
        return f"ct:{{{TAGS[shard]}}}hex:{name.encode().hex()}"
    return f"ct:{{{TAGS[shard]}}}:{name}"


class Topology(NamedTuple):
    """The region that a Redis serves."""

    ring: str
    region: str
    shards: int

    @classmethod
    def of(cls, watermark: Sequence[Any]) -> Topology:
        """Parse a watermark's `ring` (NAME or NAME~SHARD.COUNT), `region` and `code`."""
        ring, region, code = watermark[:3]
        if not ring:
            raise error("rebuilding", 503, "ranks are being rebuilt, or no agent uses this Redis")
        if code != CODE_VERSION:
            raise TallyringError(
                f"Redis holds encoding version {code}, but this reader supports {CODE_VERSION}"
            )
        name, _, shard = ring.partition("~")
        return cls(name, region, int(shard.partition(".")[2] or 1))

    def check(self, watermark: Sequence[Any]) -> None:
        """Reject a shard's keys if they are left from another region or shard count."""
        if (other := Topology.of(watermark)) != self:
            raise error("rebuilding", 503, f"Redis holds keys of both {self} and {other}")

    def shard_of(self, member: str) -> int:
        """The shard that stores a member or counter."""
        return crc_hqx(member.encode(), 0) % self.shards


class Row(NamedTuple):
    """A decoded member. Rows of all shards sort like one ascending sorted set."""

    score: int
    tie: float
    member: str
    reached_ms: int | None
    clamped: bool


class Encoding:
    """Decodes one sorted set according to its metadata, or with `in_group` its group index."""

    def __init__(self, meta: Mapping[str, str], *, in_group: bool = False) -> None:
        self._in_group = in_group
        self.low, self.shared = meta["order"] == "low", meta["ties"] == "shared"
        # Sets can be merged only if these are equal.
        self.meaning = [meta[name] for name in ("generation", "shape", "order", "ties", "tick_ms")]
        self._tie_span = 1 << int(meta["group_b" if in_group else "b"])
        self._score_limit = (1 << (EXACT_BITS - int(meta["b"]))) - 1
        self._epoch_ms, self._tick_ms = int(meta["epoch_ms"]), int(meta["tick_ms"])
        self.is_coarse = self._tick_ms > 1  # Redis then orders some different times by name
        self._inverted = (meta["ties"] == "last") == self.low
        self._decimals = int(meta.get("decimals", 0))
        self._columns = json.loads(meta.get("columns", "[]"))

    def row(self, member: str, composite: str) -> Row:
        """Split a Redis score, which may have an exponent, or a sort key into score and time."""
        number = int(composite, 16) - SORT_KEY_OFFSET if self._in_group else int(float(composite))
        score, tie = divmod(number, self._tie_span)
        clamped = abs(score) >= self._score_limit
        if self._tie_span == 1:  # a decaying trend orders equal scores by a fraction
            fraction = 0 if self._in_group else float(composite) - number
            return Row(score, fraction, member, None, clamped)
        ticks = self._tie_span - 1 - tie if self._inverted else tie
        reached_ms = self._epoch_ms + ticks * self._tick_ms
        order = -reached_ms if self._inverted else reached_ms
        return Row(score, order, member, reached_ms, clamped)

    def sort_key(self, row: Row) -> str:
        """A row's sort key in a group index, in hexadecimal."""
        tie = 0
        if row.reached_ms is not None:
            ticks = (row.reached_ms - self._epoch_ms) // self._tick_ms
            tie = self._tie_span - 1 - ticks if self._inverted else ticks
        return f"{row.score * self._tie_span + tie + SORT_KEY_OFFSET:016x}"

    def value(self, score: int) -> Value:
        """Convert a stored score to its API form."""
        if not self._columns:
            return _scaled(score, self._decimals)
        digits = []
        for column in self._columns[:0:-1]:
            score, digit = divmod(score - column["floor"], 1 << column["bits"])
            digits.append(digit + column["floor"])
        return {
            column["name"]: _scaled(column["sign"] * digit, column["decimals"])
            for column, digit in zip(self._columns, [score, *reversed(digits)], strict=True)
        }


def _scaled(units: int, decimals: int) -> Value:
    whole, fraction = divmod(units, 10**decimals)
    return units / 10**decimals if fraction else whole


def abbreviated(count: int) -> str:
    """Format a count like the API's `rounded` field: 999, 1.2K, 12K."""
    power = min((len(str(abs(count))) - 1) // 3, 4)
    if not power:
        return str(count)
    whole, tenth = divmod(abs(count) * 10 // 1000**power, 10)
    fraction = f".{tenth}" if tenth and whole < 10 else ""
    return f"{'-' if count < 0 else ''}{whole}{fraction}{'KMBT'[power - 1]}"
