"""A split changes no final standings, whatever happened to their board or members before it."""

from contextlib import asynccontextmanager
from functools import partial

import aiohttp

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.final_cases_rig import POLL_S, read_standings, standings
from tests.integration.fixtures.local_ring_rig import all_met, members
from tests.integration.fixtures.regions_rig import SETTINGS, at
from tests.integration.fixtures.sharded_finals_rig import Finals
from tests.integration.shards.test_split import split
from tests.waiting import eventually


@asynccontextmanager
async def before_a_split(*names):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    ports = {name: free_port(count=2) for name in names}
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(names, settings=settings, ports=ports) as ring,
    ):
        finals = Finals(ring, session)
        await finals.set_clock(finals.now)
        await all_met(session, ring)
        yield finals


async def test_split_after_a_redefinition_changes_no_list():
    definition = {"rule": "best", "ties": "first", "windows": [{"name": "all"}, {"name": "day"}]}
    changes = {
        "retired": ("DELETE", "", None),
        "removed": ("PATCH", "", {"windows": [{"name": "all"}]}),
        "ties": ("PUT", "", definition | {"ties": "member"}),
        "low": ("POST", "/reset", definition | {"order": "low"}),
        "shared": ("POST", "/reset", definition | {"ties": "shared"}),
    }
    # The winner has the lowest name, so it would be last of the three under `ties: member`.
    names = [members(shard, 1, prefix=p)[0] for shard, p in zip((1, 0, 1, 0), "abcd", strict=True)]
    scores = dict(zip(names, (50, 50, 50, 10), strict=True))
    async with before_a_split("a") as finals:
        for board in changes:
            await finals.define(board, **definition)
            for number, (name, score) in enumerate(scores.items()):
                await finals.write("a", board, member=name, score=score, at=at(minutes=number - 5))
        day = await finals.next_day()
        certified = {board: standings(await finals.final("a", board, day)) for board in changes}
        for board, (method, suffix, body) in changes.items():
            assert certified[board]["ranks"] == [
                (rank, *row) for rank, row in enumerate(scores.items(), 1)
            ]
            await finals.send("a", method, f"/v1/boards/{board}{suffix}", body)
        await split(finals.ring, "a", 2)

        async def served():
            return {
                board: await read_standings(finals, "a", board, day, "generation=0")
                for board in changes
            }

        await eventually(served, equals=certified, poll_s=POLL_S)


async def test_erasure_between_the_splits_of_two_regions_changes_no_rank():
    (winner, third), (second, fourth) = members(1, 2), members(0, 2)
    async with before_a_split("a", "b") as finals:
        await finals.board("cup")
        await finals.play("a", "cup", {winner: 9, second: 7, third: 5, fourth: 3})
        day = await finals.next_day()
        await finals.final("a", "cup", day)
        expected = standings(await finals.final("b", "cup", day))
        expected["ranks"] = [(1, None, 9), (2, second, 7), (3, third, 5), (4, fourth, 3)]
        await split(finals.ring, "a", 2)
        await finals.send("b", "DELETE", f"/v1/members/{winner}")
        await split(finals.ring, "b", 2)

        async def is_complete(name):
            return (await finals.ask(name, "GET", f"/v1/members/{winner}"))[1].get("complete")

        for name in ("a", "b"):
            await eventually(partial(is_complete, name), poll_s=POLL_S)
        for name in ("a", "b"):
            served = partial(read_standings, finals, name, "cup", day)
            await eventually(served, equals=expected, poll_s=POLL_S)
