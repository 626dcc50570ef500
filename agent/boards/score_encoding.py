"""Score encoding: packs a score and its tie-break into 53 bits.

With ties `first` or `last`, composite = score x 2**b + tie, where b = 53 - bits and bits is the bit
length of the greatest |score| in range. On high boards the composite is read from the top, so
`first` stores tie = 2**b - 1 - t; on low boards it is read from the bottom and stores t; `last` the
reverse. t counts ticks since the window's start, clamped to 0..2**b - 1. With ties `shared` or
`member`, b is 0 and the composite is the score. Decoding is floor(composite / 2**b), also below
zero.

Tie bits that a window's ticks don't need are *headroom* for totals that leave the range. Inside the
agent b never changes, as cursors, shards and certificates depend on it; such a composite simply
exceeds 53 bits. Only a sorted set that has to hold one is *wide*: stored with b - headroom.

A decaying trend ranks by unrounded weights: its b bits are the fraction of weight + 1/2. Its sorted
set has b = 0 and whole scores like any other, and a second set of *weights* has composite / 2**b.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from math import ceil

from agent.boards.definition import TIMED_TIES, Definition
from agent.boards.score_format import EXACT_BITS
from agent.boards.windows.series import Window
from agent.boards.windows.spec import buckets_of, series_of
from agent.errors import OutOfRange
from agent.limits import TIME_MS_MAX, TIME_MS_MIN

HEADROOM_BITS_MAX = 10  # keeps composites within a signed 64-bit integer
FRACTION_BITS = HEADROOM_BITS_MAX
WEIGHTS_SUFFIX = "@weights"
TICKS_MS = (1, 1_000, 60_000)
EXACT_TIME_BITS = (TIME_MS_MAX - TIME_MS_MIN).bit_length()


@dataclass(frozen=True, slots=True)
class ScoreEncoding:
    """How one board's window maps to Redis scores. Times are in ms since 1970.

    `b` is the number of bits below the score; `tick_ms` is the unit of the time kept in them.
    `score_limit` is the greatest |score| that Redis can carry exactly beside the time, using
    the `headroom` bits.
    """

    ties: str
    low: bool
    b: int
    epoch_ms: int
    tick_ms: int
    headroom: int = 0
    score_limit: int = field(init=False)
    _last_tick: int = field(init=False, repr=False)
    _rises_with_time: bool = field(init=False, repr=False)

    def __post_init__(self) -> None:
        """Work out what every conversion needs."""
        object.__setattr__(self, "score_limit", (1 << (EXACT_BITS - self.b + self.headroom)) - 1)
        object.__setattr__(self, "_last_tick", (1 << self.b) - 1)
        object.__setattr__(self, "_rises_with_time", (self.ties == "last") != self.low)

    @property
    def is_fractional(self) -> bool:
        """Whether the bits below the score are a fraction instead of a time."""
        return self.b > 0 and self.ties not in TIMED_TIES

    @property
    def is_coarse(self) -> bool:
        """Whether equal composites can have different times, which should decide their order."""
        return self.tick_ms > 1

    def exact(self) -> ScoreEncoding:
        """An encoding whose `composite(0, reached_ms)` orders equal scores by the millisecond."""
        if not self.is_coarse:
            return self
        return ScoreEncoding(self.ties, self.low, EXACT_TIME_BITS, TIME_MS_MIN, 1)

    def tie_key(self, reached_ms: int) -> int:
        """Orders the exact times of equal composites in the same direction as composites."""
        return reached_ms if self._rises_with_time else -reached_ms

    def composite(self, score: int, reached_ms: int) -> int:
        """The sort key: within +-(2**53 - 1) unless it uses headroom. What is outside clamps."""
        limit, last_tick = self.score_limit, self._last_tick
        clamped = limit if score > limit else -limit if score < -limit else score
        if not last_tick:
            return clamped
        ticks = (reached_ms - self.epoch_ms) // self.tick_ms
        ticks = 0 if ticks < 0 else last_tick if ticks > last_tick else ticks
        return (clamped << self.b) + (ticks if self._rises_with_time else last_tick - ticks)

    def in_redis(self, *, wide: bool) -> ScoreEncoding:
        """The encoding of a sorted set, whose composites fit 53 bits."""
        return replace(self, b=self.stored_b(wide=wide), headroom=0)

    def stored_b(self, *, wide: bool) -> int:
        """The `b` of a sorted set."""
        return self.b - self.headroom if wide or self.is_fractional else self.b

    def recode(self, number: float, source: ScoreEncoding) -> int:
        """Convert a composite from an encoding that differs only in `b`."""
        if self.is_fractional:
            return int(number * (1 << self.b - source.b))
        composite = int(number)
        if source.b == self.b:
            return composite
        tie = composite & source._last_tick
        if not self._rises_with_time:
            tie += self._last_tick - source._last_tick
        return (composite >> source.b << self.b) + max(0, min(tie, self._last_tick))

    def score_of(self, composite: int) -> int:
        """The score in a Redis score: exact, unless it stands at the limit (then clamped)."""
        return composite >> self.b

    def reached_ms_of(self, composite: int) -> int | None:
        """The start of the tick in which the score was reached; None without ticks."""
        if not self.b or self.is_fractional:
            return None
        tie = composite & self._last_tick
        ticks = tie if self._rises_with_time else self._last_tick - tie
        return self.epoch_ms + ticks * self.tick_ms


def encoding_of(definition: Definition, window: Window, span_ms: int) -> ScoreEncoding:
    """The encoding of one window: the finest tick that fits beside the score range.

    `span_ms` is the longest that a window of its series can be: they all have the same tick.

    Raises:
        OutOfRange: (`tie_budget`) no tick fits; the ways out are named.
    """
    low, high = definition.score_range()
    bits = max(abs(low), abs(high)).bit_length()
    ties = definition.tie_order
    if ties not in TIMED_TIES:
        b = FRACTION_BITS if definition.half_life and ties == "member" else 0
        return ScoreEncoding(ties, definition.low, b, window.start_ms, 1, headroom=b)
    b = EXACT_BITS - bits
    for tick_ms in TICKS_MS:
        if span_ms // tick_ms < 2**b:
            headroom = min(b - max(1, (span_ms // tick_ms).bit_length()), HEADROOM_BITS_MAX)
            return ScoreEncoding(
                ties, definition.low, b, window.start_ms, tick_ms, max(0, headroom)
            )
    needed = (span_ms // TICKS_MS[-1]).bit_length()
    if definition.columns:
        subject, remedy = "columns: the ranges use", f"the columns by {needed - b} bits"
    else:
        show, exponent = definition.score_format.show, EXACT_BITS - needed
        limit = show(2**exponent - 1) if definition.decimals else f"(2^{exponent} - 1)"
        subject = f"score: the range {show(low)}..{show(high)} uses"
        remedy = f"score.min and score.max to +-{limit}"
    raise OutOfRange(
        "tie_budget",
        f"{subject} {bits} of 53 bits, leaving {b} to break ties;"
        f" window {window.name!r} needs {needed} bits at one-minute resolution",
        hint=f"narrow {remedy}, or choose ties 'shared' or 'member'",
    )


def range_encoding(definition: Definition, window: Window, buckets: int) -> ScoreEncoding:
    """The encoding of a range, which leaves room for the sum of its buckets' scores.

    Its tick is a millisecond or whole seconds. With a longer one, reads look up more exact times.
    """
    shortest = encoding_of(definition, window, 0)
    if not shortest.b:
        return shortest
    headroom = (buckets - 1).bit_length() if definition.rule_type.additive else 0
    headroom = min(headroom, shortest.b - 1)
    least_tick_ms = ((window.end_ms - window.start_ms) >> (shortest.b - headroom)) + 1
    tick_ms = 1 if least_tick_ms == 1 else 1_000 * ceil(least_tick_ms / 1_000)
    return replace(shortest, tick_ms=tick_ms, headroom=headroom)


def check_budget(definition: Definition) -> None:
    """Check that each window of a board has an encoding.

    Raises:
        OutOfRange: (`tie_budget`) as `encoding_of`.
    """
    for spec in definition.windows:
        window = Window(spec.name, spec.name, 0, 0)
        if spec.slides:
            bucket, count = buckets_of(spec)
            encoding_of(definition, window, (count + 1) * series_of(bucket).span_ms)
        else:
            encoding_of(definition, window, series_of(spec).span_ms)
