"""Sizing: how many shards and machines a region needs, calculated from measured figures. Pure.

The figures are those of docs/benchmarks.md; docs/operations/sizing.md names every assumption.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from itertools import cycle, islice

# Measured: docs/benchmarks.md. Processor time in µs, sizes in bytes.
RESULT_US, FLUSH_US = 300, 150  # of a match result, in its shard's process and in its flushes
MERGED_US = 150  # of a result from another region
RESULT_BYTES = 26_000  # written to disk
KEY_BYTES, MEMBER_BYTES, RANK_BYTES = 270, 110, 120  # a key; a member on disk, and in Redis
AGENT_BYTES = 300_000_000
RANKS_A_S = 100_000  # updates of one Redis, which uses one core

# Assumed.
REACH = (1, 2, 4)  # members of a ranking for each daily player: a day, a week, a season
PEAK = 10.0  # results a second at the peak, to the day's mean
BUSY_MAX = 0.6  # of processors and disks at the peak
CORES, MEMORY_BYTES, DISK_BYTES_A_S = 8, 64_000_000_000, 500_000_000  # of a machine
SHARDS_MAX = 64

STEP_S, SIMULATED_S = 0.005, 30.0


@dataclass(frozen=True, slots=True)
class Size:
    """What one region needs; every region stores and ranks the results of all.

    results_a_s: of all regions at the peak.
    busy: by resource, which part of it is used at the peak.
    """

    results_a_s: float
    shards: int
    redis_servers: int
    machines: int
    agents_bytes: int
    redis_bytes: int
    disk_bytes: int
    busy: dict[str, float]

    @property
    def full_first(self) -> tuple[str, float]:
        """The resource that is full first, and at how many times the peak."""
        name = max(self.busy, key=self.busy.__getitem__)
        return name, 1 / self.busy[name]


def size_of(players: int, matches: float, rankings: int, regions: int = 3) -> Size:
    """The size of a region.

    Args:
        players: a day, in all regions.
        matches: results of a player a day.
        rankings: in how many windows each result counts, such as a day, a week and a season.

    Raises:
        ValueError: more than SHARDS_MAX shards would be needed.
    """
    results_a_s = PEAK * players * matches / 86_400
    here = 1 / regions
    shard_s = results_a_s * (here * RESULT_US + (1 - here) * MERGED_US) / 1e6
    shards = 2 ** math.ceil(math.log2(max(1.0, shard_s / BUSY_MAX)))
    if shards > SHARDS_MAX:
        raise ValueError(f"{shards} shards are required; the maximum is {SHARDS_MAX}")
    updates_a_s = results_a_s * rankings
    redis_servers = math.ceil(updates_a_s / RANKS_A_S / BUSY_MAX)
    members = [players * each for each in islice(cycle(REACH), rankings)]
    redis_bytes = RANK_BYTES * (sum(members) + max(members))  # one is being filled again
    agents_bytes = shards * AGENT_BYTES
    cores = shard_s + results_a_s * FLUSH_US / 1e6 + updates_a_s / RANKS_A_S
    written = results_a_s * RESULT_BYTES
    machines = math.ceil(
        max(
            cores / CORES / BUSY_MAX,
            written / DISK_BYTES_A_S / BUSY_MAX,
            (redis_bytes + agents_bytes) / MEMORY_BYTES / 0.8,
        )
    )
    return Size(
        results_a_s=results_a_s,
        shards=shards,
        redis_servers=redis_servers,
        machines=machines,
        agents_bytes=agents_bytes,
        redis_bytes=redis_bytes,
        disk_bytes=int(MEMBER_BYTES * sum(members) + KEY_BYTES * results_a_s * 3_600),
        busy={
            "the processes of the shards": shard_s / shards,
            "all processors": cores / CORES / machines,
            "the disks": written / DISK_BYTES_A_S / machines,
            "Redis": updates_a_s / RANKS_A_S / redis_servers,
        },
    )


def wait_ms(size: Size, load: float, seed: int = 1) -> float | None:
    """Simulate the queues of all shards; how long 99 % of the results wait at most, in ms.

    Args:
        load: times the peak.

    Returns:
        None where the queues only grow.
    """
    drawn = random.Random(seed)
    mean_s = size.busy["the processes of the shards"] * load * STEP_S  # of work in each step
    if mean_s >= STEP_S:
        return None
    arrivals = size.results_a_s * load / size.shards * STEP_S
    cost_s = mean_s / arrivals
    queues, waits = [0.0] * size.shards, list[float]()
    for _ in range(int(SIMULATED_S / STEP_S)):
        for shard, queue in enumerate(queues):
            arrived = max(0.0, drawn.gauss(arrivals, math.sqrt(arrivals)))
            waits.append(queue + arrived * cost_s)
            queues[shard] = max(0.0, queue + arrived * cost_s - STEP_S)
    waits.sort()
    return 1_000 * waits[int(0.99 * len(waits))]
