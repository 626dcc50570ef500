"""The benchmark's figures from which `tallyring size` plans."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path

COSTS_FILE = Path(__file__).with_name("unit_costs.json")
GAME_READS = 1.75  # rank reads per result in the `game` benchmark, each with a top-100 page


@dataclass(frozen=True, slots=True)
class UnitCosts:
    """Measured costs. bench/unit_costs.py names the figure behind each field.

    game_per_s: the most results per second at which an agent alone held the latency limits under
        a game's mix of small requests.
    result_us, read_us: under that mix. A read includes one top-100 page.
    game_server_us: of a result and its reads in a game server that uses `AsyncClient`.
    shard_result_us: of a result from any region. *_call_us: of a merged write.
    *_read_us: of an exact rank on one shard; each further shard and primary adds to it.
    *_estimate_us: of an estimated rank on one server, and *_cluster_us on a Cluster.
    journal_bytes, piece_bytes: of a result in a continuous backup, before and after compression.
    final_*_us: elapsed time per member, under load.
    rebuild_us: elapsed time per score until an empty Redis has all windows again.
    rebuild_redis_us: the part of that rebuild that is Redis's CPU time.
    group_*: what one grouping adds. profile_*: what a profile needs besides its JSON.
    """

    game_per_s: float
    reading_percent: float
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
    journal_bytes: float
    piece_bytes: float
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
    idle_us: float
    writing_percent: float
    shard_result_us: float
    shard_call_us: float
    receiver_result_us: float
    receiver_call_us: float
    reader_read_us: float
    reader_shard_us: float
    reader_primary_us: float
    reader_estimate_us: float
    reader_cluster_us: float
    redis_read_us: float
    redis_shard_us: float
    redis_primary_us: float
    redis_estimate_us: float
    redis_cluster_us: float
    final_sort_us: float
    final_write_us: float
    rebuild_us: float
    rebuild_redis_us: float
    game_server_us: float

    @property
    def client_call_us(self) -> float:
        """The mean CPU time of a write, a rank or a page in a game server."""
        return self.game_server_us / (1 + 2 * GAME_READS)

    @property
    def full_agent_cores(self) -> float:
        """The CPU use at which an agent reached the game's latency limits."""
        return self.game_per_s * (self.result_us + GAME_READS * self.read_us) / 1e6

    @property
    def full_writer_cores(self) -> float:
        """The same for a process that gets only writes."""
        return self.writing_percent / 100

    @property
    def full_reader_cores(self) -> float:
        """The same for a reader."""
        return self.reading_percent / 100


def measured_costs() -> UnitCosts:
    """Load the costs from the published benchmark run."""
    return UnitCosts(**json.loads(COSTS_FILE.read_text()))
