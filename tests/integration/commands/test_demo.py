"""The demo cuts a real link, and finds every score right afterwards."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import aiohttp
from click.testing import CliRunner

from cluster.cli import main
from cluster.commands.testing_and_repair.demo_report import summary
from cluster.demo import check
from cluster.demo import run as demo
from cluster.demo.check import GONE, GROUPS, LIKES, UNIQUES
from cluster.demo.departures import Departures
from cluster.demo.expected import Entry, Expectation
from cluster.demo.replay import Clocks, Progress
from cluster.demo.run import Options, Result
from cluster.local_ring.board_spec import DAY_MS
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import all_equal, send


async def _watch(_progress: Progress, _ring: LocalRing) -> None:
    """Nobody looks; ended with the replay."""
    await asyncio.Event().wait()


async def test_three_regions_count_lose_a_link_and_end_equal(tmp_path: Path) -> None:
    said: list[str] = []
    told: list[tuple[int, int]] = []
    # Some 150 days, so that the first ones are kept no longer at the end.
    departures = Departures(every=300, rows_max=450)
    options = Options(departures, folder=tmp_path / "ring", calm_s=0.2)
    result = await demo.run(
        options, said.append, _watch, report_check=lambda done, total: told.append((done, total))
    )
    assert result.verdict.equal, result.verdict.shown
    assert result.good
    assert (result.rows, result.cut.region) == (450, "ewr")
    _check_keys_likes_and_windows(result)
    aircraft = {row.entries[-1].actor for row in departures.rows()} - {None}
    assert sum(group.members for group in result.verdict.groups) == len(aircraft)
    assert result.verdict.parts[GROUPS].things == len(result.verdict.groups) > 10
    assert result.verdict.parts[GROUPS].compared > 3 * 2 * len(aircraft)
    assert told[-1][0] == told[-1][1]
    assert result.cut.refused_bytes > 0
    assert result.cut.rows_written > 0
    assert result.cut.caught_up_s is not None
    assert result.wire_bytes > 0
    assert all(result.cells[name] > 100 for name in result.regions)
    assert result.calm.lost == 0
    assert result.calm.ms
    assert any("partitioning ewr" in line for line in said)
    lines = summary(result)
    assert (len(lines), lines[-1]) == (10, "PASSED")
    assert max(map(len, lines)) <= 80


async def test_a_month_that_is_not_certified_in_time_is_a_timeout(monkeypatch):
    monkeypatch.setattr(check, "CERTIFIED_S", 0.2)
    departures = Departures(every=300, rows_max=8)
    expectation = Expectation({"fastest": departures.boards["fastest"]})
    at_ms = departures.pace.starts_ms
    expectation.count(Entry("fastest", "EWR-IAH", 227, at_ms))
    async with LocalRing(("eu",), settings=demo.MANUAL) as ring, aiohttp.ClientSession() as session:
        await Clocks(session, {"eu": ring["eu"].url}).move_all(at_ms)  # and never again
        await ring.define(expectation.boards.values())
        entry = {"member": "EWR-IAH", "score": 227, "at": at_ms}
        await send(session, ring["eu"], "POST", "/v1/boards/fastest/entries", entry)
        await all_equal(ring, expectation)
        verdict = await check.check_everything([ring["eu"]], expectation, at_ms + 100 * DAY_MS)
    assert (verdict.differences, verdict.finals) == (0, [])
    assert "month:2013-01: not certified" in verdict.timeouts[0]


def _check_keys_likes_and_windows(result: Result) -> None:
    """That what was compared was there, and happened."""
    keyed, parts = result.keyed, result.verdict.parts
    assert (keyed.keys, keyed.resent, keyed.late) == (23, 34, 0)
    assert keyed.answered >= 11  # those to the same region at the least
    assert keyed.taken_back > 0
    assert result.taps is not None
    assert result.taps.across > 100
    assert result.verdict.estimates.counted > 10
    assert result.times is not None
    assert (result.times[1] - result.times[0]) > 120 * DAY_MS
    for name, least in (("days", 100), ("weeks", 15), (GONE, 20), (LIKES, 100), (UNIQUES, 10)):
        assert parts[name].things >= least, name
        assert parts[name].compared >= 3 * least, name


def test_own_input_is_replayed_and_checked(tmp_path: Path) -> None:
    file = tmp_path / "own.csv"
    rows = [f"{region},likes,m{i % 7},{i % 5 - 1}" for i in range(60) for region in ("eu", "us")]
    file.write_text("region,board,member,add\n" + "\n".join(rows))
    result = CliRunner().invoke(main, ["demo", "--input", str(file), "--json"])
    assert result.exit_code == 0, result.output
    document = json.loads(result.stdout)
    assert document["ok"] is True
    assert document["regions"] == ["eu", "us"]
    assert document["check"]["compared"] > 0
