"""The concurrent updates of families in docs/reference/concurrent-updates.md, on two regions."""

from functools import partial

import aiohttp

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS, all_met, scores, send, serves
from tests.waiting import eventually


async def test_regions_agree_after_a_partition():
    ring = LocalRing(["eu", "us"], links=True, settings=SETTINGS)
    async with ring, aiohttp.ClientSession() as session:

        async def request(region, method, path, body=None):
            return await send(session, ring[region], method, f"/v1/boards/{path}", body)

        async def lap(region, board, member):
            await request(region, "POST", f"{board}/entries", {"member": member, "score": 1})

        await all_met(session, ring)
        await request("eu", "PUT", "t.*", {"rule": "best"})
        await serves(session, ring["us"], "t.any")
        ring.cut_off("us")
        for board in ("t.new", "t.reset", "t.retired", "t.reopened", "t.own", "t.unseen"):
            await lap("us", board, "ann")
        await lap("eu", "t.new", "bob")
        await request("eu", "POST", "t.reset/reset")
        await lap("eu", "t.reset", "bob")
        await request("eu", "DELETE", "t.retired")
        await request("eu", "POST", "t.reopened/reset")
        await request("us", "DELETE", "t.reopened")
        await request("eu", "PUT", "t.own", {"rule": "best"})
        await request("eu", "DELETE", "t.*/entries/ann")
        await request("eu", "PUT", "u.*", {"rule": "best"})
        await request("us", "PUT", "u.ice.*", {"rule": "best"})
        await lap("eu", "u.ice.1", "bob")
        await lap("us", "u.ice.1", "ann")
        ring.heal()

        expected = {
            "t.new": {"ann": 1, "bob": 1},
            "t.reset": {"bob": 1},
            "t.retired": None,
            "t.reopened": {},
            "t.own": {},
            "t.unseen": {"ann": 1},
            "u.ice.1": {"ann": 1},
        }
        for region in ("eu", "us"):
            for board, rows in expected.items():
                read = partial(scores, session, ring[region], board)

                async def is_right(read=read, rows=rows):
                    return await read() == rows

                await eventually(is_right)
        for family, row in (("t.*", ("t.own", "ann")), ("u.*", ("u.ice.1", "bob"))):
            exported = (await request("eu", "GET", f"{family}/scores"))["scores"]
            assert row in {(each["board"], each["member"]) for each in exported}
