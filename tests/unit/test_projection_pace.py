"""The projector pauses longer under sustained writes, but not while a request waits."""

import asyncio

import pytest

from agent.config import ProjectionSection
from agent.projection.pace import SUSTAINED_PAUSE_S, Pace
from agent.scheduling import batching

pytestmark = pytest.mark.virtual_time

SECTION = ProjectionSection()


def after_turn(commits, pace=None):
    """A pace whose last turn projected some commits, with another commit pending."""
    pace = pace or Pace(SECTION)
    for _ in range(commits):
        pace.committed()
    pace.begin()
    pace.wake()
    return pace


async def pause_of(pace):
    clock = asyncio.get_running_loop().time
    began_s = clock()
    await pace.pause()
    return pytest.approx(clock() - began_s, abs=0.001)


async def test_pause_is_longer_only_after_a_turn_with_several_commits():
    pace = after_turn(2)
    assert await pause_of(pace) == SUSTAINED_PAUSE_S
    assert await pause_of(after_turn(1, pace)) == SECTION.interval_s


async def test_long_interval_applies_under_sustained_writes_too():
    assert await pause_of(after_turn(9, Pace(ProjectionSection(interval_s=0.7)))) == 0.7


async def test_waiting_request_ends_the_pause():
    pace = after_turn(9)
    pause = asyncio.create_task(pause_of(pace))
    await asyncio.sleep(0.005)
    with pace.waiting():
        assert await pause == 0.005
        assert await pause_of(after_turn(9, pace)) == 0


async def test_interval_applies_to_waiting_requests_while_cpu_time_is_short(monkeypatch):
    monkeypatch.setattr(batching.cpu, "gap_s", lambda gap_max_s: gap_max_s)
    pace = after_turn(2, Pace(ProjectionSection(interval_s=0.07)))
    with pace.waiting():
        assert await pause_of(pace) == 0.07
        assert await pause_of(after_turn(1, pace)) == 0  # the commits are already apart


async def test_waiting_request_causes_no_turns_without_commits():
    pace = Pace(SECTION)
    pace.begin()
    with pace.waiting():
        assert await pause_of(pace) == pace.check_interval_s


async def test_only_the_next_commit_is_projected_early_for_an_expected_request():
    pace = after_turn(1)
    pace.expect_request()
    assert await pause_of(pace) == 0
    assert await pause_of(after_turn(1, pace)) == SECTION.interval_s
