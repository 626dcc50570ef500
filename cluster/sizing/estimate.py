"""Estimates the shards, machines, memory and disk that one region needs.

Unit costs are benchmark output (bench/unit_costs.py); docs/operations/sizing.md has the model.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from functools import cache
from itertools import chain, cycle, islice
from statistics import fmean

from agent.backups.kept_times import DAY_MS, PIECES_MS, REPLAY_BYTES_MAX, kept_times
from cluster.sizing.process_plan import (
    BUSY_MAX,
    Ranking,
    Traffic,
    Writers,
    one_shard,
    rankings,
    writers,
)
from cluster.sizing.unit_costs import UnitCosts

PEAK = 10.0  # peak rate divided by the daily mean
MEMORY_USED_MAX = 0.8
CORES, MEMORY_BYTES, DISK_BYTES_PER_S = 8, 64_000_000_000, 500_000_000  # per machine
SEASON_DAYS, SEASON_MEMBERS = 90, 4  # the members are per daily player
DAY_S = 86_400
KEY_BUCKET_S = 900  # keys expire a bucket at a time, so they outlive their retention
KEY_INDEX_BYTES = 12  # the memory budget per live key
ARCHIVE_REQUESTS = 3  # per upload, besides one per board
UPLOAD_S = 10  # the default of backup.upload_every
CHECKS_PER_DAY = DAY_S / (25 * UPLOAD_S)  # that the backup store still has a shard's last upload
LISTING_KEYS = 1_000  # per request to S3
GAME_WRITE_MS = 100  # the `game` benchmark's limit for the p99 of writes
RINGS_MAX = 2**32
SHARDS_RESOURCE = "the processes of the shards"


@dataclass(frozen=True, slots=True)
class Workload:
    """A game's traffic and retention. `tallyring size --help` describes the fields."""

    players: float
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
    profiles: float = 0
    profile_bytes: int = 100
    readers: bool = False
    redundant: bool = False
    backup_minutes: int = 15
    backup_days: int = 14
    archive_minutes: int = 1
    estimates: bool = False
    details: bool = False
    keep_yesterday: bool = False
    keep_finals_days: int | None = None


@dataclass(frozen=True, slots=True)
class Size:
    """What one region needs. Every region stores and ranks the results of all regions.

    results_a_s: peak results per second, in all regions together.
    reads_per_s: peak rank reads per second, in this region.
    disk_bytes: scores, live keys, profiles and `finals_bytes`, which includes their indexes.
    shard_0_disk_bytes: of the machine that runs shard 0, which stores all final standings.
    other_disk_bytes: of each other machine; 0 if no other runs a shard.
    machines: all of them, including `reader_machines`. Memory and disk are those of one copy.
    redis_copies_bytes: the memory of all Redis servers, including every replica.
    direct_reads: always false; kept for programs that read the JSON.
    busy: utilization at the peak, by resource.
    cores: in use at the peak, by all processes of one copy.
    game_server_cores: what the client library uses at the peak, in all of the region's game
        servers. No other field includes it.
    rings: among which the players are divided. Only the fields in `_PER_RING` are not totals.
    shard_load: the busiest shard's load at the peak, as a share of the measured game's.
    outage_at_peak_s, outage_at_mean_s: how long a region may be unreachable, which stops the
        deletion of keys, with `outage_disk_bytes` of spare disk.
    outage_disk_bytes_per_day: the spare disk that each day of an outage needs, for keys and for
        windows that cannot expire.
    backup_bytes, backup_bytes_per_day: what this region keeps in the backup store, and uploads.
    continuous_*: the same with `backup.continuous`, and its upload requests if no shard is idle.
    *_listings_per_day: the requests that list the backup store, which no other field includes.
    archive_requests_per_day: to the store, if the archive is enabled and every board is active.
    *_certification_s: of one window, with a spare core per shard.
    rebuild_s: until an empty Redis has every retained window again.
    open_rebuild_s: until it has the open windows, which are rebuilt before past ones.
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
    backup_listings_per_day: int
    continuous_bytes: int
    continuous_bytes_per_day: int
    continuous_requests_per_day: int
    continuous_listings_per_day: int
    archive_requests_per_day: int
    direct_reads: bool
    reader_processes: int
    reader_machines: int
    busy: dict[str, float]
    shard_load: float
    receiver_processes: int
    redis_primaries: int
    redis_read_replicas: int
    cores: float
    redis_copies_bytes: int
    day_certification_s: int
    season_certification_s: int
    rebuild_s: int
    open_rebuild_s: int
    game_server_cores: float
    rings: int = 1

    @property
    def full_first(self) -> tuple[str, float]:
        """The resource that reaches its limit first, and at how many times the peak."""
        loads = self.busy | {SHARDS_RESOURCE: self.shard_load}
        name = max(loads, key=loads.__getitem__)
        return name, 1 / loads[name]

    def wait_ms(self, times_peak: float) -> int | None:
        """An upper bound for the p99 of writes; None if the load exceeds a resource's limit."""
        return GAME_WRITE_MS if times_peak <= self.full_first[1] else None


