"""Checks the list of groups, and every rank within each group, in every region."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

import aiohttp

from cluster.demo.check import PAGE, Verdict, compare_board, fetch, place_of
from cluster.demo.expected import BoardSpec, Expectation, Place
from cluster.local_ring.agent import LocalAgent

GROUPS = "groups"


@dataclass(frozen=True, slots=True)
class GroupLeader:
    """A group that was checked, with its expected size and first member."""

    board: str
    group: str
    members: int
    first: str
    score: int


async def check_groups(
    regions: Iterable[LocalAgent], expectation: Expectation
) -> tuple[Verdict, list[GroupLeader]]:
    """Compare the groups of every board's all-time window, over HTTP.

    Raises:
        aiohttp.ClientError: a region cannot be read.
    """
    verdict, agents = Verdict(), list(regions)
    leaders: list[GroupLeader] = []
    groupings = [(spec, name) for spec in expectation.boards.values() for name in spec.groupings]
    async with aiohttp.ClientSession() as session:
        for spec, grouping in groupings:
            groups = expectation.group_places(spec.name, grouping)
            for agent in agents:
                check = _BoardCheck(session, agent, spec)
                await check.sizes(grouping, {value: len(rows) for value, rows in groups.items()})
                for value, places in groups.items():
                    await check.ranks(grouping, value, places)
                verdict.add(check.verdict, GROUPS)
            verdict.parts[GROUPS].things += len(groups)
            leaders += [
                GroupLeader(
                    spec.name, f"{grouping}:{value}", len(rows), rows[0].member, rows[0].score
                )
                for value, rows in sorted(groups.items())
            ]
    return verdict, leaders


class _BoardCheck:
    """Reads the groups of one board in one region."""

    def __init__(self, session: aiohttp.ClientSession, agent: LocalAgent, spec: BoardSpec) -> None:
        self._session = session
        self._spec = spec
        self._url = f"{agent.url}/v1/boards/{quote(spec.name, safe='')}"
        self._where = f"{agent.name} api {spec.name}"
        self.verdict = Verdict()

    async def sizes(self, grouping: str, expected: dict[str, int]) -> None:
        """Compare the list of groups with their expected sizes, by value."""
        rows = await self._rows(f"groups/{grouping}", "groups")
        sizes = {row["value"]: row["size"] for row in rows}
        self.verdict.compared += len(expected)
        if sizes != expected:
            self.verdict.differ(f"{self._where} {grouping}: sizes {sizes}, expected {expected}")

    async def ranks(self, grouping: str, value: str, expected: Sequence[Place]) -> None:
        """Compare all pages of a group, and one member's rank in its own group."""
        group = f"{grouping}:{value}"
        where = f"{self._where} {group}"
        rows = await self._rows("entries", "entries", group=group)
        places = [place_of(self._spec, row) for row in rows]
        compare_board(where, expected, places, self.verdict)
        middle = expected[len(expected) // 2]
        if middle not in places:  # already reported
            return
        path = f"entries/{quote(middle.member, safe='')}?window=all&group={grouping}"
        own = await fetch(self._session, f"{self._url}/{path}")
        self.verdict.compared += 1
        if (own["group"], own["rank"], own["total"]) != (group, middle.rank, len(expected)):
            self.verdict.differ(
                f"{where}: {middle.member!r} is {own['rank']} of {own['total']} in {own['group']},"
                f" expected {middle.rank} of {len(expected)}"
            )

    async def _rows(self, path: str, field: str, **query: str) -> list[dict[str, Any]]:
        query |= {"window": "all", "limit": str(PAGE)}
        rows: list[dict[str, Any]] = []
        while True:
            page = await fetch(self._session, f"{self._url}/{path}?{urlencode(query)}")
            rows += page[field]
            if page["next"] is None:
                return rows
            query["cursor"] = page["next"]
