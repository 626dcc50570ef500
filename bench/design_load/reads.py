"""Measures a reader and Valkey on a large board. A read is a rank and a top-100 page.

Valkey gets the members directly, so no agent may run: its scrubber would remove them. Shard 0
starts only to give the reader its definitions, and Valkey a watermark and a meta to copy. There are
no writes. The reader has `api.ranks = "estimated"`, and exact rounds send `exact=true`.
"""

from __future__ import annotations

import asyncio
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from statistics import fmean, median
from typing import NamedTuple

from agent.ranks.keys import META_SUFFIX, POPULATED, TAGS, Keys, encoding_in, texts
from agent.ranks.primary import Finder, Servers
from agent.shards import name_of_shard
from bench import process_faults, workload
from bench.design_load import large_board, shares
from bench.design_load.large_board import GROUPING, RANKS, WITH_COUNTRIES, set_key
from bench.design_load.lone_shard import REGION, first_member, start_lone_shard
from bench.figures import Aim, Figure
from bench.load import Clients, LoadError
from bench.mix import NEIGHBORS, P99_AIMS, PER_RESULT, RANK, TOP, Mix, Target, pooled
from bench.rank_servers import PRIMARIES, Server, cluster
from bench.rig import Rig
from bench.scale import Scale
from bench.systems import READER, VALKEY, Round, System, note_of, with_readers

ESTIMATED, EXACT, COUNTRY = "estimated ranks", "exact ranks", "ranks in a country"
QUERIES = {
    ESTIMATED: NEIGHBORS,
    EXACT: f"{NEIGHBORS}&exact=true",
    COUNTRY: f"{NEIGHBORS}&group={GROUPING}",
}
FEW, MIDDLE, MANY = 4, 16, shares.SHARDS
COUNTRY_RANKS_PER_S = 300
WARM_UPS_MAX = 4  # a resumed reader has only exact ranks until it has taken samples
ESTIMATE_AIM, SHARDS_AIM = Aim(0.35, at_least=False), Aim(1.3, at_least=False)


class Layout(NamedTuple):
    """Where the members are stored, and the suffixes of the keys that hold them."""

    shards: int
    is_cluster: bool = False
    suffixes: Sequence[str] = RANKS

    def __str__(self) -> str:
        return f"{self.shards} shards{' and Cluster' * self.is_cluster}"


class Turn(NamedTuple):
    """A kind of rank on a layout, at so many per second."""

    kind: str
    layout: Layout
    rate: int

    def __str__(self) -> str:
        return f"{self.kind} on {self.layout}"


Rounds = Mapping[Turn, Sequence[Round]]


async def reads(rig: Rig) -> AsyncIterator[Figure]:
    """Compare estimated and exact ranks in short rounds, then sustain estimates."""
    layout = Layout(MIDDLE)
    estimated = Turn(ESTIMATED, layout, shares.RANKS_PER_S)
    exact = estimated._replace(kind=EXACT)
    player = await _Player.start(rig, [layout])
    rounds = await player.alternate([estimated, exact])
    sustained = await player.play(estimated, shares.long_s(rig.scale))
    for figure in (
        *_figures(f"{exact}", rounds[exact]),
        *_figures(f"{estimated}", rounds[estimated]),
        _ratio(VALKEY, rounds, estimated, exact, ESTIMATE_AIM),
        *_figures("sustained estimates", [sustained], P99_AIMS[RANK]),
    ):
        yield figure


async def countries(rig: Rig) -> AsyncIterator[Figure]:
    """Compare a member's rank in its country with its exact rank on the board, in short rounds."""
    layout = Layout(MIDDLE, suffixes=WITH_COUNTRIES)
    exact, country = (Turn(kind, layout, COUNTRY_RANKS_PER_S) for kind in (EXACT, COUNTRY))
    player = await _Player.start(rig, [layout])
    rounds = await player.alternate([exact, country])
    ratios = (_ratio(role, rounds, country, exact) for role in (READER, VALKEY))
    for figure in (*_figures(f"{country}", rounds[country]), *ratios):
        yield figure