_PER_RING = {
    *("rings", "shards", "shard_load", "busy", "direct_reads"),
    *("shard_0_disk_bytes", "other_disk_bytes", "outage_at_peak_s", "outage_at_mean_s"),
    *("day_certification_s", "season_certification_s", "rebuild_s", "open_rebuild_s"),
}


def size_of(load: Workload, costs: UnitCosts) -> Size:
    """Size one region, with the totals of all its rings; raises as `ring_size_of`."""
    ring = ring_size_of(load, costs)
    totals = {
        name: value * ring.rings for name, value in asdict(ring).items() if name not in _PER_RING
    }
    return replace(ring, **totals)


def size_with_estimates(load: Workload, costs: UnitCosts) -> Size | None:
    """The size with `api.ranks = "estimated"`, if that saves machines or Redis servers.

    It is None if the load already assumes the setting, or if either number would grow.
    """
    planned, estimated = (size_of(each, costs) for each in (load, replace(load, estimates=True)))
    saved = planned.machines - estimated.machines, planned.redis_servers - estimated.redis_servers
    return estimated if min(saved) >= 0 and any(saved) else None


def ring_size_of(load: Workload, costs: UnitCosts) -> Size:
    """Size one of the fewest rings that suffice for a region, with equal shares of the players.

    Raises:
        ValueError: the load is not finite, or exceeds RINGS_MAX rings.
    """

    def planned(rings: int) -> Size | None:
        share = replace(load, players=load.players / rings, profiles=load.profiles / rings)
        return _fewest_shards(share, costs)

    if (size := planned(1)) is not None:
        return size
    rings = bisect_left(range(RINGS_MAX), True, 1, key=lambda each: planned(each) is not None)
    if (size := planned(rings)) is None:
        raise ValueError(f"this load needs more than {RINGS_MAX:,} rings")
    return replace(size, rings=rings)


def traffic_of(load: Workload) -> Traffic:
    """The peak of one region."""
    share_per_s = PEAK * load.players / DAY_S / load.regions
    local = share_per_s * load.matches
    # The benchmark counts each result in three windows. Fewer are not assumed to be cheaper.
    # A grouping adds a cell per score, which costs at most as much as the score.
    work = max(1.0, load.boards / 3) * (1 + load.groupings)
    return Traffic(
        local, local * (load.regions - 1), work, share_per_s * load.reads, load.estimates
    )


def _fewest_shards(load: Workload, costs: UnitCosts) -> Size | None:
    """The size of a ring, with the Redis layout that needs the fewest machines and then cores."""
    traffic = traffic_of(load)
    update_us = load.boards * (costs.redis_update_us + load.groupings * costs.group_update_us)
    update_cores = (traffic.local + traffic.remote) * update_us / 1e6
    alone = one_shard(traffic, costs, serves_reads=True)
    is_alone = alone.shard_load <= BUSY_MAX and not load.readers
    for writing in chain([alone] * is_alone, writers(traffic, costs)):
        sizes = (
            _size(load, costs, writing, each._replace(reader_cores=0) if writing is alone else each)
            for each in rankings(traffic, costs, writing.shards, update_cores)
        )
        if fitting := [*filter(None, sizes)]:
            return min(fitting, key=lambda size: (size.machines, size.cores))
    return None


