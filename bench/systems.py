"""Starts the layouts that play the game, and accounts for the CPU time of their processes."""

from __future__ import annotations

import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from redis.asyncio import Redis

from agent.ranks.keys import TAGS
from agent.ranks.primary import Finder, Servers
from bench import workload
from bench.delayed_ring import REGIONS, delay_links, start_agent_of
from bench.figures import Figure
from bench.game_process import GameServer
from bench.load import Clients
from bench.local_reader import LocalReader
from bench.mix import Mix, Played, Target, play
from bench.rig import Rig
from bench.usage import StolenTime, cpu_s_of, listener_of, suspended, tree_cpu_s
from cluster.local_ring.agent import LocalAgent

KEYS_MAX = 200_000  # stored before the first round, one per player
SHARD, READER, RECEIVER, VALKEY, OTHERS = "shard", "reader", "receiver", "Valkey", "others"


class Cost(NamedTuple):
    """CPU time per request or result, by process; the first is the one on the base port."""

    by_process_us: Mapping[str, float]
    units: float  # the number of requests or results

    @property
    def total_us(self) -> float:
        """Of all processes."""
        return sum(self.by_process_us.values())

    @property
    def main_us(self) -> float:
        """Of the process on the base port."""
        return next(iter(self.by_process_us.values()))

    def each_us(self, role: str) -> list[float]:
        """Of each process with a role."""
        return [us for name, us in self.by_process_us.items() if role in name]

    def figure(self, name: str) -> Figure:
        """The busiest process, which limits what more cores could add, with the rest as a note."""
        busiest_us = max(us for process, us in self.by_process_us.items() if process != OTHERS)
        return Figure(f"{name}, busiest process", "µs", (busiest_us,), note=str(self))

    def __str__(self) -> str:
        processes = ", ".join(f"{name} {us:.0f}" for name, us in self.by_process_us.items())
        return f"{self.total_us:.0f} µs ({processes})"


class Round(NamedTuple):
    """A round's samples after its warm-up, and the cost per result of all of it."""

    rate: int
    played: Played
    cost: Cost
    stolen: str  # a warning, or empty
    caller_us: float = 0.0  # CPU time per result in the game server or the load generator


def note_of(rounds: Sequence[Round]) -> str:
    """Return what makes rounds unreliable: failed requests and stolen CPU time."""
    failures = sum(each.played.failures for each in rounds)
    warnings = (f"{failures} requests FAILED" * bool(failures), *(each.stolen for each in rounds))
    return "; ".join(filter(None, warnings))


@dataclass(slots=True)
class System:
    """A layout of the agents, or the service, with the rounds that it has played.

    pids: the roots of its process trees, without Valkey.
    processes: those that are reported by name. The rest, such as flushes, are OTHERS.
    flush: completes the deferred work of the first region's writes.
    game_server: plays its rounds; None for the raw load generator.
    """

    name: str
    targets: tuple[Target, ...]
    pids: tuple[int, ...]
    processes: Mapping[str, int]
    flush: Callable[[], Awaitable[None]]
    agents: Sequence[LocalAgent] = ()
    game_server: GameServer | None = None
    rounds: list[Round] = field(default_factory=list, init=False)
    serial: dict[str, list[Cost]] = field(default_factory=dict, init=False)  # first the warm-up

    def cpu_s(self) -> dict[str, float]:
        """Return the CPU time so far, by process."""
        times_s = {name: cpu_s_of(pid) for name, pid in self.processes.items()}
        named_s = sum(seconds for name, seconds in times_s.items() if VALKEY not in name)
        return times_s | {OTHERS: tree_cpu_s(*self.pids) - named_s}

    def cost_since(self, before: Mapping[str, float], units: float) -> Cost:
        """Return the CPU time per unit since an earlier `cpu_s`."""
        now = self.cpu_s()
        return Cost({name: 1e6 * (now[name] - before[name]) / units for name in now}, units)

    async def warm_up(self, clients: Clients, mix: Mix, seconds: float) -> Played:
        """Send a mix without recording it."""
        return await self._send(clients, replace(mix, seconds=seconds))

    async def play(self, clients: Clients, mix: Mix, warm_up_s: float = 0.0) -> Round:
        """Play, record and print a round."""
        before, stolen = self.cpu_s(), StolenTime()
        played = await self._send(clients, mix)
        results = sum(len(played.samples[kind]) for kind in mix.shares) / sum(mix.shares.values())
        cost = self.cost_since(before, results)
        measured = played.between(played.began_s + warm_up_s)
        caller_us = 1e6 * played.client_cpu_s / results
        round_ = Round(round(mix.results_per_s), measured, cost, stolen.mark(), caller_us)
        self.rounds.append(round_)
        parts = (
            f"  {self.name} at {round_.rate} results/s {measured}",
            f"CPU per result {cost}",
            f"client {caller_us:.0f} µs",
            f"{time.monotonic() - played.began_s:.0f} s",
            round_.stolen,
            played.first_error,
        )
        print("; ".join(filter(None, parts)), file=sys.stderr)
        return round_

    def _send(self, clients: Clients, mix: Mix) -> Awaitable[Played]:
        return self.game_server.play(mix) if self.game_server else clients.run(play, mix)

    def near(self, rate: int) -> list[Round]:
        """The three fastest rounds that held, up to a rate."""
        held = (each for each in self.rounds if each.rate <= rate and each.played.holds)
        return sorted(held, key=lambda each: each.rate)[-3:]

    def switch_to(self, systems: Sequence[System], suspensions: ExitStack) -> None:
        """Resume this system, and suspend the other processes until their next turn."""
        suspensions.close()
        others = {pid for each in systems for pid in each.pids} - {*self.pids}
        suspensions.enter_context(suspended(*others))


