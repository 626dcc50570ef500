"""Updates the constants of `tallyring size` from benchmark output.

python -m bench --json match peer footprint | python -m bench.unit_costs
"""

from __future__ import annotations

import json
import sys

from cluster.sizing import COSTS_FILE

FIGURES = {
    "result_us": "CPU per result, 100 per request, main process",
    "flush_us": "CPU per batched result, flush process",
    "merge_us": "CPU per keyed result at the receiving peer",
    "written_bytes": "disk writes per batched result",
    "agent_mib": "peak memory of the main process",
    "rank_bytes": "Redis memory per score",
    "score_bytes": "disk per score and writing region",
    "key_bytes": "disk per idempotency key",
    "final_bytes": "disk per row of final standings",
    "redis_update_us": "Redis CPU per rank update",
    "read_us": "agent CPU per rank read",
    "read_shard_us": "agent CPU per rank read and additional shard",
    "redis_read_us": "Redis CPU per rank read",
    "redis_read_shard_us": "Redis CPU per rank read and additional shard",
}


def main() -> None:
    """Read the benchmark's JSON from standard input and rewrite the costs file."""
    medians = {figure["name"]: figure["median"] for figure in json.load(sys.stdin)}
    if missing := [name for name in FIGURES.values() if name not in medians]:
        sys.exit(f"error: the benchmark output lacks: {'; '.join(missing)}")
    costs = {field: round(medians[name], 1) for field, name in FIGURES.items()}
    COSTS_FILE.write_text(json.dumps(costs, indent=2) + "\n")


if __name__ == "__main__":
    main()