def _size(load: Workload, costs: UnitCosts, writing: Writers, ranking: Ranking) -> Size | None:
    """The size of one layout; None if its keys, flushes or ranks do not fit."""
    traffic, shards = traffic_of(load), writing.shards
    results_per_s = PEAK * load.players * load.matches / DAY_S
    key_lifetime_s = load.key_hours * 3_600 + KEY_BUCKET_S
    whole_days, rest_s = divmod(key_lifetime_s, DAY_S)
    live_keys = load.players * load.matches * (whole_days + min(1.0, PEAK * rest_s / DAY_S))
    flush_cores = results_per_s * traffic.work * costs.flush_us / 1e6
    if max(flush_cores, live_keys / load.facts_max) > BUSY_MAX * shards:
        return None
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
    if redis_bytes > ranking.primaries * usable_bytes:
        return None
    agents_bytes = shards * costs.agent_mib * 2**20 + live_keys * KEY_INDEX_BYTES
    cores = writing.shard_cores + flush_cores + ranking.redis_cores
    written = results_per_s * traffic.work * costs.written_bytes
    machines = math.ceil(
        max(
            cores / CORES / BUSY_MAX,
            written / DISK_BYTES_PER_S / BUSY_MAX,
            (redis_bytes * ranking.servers / ranking.primaries + agents_bytes) / usable_bytes,
        )
    )
    finals_bytes = final_rows * (
        costs.final_bytes + costs.final_index_bytes + load.groupings * costs.group_final_bytes
    )
    live_bytes = scores * score_bytes + live_keys * costs.key_bytes + profiles_on_disk
    machine_bytes = live_bytes * math.ceil(shards / machines) / shards
    readers = math.ceil(ranking.reader_cores / costs.full_reader_cores / BUSY_MAX)
    stateless = {
        "readers": (readers, ranking.reader_cores / costs.full_reader_cores),
        "receivers": (writing.receivers, writing.receiver_cores / costs.full_writer_cores),
    }
    stateless_cores = ranking.reader_cores + writing.receiver_cores
    processes = readers + writing.receivers
    # Each of those processes gets a core, on the agents' machines if all of them fit there.
    is_apart = processes > machines * CORES - cores / BUSY_MAX
    reader_machines = math.ceil(processes / CORES) + load.redundant if is_apart else 0
    copies = 2 if load.redundant else 1
    redis_servers = ranking.servers + load.redundant * ranking.primaries
    spare_keys = shards * load.facts_max - live_keys
    backups_bytes = copies * live_bytes * costs.backup_percent / 100  # each copy uploads it
    list_bytes = costs.final_bytes + load.groupings * costs.group_final_bytes  # without the index
    lists_bytes_per_day = final_rows * list_bytes / max(1, load.history_days)
    backup_lists_bytes = final_rows * list_bytes
    if load.keep_finals_days is not None:  # a deleted list stays until its last backup expires
        lists_bytes_per_day = scores_per_day * list_bytes
        backup_lists_bytes += load.backup_days * scores_per_day * list_bytes
    results_per_day = load.players * load.matches
    extra_chains = results_per_day * costs.journal_bytes / shards // REPLAY_BYTES_MAX  # per day
    chain_bytes = extra_chains * backups_bytes + copies * results_per_day * costs.piece_bytes
    chain_days = min(load.backup_days, PIECES_MS / DAY_MS) + 1  # they expire once a day
    # The shards sort concurrently, and shard 0 then writes all rows.
    day_s = load.players * (costs.final_sort_us / shards + costs.final_write_us) / 1e6
    rebuild_us = max(costs.rebuild_us / shards, costs.rebuild_redis_us / ranking.primaries)
    open_scores = load.modes * sum(members for _, members, _ in _windows(load))
    client_calls_per_s = traffic.local + 2 * traffic.reads  # a page comes with each rank
    return Size(
        results_a_s=results_per_s,
        reads_per_s=traffic.reads,
        shards=shards,
        redis_servers=redis_servers,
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
        backup_bytes=round(_backups_kept(load) * backups_bytes + backup_lists_bytes),
        backup_bytes_per_day=round(
            DAY_S / 60 / load.backup_minutes * backups_bytes + lists_bytes_per_day
        ),
        backup_listings_per_day=copies * _backup_listings(load, shards),
        continuous_bytes=round(
            (load.backup_days + 1) * backups_bytes + chain_days * chain_bytes + backup_lists_bytes
        ),
        continuous_bytes_per_day=round(backups_bytes + chain_bytes + lists_bytes_per_day),
        continuous_requests_per_day=copies * shards * DAY_S // UPLOAD_S,
        continuous_listings_per_day=copies * _continuous_listings(shards),
        archive_requests_per_day=round(
            copies * shards * (ARCHIVE_REQUESTS + load.modes) * DAY_S / 60 / load.archive_minutes
        ),
        direct_reads=False,
        reader_processes=readers,
        reader_machines=reader_machines,
        busy={
            SHARDS_RESOURCE: writing.shard_cores / shards,
            "flush processes": flush_cores / shards,
            "all processors": (cores + (0 if is_apart else stateless_cores)) / CORES / machines,
            "the disks": written / DISK_BYTES_PER_S / machines,
            "Redis": ranking.redis_busy,
            **{name: used / count for name, (count, used) in stateless.items() if count},
        },
        shard_load=writing.shard_load,
        receiver_processes=writing.receivers,
        redis_primaries=ranking.primaries,
        redis_read_replicas=ranking.servers - ranking.primaries,
        cores=cores + stateless_cores,
        redis_copies_bytes=round(redis_bytes) * redis_servers // ranking.primaries,
        day_certification_s=math.ceil(day_s),
        season_certification_s=math.ceil(SEASON_MEMBERS * day_s),
        rebuild_s=math.ceil(scores * (1 + load.groupings) * rebuild_us / 1e6),
        open_rebuild_s=math.ceil(open_scores * (1 + load.groupings) * rebuild_us / 1e6),
        game_server_cores=client_calls_per_s * costs.client_call_us / 1e6,
    )


