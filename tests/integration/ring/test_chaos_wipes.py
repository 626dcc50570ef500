"""Chaos does not wipe the only complete copy of a shard."""

import asyncio

from cluster.local_ring.ring import LocalRing
from tests.chaos import disks, faults
from tests.chaos.layout import Layout
from tests.chaos.ledger import Ledger
from tests.chaos.plan import Fault, Step
from tests.waiting import eventually


async def test_wipe_waits_until_every_shard_of_a_peer_has_joined(tmp_path, monkeypatch):
    monkeypatch.setattr(faults, "DEFINED", set())  # as if the first chunk had brought the boards
    monkeypatch.setattr(faults, "EVIDENCE_S", 0.5)
    settings = {"ring": {"shards": 2}, "gossip": {"backoff_max_s": 0.5}}
    async with LocalRing(["eu"], links=True, settings=settings) as ring:
        us = await ring.add("us", start=False)
        ring.change("eu", "ring", "seeds", [us.advertise])
        ring.cut_off("eu", shards=1)
        starting = asyncio.create_task(ring.start("us"))
        events = "waiting_for_seeds", "ring_joined"  # of shards 0 and 1
        await eventually(lambda: us.log.exists() and all(it in us.log.read_text() for it in events))
        injector = faults.Injector(ring, Layout(("eu", "us"), 2, 1), {}, Ledger(), tmp_path)
        wipe = Step(at_s=0, fault=Fault.WIPE, agent="eu", seconds=0, number=0)
        incarnation = disks.incarnation_on(ring["eu"])

        await injector.run([wipe], print)
        assert (injector.idle, injector.struck) == ({Fault.WIPE: 1}, {})
        assert disks.incarnation_on(ring["eu"]) == incarnation

        ring.heal()
        await starting
        await injector.run([wipe], print)
        assert (injector.struck, injector.problems) == ({Fault.WIPE: 1}, [])
        assert disks.incarnation_on(ring["eu"]) != incarnation
