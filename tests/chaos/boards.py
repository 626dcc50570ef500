"""The permanent boards of a chaos run."""

from __future__ import annotations

from cluster.local_ring.board_spec import BoardSpec

COUNTERS = "counters"  # built in
SUMS, BESTS, LATEST = "chaos-sum", "chaos-best", "chaos-latest"
RULES = {SUMS: "sum", BESTS: "best", LATEST: "latest", COUNTERS: "sum"}
BOARDS = {name: BoardSpec(name, rule, ties="member") for name, rule in RULES.items()}
