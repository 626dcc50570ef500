"""The preset behind the README's figures, and its table."""

from __future__ import annotations

import os
import platform
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path

from bench import failover
from bench.figures import Figure, with_range
from bench.game import RAW_SYSTEMS
from bench.game_process import AIOHTTP, ASYNC
from bench.scale import FULL

HEADLINE = replace(
    FULL,
    systems=dict.fromkeys((ASYNC, AIOHTTP, *RAW_SYSTEMS)),  # named, so PostgreSQL is required
    search_rounds=5,
    boards=(1_000,),
    days=2,
    layout="agent",
    stages=("flush", "restart"),
)
ROWS = {
    "game": ("*: highest rate that holds *", "*: write at that rate, p99", "*: rank with * p99"),
    "failover": (
        *(failover.SENT, failover.FAILED, failover.MISSING, failover.LOST, failover.DOUBLED),
        *(failover.WRITE_WAIT, failover.READ_WAIT),
    ),
    "counters": ("hot counter, *",),
    "boards": ("*: idle CPU *", "* the last midnight"),
    "recovery": ("*: a small board", "*: the large window *", "*: all windows"),
}
"""By group, the patterns of the figures in the table."""
PATTERNS = tuple(each for patterns in ROWS.values() for each in patterns)


def table(figures: Sequence[Figure], patterns: Iterable[str] = PATTERNS) -> Iterator[str]:
    """Yield the lines of a Markdown table, after a line that names this machine."""
    yield f"{os.cpu_count()} cores of {_processor()}, Python {platform.python_version()}"
    yield ""
    yield "| Measurement | Median (range) | Compared with | Ratio |"
    yield "|---|---|---|---|"
    for pattern in patterns:
        for figure in (each for each in figures if fnmatchcase(each.name, pattern)):
            cells = (
                figure.name,
                f"{with_range(figure.values)} {figure.unit}",
                "; ".join(f"{name}: {with_range(own)}" for name, own in figure.beside.items()),
                "; ".join(with_range(figure.ratios(name)) for name in figure.beside),
            )
            yield f"| {' | '.join(cells)} |"


def _processor() -> str:
    with suppress(OSError):
        if model := re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()):
            return model[1]
    return platform.machine()
