"""Bands: named ranges of ranks, such as the top 3 or the bottom 10 percent.

A band depends only on a rank and the number of ranked members. Percentages are compared as exact
integers, so that every region and every verifier assigns the same band.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, TypeAlias

import msgspec

from agent.entry import Number
from agent.errors import Malformed, OutOfRange

BANDS_MAX = 16  # per board and per grouping
BAND_NAME_BYTES_MAX = 32
BAND_RANKS_MAX = 1_000_000_000
PERCENT_DECIMALS = 4
_PERCENT_UNITS: int = 10**PERCENT_DECIMALS
_BOUNDS = ("top", "top_percent", "bottom", "bottom_percent")


class Band(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A named range of ranks. Set exactly one bound; a row gets the first band that matches.

    - `top`: the best N ranks.
    - `top_percent`: the ranks for which 100 x rank / total is at most this number.
    - `bottom`, `bottom_percent`: the same, counted from the last position.
    """

    name: str
    top: Number | None = None
    top_percent: Number | None = None
    bottom: Number | None = None
    bottom_percent: Number | None = None

    def contains(self, rank: int, total: int) -> bool:
        """Whether a 1-based rank among `total` members is in this range."""
        is_top = self.top is not None or self.top_percent is not None
        position = rank if is_top else total - rank + 1
        percent = self.top_percent or self.bottom_percent
        if percent is None:
            return position <= (self.top or self.bottom or 0)
        return position * 100 * _PERCENT_UNITS <= round(percent * _PERCENT_UNITS) * total

    def covers(self, other: Band) -> bool:
        """Whether this range contains the other for every number of members."""
        return 100 in (self.top_percent, self.bottom_percent) or any(
            0 < (getattr(other, bound) or 0) <= (getattr(self, bound) or 0) for bound in _BOUNDS
        )


Bands: TypeAlias = Annotated[
    tuple[Band, ...], msgspec.Meta(extra_json_schema={"maxItems": BANDS_MAX})
]


def band_of(bands: Sequence[Band], rank: int, total: int) -> str | None:
    """The name of the first band that contains a rank; None if there is none."""
    for band in bands:
        if band.contains(rank, total):
            return band.name
    return None


def band_warnings(bands: Sequence[Band], field: str = "bands") -> Iterator[str]:
    """Describe each band that never matches because an earlier one covers it."""
    for index, band in enumerate(bands):
        if earlier := next((each for each in bands[:index] if each.covers(band)), None):
            yield (
                f"{field}[{index}]: {band.name!r} never matches, because {earlier.name!r} comes"
                " first and covers all its ranks. Every band counts from the first or last rank,"
                " so list the narrowest first, as in top 1, top 4, top 10"
            )


def checked_bands(bands: Sequence[Band] | None, field: str = "bands") -> tuple[Band, ...] | None:
    """The bands in their normal form; None if there are none. A name may be listed repeatedly.

    Raises:
        Malformed, OutOfRange: the field and its limit are named.
    """
    if not bands:
        return None
    if len(bands) > BANDS_MAX:
        raise Malformed(f"{field}: {len(bands)} bands exceed the limit of {BANDS_MAX}")
    return tuple(_checked(band, f"{field}[{index}]") for index, band in enumerate(bands))


def _checked(band: Band, field: str) -> Band:
    if not band.name.isprintable() or not 0 < len(band.name.encode()) <= BAND_NAME_BYTES_MAX:
        raise Malformed(
            f"{field}.name: expected 1 to {BAND_NAME_BYTES_MAX} bytes of printable text,"
            f" got {band.name[:40]!r}"
        )
    bounds = [bound for bound in _BOUNDS if getattr(band, bound) is not None]
    if len(bounds) != 1:
        raise Malformed(f"{field}: set exactly one of {', '.join(_BOUNDS)}")
    (bound,) = bounds
    amount = getattr(band, bound)
    if not bound.endswith("_percent"):
        is_valid = 1 <= amount <= BAND_RANKS_MAX and amount == int(amount)
        expected = f"a whole number from 1 to {BAND_RANKS_MAX}"
    else:
        is_valid = 0 < amount <= 100 and amount == round(amount, PERCENT_DECIMALS)
        expected = f"a number above 0 and up to 100, with at most {PERCENT_DECIMALS} decimal places"
    if not is_valid:
        raise OutOfRange("out_of_range", f"{field}.{bound}: expected {expected}, got {amount}")
    return Band(band.name, **{bound: int(amount) if amount == int(amount) else amount})
