"""Checks the bands and group ranks of an export, which follow from its hashed rows and rewards."""

from __future__ import annotations

from msgspec import UNSET

from agent.boards.finals.rewards import Group, GroupPlace, GroupRanks, Rewards, group_of
from agent.boards.finals.rows import FinalRow
from agent.finals.export_lines import HeaderLine, RowLine


class Places:
    """Recomputes every row's band and its places in groups."""

    def __init__(self, header: HeaderLine) -> None:
        self._header = header
        self._rewards = header.rewards or Rewards((), {})
        self._ranks = GroupRanks()
        self._totals: dict[Group, int] = {}

    def add(self, line: RowLine, row: FinalRow) -> None:
        """Add the next row; ValueError if a derived field is wrong, missing or superfluous."""
        rewards, is_whole = self._rewards, self._header.shard is UNSET
        row = row._replace(rank=line.rank)  # instead of its rank in a shard
        if line.band != (rewards.band(row, self._header.members) if is_whole else UNSET):
            raise ValueError("the band does not match the rank")
        if (line.groups is not UNSET) != bool(rewards.groups or line.groups):
            raise ValueError("the field `groups` does not match the header")
        for name, place in (line.groups or {}).items():
            group = group_of(place.group)
            if group[0] != name:
                raise ValueError(f"{place.group!r} is not a group of {name!r}")
            expected = GroupPlace(place.group)  # an old export of one shard has no group ranks
            if is_whole:
                total = self._totals.setdefault(group, place.total or 0)
                expected = rewards.place(group, self._ranks.add(group, line.rank), total, row)
            if place != expected:
                raise ValueError(f"the rank, total, band or move in {place.group!r} is wrong")

    def fit(self) -> bool:
        """Whether every group has as many rows as they state."""
        return self._totals == self._ranks.sizes()
