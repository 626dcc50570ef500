"""History: a loop that samples the agent's load, and an action that shows the last hour."""

from __future__ import annotations

import resource
import time
from contextlib import suppress
from operator import sub
from pathlib import Path
from typing import NamedTuple, NoReturn

import msgspec

from agent.entry import rfc3339
from agent.region.counts import SAMPLE_S, Counts, Sample, answered_within_ms
from agent.scheduling.background_loop import BackgroundLoop
from agent.service.dispatch import Context, Request, action
from agent.service.services import Services

PROCESS_PAGES = Path("/proc/self/statm")  # Linux only


class HistoryAnswer(msgspec.Struct):
    """Load samples for the last hour, as parallel arrays with the oldest sample first.

    `at` is the end of each sample. `write_ms` and `read_ms` are 99th-percentile latencies.
    """

    at: list[str]
    writes_per_s: list[float]
    reads_per_s: list[float]
    write_ms: list[float | None]
    read_ms: list[float | None]
    lag_ms: list[int | None]
    ranks_lag_ms: list[int]
    memory_bytes: list[int | None]


@action("read")
async def show_history(context: Context, _: Request) -> HistoryAnswer:
    """Get the agent's load over the last hour."""
    taken = context.services.samples
    columns = [list(column) for column in zip(*taken, strict=True)] or [[] for _ in Sample._fields]
    return HistoryAnswer([rfc3339(ms) for ms in columns[0]], *columns[1:])


async def take_samples(services: Services) -> NoReturn:
    """Take a sample every `SAMPLE_S`, until cancelled."""
    before = _totals(services.counts)

    async def turn() -> float:
        nonlocal before
        now = _totals(services.counts)
        services.samples.append(_sample(services, before, now))
        before = now
        return SAMPLE_S

    await BackgroundLoop("samples", turn, retry_s=SAMPLE_S).run(SAMPLE_S)


class _Totals(NamedTuple):
    at_s: float
    accepted: int
    reads: list[int]
    writes: list[int]


def _totals(counts: Counts) -> _Totals:
    def requests(load: str) -> list[int]:
        routes = [route.counts for route in counts.durations.values() if route.load == load]
        return [sum(step) for step in zip(*routes, strict=True)]

    return _Totals(time.monotonic(), counts.accepted, requests("read"), requests("write"))


def _sample(services: Services, before: _Totals, now: _Totals) -> Sample:
    seconds = now.at_s - before.at_s
    reads = [*map(sub, now.reads, before.reads)]
    writes = [*map(sub, now.writes, before.writes)]
    return Sample(
        at_ms=services.now_ms(),
        writes_per_s=round((now.accepted - before.accepted) / seconds, 1),
        reads_per_s=round(sum(reads) / seconds, 1),
        write_ms=answered_within_ms(writes),
        read_ms=answered_within_ms(reads),
        lag_ms=services.freshness.of(services.queue.state).max_lag_ms,
        ranks_lag_ms=round(1000 * services.projector.status().behind_s),
        memory_bytes=_memory_bytes(),
    )


def _memory_bytes() -> int | None:
    with suppress(OSError):
        return int(PROCESS_PAGES.read_text().split()[1]) * resource.getpagesize()
    return None
