"""Runs seeds on several processes until the time is up."""

from __future__ import annotations

import multiprocessing
import os
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, field
from typing import Any

from cluster.processes import end_with_parent, log_warnings_only, safe_imports
from tests.simulator.report import Report, simulate
from tests.simulator.themes import THEMES

SEEDS_A_TASK = len(THEMES)
SQLITE_EVERY = 11  # seeds; so each theme has its turn
SHOWN_EVERY_S = 10.0


@dataclass(slots=True)
class Soak:
    """What a soak has found so far.

    runs, first, last: how many seeds were run, and which.
    writes, exchanges: what they did; each write was followed to the end of its run.
    faults: by kind, how many really happened.
    failed: the reports of the seeds that failed.
    """

    first: int
    runs: int = 0
    last: int = 0
    writes: int = 0
    exchanges: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    failed: list[Report] = field(default_factory=list)

    def add(self, report: Report) -> None:
        """Take in one seed's report."""
        self.runs += 1
        self.last = max(self.last, report.seed)
        self.writes += report.writes
        self.exchanges += report.exchanges
        self.faults.update(report.faults)
        if not report.ok:
            self.failed.append(report)


def soak(
    minutes: float,
    first: int,
    tell: Callable[[Soak, list[Report]], None],
    processes: int | None,
    **options: Any,
) -> Soak:
    """Run seeds from `first` on until the time is up.

    Args:
        tell: told now and then how far it is, with the reports that failed since.
        processes: how many work at once; by default one a core.
        options: those of `simulate`. Some seeds use SQLite whatever `store` says.
    """
    ends = time.monotonic() + minutes * 60
    found = Soak(first)
    failed: list[Report] = []
    shown = time.monotonic()
    workers = processes or os.cpu_count() or 1
    # Spawned, not forked: the parent may have threads, and a fork would copy their locks.
    context = multiprocessing.get_context("spawn")
    start = first
    with safe_imports(), ProcessPoolExecutor(workers, context, _begin_worker) as pool:
        waiting: set[Future[list[Report]]] = set()
        while waiting or time.monotonic() < ends:
            while len(waiting) < workers and time.monotonic() < ends:
                waiting.add(pool.submit(_block, start, options))
                start += SEEDS_A_TASK
            done, waiting = wait(waiting, return_when=FIRST_COMPLETED)
            for report in [report for task in done for report in task.result()]:
                found.add(report)
                failed += [] if report.ok else [report]
            if failed or time.monotonic() - shown > SHOWN_EVERY_S:
                shown = time.monotonic()
                tell(found, failed)
                failed = []
    tell(found, failed)
    return found


def _begin_worker() -> None:
    end_with_parent()
    log_warnings_only()


def _block(start: int, options: dict[str, Any]) -> list[Report]:
    on_sqlite = options if options.get("omit") else options | {"store": "sqlite"}
    return [
        simulate(seed, **(options if seed % SQLITE_EVERY else on_sqlite))
        for seed in range(start, start + SEEDS_A_TASK)
    ]
