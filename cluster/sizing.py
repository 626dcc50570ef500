"""Estimates the shards, machines, memory and disk that one region needs.

Unit costs are benchmark output (bench/unit_costs.py); docs/operations/sizing.md has the model.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path

from agent.backups.kept_times import kept_times

COSTS_FILE = Path(__file__).with_name("unit_costs.json")

PEAK = 10.0  # peak rate divided by the daily mean
BUSY_MAX, MEMORY_USED_MAX = 0.6, 0.8  # utilization at the peak
CORES, MEMORY_BYTES, DISK_BYTES_PER_S = 8, 64_000_000_000, 500_000_000  # per machine
SHARD_COUNTS = (1, 2, 4, 8, 16, 32, 64)
SEASON_DAYS = 90
DAY_S = 86_400
KEY_BUCKET_S = 900  # keys expire a bucket at a time, so they outlive their retention
KEY_INDEX_BYTES = 12  # the memory budget per live key
ARCHIVE_REQUESTS = 3  # per upload, besides one per board
GAME_READS = 1.75  # rank reads per result in the `game` benchmark, each with a top-100 page
GAME_WRITE_MS = 100  # its limit for the p99 of writes
SHARDS_RESOURCE = "the processes of the shards"


@dataclass(frozen=True, slots=True)
class UnitCosts:
    """Measured costs. bench/unit_costs.py names the figure behind each field.

    game_per_s, game_reader_per_s: the most results per second at which one shard held the latency
        limits under a game's mix of small requests, alone and with a reader.
    result_us, read_us: under that mix. A read includes one top-100 page.
    group_*: what one grouping adds. profile_*: what a profile needs besides its JSON.
    """

    game_per_s: float
    game_reader_per_s: float
    result_us: float
    flush_us: float
    merge_us: float
    written_bytes: float
    agent_mib: float
    rank_bytes: float
    details_bytes: float
    score_bytes: float
    key_bytes: float
    backup_percent: float
    final_bytes: float
    final_index_bytes: float
    group_rank_bytes: float
    group_score_bytes: float
    group_final_bytes: float
    group_update_us: float
    profile_redis_bytes: float
    profile_disk_bytes: float
    redis_update_us: float
    read_us: float
    read_shard_us: float
    redis_read_us: float
    redis_read_shard_us: float


def measured_costs() -> UnitCosts:
    """Load the costs from the published benchmark run."""
    return UnitCosts(**json.loads(COSTS_FILE.read_text()))


@dataclass(frozen=True, slots=True)
class Workload:
    """A game's traffic and retention. `tallyring size --help` describes the fields."""

    players: int
    matches: float = 10.0
    boards: int = 3
    regions: int = 3
    modes: int = 1
    groupings: int = 0
    reads: float = 17.0
    days: int = 9
    weeks: int = 6
    seasons: int = 1
    history_days: int = 365
    key_hours: float = 1.0
    facts_max: int = 50_000_000
    profiles: int = 0
    profile_bytes: int = 100
    readers: bool = False
    redundant: bool = False
    backup_minutes: int = 15
    backup_days: int = 14
    archive_minutes: int = 1
    details: bool = False
    keep_yesterday: bool = False


@dataclass(frozen=True, slots=True)
class Size:
    """What one region needs. Every region stores and ranks the results of all regions.

    results_a_s: peak results per second, in all regions together.
    reads_per_s: peak rank reads per second, in this region.
    disk_bytes: scores, live keys, profiles and `finals_bytes`, which includes their indexes.
    shard_0_disk_bytes: of the machine that runs shard 0, which stores all final standings.
    other_disk_bytes: of each other machine; 0 if no other runs a shard.
    machines: all of them, including `reader_machines`. Memory and disk are those of one copy.
    direct_reads: always false; kept for programs that read the JSON.
    busy: utilization at the peak, by resource.
    shard_load: a shard's load at the peak, as a share of the measured game's.
    outage_at_peak_s, outage_at_mean_s: how long a region may be unreachable, which stops the
        deletion of keys, with `outage_disk_bytes` of spare disk.
    outage_disk_bytes_per_day: the spare disk that each day of an outage needs, for keys and for
        windows that cannot expire.
    backup_bytes, backup_bytes_per_day: what this region keeps in the backup store, and uploads.
    archive_requests_per_day: to the store, if the archive is enabled and every board is active.
    """

    results_a_s: float
    reads_per_s: float
    shards: int
    redis_servers: int
    machines: int
    agents_bytes: int
    redis_bytes: int
    disk_bytes: int
    finals_bytes: int
    shard_0_disk_bytes: int
    other_disk_bytes: int
    written_bytes_per_s: int
    outage_at_peak_s: int
    outage_at_mean_s: int
    outage_disk_bytes: int
    outage_disk_bytes_per_day: int
    backup_bytes: int
    backup_bytes_per_day: int
    archive_requests_per_day: int
    direct_reads: bool
    reader_processes: int
    reader_machines: int
    busy: dict[str, float]
    shard_load: float

    @property
    def full_first(self) -> tuple[str, float]:
        """The resource that reaches its limit first, and at how many times the peak."""
        loads = self.busy | {SHARDS_RESOURCE: self.shard_load}
        name = max(loads, key=loads.__getitem__)
        return name, 1 / loads[name]

    def wait_ms(self, times_peak: float) -> int | None:
        """An upper bound for the p99 of writes; None if the load exceeds a resource's limit."""
        return GAME_WRITE_MS if times_peak <= self.full_first[1] else None


