"""Plans and sends likes on both sides of a network partition.

A repeated like is one like. An unlike removes the likes that its region has seen; a like that was
added in another region meanwhile stays. So the outcome of concurrent taps usually depends on
timing. This plan has only taps whose outcome does not:

    walk        one region alone taps on and off: the last tap counts
    twice off   both sides of the partition remove the same like: none is left
    both        one side removes a like while the other repeats it: one is left
    twice on    all regions add the same new like: one is left
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote

import aiohttp

from cluster.demo.busy import patient_request
from cluster.demo.expected import Entry
from cluster.demo.replay import checked

PLAYERS = 50
MEMBERS = ("9E", "AA", "AS", "B6", "DL", "EV", "F9", "FL", "HA", "MQ", "UA", "US", "VX", "WN")
LIKED_BEFORE = 0.7  # fraction of (player, member) pairs liked before the partition
TAPS_AT_ONCE = 100  # per request
SHORT_FORMS = 20  # taps per region that are sent as individual PUT or DELETE requests


class Tap(NamedTuple):
    """A player's like or unlike of a member."""

    member: str
    player: str
    present: bool


@dataclass(slots=True)
class TapCounts:
    """Counts of all taps, of redundant ones (`doubled`), and of unlikes.

    across: likes that were tapped on both sides of the partition.
    """

    taps: int = 0
    doubled: int = 0
    unlikes: int = 0
    across: int = 0


@dataclass(slots=True)
class Taps:
    """Each region's taps, in order, `before` and `during` a partition.

    outcome: for each tapped (member, player), whether the like must remain.
    """

    before: dict[str, list[Tap]]
    during: dict[str, list[Tap]]
    outcome: dict[tuple[str, str], bool] = field(default_factory=dict)
    counts: TapCounts = field(default_factory=TapCounts)

    def entries(self, board: str, at_ms: int) -> list[Entry]:
        """The outcome as entries for the expectation, one for each pair."""
        return [
            Entry(board, member, 0, at_ms, actor=player, present=present)
            for (member, player), present in self.outcome.items()
        ]


def plan_taps(regions: Sequence[str], victim: str, seed: int) -> Taps:
    """Plan the taps of a ring of at least two regions; `victim` is cut off."""
    names = list(regions)
    taps = Taps({name: [] for name in names}, {name: [] for name in names})
    _Planner(taps, victim, random.Random(f"taps {seed}")).run()
    return taps


class _Planner:
    def __init__(self, taps: Taps, victim: str, chance: random.Random) -> None:
        self._taps = taps
        self._chance = chance
        self._victim = victim
        self._others = [name for name in taps.during if name != victim]

    def run(self) -> None:
        for number in range(PLAYERS):
            for member in MEMBERS:
                self._pair(member, f"player-{number:02}")

    def _pair(self, member: str, player: str) -> None:
        chance, regions = self._chance, [*self._others, self._victim]
        liked = chance.random() < LIKED_BEFORE
        if liked:
            # A repeated like counts once, even in another region.
            times = chance.choice((1, 1, 1, 2))
            for _ in range(times):
                self._tap(self._taps.before, chance.choice(regions), Tap(member, player, True))
            self._taps.counts.doubled += times - 1
        fate = chance.choice(("stays", "walk", "walk", "twice off", "both", "twice on"))
        if fate == "walk":
            self._walk(Tap(member, player, liked), chance.choice(regions))
        elif fate == "twice on" and not liked:
            for name in regions:
                self._tap(self._taps.during, name, Tap(member, player, True))
            self._across(member, player, left=True, doubled=len(regions) - 1)
        elif fate == "twice off" and liked:
            for name in regions:
                self._tap(self._taps.during, name, Tap(member, player, False))
            self._across(member, player, left=False, doubled=len(regions) - 1)
        elif fate == "both" and liked:
            sides = [self._victim, chance.choice(self._others)]
            chance.shuffle(sides)
            self._tap(self._taps.during, sides[0], Tap(member, player, False))
            self._tap(self._taps.during, sides[1], Tap(member, player, True))
            self._across(member, player, left=True, doubled=1)
        elif liked:
            self._taps.outcome[member, player] = True

    def _walk(self, tap: Tap, region: str) -> None:
        """Plan taps of one region, some of them without an effect."""
        present = tap.present
        for _ in range(self._chance.randint(1, 6)):
            likes = self._chance.random() < 0.5
            self._taps.counts.doubled += likes == present
            present = likes
            self._tap(self._taps.during, region, tap._replace(present=likes))
        self._taps.outcome[tap.member, tap.player] = present

    def _across(self, member: str, player: str, *, left: bool, doubled: int) -> None:
        self._taps.outcome[member, player] = left
        self._taps.counts.across += 1
        self._taps.counts.doubled += doubled

    def _tap(self, taps: Mapping[str, list[Tap]], region: str, tap: Tap) -> None:
        taps[region].append(tap)
        self._taps.counts.taps += 1
        self._taps.counts.unlikes += not tap.present


async def send_taps(
    session: aiohttp.ClientSession, url: str, board: str, taps: Sequence[Tap]
) -> None:
    """Send a region's taps in their order, the first ones one by one, then in batches.

    Raises:
        ReplayError: the agent rejected a request.
        aiohttp.ClientError: the agent can't be reached.
        TimeoutError: it stays overloaded.
    """
    base = f"{url}/v1/boards/{quote(board, safe='')}"
    for tap in taps[:SHORT_FORMS]:
        method = "PUT" if tap.present else "DELETE"
        path = f"{base}/actors/{quote(tap.member, safe='')}/{quote(tap.player, safe='')}"
        async with patient_request(session, method, path) as response:
            await checked(response)
    for start in range(SHORT_FORMS, len(taps), TAPS_AT_ONCE):
        entries = [
            {"member": tap.member, "actor": tap.player, "present": tap.present}
            for tap in taps[start : start + TAPS_AT_ONCE]
        ]
        batch = {"entries": entries}
        async with patient_request(session, "POST", f"{base}/entries", json=batch) as response:
            await checked(response)
