"""Converts a size estimate into values for the chart in deploy/helm."""

from __future__ import annotations

import math
from dataclasses import replace

from cluster.sizing.estimate import (
    MEMORY_USED_MAX,
    SHARDS_RESOURCE,
    Workload,
    ring_size_of,
    size_with_estimates,
)
from cluster.sizing.process_plan import BUSY_MAX, SHARD_COUNTS
from cluster.sizing.unit_costs import UnitCosts

MIB, GIB = 2**20, 2**30
SHARD_MILLI_CPU_MIN, SHARD_MEMORY_MIB_MIN = 250, 1_024  # the estimate omits background work
REDIS_MILLI_CPU_MIN, REDIS_MEMORY_MIB_MIN = 100, 256
DATABASE_COPIES = 3  # a snapshot needs free space of twice the database
DISK_USED_MAX, VOLUME_GIB_MIN = 0.8, 10
READERS_MIN, READERS_PEAK_FACTOR = 2, 2


def helm_values(load: Workload, costs: UnitCosts) -> str:
    """Return a values file for one region. The chart runs two replicas of each group by default.

    It enables details in Redis, so that the setting and the memory for it come from one file.

    Raises:
        ValueError: as `ring_size_of`.
    """
    size = ring_size_of(replace(load, redundant=False, details=True), costs)
    machines = min(size.machines - size.reader_machines, size.shards)
    groups = next(count for count in SHARD_COUNTS if count >= machines)
    shard_cores = size.busy[SHARDS_RESOURCE] + size.busy["flush processes"]
    shard_mib = math.ceil(size.agents_bytes / size.shards / MEMORY_USED_MAX / MIB)
    database_bytes = size.disk_bytes - size.finals_bytes
    volume_bytes = (DATABASE_COPIES * database_bytes + size.outage_disk_bytes_per_day) / groups
    lines = [
        f"shards: {size.shards}",
        "agents:",
        f"  groups: {groups}",
        f"  milliCpuPerShard: {max(SHARD_MILLI_CPU_MIN, _milli_cpu(shard_cores))}",
        f"  memoryMiBPerShard: {max(SHARD_MEMORY_MIB_MIN, shard_mib)}",
        f"  storage: {_volume(volume_bytes)}",
        f"  shard0Storage: {_volume(volume_bytes + size.finals_bytes)}",
    ]
    if size.rings > 1:
        lines.insert(0, f"# For each of {size.rings} rings, with an equal share of the players.")
    if size_with_estimates(replace(load, details=True), costs):
        lines.insert(0, '# api.ranks = "estimated" would save servers; add --estimates for it.')
    if size.receiver_processes:
        lines.append(f"receivers: {max(READERS_MIN, size.receiver_processes)}")
    if size.reader_processes:
        lines += [
            "readers:",
            "  enabled: true",
            f"  min: {READERS_MIN}",
            f"  max: {READERS_PEAK_FACTOR * size.reader_processes}",
        ]
    settings = ["TALLYRING_API_RANKS: estimated"] * (load.estimates and size.shards > 1)
    settings += ["TALLYRING_REDIS_READ: replica"] * bool(size.redis_read_replicas)
    if settings:
        lines.append(f"settings: {{{', '.join(settings)}}}")
    redis_mib = max(REDIS_MEMORY_MIB_MIN, math.ceil(size.redis_bytes / MEMORY_USED_MAX / MIB))
    if size.redis_servers > 1 or load.redundant:
        replicas = size.redis_read_replicas // size.redis_primaries + load.redundant
        needed = f"primaries: {size.redis_primaries}; replicas of each: {replicas}"
        needed += f"; maxmemory of all primaries: {redis_mib}mb"
        lines += ["redis:", "  details: true", f"  external: true # {needed}"]
    else:
        milli_cpu = max(REDIS_MILLI_CPU_MIN, _milli_cpu(size.busy["Redis"]))
        request_mib = math.ceil(redis_mib / MEMORY_USED_MAX)  # maxmemory excludes fragmentation
        lines += [
            "redis:",
            "  details: true",
            f"  maxmemory: {redis_mib}mb",
            "  resources:",
            f"    requests: {{cpu: {milli_cpu}m, memory: {request_mib}Mi}}",
        ]
    return "\n".join(lines)


def _milli_cpu(peak_cores: float) -> int:
    return math.ceil(1_000 * peak_cores / BUSY_MAX)


def _volume(used_bytes: float) -> str:
    return f"{max(VOLUME_GIB_MIN, math.ceil(used_bytes / DISK_USED_MAX / GIB))}Gi"
