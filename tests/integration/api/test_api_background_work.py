"""Imports and merges of any size leave the writer and the event loop free for live writes."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from agent.projection import windows
from agent.region import importing
from agent.replica.merge_plans import Planner
from agent.store.committer import Committer
from agent.store.manual_clock import ManualClock
from tests.integration.fixtures.api_rig import page, running_api

NOW_MS = 1_764_590_400_000  # 2025-12-01T12:00:00Z
DAY_MS = 86_400_000
DAYS = 500
WINDOWS = [{"name": "all"}, {"name": "day", "keep": "800d"}]
COMMIT_CELLS_MAX = 250


@pytest.fixture
def commits(monkeypatch):
    """How many cells each batch of a client's operations has changed."""
    counts, run = [], Committer.run

    def counting_run(committer, operations, now_ms):
        commit = run(committer, operations, now_ms)
        if any(operation.from_client for operation in operations):
            counts.append(commit.rows)
        return commit

    monkeypatch.setattr(Committer, "run", counting_run)
    return counts


@pytest.fixture
async def api(tmp_path):
    async with running_api(tmp_path, clock=ManualClock(NOW_MS)) as opened:
        yield opened


def history(score=1):
    return [{"member": "ann", "score": score, "at": NOW_MS - n * DAY_MS} for n in range(DAYS)]


def members(**fields):
    return [{"member": f"m{n}", "score": 1, **fields} for n in range(DAYS)]


async def send(api, route, rows):
    response = await api.post(f"/v1/boards/b/import/{route}", {"entries": rows})
    assert response.status == 200, response
    return response.body


@pytest.fixture
def rests(monkeypatch):
    """The durations for which imports ask to sleep."""
    durations = []

    async def sleep(duration_s):
        durations.append(duration_s)

    monkeypatch.setattr(importing, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(importing.pace, "reads", importing.pace.RequestRate())
    monkeypatch.setattr("agent.scheduling.latency.RECENT_S", 60)
    return durations


async def test_import_rests_only_beside_live_writes_and_not_until_a_timeout(
    api, commits, rests, monkeypatch
):
    await api.define("b", rule="sum", windows=WINDOWS)
    await send(api, "scores", members())
    assert not rests

    await api.post("/v1/boards/b/entries", {"member": "live", "add": 1})
    commits.clear()
    await send(api, "past", history())
    assert len(rests) >= len(commits) > 1
    assert max(rests) > 0

    rests.clear()
    monkeypatch.setattr(importing, "RESTING_S", 0)
    await send(api, "scores", members())
    assert max(rests) <= 0


@pytest.mark.parametrize(
    ("rule", "route", "rows"),
    [
        ("sum", "past", history()),
        ("best", "past", history()),
        ("best", "results", members(at=NOW_MS)),
        ("sum", "scores", members()),
    ],
    ids=["past-sums", "past-results", "results", "scores"],
)
async def test_import_commits_few_cells_at_a_time_and_its_dry_run_none(
    api, commits, rule, route, rows
):
    await api.define("b", rule=rule, windows=WINDOWS)
    commits.clear()
    predicted = await send(api, f"{route}?dry_run=true", rows)
    dry_run_commits = len(commits)
    summary = await send(api, route, rows)
    assert summary["imported"] == predicted["imported"] == DAYS
    assert sum(commits) >= DAYS
    assert max(commits) <= COMMIT_CELLS_MAX
    assert dry_run_commits == 0


async def test_conflict_in_the_last_window_rejects_a_member_of_several_commits(api, commits):
    await api.define("b", rule="sum", windows=WINDOWS[1:])
    await send(api, "past", history(score=2)[:1])
    commits.clear()
    summary = await send(api, "past", history())
    assert [each["code"] for each in summary["refused"]] == ["import_conflict"] * DAYS
    assert sum(commits) <= 1  # at most the marker of a range


async def test_one_of_two_concurrent_imports_of_a_member_is_rejected_entirely(api):
    await api.define("b", rule="sum", windows=WINDOWS)
    summaries = await asyncio.gather(*(send(api, "past", history(score)) for score in (1, 2)))
    outcomes = [(each["imported"], len(each["refused"])) for each in summaries]
    assert sorted(outcomes) == [(0, DAYS), (DAYS, 0)]
    score = 1 if summaries[0]["imported"] else 2
    for window, expected in (("all", score * DAYS), ("day", score), ("day:2024-08-01", score)):
        assert (await page(api, "b", f"window={window}"))["entries"][0]["score"] == expected


async def test_new_windows_of_an_import_share_the_updates_of_the_window_index(api, monkeypatch):
    indexed, window_index = [], windows.window_index

    def recording_index(board, stored, *arguments):
        indexed.append(len(stored))
        return window_index(board, stored, *arguments)

    monkeypatch.setattr(windows, "window_index", recording_index)
    await api.define("b", rule="sum", windows=WINDOWS)
    await send(api, "past", history()[:1] + history()[-1:])  # records the range
    await page(api, "b")
    indexed.clear()
    await send(api, "past?replace=true", history())
    await page(api, "b")
    assert indexed[-1] > DAYS
    assert len(indexed) <= 10


async def test_merge_is_not_planned_on_the_event_loop(api, monkeypatch):
    threads = {}

    def record_thread(name):
        method = getattr(Planner, name)

        def recording(*arguments, **options):
            threads[name] = threading.current_thread()
            return method(*arguments, **options)

        monkeypatch.setattr(Planner, name, recording)

    for name in ("__init__", "plan", "check_target"):
        record_thread(name)
    await api.define("b", rule="sum")
    await api.post("/v1/boards/b/entries", {"member": "guest", "add": 1})
    assert (await api.post("/v1/members/guest/merge", {"into": "user"})).body["changed"]
    assert len(threads) == 3
    assert threading.current_thread() not in threads.values()
