"""Three days without a region, on a manual clock, following the runbook's outage procedure."""

import re
import shlex
from collections import Counter, defaultdict
from functools import partial
from random import Random

import pytest

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import POLL_S, settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, at, path
from tests.unit.documents import fences, page, sections
from tests.waiting import eventually

HEALTHY, EVERY = ("eu", "ap"), ("eu", "us", "ap")
FACTS_MAX = 20
DAYS = ("day:2026-11-30", "day:2026-12-01", "day:2026-12-02")
BOARDS = {"points": {"certify_after": "6h"}, "coins": {}}
MODES = {"points": "deadline", "coins": "override"}


class Game:
    """Writes keyed results, and sums them as plain integers by (board, window) and member."""

    def __init__(self, regions):
        self.regions, self.random, self.keys = regions, Random(1), 0
        self.everywhere, self.in_majority = defaultdict(Counter), defaultdict(Counter)

    async def play(self):
        """Each region gets its own results, and `us` also gets retries of the others'."""
        now = self.regions.now
        for board in BOARDS:
            for names in (["eu"], ["ap"], ["us"], ["eu", "us"], ["us", "ap", "eu"]):
                member, amount = f"player-{self.random.randrange(8)}", self.random.randrange(1, 99)
                self.keys += 1
                for name in names:
                    entry = {"member": member, "add": amount, "key": f"k{self.keys}", "at": now}
                    await self.regions.write(name, board, **entry)
                for window in ("all", f"day:{now[:10]}"):
                    self.everywhere[board, window][member] += amount
                    if names != ["us"]:
                        self.in_majority[board, window][member] += amount

    async def final(self, name, board, day):
        status, final = await self.regions.ask(
            name, "GET", path("boards", board, "windows", day, "final")
        )
        if status != 200:
            return final["code"]
        scores = {entry["member"]: entry["score"] for entry in final["entries"]}
        certificate = final["certificate"]
        return certificate["mode"], certificate["without"], final["conflict"], final["late"], scores

    async def is_certified(self, names, board, day, late=0):
        expected = (MODES[board], ["us"], False, late, self.in_majority[board, day])
        for name in names:
            await eventually(partial(self.final, name, board, day), equals=expected, poll_s=POLL_S)

    def late(self, board, day):
        return len(self.everywhere[board, day] - self.in_majority[board, day])

    async def ring(self, name):
        return await self.regions.send(name, "GET", "/v1/ring")


async def run(ring, fence):
    """Run a block of the runbook; returns the result of its last command."""
    for line in fence.body.strip().splitlines():
        command, _, url = line.partition(" --url ")
        _, *arguments = shlex.split(command)
        region = {"": "eu", "https://us.example.com:7401": "us"}[url]
        result = await Cli(ring[region]).call(*arguments)
        assert result.exit_code == 0 or arguments == ["status"], result.output
    return result


@pytest.mark.timeout(240)
@pytest.mark.parametrize("shards", [1, 2])
async def test_three_days_without_a_region(session, tmp_path, shards):
    procedure = sections(page("docs/operations/runbook.md"), 2)["Regional outage"]
    confirm, override, watch, revise = (each for each in fences(procedure) if each.info == "sh")
    settings = SETTINGS | {
        "agent": {**SETTINGS["agent"], "facts_max": FACTS_MAX},
        "ring": {**SETTINGS["ring"], "shards": shards},
    }
    async with LocalRing(EVERY, folder=tmp_path / "ring", links=True, settings=settings) as ring:
        regions = Regions(ring, session)
        game = Game(regions)
        await regions.set_clock(regions.now)
        await all_met(session, ring)
        for board, options in BOARDS.items():
            windows = [{"name": "all"}, {"name": "day", **options}]
            await regions.define(board, "eu", rule="sum", windows=windows)
        await settled(ring)

        ring.cut_off("us")
        for number, day in enumerate(DAYS):
            for hours in range(0, 18, 3):  # from noon until past midnight, when the day closes
                await regions.set_clock(at(days=number, hours=hours))
                await game.play()
            await settled(ring, *HEALTHY)
            if number == 1:
                await regions.kill("eu")
                await regions.start("eu")
            assert await game.final("eu", "points", day) == "not_certified"
            await regions.set_clock(at(days=number, hours=18, minutes=10))  # grace, then 6 hours
            await game.is_certified(HEALTHY, "points", day)
        await regions.set_clock(at(days=3))
        assert ring.refused[0]
        for name, keys in (await regions.records()).items():
            assert keys > 2 * shards * FACTS_MAX, name
        assert await regions.metric("eu", "tallyring_disk_room_bytes")

        assert re.search(
            "us (is down|was never reached|has not)", (await run(ring, confirm)).output
        )
        assert await game.final("us", "points", DAYS[0]) == "not_certified"
        assert await game.final("eu", "coins", DAYS[0]) == "not_certified"
        await run(ring, override)
        for day in DAYS:
            await game.is_certified(HEALTHY, "coins", day)

        ring.heal()
        await settled(ring)
        for (board, window), totals in game.everywhere.items():
            await regions.holds({board: {window: totals}})
        await eventually(regions.records, equals=dict.fromkeys(EVERY, 0), poll_s=POLL_S)
        for board in BOARDS:
            for day in DAYS:
                assert game.late(board, day)
                await game.is_certified(EVERY, board, day, game.late(board, day))

        await run(ring, watch)
        await run(ring, revise)
        revised = ("override", [], False, 0, game.everywhere["points", DAYS[0]])
        for name in EVERY:
            read = partial(game.final, name, "points", DAYS[0])
            await eventually(read, equals=revised, poll_s=POLL_S)
            assert (await game.ring(name))["alarms"] == []
