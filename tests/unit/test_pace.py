"""Background work rests in proportion to the request rate, but always makes progress."""

import time

import pytest

from agent.replica.catch_up import Transfer
from agent.replica.exchange import Chunk
from agent.store.pace import Pace, RequestRate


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


def test_a_backlog_that_stops_shrinking_is_urgent_until_its_head():
    transfer, urgent = Transfer(), []
    for now_s, left in ((0, 900), (4, 800), (6, 850), (8, 810), (9, 100), (10, 0)):
        transfer.advance(Chunk(1, 0, now_s, not left, (), newest=now_s + left), now_s)
        urgent.append(transfer.is_urgent)
    assert urgent == [False, False, False, True, True, False]
