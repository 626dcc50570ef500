"""The layout in which the design load is measured, and each process's share of it."""

from __future__ import annotations

from bench.scale import DESIGN_PLAYERS, Scale
from cluster.sizing.estimate import Workload, traffic_of

SHARDS, RECEIVERS = 32, 4
TRAFFIC = traffic_of(Workload(DESIGN_PLAYERS))
RANKS_PER_S = 1_000  # of one reader, each with a top-100 page
EXACT_RANKS_PER_S = 400  # what one Valkey can serve from 32 shards
SHORT_TURN, WARM_UP = 1.75, 0.6  # in multiples of `Scale.seconds`
SUSTAINED_TURN = 150  # five minutes by default, which span a flush


def long_s(scale: Scale) -> float:
    """Return the length of a part's long round."""
    return scale.sustain_s or SUSTAINED_TURN * scale.seconds