async def shard_counts(rig: Rig) -> AsyncIterator[Figure]:
    """Compare few shards with many, on one server and on a Cluster, in short rounds."""
    layouts = [Layout(count, is_cluster) for is_cluster in (False, True) for count in (FEW, MANY)]
    estimated = [Turn(ESTIMATED, layout, shares.RANKS_PER_S) for layout in layouts]
    exact = [Turn(EXACT, layouts[index], shares.EXACT_RANKS_PER_S) for index in (0, 1, 3)]
    player = await _Player.start(rig, layouts)
    rounds = await player.alternate([*estimated, *exact])
    for turn, own in rounds.items():
        for figure in _figures(f"{turn}", own):
            yield figure
    for role in (READER, VALKEY):
        for few, many in (estimated[:2], estimated[2:]):
            yield _ratio(role, rounds, many, few, SHARDS_AIM)
        few_us, many_us, cluster_us = (median(_costs_us(rounds[turn], role)) for turn in exact)
        shard_us = max(0.0, many_us - few_us) / (MANY - FEW)
        for name, cost_us in (
            (", first shard", few_us - (FEW - 1) * shard_us),
            (" and additional shard", shard_us),
            (" and additional primary", max(0.0, cluster_us - many_us) / (PRIMARIES - 1)),
        ):
            yield Figure(f"{role} CPU per exact read{name}", "µs", (cost_us,))


def _costs_us(rounds: Sequence[Round], role: str) -> tuple[float, ...]:
    return tuple(sum(each.cost.each_us(role)) / PER_RESULT[RANK] for each in rounds)


def _figures(name: str, rounds: Sequence[Round], p99_aim: Aim | None = None) -> Iterator[Figure]:
    played, note = pooled([each.played for each in rounds]), note_of(rounds)
    for role in (READER, VALKEY):
        yield Figure(f"{name}: {role} CPU per read", "µs", _costs_us(rounds, role), note=note)
    for kind in (RANK, TOP):
        p99_ms = played.latency_ms(kind, 0.99)
        yield Figure(f"{name}: p99 of a {kind}", "ms", (p99_ms,), p99_aim, note=note)
    exact_share = fmean(not sample.is_estimate for sample in played.samples[RANK])
    yield Figure(f"{name}: exact responses", "%", (100 * exact_share,))


def _ratio(role: str, rounds: Rounds, turn: Turn, base: Turn, aim: Aim | None = None) -> Figure:
    name, beside = f"{turn}: {role} CPU, compared", {f"{base}": _costs_us(rounds[base], role)}
    return Figure(name, "µs", _costs_us(rounds[turn], role), aim, beside, f"{base}")


class _Player(NamedTuple):
    """Sends reads to one layout at a time, while the other readers are suspended."""

    systems: Mapping[Layout, System]
    scale: Scale
    clients: Clients
    suspensions: ExitStack

    @classmethod
    async def start(cls, rig: Rig, layouts: Sequence[Layout]) -> _Player:
        """Load the board for each layout, and start its reader."""
        source = await large_board.kept_board(rig.scale.data_dir, rig.scale.design_players)
        stores = await asyncio.gather(*(_start_valkey(rig.at(f"{each}"), each) for each in layouts))
        print(f"  loading {rig.scale.design_players:,} members ...", file=sys.stderr)
        await asyncio.gather(
            *(
                large_board.load_board(source, [each.port for each in primaries], layout.suffixes)
                for layout, (_, primaries) in zip(layouts, stores, strict=True)
            )
        )
        print("  starting readers ...", file=sys.stderr)
        systems = await asyncio.gather(
            *(
                _start_reader(rig.at(f"{layout}/ring"), layout, *store)
                for layout, store in zip(layouts, stores, strict=True)
            )
        )
        by_layout = dict(zip(layouts, systems, strict=True))
        return cls(by_layout, rig.scale, rig.clients(), rig.enter_context(ExitStack()))

    async def alternate(self, turns: Sequence[Turn]) -> Rounds:
        """Play short rounds of all turns."""
        rounds = defaultdict(list)
        for turn in [*turns] * self.scale.short_rounds:
            rounds[turn].append(await self.play(turn, shares.SHORT_TURN * self.scale.seconds))
        return rounds

    async def play(self, turn: Turn, seconds: float) -> Round:
        """Play one round, after a warm-up."""
        system, scale = replace(self.systems[turn.layout], name=f"{turn}"), self.scale
        system.switch_to([*self.systems.values()], self.suspensions)
        rate = (scale.rate or turn.rate) / PER_RESULT[RANK]
        mix = Mix(system.targets, scale.design_players, rate, seconds, has_writes=False)
        mix = replace(mix, rank_query=QUERIES[turn.kind])
        for _ in range(WARM_UPS_MAX if turn.kind == ESTIMATED else 1):
            played = await system.warm_up(self.clients, mix, shares.WARM_UP * scale.seconds)
            if any(sample.is_estimate for sample in played.samples[RANK]):
                break
        return await system.play(self.clients, mix)


