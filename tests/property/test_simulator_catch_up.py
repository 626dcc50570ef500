"""An agent catches up over a faulty network, and its source dies midway."""

from collections import Counter
from dataclasses import replace
from functools import partial
from random import Random
from unittest import mock

import pytest

from agent.crdt.slot import COUNTER_KINDS
from agent.replica import exchange
from agent.replica.exchange import ChunkLimits, PeerView
from agent.replica.implied import SentRecords
from tests.simulator import events as ev
from tests.simulator.agent import SimulatedAgent
from tests.simulator.ending import Ending
from tests.simulator.script import script_of, settings_of
from tests.simulator.world import World

pytestmark = pytest.mark.slow

SOURCE, OTHER, RETURNING = range(3)
FOREVER_MS = 2**62
REQUESTS = (ev.Writes, ev.Change, ev.Adjust, ev.Moderate)
ARRIVALS_MS = ((40,),) * 5 + ((), (900,), (40, 1_500))  # on time, lost, late, twice
CASES = [("keyed", "crash"), ("corrections", "wipe"), ("corrections", "crash"), ("boards", "wipe")]


def exchange_now(world, caller, peer):
    world.run([ev.Exchange(world.now_ms + 1, caller, peer, (1,), (1,), 0, waits=False)])


def has_read(world, reader, peer):
    state = world.up(peer).state
    return world.up(reader).snapshot().read_to(state.log) == state.lsn


def build_backlog(seed, theme):
    """Play a theme's requests in all three regions, of which only two are connected."""
    settings = replace(
        settings_of(seed, 160, agents=3, theme=theme),
        limits=ChunkLimits(rows_max=1, scanned_max=20),
        skews_ms=(0, 0, 0),
        calm=True,
    )
    world = World(settings, SimulatedAgent, partial(SimulatedAgent.store_type, omit=frozenset()))
    script = [event for event in script_of(settings) if isinstance(event, REQUESTS)]
    world.run([event for event in script if event.at == ev.START_MS])
    Ending(world).acquaint()
    world.run([ev.Partition(world.now_ms, FOREVER_MS, frozenset({RETURNING}))])
    for event in script:
        if event.at > ev.START_MS:
            world.run([replace(event, disk="works") if isinstance(event, ev.Writes) else event])
            exchange_now(world, SOURCE, OTHER)
    while not (world.problems or all(has_read(world, a, 1 - a) for a in (SOURCE, OTHER))):
        exchange_now(world, SOURCE, OTHER)
    world.now_ms += 60_000
    world.run([ev.Flush(world.now_ms, place, "flush") for place in range(3)])
    world.heal_partitions()
    return world


def faulty_exchanges(world, random):
    """The returning agent sends overlapping requests to both peers."""
    arrivals, at = partial(random.choice, ARRIVALS_MS), world.now_ms
    world.run(
        [
            ev.Exchange(at + 100 * n, RETURNING, n % 2, arrivals(), arrivals(), 5, waits=True)
            for n in range(6)
        ]
    )


def fail_commit_during_read_ahead(world):
    """A delayed response continues from chunks whose commit has failed."""
    at, request = world.now_ms, (ev.Figure("counters", "ada", 1),)
    exchanges = [
        ev.Exchange(at + 10 * n, RETURNING, SOURCE, (1,), (delay_ms,), 0, waits=True)
        for n, delay_ms in enumerate((1, 900, 1))
    ]
    world.run([*exchanges, ev.Writes(at + 100, RETURNING, (request,), "refuses")])
    world.up(RETURNING).run([], world.now_ms)


def probe(world, place):
    caller, peer = world.up(RETURNING), world.up(place)
    request = exchange.build_probe(caller.me, caller.views.get(peer.state.log, PeerView()))
    peer.hear(request, world.now_ms)
    assert peer.answer(request, world.now_ms).chunks == ()


def catch_up(seed, theme, death):
    world, random = build_backlog(seed, theme), Random(seed)
    for place in (SOURCE, OTHER):
        probe(world, place)
        exchange_now(world, RETURNING, place)
    fail_commit_during_read_ahead(world)
    faulty_exchanges(world, random)
    if not world.problems:
        assert not has_read(world, RETURNING, SOURCE), "the source must die midway"
    world.run(
        [
            ev.Partition(world.now_ms, FOREVER_MS, frozenset({SOURCE})),
            ev.Start(world.now_ms, SOURCE, death, seed + 1),
        ]
    )
    for _ in range(200):
        if world.problems or has_read(world, RETURNING, OTHER):
            break
        faulty_exchanges(world, random)
        world.up(RETURNING).run([], world.now_ms)
        probe(world, OTHER)
    else:
        pytest.fail("the remaining peer was not read to its head")
    if not world.problems:
        Ending(world).heal()
    return world


def test_totals_are_exact_after_the_source_dies_midway():
    seen, imply = Counter(), SentRecords.imply

    def counting(records, row):
        is_omitted = imply(records, row)
        seen["slot omitted"] += is_omitted
        return is_omitted

    with mock.patch.object(SentRecords, "imply", counting):
        for seed, (theme, death) in enumerate(CASES):
            world = catch_up(seed, theme, death)
            assert not world.problems, (seed, theme, death)
            assert world.seen[death]
            assert world.seen["backlog deferred"]
            seen.update(world.seen)
    expected = {"read ahead", "chunk behind a gap", "slot omitted"}
    expected |= {f"{m} {f}" for m in ("request", "reply") for f in ("lost", "twice", "reordered")}
    expected |= {"key counted twice", "discount done", "set done", "remove done", "erase done"}
    assert expected - (+seen).keys() == set()


def test_omitting_a_slot_that_no_record_yields_is_detected():
    def by_member(records, row):
        return row.slot[0] in COUNTER_KINDS and row.member in records._undecoded

    with mock.patch.object(SentRecords, "imply", by_member):
        assert catch_up(0, *CASES[0]).problems
