"""The bands and groupings that are certified together with a window's rows.

They are stored in the first chunk of the copy and covered by its hash, so they outlive changes of
the board. Ranks within groups and the band of each row are derived from them and from the rows.
"""

from __future__ import annotations

from typing import TypeAlias

import msgpack
import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bands import Band, band_of

Group: TypeAlias = tuple[str, str]
"""The name of a grouping, and one of its values."""


class GroupPlace(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A member's certified place in one of its groups.

    group: as NAME:VALUE, which can be passed back as `group`.
    rank, total: within the group.
    band: present if the grouping has bands; null if none applies.
    """

    group: str
    rank: int | UnsetType = UNSET
    total: int | UnsetType = UNSET
    band: str | UnsetType | None = UNSET


def group_of(text: str) -> Group:
    """Split the `group` of a place. The name of a grouping has no colon."""
    name, _, value = text.partition(":")
    return name, value


class Rewards(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The bands that applied at certification: of the board, and of each grouping by name."""

    bands: tuple[Band, ...]
    groups: dict[str, tuple[Band, ...]]

    def packed(self) -> bytes:
        """The bytes that are hashed: the MessagePack form of its JSON."""
        data: bytes = msgpack.packb(msgspec.to_builtins(self))
        return data

    def band(self, rank: int, total: int, grouping: str | None = None) -> str | UnsetType | None:
        """The band of a rank, overall or in a grouping; UNSET if that has no bands."""
        bands = self.bands if grouping is None else self.groups.get(grouping)
        return band_of(bands, rank, total) if bands else UNSET

    def place(self, group: Group, rank: int, total: int) -> GroupPlace:
        """The place of a rank in a group of `total` members."""
        return GroupPlace(":".join(group), rank, total, self.band(rank, total, group[0]))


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
