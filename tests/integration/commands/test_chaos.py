"""A short run of every fault under writes loses and doubles nothing."""

from __future__ import annotations

import pytest

from cluster.chaos.faults import available
from cluster.chaos.plan import Fault
from cluster.chaos.run import Options, run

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
    assert any(history.operations for history in report.histories)
    assert any(contest.entries for contest in report.contests)
    planned = {step.fault for step in report.plan}
    assert planned == set(available())
    assert set(report.struck) | set(report.idle) == planned
    assert len(report.struck) > len(planned) - 3


@pytest.mark.timeout(300)
@pytest.mark.usefixtures("production_deadlines")
async def test_finals_are_whole_while_shards_reconnect_one_at_a_time() -> None:
    options = Options(1, 15.0, 3, (Fault.STAGGER,), clients=1, shards=2)
    report = await run(options)
    assert not report.findings, "\n".join([*report.findings, options.command])
    assert report.right
    assert report.struck[Fault.STAGGER] > 0
    assert any(contest.served for contest in report.contests)