async def _start_valkey(rig: Rig, layout: Layout) -> tuple[str, list[Server]]:
    """Return the URL of empty servers, and the primary of each shard."""
    if not layout.is_cluster:
        server = await rig.valkey("valkey")
        return server.url, [server] * layout.shards
    servers = await rig.enter_async_context(cluster(rig.folder, has_replicas=False))
    by_port = {server.port: server for server in servers.servers}
    finders = (Finder(Servers.of(servers.url), tag, {}) for tag in TAGS[: layout.shards])
    return servers.url, [by_port[(await finder.find(0.0))[1]] for finder in finders]


async def _start_reader(rig: Rig, layout: Layout, url: str, primaries: Sequence[Server]) -> System:
    settings: dict[str, dict[str, object]] = {
        "ring": {"shards": layout.shards},
        "redis": {"details": True},
        "api": {"ranks": "estimated"},
    }
    ring = await start_lone_shard(rig, url, settings, large_board.DEFINITION)
    agent, meta_key = ring[REGION], set_key(0) + META_SUFFIX
    await workload.write(agent, {"member": first_member(layout.shards), "add": 1})
    async with asyncio.timeout(workload.START_S):
        while await primaries[0].ask("HGET", meta_key, POPULATED) != b"1":  # noqa: ASYNC110
            await asyncio.sleep(workload.POLL_S)
    target = Target(agent.port, agent.port, primaries[0].port, set_key(0))
    processes = {
        f"{VALKEY} {n}": each.process.pid for n, each in enumerate(dict.fromkeys(primaries))
    }
    system = System("", (target,), (), processes, partial(workload.flushed, agent), [agent])
    system = await with_readers(rig, system, READER)
    process_faults.pause(ring, REGION)
    await _publish(layout, primaries)
    reader_port = system.targets[0].read_port  # the client also connects to the port for writes
    return replace(
        system, targets=(target._replace(write_port=reader_port, read_port=reader_port),)
    )


async def _publish(layout: Layout, primaries: Sequence[Server]) -> None:
    """Move the loaded keys into place, and give each shard the watermark and meta of shard 0."""
    watermark = texts(await primaries[0].ask("HGETALL", Keys().watermark))
    meta = texts(await primaries[0].ask("HGETALL", set_key(0) + META_SUFFIX))
    if encoding_in(meta) != large_board.encoding().in_redis(wide=False):
        raise LoadError("the agent encodes scores differently from the generated members")
    for shard, server in enumerate(primaries):
        ring = name_of_shard(watermark["ring"], shard, layout.shards)
        await server.ask("HSET", Keys(shard).watermark, *_flat(watermark | {"ring": ring}))
        await server.ask("HSET", set_key(shard) + META_SUFFIX, *_flat(meta))
        for key in (set_key(shard) + suffix for suffix in layout.suffixes):
            await server.ask("RENAME", large_board.STAGING + key, key)


def _flat(fields: Mapping[str, str]) -> list[str]:
    return [part for pair in fields.items() for part in pair]
