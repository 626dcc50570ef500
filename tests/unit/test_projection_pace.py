"""The projector rests longer under sustained writes, but not while a reader waits."""

import asyncio

import pytest

from agent.config import ProjectionSection
from agent.projection.pace import COMMIT_ROWS, REST_PER_COMMIT_S, Pace

HOUR_S = 3_600
SLOW = ProjectionSection(check_s=HOUR_S, lease_s=4 * HOUR_S)
MANY = round(HOUR_S / REST_PER_COMMIT_S)


def after_turn(commits, pace=None, rows=1):
    """A pace whose last turn projected some commits, with another commit pending."""
    pace = pace or Pace(SLOW)
    for _ in range(commits):
        pace.committed(rows)
    pace.begin()
    pace.wake()
    return pace


@pytest.fixture
def endless_batching(monkeypatch):
    monkeypatch.setattr("agent.projection.pace.BATCHING_MAX_S", HOUR_S)


async def test_interval_is_the_minimum_even_for_one_commit_and_a_reader():
    pace = after_turn(1, Pace(ProjectionSection(interval_s=HOUR_S)))
    with pace.waiting(), pytest.raises(TimeoutError):
        await asyncio.wait_for(pace.pause(), 10 * REST_PER_COMMIT_S)


@pytest.mark.usefixtures("endless_batching")
async def test_occasional_commit_is_not_batched():
    pace = after_turn(1, after_turn(MANY))
    await asyncio.wait_for(pace.pause(), 30)


async def test_batching_is_limited():
    pace = after_turn(MANY)
    await asyncio.wait_for(pace.pause(), 30)


@pytest.mark.usefixtures("endless_batching")
@pytest.mark.parametrize(("commits", "rows"), [(MANY, 1), (1, MANY * COMMIT_ROWS)])
async def test_reader_ends_the_rest_under_sustained_writes(commits, rows):
    pace = after_turn(commits, rows=rows)
    pause = asyncio.create_task(pace.pause())
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.shield(pause), 5 * REST_PER_COMMIT_S)
    with pace.waiting():
        await asyncio.wait_for(pause, 30)
        await asyncio.wait_for(after_turn(MANY, pace).pause(), 30)
