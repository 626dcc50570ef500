"""The default times of a member's entries increase, within bounds on their lead and memory."""

import pickle

from tallyring import Entry
from tallyring.default_times import LEAD_MAX_MS, MEMBERS_MAX, DefaultTimes

NOW_MS = 1_800_000_000_000
ANN = None, "b", "ann"


def test_times_increase_until_their_lead_reaches_its_limit():
    times = DefaultTimes()
    chosen = [times.next(ANN, NOW_MS) for _ in range(LEAD_MAX_MS + 3)]
    assert chosen == [*range(NOW_MS, NOW_MS + LEAD_MAX_MS), *[NOW_MS + LEAD_MAX_MS] * 3]
    assert times.current(ANN, NOW_MS) == NOW_MS + LEAD_MAX_MS
    assert times.next((None, "b", "bob"), NOW_MS) == NOW_MS
    assert times.next(ANN, NOW_MS + 2 * LEAD_MAX_MS) == NOW_MS + 2 * LEAD_MAX_MS


def test_a_small_step_back_of_the_clock_keeps_the_order_and_a_large_one_is_followed():
    times = DefaultTimes()
    times.next(ANN, NOW_MS)
    assert times.next(ANN, NOW_MS - 500) == NOW_MS + 1
    assert times.next(ANN, NOW_MS - 3_600_000) == NOW_MS - 3_600_000


def test_only_the_most_recent_members_are_remembered():
    times = DefaultTimes()
    for number in range(3 * MEMBERS_MAX):
        times.next((None, "b", str(number)), NOW_MS)
        if number % 100 == 0:
            last_ms = times.next(ANN, NOW_MS)
    assert len(times) == MEMBERS_MAX
    assert last_ms == NOW_MS + 3 * MEMBERS_MAX // 100 - 1


def test_increments_and_likes_never_lead_the_clock(monkeypatch):
    monkeypatch.setattr("time.time_ns", lambda: NOW_MS * 10**6)
    for fields in ({"add": 1}, {"add": 1, "groups": {"country": "DE"}}, {"actor": "bob"}):
        assert {Entry("hot", "clan", **fields).at for _ in range(100)} == {NOW_MS}


def test_an_entry_keeps_its_time_in_a_job_queue():
    entry = Entry("b", "ann", score=1)
    Entry("b", "ann", score=2)
    assert pickle.loads(pickle.dumps(entry)) == entry  # noqa: S301
