"""Updates the constants of `tallyring size` from benchmark output.

python -m bench --json --systems async,agent,reader \\
    game match small-writes shards design-load footprint continuous recovery |
    python -m bench.unit_costs
"""

from __future__ import annotations

import json
import sys

from bench.game import CALLER_COST, GAME_RATE, READ_COST, READER_USE, RESULT_COST
from bench.recovery import REBUILD_COST, REBUILD_REDIS_COST
from bench.small_writes import COPY_COST
from cluster.sizing.unit_costs import COSTS_FILE

DESIGN_LOAD_FIGURES = {
    "flush_us": "flush CPU per result of a large shard",
    "written_bytes": "disk writes per result of a large shard",
    "redis_update_us": "Valkey CPU per update of a large shard",
    "idle_us": "CPU per second of an idle shard",
    "shard_result_us": "shard CPU per result",
    "shard_call_us": "shard CPU per merged write",
    "receiver_result_us": "receiver CPU per result",
    "receiver_call_us": "receiver CPU per merged write",
    "reader_read_us": "reader CPU per exact read, first shard",
    "reader_shard_us": "reader CPU per exact read and additional shard",
    "reader_primary_us": "reader CPU per exact read and additional primary",
    "reader_estimate_us": "sustained estimates: reader CPU per read",
    "reader_cluster_us": "estimated ranks on 32 shards and Cluster: reader CPU per read",
    "redis_read_us": "Valkey CPU per exact read, first shard",
    "redis_shard_us": "Valkey CPU per exact read and additional shard",
    "redis_primary_us": "Valkey CPU per exact read and additional primary",
    "redis_estimate_us": "sustained estimates: Valkey CPU per read",
    "redis_cluster_us": "estimated ranks on 32 shards and Cluster: Valkey CPU per read",
    "final_sort_us": "certification per member, sorting",
    "final_write_us": "certification per member, writing",
}
FIGURES = {
    "game_per_s": GAME_RATE,
    "reading_percent": READER_USE,
    "result_us": RESULT_COST,
    "game_server_us": CALLER_COST,
    "merge_us": COPY_COST,
    "agent_mib": "peak memory of the main process",
    "rank_bytes": "Redis memory per score",
    "details_bytes": "Redis memory per score for details, besides data",
    "score_bytes": "disk per score and writing region",
    "key_bytes": "disk per idempotency key",
    "backup_percent": "size of a backup, relative to the database",
    "journal_bytes": "journal per result",
    "piece_bytes": "continuous backup per result",
    "final_bytes": "disk per row of final standings",
    "final_index_bytes": "index per row of final standings",
    "group_rank_bytes": "Redis memory per score and grouping",
    "group_score_bytes": "disk per score and grouping",
    "group_final_bytes": "disk per row of final standings and grouping, with its index",
    "group_update_us": "Redis CPU per rank update and grouping",
    "profile_redis_bytes": "Redis memory per profile, besides its JSON",
    "profile_disk_bytes": "disk per profile, besides its JSON",
    "read_us": READ_COST,
    "writing_percent": "1 shard: CPU use of the busiest shard near that rate",
    "rebuild_us": REBUILD_COST,
    "rebuild_redis_us": REBUILD_REDIS_COST,
    **DESIGN_LOAD_FIGURES,
}


def main() -> None:
    """Read the benchmark's JSON from standard input, and replace the costs that it includes."""
    medians = {figure["name"]: figure["median"] for figure in json.load(sys.stdin)}
    new = {field: round(medians[name], 1) for field, name in FIGURES.items() if name in medians}
    if not new:
        sys.exit("error: the benchmark output has no unit costs")
    print(f"updated: {', '.join(new)}")
    costs = json.loads(COSTS_FILE.read_text()) | new
    COSTS_FILE.write_text(json.dumps(costs, indent=2) + "\n")


if __name__ == "__main__":
    main()
