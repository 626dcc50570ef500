"""Exponential decay in integers: a count loses half of its weight in each half-life.

Forward decay (Cormode, Shkapenyuk, Srivastava, Xu: Forward decay: a practical time decay model for
streaming systems, ICDE 2009): an amount counts more the later it comes, relative to a landmark in
the past, so that stored counts need not change as time passes. Landmark n is the time
n x half-life: a pure function of an entry's time. A count at landmark n is the integer

    amount x 2**((at - landmark) / half-life)   in units of 2**-FRACTION_BITS, rounded up

and moves to landmark n + k by a shift of k bits. Each half-life thus halves the stored count, so it
never overflows, however long the stream is. Powers of two come from integer tables rather than
platform floating point, so regions with the same cells report the same numbers.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import isqrt

from agent.limits import CLOCK_OFF_MS

FRACTION_BITS = 16
_GUARD_BITS = 32  # extra precision while counts are converted to a common time and summed
_TIME_BITS = 24  # times are rounded to 2**-24 of a half-life
_ONE_BITS = 64
_ONE = 1 << _ONE_BITS


def _tables() -> tuple[tuple[int, ...], ...]:
    """2**(i / 2**8), 2**(i / 2**16) and 2**(i / 2**24) for each byte i, in units of 1 / _ONE."""
    tables = []
    root = 2 * _ONE
    for _ in range(_TIME_BITS // 8):
        for _ in range(8):
            root = isqrt(root * _ONE)
        table = [_ONE]
        for _ in range(255):
            table.append(table[-1] * root >> _ONE_BITS)
        tables.append(tuple(table))
    return tuple(tables)


_HIGH, _MIDDLE, _LOW = _tables()


def _power_of_two(exponent: int) -> tuple[int, int]:
    """(mantissa, whole): 2**exponent = mantissa / _ONE x 2**whole, with 1 <= mantissa / _ONE < 2.

    `exponent` is in units of 2**-_TIME_BITS.
    """
    whole, part = divmod(exponent, 1 << _TIME_BITS)
    mantissa = _HIGH[part >> 16] * _MIDDLE[part >> 8 & 255] * _LOW[part & 255]
    return mantissa >> 2 * _ONE_BITS, whole


@dataclass(frozen=True, slots=True)
class Decay:
    """A decay rate. `half_life_ms` is at least 1, or None for no decay (every landmark is 0).

    Over its lifetime, a count loses less than 2 units (2**-15) to shifts between landmarks.
    """

    half_life_ms: int | None = None

    def landmark(self, at_ms: int) -> int:
        """The number of the last landmark at or before a time."""
        return 0 if self.half_life_ms is None else at_ms // self.half_life_ms

    def weigh(self, amount: int, at_ms: int, landmark: int) -> int:
        """The weight of `amount` > 0 at `at_ms`, relative to a landmark.

        The landmark must be at least `self.landmark(at_ms)`. The result is at least one unit, so
        every entry increases the count.
        """
        if self.half_life_ms is None:
            return amount
        since_ms = at_ms - landmark * self.half_life_ms
        mantissa, whole = _power_of_two((since_ms << _TIME_BITS) // self.half_life_ms)
        assert whole <= 0, whole
        return -(-amount * mantissa >> _ONE_BITS - FRACTION_BITS - whole)

    def fine(self, count: int, landmark: int, now_ms: int) -> int:
        """Convert a count to the landmark of `now_ms`, with guard bits, to sum it for `shown`."""
        if self.half_life_ms is None:
            return count
        halvings = self.landmark(now_ms) - landmark + self.too_far_ahead(landmark, now_ms)
        if halvings < 0:
            return count << _GUARD_BITS - halvings
        return count << _GUARD_BITS >> halvings

    def too_far_ahead(self, landmark: int, now_ms: int) -> int:
        """The half-lives by which a wrong clock put a landmark ahead; 0 within normal skew.

        Such a landmark is read as the current one, so that its counts are not inflated.
        """
        if landmark <= self.landmark(now_ms + CLOCK_OFF_MS):
            return 0
        return landmark - self.landmark(now_ms)

    def shown(self, total: int, now_ms: int, fraction_bits: int = 0) -> int:
        """Decay a sum of `fine` counts to `now_ms`, and round it half up to an integer.

        The result has `fraction_bits` extra low bits from the remainder, which break ties.
        """
        if self.half_life_ms is None:
            return total << fraction_bits
        since_ms = now_ms % self.half_life_ms
        mantissa, whole = _power_of_two(-(since_ms << _TIME_BITS) // self.half_life_ms)
        bits = FRACTION_BITS + _GUARD_BITS + _ONE_BITS - whole
        return (total * mantissa + (1 << bits - 1)) >> bits - fraction_bits
