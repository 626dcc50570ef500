"""Ranks, bands and league moves, and the final standings that fix them."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.oracles.leagues import Seated, expected_moves
from tests.oracles.rewards import expected_band
from tests.oracles.scores import Ranked, rows_of
from tests.property.product.boards import BANDS, GROUP_BANDS, TIERS


def ranked(definition, scores):
    """The rows for a mapping from members to scores."""
    return rows_of(scores, definition.order, definition.ties)


def band_of(rank, bands=BANDS):
    return expected_band(bands, rank, total=rank)  # only `top` bands, which need no total


@dataclass(eq=False)
class Seat:
    """A place in a division.

    The agents choose the division, so the model learns it from the first read that shows it. From
    then on, the seat must stay in that division, also when a merge gives it to another member.

    tier: in a league, None until its window is certified, because the tier can change until then.
    is_optional: the member has it only if a read shows it.
    """

    seated_at: float
    tier: str | None = None
    division: str | None = None
    is_optional: bool = False

    def division_in(self, tier):
        """The division, unless it is unknown or the member must move to another tier."""
        is_valid = self.division is not None and self.division.startswith(f"{tier}/")
        return self.division if is_valid else None


class Place(NamedTuple):
    """A member's result within one group."""

    group: str
    rank: int
    total: int
    band: str | None
    move: str | None


@dataclass
class Final:
    """One version of a window's final standings.

    groups: by grouping and member, a clan or a seat. It includes members without a row.
    vacant_seats: by division of the league, the number that the agents have reported.
    hash: as first read. It must be the same in every region, and never change.
    """

    definition: object
    version: int
    rows: list[Ranked]
    groups: dict[str, dict[str, str | Seat]]
    is_held: bool
    vacant_seats: dict[str, int] = field(default_factory=dict)
    hash: str | None = None

    def places(self, grouping):
        """The places in one grouping, by member."""
        scores = defaultdict(dict)
        for row in self.rows:
            group = self.groups[grouping].get(row.member)
            if isinstance(group, Seat):
                unknown = None if group.is_optional else f"{group.tier}/?"
                group = group.division_in(group.tier) or unknown
            if group is not None:
                scores[group][row.member] = row.score
        places = {}
        for group, members in scores.items():
            rows = ranked(self.definition, members)
            moves = self._moves(group, rows) if grouping == "league" else {}
            for rank, member, _ in rows:
                band = band_of(rank, GROUP_BANDS)
                places[member] = Place(group, rank, len(rows), band, moves.get(member))
        return places

    def _moves(self, division, rows):
        vacant_seats, definition = self.vacant_seats.get(division, 0), self.definition
        seated = [Seated(row.member, division, row.score, vacant_seats) for row in rows]
        league = definition.grouping("league")
        return expected_moves(league, seated, shared=definition.ties == "shared")

    def next_tier(self, member):
        """The tier that this result gives a member; None if it had no seat."""
        seat, place = self.groups["league"].get(member), self.places("league").get(member)
        if seat is None:
            return None
        steps = {"up": 1, "down": -1, None: 0}[place and place.move]
        return TIERS[TIERS.index(seat.tier) + steps]

    def prizes(self):
        """By member, its overall band and its band in each grouping. Members need one to count."""
        prizes = {row.member: {"": band_of(row.rank)} for row in self.rows}
        for grouping in self.groups:
            for member, place in self.places(grouping).items():
                prizes[member][grouping] = place.band
        prizes = {m: {g: band for g, band in bands.items() if band} for m, bands in prizes.items()}
        return {member: bands for member, bands in prizes.items() if bands}
