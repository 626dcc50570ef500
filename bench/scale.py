"""The size of a benchmark run, from its preset and options."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

SEARCH_ROUNDS, SHORT_ROUNDS, TURNS = 12, 3, 3
DESIGN_PLAYERS = 25_000_000
DATA_DIR = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "tallyring-bench"


@dataclass(frozen=True, slots=True)
class Scale:
    """The settings that all groups receive."""

    seconds: float  # the time unit of all rounds
    population: int
    mix_population: int  # of the groups that send the game's mix
    compare_with: Path | None = None  # shards: a checkout of another version
    regions: int = 1  # game
    shards: int = 1  # game, small-writes and shards
    cluster: bool = False  # likewise: each region has a Redis Cluster of three primaries
    rate: int | None = None  # groups with a mix: this many results per second
    serial: bool = False  # game: only the CPU time of requests that are sent one at a time
    systems: Mapping[str, int | None] | None = None  # game: those to run, with their first rates
    search_rounds: int = SEARCH_ROUNDS  # game: short rounds per system
    sustain_s: float | None = None  # game, design-load: the length of a long round
    turns: int = TURNS  # game: how often each system's highest rate, or a fixed one, is measured
    workers: Sequence[int] = (1, 4, 16)  # game: the numbers of blocking workers
    page_age_s: float = 0.0  # game: how long a game server keeps the top page
    reads_back: bool = True  # game: each write is followed by a rank read with `after`
    design_players: int = DESIGN_PLAYERS  # design-load: daily players
    parts: Sequence[str] = ()  # design-load: those to run; empty for all
    short_rounds: int = SHORT_ROUNDS  # design-load: of each kind of read
    data_dir: Path = DATA_DIR  # design-load, recovery: where generated data is kept
    stages: Sequence[str] = ()  # recovery: those to run; empty for all
    boards: Sequence[int] = (10, 1_000)  # boards: the counts to compare
    days: int = 8  # boards: midnights to pass
    layout: str | None = None  # boards: the one to run; None for all


FULL = Scale(seconds=2.0, population=1_000_000, mix_population=200_000)
QUICK = Scale(
    seconds=0.7,
    population=100_000,
    mix_population=100_000,
    design_players=1_000_000,
    boards=(10, 100),
    days=2,
)
