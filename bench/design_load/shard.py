"""Measures one shard with its players, its region's writes, and twice as many from other regions.

All three regions run, and get merged writes as receivers send them. The first gets as many calls as
the plan predicts. Its peers get the same results in fewer calls, which leaves room for all on two
cores; the difference is the cost of a call.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from statistics import fmean

from bench import workload
from bench.design_load import shares
from bench.design_load.large_shard import MEMBERS_PER_PLAYER, kept_shard, start_shard
from bench.figures import Aim, Figure
from bench.mix import AGE, WRITE, Mix
from bench.rig import Rig
from bench.shard_calls import ShardCalls, token_of
from bench.systems import SHARD, VALKEY, note_of, system_of
from bench.usage import usage_of
from cluster.sizing.process_plan import calls_per_s

IDLE_TURN = 2  # in multiples of `Scale.seconds`


async def shard(rig: Rig) -> AsyncIterator[Figure]:
    """Sustain the shard's rate, and divide its CPU time among results, calls and idling."""
    players = rig.scale.design_players // shares.SHARDS
    local_per_s = rig.scale.rate or shares.TRAFFIC.local / shares.SHARDS
    own_calls, peer_calls = (
        calls_per_s(local_per_s * shares.SHARDS, shares.SHARDS, receivers) / shares.SHARDS
        for receivers in (shares.RECEIVERS, 1)
    )
    source = await kept_shard(rig.scale.data_dir, players)
    clients = rig.clients()
    ring = await start_shard(rig, source)
    own, *peers = agents = [*ring.agents.values()]
    system = replace(await system_of(agents, [*map(workload.pid_of, agents)]), name="shard")
    calls = tuple(
        ShardCalls(token_of(ring, agent), per_s, local_per_s)
        for agent, per_s in zip(agents, (own_calls, peer_calls, peer_calls), strict=True)
    )
    rate = len(agents) * local_per_s
    mix = Mix(system.targets, players, rate, shares.long_s(rig.scale), has_reads=False, calls=calls)
    before, idle_s = system.cpu_s(), IDLE_TURN * rig.scale.seconds
    await asyncio.sleep(idle_s)
    idle_us = fmean(system.cost_since(before, idle_s).each_us(SHARD))
    await system.warm_up(clients, mix, shares.WARM_UP * rig.scale.seconds)
    used, segments = usage_of(system.pids[0]), {*workload.segments_of(own)}
    round_ = await system.play(clients, mix)
    flushes = len({*workload.segments_of(own)} - segments)
    for peer in peers:
        ring.kill(peer.name)
    await system.flush()
    _, flush_s, written = usage_of(system.pids[0]).per(round(round_.cost.units), used)
    cost, note = round_.cost, note_of([round_])
    (own_us, *peers_us), (valkey_us, *_) = cost.each_us(SHARD), cost.each_us(VALKEY)
    call_us = max(0.0, own_us - fmean(peers_us)) * rate / (own_calls - peer_calls)
    load = f"{players:,} players, {rate:.0f} results/s, {own_calls:.0f} calls/s"
    yield Figure("sustained shard: CPU use", "%", (own_us * rate / 1e4,), note=load)
    for kind in (WRITE, AGE):
        yield round_.played.p99(f"sustained shard: p99 of {kind}", kind, note)
    yield Figure("sustained shard: began a flush", "times", (flushes,), Aim(1))
    for name, cost_us in (
        ("CPU per second of an idle shard", idle_us),
        ("shard CPU per result", own_us - (idle_us + own_calls * call_us) / rate),
        ("shard CPU per merged write", call_us),
        ("flush CPU per result of a large shard", 1e6 * flush_s),
        ("Valkey CPU per update of a large shard", valkey_us / len(MEMBERS_PER_PLAYER)),
    ):
        yield Figure(name, "µs", (cost_us,), note=note)
    yield Figure("disk writes per result of a large shard", "bytes", (written,))
