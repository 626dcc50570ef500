"""A short run of every fault under writes loses and doubles nothing."""

from __future__ import annotations

import tempfile

import aiohttp
import pytest
from redis.asyncio import Redis

from cluster.local_ring.ring import LocalRing, RingError
from tests.chaos import run as chaos_run
from tests.chaos.backups import new_store
from tests.chaos.faults import available
from tests.chaos.ledger import Ledger
from tests.chaos.plan import Fault
from tests.chaos.rebuilds import LARGE, FixedBoards
from tests.chaos.run import Options, document, run
from tests.integration.fixtures.local_ring_rig import send

SEED, SECONDS = 28, 20.0


@pytest.mark.timeout(300)  # on a busy machine agents take long to start, and there are many starts
@pytest.mark.usefixtures("production_deadlines")
async def test_nothing_acknowledged_is_lost_or_doubled_under_chaos() -> None:
    options = Options(SEED, SECONDS, 3, tuple(available()), shards=1)
    report = await run(options)
    assert not report.findings, "\n".join([*report.findings, options.command])
    assert report.right
    assert report.judgement.acknowledged > 0
    assert report.ledger.reads > 0
    assert document(report)["rank_reads"]["right"] > 0
    assert any(contest.entries for contest in report.contests)
    planned = {step.fault for step in report.plan}
    assert planned == set(available())
    assert set(report.struck) | set(report.idle) == planned
    assert len(report.struck) > len(planned) - 3
    assert document(report)["finals"]["by_deadline"] > 0
    assert report.folder is None


@pytest.mark.timeout(300)
@pytest.mark.usefixtures("production_deadlines")
async def test_finals_are_whole_while_machines_are_replaced_and_shards_reconnect() -> None:
    faults = (Fault.STAGGER, Fault.WIPE)
    options = Options(1, 15.0, 3, faults, clients=1, shards=2, machines=2)
    report = await run(options)
    assert not report.findings, "\n".join([*report.findings, options.command])
    assert report.right
    assert report.struck.keys() == set(faults)
    assert document(report)["finals"]["by_deadline"] > 0


@pytest.mark.timeout(300)
@pytest.mark.usefixtures("production_deadlines")
async def test_continuous_backups_restore_all_data_after_crashes(tmp_path, monkeypatch):
    judge_backups, outdated = chaos_run.judge_backups, []

    async def judge_twice(ring, layout, store, scratch):
        problems = await judge_backups(ring, layout, store, scratch)
        ring.change("eu", "backup", "to", str(other := new_store(tmp_path)))
        await ring.stop("eu")
        await ring.start("eu")
        async with aiohttp.ClientSession() as session:
            await send(session, ring["eu"], "POST", "/v1/counters/late", {"by": 1})
        monkeypatch.setattr("tests.chaos.backups.CATCH_UP_S", 0)
        outdated.extend(await judge_backups(ring, layout, store, other / "restored"))
        return problems

    monkeypatch.setattr(chaos_run, "judge_backups", judge_twice)
    options = Options(2, 6.0, 2, (Fault.KILL,), clients=1, shards=1, backups=True)
    report = await run(options)
    assert not report.findings, "\n".join([*report.findings, options.command])
    assert report.struck.keys() == {Fault.KILL}
    assert "latest backup of eu is wrong" in outdated[0]


async def test_fixed_boards_detect_a_partial_window():
    async with LocalRing(["eu"]) as ring, Redis.from_url(ring["eu"].redis_url) as redis:
        agent, fixed = ring["eu"], FixedBoards()
        await fixed.fill([agent.url], agent.shards)
        while not fixed.problems:  # the agent may repair the window before a read
            await redis.zremrangebyrank(agent.keys(f"{LARGE}:all")[0], 2_000, -1)
            await fixed.run(Ledger(), "eu", agent.url, 1, iter([False] * 4 + [True]).__next__)
        assert fixed.counts["wrong"] == len(fixed.problems)


@pytest.mark.parametrize("raises", [False, True])
async def test_failed_run_keeps_its_logs(tmp_path, monkeypatch, raises):
    async def fail(report, folder, *_):
        (folder / "agent.log").write_text("evidence")
        report.problems.append("something is wrong")
        if raises:
            raise RingError("an agent did not start")

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(chaos_run, "_run", fail)
    said = []
    if raises:
        with pytest.raises(RingError):
            await run(Options(1, 5.0), said.append)
    else:
        said.append(document(await run(Options(1, 5.0)))["folder"])
    (log,) = tmp_path.glob("*/agent.log")
    assert str(log.parent) in said[-1]
