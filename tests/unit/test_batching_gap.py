"""The gap between batches follows the shortage of CPU time, in a simulated process."""

from heapq import heappop, heappush
from random import Random
from statistics import median
from types import SimpleNamespace

import pytest

from agent.limits import WRITE_GAP_MAX_S
from agent.scheduling import batching, pace

RUN_S = 10
FIXED_S, PER_WRITE_S = 0.001, 0.0001  # the CPU time of a batch
SYNC_S, THINK_S = 0.0001, 0.001


class Process:
    """Runs one batch at a time, while requests arrive from a heap of times."""

    def __init__(self, monkeypatch, background_share=0.0, reads_per_batch=0):
        self.now_s = self.busy_s = 0.0
        self._background_share = background_share
        self._reads_per_batch = reads_per_batch
        monkeypatch.setattr(batching, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        monkeypatch.setattr(batching, "read_usage", self._usage)
        monkeypatch.setattr(batching, "cpu", batching.CpuShortage())
        monkeypatch.setattr(pace, "requests", pace.RequestRate())
        monkeypatch.setattr(pace, "reads", pace.RequestRate())

    def _usage(self):
        return batching.Usage(self.busy_s + self._background_share * self.now_s, self.busy_s)

    def run(self, arrivals_s, *, blocking=False):
        """Return each write's latency. A blocking caller writes again after each response."""
        gap, waiting, latencies_s = batching.Gap(WRITE_GAP_MAX_S), [], []

        def advance(seconds):
            self.now_s += seconds
            while arrivals_s and arrivals_s[0] <= self.now_s:
                waiting.append(heappop(arrivals_s))
                pace.requests.count += 1

        while self.now_s < RUN_S and (waiting or arrivals_s):
            advance(0 if waiting else arrivals_s[0] - self.now_s + 1e-9)
            advance(gap.left_s())
            batch = [*waiting]
            waiting.clear()
            gap.begin()
            cpu_s = FIXED_S + PER_WRITE_S * len(batch)
            self.busy_s += cpu_s
            advance(cpu_s + SYNC_S)
            pace.reads.count += self._reads_per_batch
            gap.end()
            for number, arrived_s in enumerate(batch):
                latencies_s.append(self.now_s - arrived_s)
                if blocking:
                    heappush(arrivals_s, self.now_s + THINK_S + number * PER_WRITE_S)
        return latencies_s


def random_arrivals_s(per_s):
    random = Random(0)
    return sorted(random.uniform(0, RUN_S) for _ in range(per_s * RUN_S))


@pytest.mark.parametrize("per_s", [10, 400])
def test_writes_wait_for_one_batch_at_most_while_cpu_time_is_spare(monkeypatch, per_s):
    latencies_s = Process(monkeypatch).run(random_arrivals_s(per_s))
    assert max(latencies_s) < 2 * (FIXED_S + SYNC_S + 6 * PER_WRITE_S)


@pytest.mark.parametrize(("reads", "reserve"), [(0, 0.1), (8, 0.28), (100, 0.45)])
def test_gap_keeps_a_reserve_that_grows_with_the_reads(monkeypatch, reads, reserve):
    process = Process(monkeypatch, background_share=0.2, reads_per_batch=reads)
    latencies_s = process.run(random_arrivals_s(2_000))
    assert 0.2 + process.busy_s / RUN_S == pytest.approx(1 - reserve, abs=0.02)
    assert median(latencies_s) < WRITE_GAP_MAX_S / 2


def test_gap_is_limited_under_any_load(monkeypatch):
    latencies_s = Process(monkeypatch, background_share=1).run(random_arrivals_s(2_000))
    assert WRITE_GAP_MAX_S < max(latencies_s) < 1.5 * WRITE_GAP_MAX_S


@pytest.mark.parametrize("workers", [1, 4, 16, 64])
def test_blocking_writers_lose_no_more_than_the_least_reserve(monkeypatch, workers):
    def writes():
        arrivals_s = [number * 0.0007 for number in range(workers)]
        return len(Process(monkeypatch).run(arrivals_s, blocking=True))

    with_gaps = writes()
    monkeypatch.setattr(batching, "GAIN_PER_S", 0)
    assert with_gaps >= (1 - batching.RESERVE_MIN) * writes()


def test_lone_caller_gets_no_gap_while_background_work_uses_the_cpu(monkeypatch):
    latencies_s = Process(monkeypatch, background_share=1).run([0.0], blocking=True)
    assert max(latencies_s) == pytest.approx(FIXED_S + PER_WRITE_S + SYNC_S, rel=0.01)


@pytest.mark.parametrize(
    ("content", "busy_s"),
    [("1000000000 6000000000 3\n", 7), ("1000000000 0 3\n", 2), ("", 2), (None, 2)],
)
def test_time_spent_waiting_for_a_core_counts_if_it_is_known(
    tmp_path, monkeypatch, content, busy_s
):
    if content is not None:
        (tmp_path / "schedstat").write_text(content)
    monkeypatch.setattr(batching, "SCHEDULER_STATISTICS", tmp_path / "schedstat")
    monkeypatch.setattr(batching, "time", SimpleNamespace(process_time=lambda: 2.0))
    assert batching.read_usage().busy_s_since(batching.Usage(0, 0)) == busy_s
