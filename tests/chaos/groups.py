"""Moves and seats members in random regions, and checks every group that every region serves."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, NamedTuple

import aiohttp

from cluster.expected import BoardSpec
from cluster.local_ring.agent import LocalAgent
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.latest_wins import all_items, first_date_ms, judge_converged, lost_members
from tests.chaos.ledger import Ledger, Outcome

DIVISION_SIZE = 3
ENTRIES = (2, 4)  # per member
THINK_S = (0.0, 0.1)  # about the replication delay

Rows = list[tuple[int, str, int]]
"""The rank, member and score of each row of a page."""


class _GroupedBoard(BoardSpec):
    def document(self) -> dict[str, Any]:
        """The body of the PUT that defines it."""
        groups = [{"name": "country"}, {"name": "league", "size": DIVISION_SIZE}]
        return super().document() | {"groups": groups}


GROUPED = _GroupedBoard("chaos-groups", "sum", ties="member")


class Move(NamedTuple):
    """An entry that was not rejected. It adds a power of two, so the score shows if it counted."""

    amount: int
    at_ms: int
    groups: Mapping[str, str]
    outcome: Outcome


@dataclass(slots=True)
class Moves:
    """The entries of each member."""

    entries: dict[str, list[Move]] = field(default_factory=dict)

    async def run(
        self, ledger: Ledger, urls: Mapping[str, str], seed: int, until: Callable[[], bool]
    ) -> None:
        """Write until `until()`. Entries are dated, because faults skew the agents' clocks."""
        chance, start_ms = Random(f"{seed} groups"), first_date_ms()
        timeout = aiohttp.ClientTimeout(total=REQUEST_S)
        async with aiohttp.ClientSession(timeout=timeout) as session:
            while not until():
                member = f"mover-{len(self.entries)}"
                moves = self.entries[member] = []
                for index, offset in enumerate(chance.sample(range(99), chance.randint(*ENTRIES))):
                    agent, at_ms = chance.choice([*urls]), start_ms + offset
                    named = {"country": chance.choice("AAB"), "league": chance.choice("xxy")}
                    groups = {name: value for name, value in named.items() if chance.random() < 0.8}
                    entry = {"member": member, "add": 1 << index, "at": at_ms, "groups": groups}
                    url = f"{urls[agent]}/v1/boards/{GROUPED.name}/entries"
                    outcome, _ = await request(session, "POST", url, entry)
                    ledger.count(agent, outcome)
                    if outcome is not Outcome.REFUSED:
                        moves.append(Move(1 << index, at_ms, groups, outcome))
                    if until():
                        return
                    await asyncio.sleep(chance.uniform(*THINK_S))

    def wrong(self, pages: Mapping[str, Rows], lost: Collection[str]) -> list[str]:
        """Check the pages of all groups, and of the board under the empty name.

        Members in `lost` had a cell that only a lost disk held.
        """
        scores = {member: score for _, member, score in pages[""]}
        problems, shown = [], defaultdict[str, list[str]](list)
        for group, rows in pages.items():
            order = sorted(((scores.get(name, 0), name) for _, name, _ in rows), reverse=True)
            if rows != [(rank, name, score) for rank, (score, name) in enumerate(order, 1)]:
                problems.append(f"group {group} contradicts the board: {rows}")
            if group.startswith("league:") and len(rows) > DIVISION_SIZE:
                problems.append(f"division {group} has {len(rows)} members")
            for _, member, _ in rows if group else ():
                shown[member].append(group.partition("/")[0])
        for member in sorted({*scores, *self.entries} - {*lost}):
            moves, score = self.entries.get(member, []), scores.get(member, 0)
            counted = [move for move in moves if move.outcome is Outcome.OK or move.amount & score]
            if score != sum(move.amount for move in counted):
                problems.append(f"{member} has the score {score} after {moves}")
            elif sorted(shown[member]) not in _possible_groups(counted):
                problems.append(f"{member} is in {shown[member]} after {counted}")
        return problems

    async def judge(self, ledger: Ledger, agents: Iterable[LocalAgent]) -> list[str]:
        """Wait until every region serves the same groups, and check those."""
        wrong = partial(self.wrong, lost=lost_members(ledger, GROUPED.name))
        return await judge_converged("groups", [partial(_pages, agent) for agent in agents], wrong)


def _possible_groups(moves: Collection[Move]) -> list[list[str]]:
    """The latest country, with any tier that was named: skewed clocks decide between seats."""
    dated = [(move.at_ms, move.groups["country"]) for move in moves if "country" in move.groups]
    country = [f"country:{max(dated)[1]}"] if dated else []
    tiers = {move.groups["league"] for move in moves if "league" in move.groups}
    return [[*country, f"league:{tier}"] for tier in tiers] or [country]


async def _pages(agent: LocalAgent) -> dict[str, Rows]:
    url, pages = f"{agent.first_url}/v1/boards/{GROUPED.name}", {}
    async with aiohttp.ClientSession() as session:
        groups = [
            each["group"]
            for grouping in ("country", "league")
            for each in await all_items(session, f"{url}/groups/{grouping}", "groups")
        ]
        for group in ["", *groups]:
            query = {"group": group} if group else None
            rows = await all_items(session, f"{url}/entries", "entries", query)
            pages[group] = [(row["rank"], row["member"], row["score"]) for row in rows]
    return pages
