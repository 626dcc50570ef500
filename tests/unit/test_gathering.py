"""Independent writes wait for each other, and sequential clients hardly do."""

from heapq import heappop, heappush
from random import Random

import pytest

from agent.region.gathering import Gathering

WAIT_S, COMMIT_S, RUN_S = 0.02, 0.003, 60


def batch_sizes(arrivals_s, *, sequential):
    """Simulate a process; a sequential client writes again shortly after each response."""
    gathering, sizes, responses_s = Gathering(WAIT_S), [], []
    while arrivals_s and (now_s := arrivals_s[0]) < RUN_S:
        responses_s = [each for each in responses_s if each > now_s]
        sent_s, size = now_s + gathering.begin(now_s, len(responses_s) + 1), 0
        while arrivals_s and arrivals_s[0] <= sent_s:
            gathering.arrived(heappop(arrivals_s))
            size += 1
        gathering.end()
        sizes.append(size)
        responses_s += [sent_s + COMMIT_S] * size
        for number in range(size * sequential):
            heappush(arrivals_s, sent_s + COMMIT_S + number * 0.0001)
    return sizes


@pytest.mark.parametrize(("clients", "share"), [(1, 1), (3, 1), (4, 0.95), (16, 0.95), (64, 0.95)])
@pytest.mark.slow
def test_sequential_clients_keep_their_throughput(clients, share):
    sizes = batch_sizes([number * 0.0001 for number in range(clients)], sequential=True)
    assert sum(sizes) >= share * clients * (RUN_S / COMMIT_S - 1)


@pytest.mark.parametrize(("per_s", "mean"), [(10, 1), (400, 9), (2_000, 41)])
def test_independent_writes_are_merged_if_they_are_frequent(per_s, mean):
    random = Random(0)
    arrivals_s = sorted(random.uniform(0, RUN_S) for _ in range(per_s * RUN_S))
    sizes = batch_sizes(arrivals_s, sequential=False)
    assert sum(sizes) / len(sizes) == pytest.approx(mean, rel=0.1)
