"""Assigns bands to ranks as the agent does; see docs/guides/prizes.md."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

_PERCENT_UNITS = 10_000  # a percentage has at most four decimal places


def band_of(bands: Iterable[Mapping[str, Any]] | None, rank: int, total: int) -> str | None:
    """The name of the first band that contains a rank; None if there is none."""
    for band in bands or ():
        for side, position in (("top", rank), ("bottom", total - rank + 1)):
            units = round(band.get(f"{side}_percent", 0) * _PERCENT_UNITS)
            if position <= band.get(side, 0) or position * 100 * _PERCENT_UNITS <= units * total:
                return str(band["name"])
    return None