def size_of(load: Workload, costs: UnitCosts) -> Size:
    """Size one region, with readers if they were requested or save machines.

    Raises:
        ValueError: the load exceeds the maximum number of shards.
    """
    layouts = (_size(load, costs, has_readers=each) for each in (load.readers, True))
    if sizes := [size for size in layouts if size is not None]:
        return min(sizes, key=lambda size: size.machines)
    if without_headroom := _size(load, costs, has_readers=True, shard_load_max=1.0):
        return without_headroom
    raise ValueError(f"this load needs more shards; the maximum is {SHARD_COUNTS[-1]}")


def _size(
    load: Workload, costs: UnitCosts, *, has_readers: bool, shard_load_max: float = BUSY_MAX
) -> Size | None:
    """The size of one layout; None if it needs too many shards."""
    results_per_s = PEAK * load.players * load.matches / DAY_S
    reads_per_s = PEAK * load.players * load.reads / DAY_S / load.regions
    key_lifetime_s = load.key_hours * 3_600 + KEY_BUCKET_S
    whole_days, rest_s = divmod(key_lifetime_s, DAY_S)
    live_keys = load.players * load.matches * (whole_days + min(1.0, PEAK * rest_s / DAY_S))
    # The benchmark counts each result in three windows. Fewer are not assumed to be cheaper.
    # A grouping adds a cell per score, which costs at most as much as the score.
    work_per_s = results_per_s * max(1.0, load.boards / 3) * (1 + load.groupings)
    write_us = (costs.result_us + (load.regions - 1) * costs.merge_us) / load.regions
    # Latency limits a shard before its CPU is full, so its limits are those of the measured game:
    # the rate of the same layout, and the CPU time of a shard that was itself the bottleneck.
    game_per_s = costs.game_reader_per_s if has_readers else costs.game_per_s
    game_cores = costs.game_per_s * (costs.result_us + GAME_READS * costs.read_us) / 1e6
    for shards in SHARD_COUNTS:
        read_us = 0.0 if has_readers else costs.read_us + (shards - 1) * costs.read_shard_us
        shard_cores = (work_per_s * write_us + reads_per_s * read_us) / 1e6
        flush_cores = work_per_s * costs.flush_us / 1e6
        games = max(results_per_s / game_per_s, shard_cores / game_cores)
        others = max(flush_cores, live_keys / load.facts_max)
        if max(games / shard_load_max, others / BUSY_MAX) <= shards:
            break
    else:
        return None

    redis_read_us = costs.redis_read_us + (shards - 1) * costs.redis_read_shard_us
    update_us = load.boards * (costs.redis_update_us + load.groupings * costs.group_update_us)
    redis_cores = (results_per_s * update_us + reads_per_s * redis_read_us) / 1e6
    scores, scores_per_day, largest_window, final_rows = _stored_rows(load)
    rank_bytes = costs.rank_bytes + load.groupings * costs.group_rank_bytes
    copied_bytes = rank_bytes * _copied_scores(load)  # copies have no details
    rank_bytes += costs.details_bytes if load.details else 0
    score_bytes = costs.score_bytes + load.groupings * costs.group_score_bytes
    profiles_in_redis = load.profiles * (load.profile_bytes + costs.profile_redis_bytes)
    profiles_on_disk = load.profiles * (load.profile_bytes + costs.profile_disk_bytes)
    rebuilt_bytes = max(rank_bytes * largest_window, profiles_in_redis)  # room for one rebuild
    redis_bytes = rank_bytes * scores + copied_bytes + profiles_in_redis + rebuilt_bytes
    usable_bytes = MEMORY_BYTES * MEMORY_USED_MAX
    redis_servers = math.ceil(max(redis_cores / BUSY_MAX, redis_bytes / usable_bytes))
    agents_bytes = shards * costs.agent_mib * 2**20 + live_keys * KEY_INDEX_BYTES
    cores, written = shard_cores + flush_cores + redis_cores, work_per_s * costs.written_bytes
    machines = math.ceil(
        max(
            cores / CORES / BUSY_MAX,
            written / DISK_BYTES_PER_S / BUSY_MAX,
            (redis_bytes + agents_bytes) / usable_bytes,
        )
    )
    finals_bytes = final_rows * (
        costs.final_bytes + costs.final_index_bytes + load.groupings * costs.group_final_bytes
    )
    live_bytes = scores * score_bytes + live_keys * costs.key_bytes + profiles_on_disk
    machine_bytes = live_bytes * math.ceil(shards / machines) / shards
    full_readers = reads_per_s / (GAME_READS * game_per_s) if has_readers else 0.0
    reader_processes = math.ceil(full_readers / BUSY_MAX)
    reader_machines = math.ceil(reader_processes / CORES) + (
        load.redundant and reader_processes > 0
    )
    copies = 2 if load.redundant else 1
    spare_keys = shards * load.facts_max - live_keys
    backups_bytes = copies * live_bytes * costs.backup_percent / 100  # each copy uploads it
    list_bytes = costs.final_bytes + load.groupings * costs.group_final_bytes  # without the index
    lists_bytes_per_day = final_rows * list_bytes / max(1, load.history_days)
    return Size(
        results_a_s=results_per_s,
        reads_per_s=reads_per_s,
        shards=shards,
        redis_servers=copies * redis_servers,
        machines=copies * machines + reader_machines,
        agents_bytes=round(agents_bytes),
        redis_bytes=round(redis_bytes),
        disk_bytes=round(live_bytes + finals_bytes),
        finals_bytes=round(finals_bytes),
        shard_0_disk_bytes=round(machine_bytes + finals_bytes),
        other_disk_bytes=round(machine_bytes) if min(shards, machines) > 1 else 0,
        written_bytes_per_s=round(written),
        outage_at_peak_s=round(spare_keys / results_per_s),
        outage_at_mean_s=round(spare_keys / results_per_s * PEAK),
        outage_disk_bytes=round(spare_keys * costs.key_bytes),
        outage_disk_bytes_per_day=round(
            load.players * load.matches * costs.key_bytes + scores_per_day * score_bytes
        ),
        backup_bytes=round(_backups_kept(load) * backups_bytes + final_rows * list_bytes),
        backup_bytes_per_day=round(
            DAY_S / 60 / load.backup_minutes * backups_bytes + lists_bytes_per_day
        ),
        archive_requests_per_day=round(
            copies * shards * (ARCHIVE_REQUESTS + load.modes) * DAY_S / 60 / load.archive_minutes
        ),
        direct_reads=False,
        reader_processes=reader_processes,
        reader_machines=reader_machines,
        busy={
            SHARDS_RESOURCE: shard_cores / shards,
            "flush processes": flush_cores / shards,
            "all processors": cores / CORES / machines,
            "the disks": written / DISK_BYTES_PER_S / machines,
            "Redis": redis_cores / redis_servers,
            **({"readers": full_readers / reader_processes} if reader_processes else {}),
        },
        shard_load=games / shards,
    )


