"""Plans the processes of one region from their measured CPU time.

Latency limits a process before its CPU is full. Its *load* is therefore its CPU time relative to
that of the same kind of process at the highest rate of the measured game.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

from agent.limits import write_gap_max_s
from cluster.sizing.unit_costs import UnitCosts

BUSY_MAX = 0.6  # load or utilization at the peak
SHARD_COUNTS = (1, 2, 4, 8, 16, 32, 64)
GAME_RESULTS = 4  # per write in the `game` benchmark


class Traffic(NamedTuple):
    """What one region gets per second at the peak.

    local, remote: results from its clients, and from other regions.
    work: the cost of storing a result, relative to one of the benchmark.
    reads: ranks, each with a top-100 page. estimates: whether far ranks are estimated.
    """

    local: float
    remote: float
    work: float
    reads: float
    estimates: bool


class Writers(NamedTuple):
    """Shards and receivers, with the cores that each kind uses in all.

    shard_load: of the busiest shard. Without receivers, shard 0 does their work.
    """

    shards: int
    shard_cores: float
    shard_load: float
    receivers: int = 0
    receiver_cores: float = 0.0


class Ranking(NamedTuple):
    """Redis and the readers, with the cores that each kind uses in all.

    servers: the primaries, and the replicas that serve their reads if they cannot.
    redis_busy: the utilization of the busiest server.
    """

    primaries: int
    servers: int
    redis_cores: float
    redis_busy: float
    reader_cores: float


def calls_per_s(results_per_s: float, shards: int, receivers: int = 1) -> float:
    """The merged writes that reach the shards while CPU time is short, at random arrival times."""
    merged = GAME_RESULTS + results_per_s / receivers * write_gap_max_s(shards)
    return results_per_s / merged * shards * (1 - math.pow(1 - 1 / shards, merged))


def one_shard(traffic: Traffic, costs: UnitCosts, *, serves_reads: bool) -> Writers:
    """An agent without shards."""
    write_us = traffic.work * (traffic.local * costs.result_us + traffic.remote * costs.merge_us)
    cores = (write_us + serves_reads * traffic.reads * costs.read_us) / 1e6
    if not serves_reads:
        return Writers(1, cores, cores / costs.full_writer_cores)
    rate_load = (traffic.local + traffic.remote) / costs.game_per_s
    return Writers(1, cores, max(rate_load, cores / costs.full_agent_cores))


def sharded(traffic: Traffic, costs: UnitCosts, shards: int, receivers: int) -> Writers:
    """Shards behind some receivers, or with 0 behind the base port."""
    calls = calls_per_s(traffic.local, shards, max(1, receivers))
    result_us = (traffic.local + traffic.remote) * costs.shard_result_us
    cores = (traffic.work * result_us + calls * costs.shard_call_us + shards * costs.idle_us) / 1e6
    receiving = (traffic.local * costs.receiver_result_us + calls * costs.receiver_call_us) / 1e6
    if receivers:
        return Writers(
            shards, cores, cores / shards / costs.full_writer_cores, receivers, receiving
        )
    return Writers(
        shards, cores + receiving, (cores / shards + receiving) / costs.full_writer_cores
    )


def writers(traffic: Traffic, costs: UnitCosts) -> Iterator[Writers]:
    """For each shard count that suffices next to readers, the layout with the fewest receivers."""
    if (alone := one_shard(traffic, costs, serves_reads=False)).shard_load <= BUSY_MAX:
        yield alone
    for shards in SHARD_COUNTS[1:]:
        for receivers in range(2 * shards + 1):
            plan = sharded(traffic, costs, shards, receivers)
            is_enough = plan.receiver_cores <= BUSY_MAX * receivers * costs.full_writer_cores
            if is_enough and plan.shard_load <= BUSY_MAX:
                yield plan
                break


def read_us(
    costs: UnitCosts, shards: int, primaries: int, *, estimates: bool
) -> tuple[float, float]:
    """The CPU time of a rank and a page, in a reader and in Redis.

    An exact rank queries every shard, and so every primary. An estimate queries one shard.
    """
    if estimates and primaries > 1:
        return costs.reader_cluster_us, costs.redis_cluster_us
    if estimates and shards > 1:
        return costs.reader_estimate_us, costs.redis_estimate_us
    reader_us = costs.reader_read_us + (shards - 1) * costs.reader_shard_us
    redis_us = costs.redis_read_us + (shards - 1) * costs.redis_shard_us
    return (
        reader_us + (primaries - 1) * costs.reader_primary_us,
        redis_us + (primaries - 1) * costs.redis_primary_us,
    )


def rankings(
    traffic: Traffic, costs: UnitCosts, shards: int, update_cores: float
) -> Iterator[Ranking]:
    """A layout for each number of primaries that keeps up with the updates. Several are a Cluster.

    Replicas divide the reads, but each repeats its primary's updates.
    """
    for primaries in SHARD_COUNTS[: SHARD_COUNTS.index(shards) + 1]:
        reader_us, redis_us = read_us(costs, shards, primaries, estimates=traffic.estimates)
        read_cores, spare_cores = (
            traffic.reads * redis_us / 1e6,
            BUSY_MAX * primaries - update_cores,
        )
        if spare_cores > 0:
            reading = max(1, math.ceil(read_cores / spare_cores))
            copies = 1 if reading == 1 else 1 + reading
            yield Ranking(
                primaries,
                primaries * copies,
                read_cores + copies * update_cores,
                (read_cores / reading + update_cores) / primaries,
                traffic.reads * reader_us / 1e6,
            )
