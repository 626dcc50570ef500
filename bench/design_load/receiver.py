"""Measures a receiver that divides the game's writes among the shards.

Only shard 0 is real, because all of them would need several more cores. The others are simulated:
they decode each call, and acknowledge it after a random delay without storing it.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from random import uniform
from statistics import fmean

import msgspec
from aiohttp import web

from agent.api.http.connections import BoundedServer
from agent.api.http.listener import Listener
from agent.region.consistency import Freshness
from agent.region.counting import Counted, EntryAnswer, ShardEntries
from bench import workload
from bench.design_load import shares
from bench.design_load.lone_shard import REGION, first_member, start_lone_shard
from bench.figures import Figure
from bench.load import Clients
from bench.mix import WRITE, Mix
from bench.rig import Rig
from bench.shard_calls import COUNT_PATH
from bench.systems import RECEIVER, Round, note_of, system_of, with_readers

FEW = 4  # shards in a second round, whose calls carry more results each
FEW_TURN = 5  # in multiples of `Scale.seconds`
COMMIT_S = 0.002, 0.02  # the range of a simulated shard's delay
_calls = msgspec.msgpack.Decoder(list[ShardEntries])


async def receiver(rig: Rig) -> AsyncIterator[Figure]:
    """Sustain the receiver's rate, and divide its CPU time between results and calls."""
    rate = rig.scale.rate or shares.TRAFFIC.local / shares.RECEIVERS
    clients = rig.clients()
    async with rig.part("few") as part:
        few, few_calls = await _play(part, clients, FEW, rate, FEW_TURN * rig.scale.seconds)
    async with rig.part("many") as part:
        many, many_calls = await _play(part, clients, shares.SHARDS, rate, shares.long_s(rig.scale))
    (few_us,), (many_us,) = (each.cost.each_us(RECEIVER) for each in (few, many))
    call_us, note = (many_us - few_us) / (many_calls - few_calls), note_of([few, many])
    load = f"{rate:.0f} results/s, {rate * many_calls:.0f} calls/s"
    yield Figure("sustained receiver: CPU use", "%", (many_us * rate / 1e4,), note=load)
    yield many.played.p99("sustained receiver: p99 of write", WRITE, note)
    yield Figure("receiver CPU per result", "µs", (many_us - many_calls * call_us,), note=note)
    yield Figure("receiver CPU per merged write", "µs", (call_us,), note=note)


async def _play(
    rig: Rig, clients: Clients, shards: int, rate: float, seconds: float
) -> tuple[Round, float]:
    """Play a round, and return it with the number of calls to shards per result."""
    valkey = await rig.valkey("valkey")
    settings = {"ring": {"shards": shards}}
    ring = await start_lone_shard(rig.at("ring"), valkey.url, settings, workload.DEFINITION)
    agent, entry = ring[REGION], {"member": first_member(shards), "add": 1}
    real = await workload.write(agent, entry)
    fresh = Freshness(real["as_of"], real["max_lag_ms"])
    counted = Counted([EntryAnswer("", real["entries"][0]["score"])], (), real["position"], fresh)
    calls = await simulate_shards(rig, counted, range(agent.port + 1, agent.port + shards))
    system = await system_of([agent], [workload.pid_of(agent)])
    system = replace(await with_readers(rig, system, RECEIVER), name=f"{shards} shards")
    mix = Mix(system.targets, rig.scale.design_players, rate, seconds, has_reads=False)
    mix = replace(mix, has_markers=False)
    await system.warm_up(clients, mix, shares.WARM_UP * rig.scale.seconds)
    calls.clear()
    round_ = await system.play(clients, mix)
    return round_, fmean(calls.values()) * shards / round_.cost.units


async def simulate_shards(
    stack: AsyncExitStack, template: Counted, ports: Iterable[int]
) -> Counter[str]:
    """Acknowledge writes on these ports until `stack` closes; returns the calls by address."""
    calls = Counter[str]()
    server = BoundedServer(partial(_acknowledge, template, calls), lambda *_: None)
    runner = web.ServerRunner(server, shutdown_timeout=max(COMMIT_S))
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    for port in ports:
        # asyncio's own server would leak a connection that arrives while it closes.
        await Listener(runner, socket.create_server(("127.0.0.1", port)), None).start()
    return calls


async def _acknowledge(
    template: Counted, calls: Counter[str], request: web.BaseRequest
) -> web.Response:
    """Respond to a call as shard 0 responded to one result."""
    if request.path != COUNT_PATH:
        return web.Response(status=404)
    (answer,), results = template.answers, []
    assert answer is not None
    for call in _calls.decode(await request.read()):
        calls[request.host] += 1
        entries = (entry for _, entries, _ in call.groups for entry in entries)
        answers = [EntryAnswer(entry.member, answer.score) for entry in entries]
        results.append((True, template._replace(answers=answers)))
    await asyncio.sleep(uniform(*COMMIT_S))
    return web.Response(body=msgspec.msgpack.encode(results))