def _backups_kept(load: Workload) -> int:
    keep_ms = load.backup_days * DAY_S * 1_000
    return len(kept_times(range(0, keep_ms + 1, load.backup_minutes * 60_000), keep_ms, keep_ms))


def _windows(load: Workload) -> Iterator[tuple[int, int, int]]:
    """Each ranking's length in days, its members, and how many of its windows are retained."""
    kinds = ((1, 1, load.days), (7, 2, load.weeks), (SEASON_DAYS, 4, load.seasons))
    for length_days, members_per_daily_player, retained in islice(cycle(kinds), load.boards):
        yield length_days, load.players * members_per_daily_player, retained


def _copied_scores(load: Workload) -> int:
    """The scores in the copies of the current weeks and seasons."""
    members = sum(members for length_days, members, _ in _windows(load) if length_days > 1)
    return load.modes * members if load.keep_yesterday else 0


def _stored_rows(load: Workload) -> tuple[int, int, int, int]:
    """Count scores (retained, new per day, in the largest window) and rows of final standings."""
    scores = scores_per_day = largest_window = final_rows = 0
    for length_days, members, retained in _windows(load):
        scores += load.modes * members * retained
        scores_per_day += load.modes * members // length_days
        final_rows += load.modes * members * (load.history_days // length_days)
        largest_window = max(largest_window, members)
    return scores, scores_per_day, largest_window, final_rows
