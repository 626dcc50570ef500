"""The processes that certify a large window: their progress, their results and their deaths."""

from __future__ import annotations

import json
import os
import signal
from contextlib import suppress

import psutil

from agent.finals.scans import LARGE_ROWS
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.sharded_finals_rig import ranked, running_finals
from tests.waiting import eventually, has_exited


def scores_of(players):
    return {f"p{n}": n + 1 for n in range(players)}


async def play(finals, scores):
    await finals.board("b", bands=[{"name": "gold", "top": 1}])
    items = [*scores.items()]
    for start in range(0, len(items), 1_000):
        await finals.play("a", "b", dict(items[start : start + 1_000]))


async def suspended_worker(agent, is_wanted=lambda: True):
    """Stop the next process that the agent starts for certification."""
    workers = []

    def find():
        for child in psutil.Process(agent.process.pid).children(recursive=True):
            with suppress(psutil.Error):
                if "agent.finals.worker" in child.cmdline() and is_wanted():
                    child.suspend()
                    workers.append(child)
        return workers

    await eventually(find, poll_s=0.01, steady=True)
    return workers[0]


async def standings(finals, day, version):
    await finals.final("a", "b", day, version=version)
    url = f"{finals.ring['a'].url}/v1/boards/b/windows/{day}/final?format=jsonl"
    async with finals.session.get(url) as response:
        lines = (await response.read()).splitlines()[1:-1]
    return [(row["member"], row["score"]) for row in map(json.loads, lines)]


async def test_progress_is_shown_and_no_death_loses_the_window():
    scores = scores_of(LARGE_ROWS)
    async with running_finals(("a",), 1) as finals:
        agent, folder = finals.ring["a"], finals.ring["a"].data_dir / "finals"
        await play(finals, scores)
        day = await finals.next_day()
        worker = await suspended_worker(agent)

        async def progress():
            windows = (await finals.send("a", "GET", "/v1/finals/pending"))["windows"]
            return [each.get("progress") for each in windows]

        await eventually(progress, equals=[{"stage": "sorting", "percent": 0}])
        error = await Cli(agent).fails("final", "b", day)
        assert "is being certified (sorting, 0%)" in error
        assert "unreachable" not in error
        assert f"certifying {day} of b (sorting, 0%)" in await Cli(agent).says("status")

        worker.kill()
        worker = await suspended_worker(agent, lambda: any(folder.glob("*.part")))
        os.kill(agent.process.pid, signal.SIGKILL)
        with suppress(psutil.NoSuchProcess):  # the kernel also ends a stopped orphan
            worker.resume()
        await eventually(lambda: has_exited(worker))
        finals.ring.kill("a")
        await finals.ring.start("a")
        await finals.set_clock(finals.now)
        assert await standings(finals, day, 0) == ranked(scores)
        assert [each.suffix for each in folder.iterdir() if "members" not in each.name] == [".list"]


async def test_a_large_window_is_compared_previewed_and_revised_on_two_shards():
    scores = scores_of(2 * LARGE_ROWS + 1_000)
    (winner, _), (second, _), *_ = expected = ranked(scores)
    async with running_finals(("a",), 2) as finals:
        await play(finals, scores)
        await finals.send("a", "PUT", f"/v1/boards/b/bans/{winner}", {})
        day = await finals.next_day()
        assert await standings(finals, day, 0) == expected[1:]
        await finals.send("a", "DELETE", f"/v1/boards/b/bans/{winner}")
        await finals.has_late("a", "b", day, 1)
        preview = await Cli(finals.ring["a"]).says("certify", "b", day, "--revise", "--dry-run")
        assert winner in preview
        assert second in preview
        await finals.send("a", "POST", f"/v1/boards/b/windows/{day}/certify", {"revise": True})
        assert await standings(finals, day, 1) == expected