async def start_system(rig: Rig, *, details: bool, tree: Path | None = None) -> System:
    """Start agents that have all players. Clients and peers use only the base port.

    Args:
        tree: the source of another version for the agents to run.
    """
    names, players = REGIONS[: rig.scale.regions], rig.scale.mix_population
    settings: dict[str, dict[str, object]] = {"redis": {"details": details}}
    settings["ring"] = {"shards": rig.scale.shards}
    ring = await workload.start_ring(
        rig, names, settings=settings, links=len(names) > 1, cluster=rig.scale.cluster
    )
    agents, pids = [*ring.agents.values()], []
    for agent in agents:
        while len(agent.proxies) > 1:
            await agent.proxies.pop().stop()
    await workload.populate(ring, players, min(players, KEYS_MAX))
    delay_links(ring)
    for agent in agents:
        await workload.flushed(agent)
        pids.append(workload.pid_of(agent))
        if tree is not None:
            await ring.stop(agent.name)
            pids[-1] = (await start_agent_of(rig, tree, agent)).pid
            for url in agent.urls:
                await workload.call(f"{url}/readyz?for=ranks")
    return await system_of(agents, pids)


async def system_of(agents: Sequence[LocalAgent], pids: Sequence[int]) -> System:
    """Describe running agents, given the root of each one's process tree."""
    processes = {}
    for agent, pid in zip(agents, pids, strict=True):
        for shard in agent.served:
            processes[f"{agent.name} {SHARD} {shard}"] = listener_of(pid, agent.port + shard)
        for number, port in enumerate(workload.valkey_ports(agent)):
            async with Redis(host="127.0.0.1", port=port) as redis:
                info = await redis.info()
            if info["role"] == "master":
                processes[f"{agent.name} {VALKEY} {number}"] = info["process_id"]
    targets = tuple([await target_of(agent) for agent in agents])
    return System("", targets, tuple(pids), processes, partial(workload.flushed, agents[0]), agents)


async def with_readers(stack: AsyncExitStack, system: System, role: str) -> System:
    """Add a reader process per region: a READER gets the reads, and a RECEIVER the writes."""
    targets, processes = [], {}
    for agent, target in zip(system.agents, system.targets, strict=True):
        reader = await stack.enter_async_context(LocalReader(agent))
        assert reader.process is not None
        processes[f"{agent.name} {role}"] = reader.process.pid
        if role == READER:
            targets.append(target._replace(read_port=reader.port))
        else:
            targets.append(target._replace(write_port=reader.port))
    pids = *system.pids, *processes.values()
    return replace(
        system, targets=tuple(targets), pids=pids, processes={**system.processes, **processes}
    )


async def target_of(agent: LocalAgent) -> Target:
    """Return the addresses of an agent, with the sorted set of its shard 0."""
    key, *_ = agent.keys(f"{workload.BOARD}:{workload.SEASON['name']}")
    port, *others = workload.valkey_ports(agent)
    if others:
        _, port = await Finder(Servers.of(agent.redis_url), TAGS[0], {}).find(0.0)
    return Target(agent.port, agent.port, port, key)
