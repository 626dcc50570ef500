"""Tiers of a league: their definition, and who moves up or down in a division.

Promotions are scaled by a division's seats, without the gaps of members that have moved elsewhere.
Otherwise a division with only 10 of its 30 members left could promote them all.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal, TypeAlias

import msgspec

from agent.boards.bands import Bands, checked_bands
from agent.crdt.group import is_undivided, tier_of_division, undivided
from agent.entry import Number, Numbers, Whole
from agent.errors import Malformed, OutOfRange

DIVISION_SIZE_MIN, DIVISION_SIZE_MAX = 2, 100_000
MOVES_MAX = 1_000_000_000
TIERS_MAX = 32
TIER_NAME_BYTES_MAX = 32

Move: TypeAlias = Literal["up", "down"]
TierSize: TypeAlias = Whole | Literal["all"]


class Tier(Numbers, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One level of a league.

    - `promote`, `relegate`: how many members of a full division move up and down.
    - `bands`: replace the grouping's bands in this tier.
    - `size`: replaces the grouping's size. With `all`, the tier is one table in all regions.
    """

    name: str
    promote: Whole = 0
    relegate: Whole = 0
    bands: Bands | None = None
    size: TierSize | None = None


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

    def table_of(self, division: str) -> str:
        """The group in which a seat is ranked by these rules."""
        tier = self.tier(tier_of_division(division))
        return undivided(tier.name) if tier and tier.size == "all" else division

    def lines(self, division: str, seats: int) -> tuple[int, int]:
        """The last rank that is promoted, and the last that is not relegated.

        Args:
            seats: how many were taken in the division. Vacant ones count as its last ranks.
        """
        if (tier := self.tier(tier_of_division(division))) is None:
            return 0, seats
        up, down = tier.promote, min(tier.relegate, seats - 1)
        if not is_undivided(division):
            size = tier.size if isinstance(tier.size, int) else self.size
            up, down = (count * min(seats, size) // size for count in (up, tier.relegate))
        up = tier.promote and max(1, up)
        return up, max(up, seats - down)

    def move(self, division: str, rank: int, seats: int, score: float) -> Move | None:
        """The move of a rank; `score` as the API shows it."""
        return self.move_by(self.lines(division, seats), rank, score)

    def move_by(self, lines: tuple[int, int], rank: int, score: float) -> Move | None:
        """As `move`, given the division's `lines`."""
        up, safe = lines
        if rank <= up:
            least = score if self.min_score is None else self.min_score
            return "up" if (score <= least if self.order == "low" else score >= least) else None
        return "down" if rank > safe else None

    def shown(self, score: int) -> float:
        """A stored score as the API shows it."""
        return score / 10**self.decimals if self.decimals else score

    def after(self, name: str, move: Move | None) -> str:
        """The tier that follows from a move."""
        if move is None:
            return name
        index = [tier.name for tier in self.tiers].index(name)
        return self.tiers[index + (1 if move == "up" else -1)].name


def check_size(size: int, field: str) -> None:
    """Raise OutOfRange unless a division can have this size."""
    if not DIVISION_SIZE_MIN <= size <= DIVISION_SIZE_MAX:
        limits = f"{DIVISION_SIZE_MIN} to {DIVISION_SIZE_MAX}"
        raise OutOfRange("out_of_range", f"{field}.size: expected {limits}, got {size}")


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
        if isinstance(tier.size, int):
            check_size(tier.size, at)
        limit = MOVES_MAX if tier.size == "all" else tier.size or size
        if min(tier.promote, tier.relegate) < 0 or tier.promote + tier.relegate > limit:
            raise OutOfRange(
                "out_of_range",
                f"{at}: promote and relegate must be 0 or more, and together at most the size"
                f" ({limit})",
            )
        hint = "list the tiers from the lowest to the highest"
        if tier.relegate and not index:
            raise Malformed(f"{at}.relegate: there is no tier below {name!r}", hint=hint)
        if tier.promote and index == len(tiers) - 1:
            raise Malformed(f"{at}.promote: there is no tier above {name!r}", hint=hint)
        bands = checked_bands(tier.bands, f"{at}.bands")
        checked[name] = Tier(name, tier.promote, tier.relegate, bands, tier.size)
    return tuple(checked.values())
