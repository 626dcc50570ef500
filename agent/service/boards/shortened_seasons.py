"""Finds the seasons whose end a new definition moves to an earlier time."""

from __future__ import annotations

from typing import NamedTuple

from agent.boards.catalog import Board
from agent.boards.windows.spec import WindowSpec, series_of


class ShortenedSeason(NamedTuple):
    """A season before and after a change."""

    before: WindowSpec
    after: WindowSpec

    @property
    def warning(self) -> str:
        """The change, and what makes it permanent."""
        before = f"instead of {self.before.end}" if self.before.end else "instead of repeating"
        return (
            f"{self.after.name}: ends earlier, at {self.after.end} {before}. Once it has ended, it"
            " cannot be extended"
        )


def shortened_seasons(old: Board | None, new: Board) -> list[ShortenedSeason]:
    """The seasons that end earlier, including a repeating one that had no end."""
    if old is None or old.definition is None or new.definition is None:
        return []
    seasons = {spec.name: spec for spec in old.definition.windows if spec.start}
    return [
        ShortenedSeason(seasons[spec.name], spec)
        for spec in new.definition.windows
        if spec.name in seasons and _end_ms(spec) < _end_ms(seasons[spec.name])
    ]


def _end_ms(season: WindowSpec) -> int:
    _, _, end_ms = series_of(season).shape_parts
    return end_ms
