"""Shard 0's view of the other shards of its region."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence

from agent.finals.parts import Part
from agent.finals.shard_calls import SHARD_PARTS, SHARD_SURVEY, LateCount, PartQuery, Report, Survey
from agent.region.shard_client import Shards


class OtherShards:
    """Queries the other shards. Without any, nothing is called.

    reports: the last response of every shard to one survey; empty until all have responded.
    """

    def __init__(self, shards: Shards) -> None:
        self._shards = shards
        self.reports: list[Report] = []

    async def survey(self, survey: Survey) -> None:
        """Update the reports. Raises `busy` if a shard does not respond."""
        self.reports = await SHARD_SURVEY.ask_others(self._shards, survey)

    async def parts(self, queries: list[PartQuery]) -> list[Sequence[Part]]:
        """For each query, the part of every other shard. Raises `busy` if one does not respond."""
        shards = self._shards.others if queries else []
        by_shard = await asyncio.gather(
            *(SHARD_PARTS.ask(self._shards, shard, queries, waits=True) for shard in shards)
        )
        return [[parts[at] for parts in by_shard] for at in range(len(queries))]

    def windows(self) -> set[bytes]:
        """The windows that have cells in another shard."""
        return {space for report in self.reports for space in report.windows}

    def late(self) -> Iterator[tuple[bytes, LateCount]]:
        """The windows with differences, once for each shard."""
        for report in self.reports:
            yield from report.late.items()
