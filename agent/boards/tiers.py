"""Tiers of a league: their definition, and who moves up or down in a division."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal, TypeAlias

import msgspec

from agent.boards.bands import Bands, checked_bands
from agent.entry import Number, Numbers, Whole
from agent.errors import Malformed, OutOfRange

TIERS_MAX = 32
TIER_NAME_BYTES_MAX = 32

Move: TypeAlias = Literal["up", "down"]


class Tier(Numbers, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One level of a league.

    - `promote`, `relegate`: how many members of a full division move up and down.
    - `bands`: replace the grouping's bands in this tier.
    """

    name: str
    promote: Whole = 0
    relegate: Whole = 0
    bands: Bands | None = None


Tiers: TypeAlias = Annotated[
    tuple[Tier, ...], msgspec.Meta(extra_json_schema={"maxItems": TIERS_MAX})
]


class League(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """What decides the moves in a league. `tiers` are listed from the lowest to the highest.

    order, decimals: the board's, to compare a stored score with `min_score`.
    """

    size: int
    tiers: tuple[Tier, ...]
    min_score: Number | None = None
    order: Literal["high", "low"] = "high"
    decimals: int = 0

    def tier(self, name: str) -> Tier | None:
        """A tier by name."""
        return next((tier for tier in self.tiers if tier.name == name), None)

    def move(self, name: str, rank: int, total: int, score: float) -> Move | None:
        """The move of a rank among a division's `total` members; `score` as the API shows it."""
        if (tier := self.tier(name)) is None:
            return None
        filled = min(total, self.size)
        if tier.promote and rank <= max(1, tier.promote * filled // self.size):
            least = score if self.min_score is None else self.min_score
            return "up" if (score <= least if self.order == "low" else score >= least) else None
        return "down" if total - rank < tier.relegate * filled // self.size else None

    def after(self, name: str, move: Move | None) -> str:
        """The tier that follows from a move."""
        if move is None:
            return name
        index = [tier.name for tier in self.tiers].index(name)
        return self.tiers[index + (1 if move == "up" else -1)].name


def checked_tiers(tiers: Sequence[Tier], size: int, field: str) -> tuple[Tier, ...]:
    """The tiers in their normal form.

    Raises:
        Malformed, OutOfRange: the field and its limit are named.
    """
    if not 0 < len(tiers) <= TIERS_MAX:
        raise Malformed(f"{field}: expected 1 to {TIERS_MAX} tiers, got {len(tiers)}")
    checked: dict[str, Tier] = {}
    for index, tier in enumerate(tiers):
        at, name = f"{field}[{index}]", tier.name
        if not name.isprintable() or not 0 < len(name.encode()) <= TIER_NAME_BYTES_MAX:
            raise Malformed(
                f"{at}.name: expected 1 to {TIER_NAME_BYTES_MAX} bytes of printable text,"
                f" got {name[:40]!r}"
            )
        if name in checked:
            raise Malformed(f"{at}.name: {name!r} is listed twice")
        if min(tier.promote, tier.relegate) < 0 or tier.promote + tier.relegate > size:
            raise OutOfRange(
                "out_of_range",
                f"{at}: promote and relegate must be 0 or more, and together at most the size"
                f" ({size})",
            )
        hint = "list the tiers from the lowest to the highest"
        if tier.relegate and not index:
            raise Malformed(f"{at}.relegate: there is no tier below {name!r}", hint=hint)
        if tier.promote and index == len(tiers) - 1:
            raise Malformed(f"{at}.promote: there is no tier above {name!r}", hint=hint)
        bands = checked_bands(tier.bands, f"{at}.bands")
        checked[name] = Tier(name, tier.promote, tier.relegate, bands)
    return tuple(checked.values())
