"""The bands and groupings that are certified together with a window's rows.

They are stored in the first chunk of the copy and covered by its hash, so they outlive changes of
the board. Ranks within groups and the band of each row are derived from them and from the rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeAlias

import msgpack
import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bands import Band, band_of
from agent.boards.tiers import League, Move
from agent.crdt.group import tier_of_division

Group: TypeAlias = tuple[str, str]
"""The name of a grouping, and one of its values."""

OVERALL = ""
"""The key of the whole list in `band_totals`."""


class RewardedRow(Protocol):
    """The fields of a `FinalRow` that decide its bands and moves."""

    @property
    def rank(self) -> int:
        """The overall rank."""

    @property
    def score(self) -> int:
        """The stored score."""

    @property
    def vacant_seats(self) -> dict[str, int] | None:
        """By league."""

    @property
    def band_totals(self) -> dict[str, int] | None:
        """By grouping, or OVERALL."""


class GroupPlace(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A member's certified place in one of its groups.

    group: as NAME:VALUE, which can be passed back as `group`.
    rank, total: within the group.
    band: present if the grouping has bands; null if none applies.
    tier, move: present in a league. `move` is null if the member stays in its tier.
    vacant_seats: present if members of its division have no row, such as banned ones. Moves are
        decided as if they had finished last.
    band_total: present if a revision has shrunk the group. Bands are taken from this total.
    """

    group: str
    rank: int | UnsetType = UNSET
    total: int | UnsetType = UNSET
    band: str | UnsetType | None = UNSET
    tier: str | UnsetType = UNSET
    move: Move | UnsetType | None = UNSET
    vacant_seats: int | UnsetType = UNSET
    band_total: int | UnsetType = UNSET


def group_of(text: str) -> Group:
    """Split the `group` of a place. The name of a grouping has no colon."""
    name, _, value = text.partition(":")
    return name, value


class Rewards(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The bands that applied at certification: of the board, and of each grouping by name.

    leagues: the rules of the groupings with tiers; present if there were any.
    """

    bands: tuple[Band, ...]
    groups: dict[str, tuple[Band, ...]]
    leagues: dict[str, League] | UnsetType = UNSET

    def packed(self) -> bytes:
        """The bytes that are hashed: the MessagePack form of its JSON."""
        data: bytes = msgpack.packb(msgspec.to_builtins(self))
        return data

    def band(self, row: RewardedRow, total: int) -> str | UnsetType | None:
        """The overall band of one of `total` rows; UNSET if the board has no bands."""
        total = (row.band_totals or {}).get(OVERALL, total)
        return band_of(self.bands, row.rank, total) if self.bands else UNSET

    def sized_bands(self) -> set[str]:
        """The groupings, and OVERALL, with a band that depends on the number of members."""
        bands = {OVERALL: self.bands, **self.groups}
        for name, league in (self.leagues or {}).items():
            bands[name] += tuple(band for tier in league.tiers for band in tier.bands or ())
        return {name for name, its in bands.items() if any(band.top is None for band in its)}

    def league(self, grouping: str) -> League | None:
        """The rules of a grouping with tiers."""
        return self.leagues.get(grouping) if self.leagues else None

    def seats_in(self, groups: dict[str, str] | None) -> list[Group]:
        """Those of a member's groups that are divisions of a league."""
        return [group for group in (groups or {}).items() if self.league(group[0])]

    def place(self, group: Group, rank: int, total: int, row: RewardedRow) -> GroupPlace:
        """The band, tier and move of a row, given its rank among the `total` rows of a group."""
        league, bands = self.league(group[0]), self.groups.get(group[0], ())
        shown = league.shown(row.score) if league else row.score
        vacant = (row.vacant_seats or {}).get(group[0], 0)
        band_total = (row.band_totals or {}).get(group[0], 0)
        return place_in(group, bands, league, rank, total, shown, vacant, band_total=band_total)


def place_in(
    group: Group,
    bands: Sequence[Band],
    league: League | None,
    rank: int,
    total: int,
    score: float,
    vacant_seats: int,
    *,
    band_total: int = 0,
) -> GroupPlace:
    """The place of a live or certified row, given its grouping's bands and its displayed score."""
    name: str | UnsetType = UNSET
    move: Move | UnsetType | None = UNSET
    if league is not None:
        name = tier_of_division(group[1])
        tier, move = league.tier(name), league.move(group[1], rank, total + vacant_seats, score)
        bands = (tier and tier.bands) or bands
    band = band_of(bands, rank, band_total or total) if bands else UNSET
    return GroupPlace(
        ":".join(group), rank, total, band, name, move, vacant_seats or UNSET, band_total or UNSET
    )


class GroupRanks:
    """Derives ranks within groups from the rows of a whole list, in order."""

    def __init__(self) -> None:
        self._groups: dict[Group, tuple[int, int, int]] = {}

    def add(self, group: Group, rank: int) -> int:
        """Count the next row of a group, given its overall rank; returns its rank in the group.

        Rows that share an overall rank also share one in their group.
        """
        size, last_rank, group_rank = self._groups.get(group, (0, 0, 0))
        group_rank = group_rank if rank == last_rank else size + 1
        self._groups[group] = size + 1, rank, group_rank
        return group_rank

    def sizes(self) -> dict[Group, int]:
        """The number of rows of each group so far."""
        return {group: size for group, (size, _, _) in self._groups.items()}
