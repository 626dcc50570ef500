"""Background work rests in proportion to the request rate, but always makes progress."""

import time
from types import SimpleNamespace

import pytest

from agent.replica.catch_up import Transfer
from agent.replica.exchange import Chunk
from agent.scheduling.job import Job, run_job
from agent.scheduling.pace import Pace, RequestRate, ScanTimer, slowdown


@pytest.mark.parametrize(
    ("step_s", "requests_per_s", "rest_s"),
    [(0.002, 0, 0.001), (0.002, 150, 0.004), (0.002, 10_000, 0.008), (3.0, 10_000, 0.05)],
)
def test_rest_grows_with_the_request_rate_up_to_a_limit(step_s, requests_per_s, rest_s):
    assert Pace().rest_s(step_s, requests_per_s) == pytest.approx(rest_s)


def test_request_rate_follows_the_last_sample():
    rate, now_s = RequestRate(), time.monotonic() + 1
    assert rate.per_s(now_s) == 0
    rate.count += 250
    assert rate.per_s(now_s + 0.01) == 0
    assert rate.per_s(now_s + 0.5) == pytest.approx(500)
    assert rate.per_s(now_s + 1) == 0


@pytest.mark.parametrize(
    ("requests_per_s", "step_s", "rests"),
    [(0, 0.001, []), (0, 0.008, [0.004]), (20, 0.0001, []), (20, 0.001, [0.004]), (20, 9, [0.05])],
)
async def test_a_job_takes_short_steps_once_requests_arrive(
    monkeypatch, requests_per_s, step_s, rests
):
    slept, times = [], iter([0, step_s, step_s])
    clock = SimpleNamespace(monotonic=times.__next__, sleep=slept.append)
    monkeypatch.setattr("agent.scheduling.job.time", clock)
    monkeypatch.setattr("agent.scheduling.pace.requests.per_s", lambda _: requests_per_s)
    Job().rest()
    assert slept == pytest.approx(rests)


async def test_an_urgent_job_limits_its_rests(monkeypatch):
    slept, times = [], iter([0, 0.001, 0.001])
    clock = SimpleNamespace(monotonic=times.__next__, sleep=slept.append)
    monkeypatch.setattr("agent.scheduling.job.time", clock)
    monkeypatch.setattr("agent.scheduling.pace.requests.per_s", lambda _: 10_000)
    await run_job(Job.rest, times_max=1.0)
    assert slept == pytest.approx([0.001])


def waits(transfer, *backlog):
    outcomes = []
    for now_s, left in backlog:
        transfer.advance(Chunk(1, 0, now_s, not left, (), newest=now_s + left), now_s)
        outcomes.append(transfer.can_wait(now_s))
    return outcomes


def test_the_backlog_of_an_outage_can_wait_until_it_stops_shrinking():
    backlog = (0, 900), (4, 800), (6, 850), (8, 810), (9, 100)
    assert waits(Transfer(), *backlog) == [True, True, True, False, False]


def test_live_replication_cannot_wait():
    assert not any(waits(Transfer(), (0, 0), (1, 900), (3, 800), (5, 700), (7, 600)))


@pytest.mark.parametrize(("per_s", "times"), [(0, 1), (100, 1), (250, 2.5), (10_000, 4)])
def test_work_without_a_deadline_slows_down_with_the_request_rate(monkeypatch, per_s, times):
    monkeypatch.setattr("agent.scheduling.pace.requests.per_s", lambda _: per_s)
    assert slowdown() == times


@pytest.mark.parametrize(
    ("scan_s", "requests_per_s", "is_requested", "due_in_s"),
    [
        (0.01, 0, False, 0.99),
        (0.01, 0, True, 0.1),
        (0.01, 300, True, 0.3),
        (0.3, 0, False, 3.0),  # the interval does not shorten the rest
        (60, 0, True, 5.0),
    ],
)
def test_a_scan_rests_before_it_repeats(
    monkeypatch, scan_s, requests_per_s, is_requested, due_in_s
):
    clock = SimpleNamespace(now_s=100.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr("agent.scheduling.pace.time", clock)
    monkeypatch.setattr("agent.scheduling.pace.requests.per_s", lambda _now_s: requests_per_s)
    timer = ScanTimer(interval_s=1.0)
    assert timer.due_in_s() == 0
    with timer.scanning():
        clock.now_s += scan_s
        timer.is_requested = is_requested
    assert timer.due_in_s() == pytest.approx(due_in_s)