def _backups_kept(load: Workload) -> int:
    keep_ms = load.backup_days * DAY_S * 1_000
    return len(kept_times(range(0, keep_ms + 1, load.backup_minutes * 60_000), keep_ms, keep_ms))


def _backup_listings(load: Workload, shards: int) -> int:
    """Per day, with scheduled backups. Shard 0 also checks final standings, and thins."""
    backups = DAY_S / 60 / load.backup_minutes
    each_shard = CHECKS_PER_DAY + 4 * backups
    shard_0 = CHECKS_PER_DAY + 3 * backups
    return round(shards * each_shard + shard_0)


@cache
def _mean_listings(pieces: int) -> float:
    """The mean number of requests that list a chain while it grows to this length."""
    return fmean(math.ceil(count / LISTING_KEYS) for count in range(1, pieces + 1))


def _continuous_listings(shards: int) -> int:
    """Per day, if no shard is idle and each starts one chain per day."""
    pieces = DAY_S // UPLOAD_S
    full_chain = math.ceil(pieces / LISTING_KEYS)
    growing_chain = _mean_listings(pieces)
    checks = CHECKS_PER_DAY * (1 + growing_chain)  # the full copy's folder, and the chain
    retained_chains = PIECES_MS // DAY_MS * full_chain + growing_chain
    hourly_checks = 24 * (3 + retained_chains)
    shard_0 = CHECKS_PER_DAY + 24 * 3  # it also checks final standings, and thins
    return round(shards * (checks + hourly_checks) + shard_0)


def _windows(load: Workload) -> Iterator[tuple[int, int, int]]:
    """Each ranking's length in days, its members, and how many of its windows are retained."""
    kinds = ((1, 1, load.days), (7, 2, load.weeks), (SEASON_DAYS, SEASON_MEMBERS, load.seasons))
    for length_days, members_per_daily_player, retained in islice(cycle(kinds), load.boards):
        yield length_days, math.ceil(load.players) * members_per_daily_player, retained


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
        lists = load.history_days // length_days
        if load.keep_finals_days is not None:  # a list also stays while its window is retained
            lists = max(math.ceil(load.keep_finals_days / length_days), retained - 1)
        final_rows += load.modes * members * lists
        largest_window = max(largest_window, members)
    return scores, scores_per_day, largest_window, final_rows
