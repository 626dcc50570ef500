"""Rewrites are batched and scheduled, and no earlier stage of an erasure waits for them."""

from __future__ import annotations

import sqlite3
from datetime import datetime
from itertools import pairwise
from threading import Event
from types import SimpleNamespace

import pytest

from agent.replica.checkpoints import Checkpoint
from agent.replica.moderation import Erase
from agent.retention import vacuum
from agent.retention.rewrite_schedule import Schedule
from agent.service.admin.alarms import raised
from agent.service.erasures import receipt_of
from agent.store.rewriter import Rewriter
from tests.integration.fixtures.file_damage import bytes_of
from tests.integration.fixtures.ring_rig import DAY, NOON, entry, ring_of, same_state
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

NAME, OTHER = "the-name-of-somebody-9f31", "another-name-77c2"
HOUR_MS = 3_600_000
SIZE, TURN_MS = 70_000_000, 8_000


@pytest.fixture
def rewrites(monkeypatch):
    """Lists the agent of each rewrite, and calls `before` on the tables' thread."""
    spy, run = SimpleNamespace(agents=[], before=lambda: None), Rewriter._rewrite_here

    def recorded(rewriter, task):
        spy.agents.append(rewriter._tables.db.execute("SELECT agent FROM state").fetchone()[0])
        spy.before()
        return run(rewriter, task)

    monkeypatch.setattr(Rewriter, "_rewrite_here", recorded)
    return spy


@pytest.fixture
def clock(monkeypatch):
    """Makes every database follow a daily schedule, by a clock that is an hour past a's slot."""
    clock = SimpleNamespace(ms=NOON + 13 * HOUR_MS, every_s=86_400)

    async def used_bytes(_self):
        return SIZE

    monkeypatch.setattr(vacuum.Vacuum, "_used_bytes", used_bytes)
    monkeypatch.setattr(
        "agent.assembly.Schedule",
        lambda _every_s, _now_ms, *shard: Schedule(clock.every_s, lambda: clock.ms, *shard),
    )
    return clock


async def erase(agent, name):
    """Erase a member that has a score, and wait until that is complete."""
    await agent.do(entry(name))
    await agent.do(Erase(name.encode(), bytes(16)))
    await until(agent, name, "complete")


async def until(agent, name, field):
    async def is_set():
        return getattr(await receipt_of(agent.services, name), field)

    await eventually(is_set)


def due_ms(agent):
    return Checkpoint.REWRITE_DUE.of(agent.queue.state)


def test_every_shard_of_every_agent_has_its_own_slot():
    slots = [
        Schedule(86_400, int, shard, 4).slot_ms(agent, ["us", "eu", "ap"], 10 * DAY, SIZE)
        for agent in ("ap", "eu", "us")
        for shard in range(4)
    ]
    assert slots == [10 * DAY + 2 * HOUR_MS * number for number in range(12)]
    assert Schedule(86_400, int).slot_ms("eu", [], 10 * DAY + 1, SIZE) == 11 * DAY


@pytest.mark.parametrize(
    ("size", "turn_ms"), [(SIZE, TURN_MS), (10**9, 64_000), (10**12, DAY // 6)]
)
def test_default_turns_fit_the_size_although_it_differs_between_regions(size, turn_ms):
    sizes = {"ap": size, "eu": size + size // 50, "us": size - size // 50}
    slots = sorted(
        Schedule(0, int, shard, 2).slot_ms(agent, sizes, NOON, sizes[agent])
        for agent in sizes
        for shard in range(2)
    )
    assert 0 <= slots[0] - NOON < turn_ms
    assert {later - earlier for earlier, later in pairwise(slots)} == {turn_ms}


def test_regions_that_round_their_size_differently_never_start_together():
    sizes = {"eu": 2**27, "us": 2**27 + 1}
    slots = {
        (Schedule(0, int).slot_ms(agent, sizes, NOON + 1_000 * second, sizes[agent]), agent)
        for agent in sizes
        for second in range(300)
    }
    assert min(later[0] - earlier[0] for earlier, later in pairwise(sorted(slots))) > 2_000


@pytest.mark.parametrize(("rewrite_ms", "rested_ms"), [(3_000, 300_000), (HOUR_MS, DAY - TURN_MS)])
async def test_default_rewrites_take_1_percent_of_the_time_but_are_at_least_daily(
    tmp_path, rewrites, clock, rewrite_ms, rested_ms
):
    def take_time():
        clock.ms += rewrite_ms

    clock.every_s, rewrites.before = 0, take_time
    async with ring_of(tmp_path, ("a",)) as ring:
        await erase(a := ring.agents["a"], NAME)
        await eventually(lambda: due_ms(a))
        assert 0 < due_ms(a) - clock.ms <= TURN_MS
        clock.ms = began_ms = due_ms(a)
        await until(a, NAME, "purged")
        await ring.idle()
        await ring.stop("a")

        await erase(a := await ring.start("a"), OTHER)
        await ring.advance(2 * vacuum.DELAY_S)
        assert rewrites.agents == ["a"]
        assert rested_ms <= due_ms(a) - began_ms <= rested_ms + TURN_MS
        assert due_ms(a) < await a.collector.eraser.vacuum.deadline_ms(["a"], clock.ms)
        clock.ms = due_ms(a)
        await until(a, OTHER, "purged")
        assert rewrites.agents == ["a", "a"]


def test_a_rest_that_a_wrong_clock_has_dated_ends_within_a_day():
    assert Schedule(0, int).slot_ms("eu", ["us"], NOON, SIZE, NOON + 400 * DAY) < NOON + DAY


async def test_small_database_is_rewritten_once_after_the_name_is_dropped(tmp_path, rewrites):
    async with ring_of(tmp_path, ("a", "b")) as ring:
        a = ring.agents["a"]
        await ring.stop("b")
        await a.do(entry(NAME))
        await a.do(Erase(NAME.encode(), bytes(16)))
        await ring.advance(2 * vacuum.DELAY_S)
        assert (a.collector.status().unconfirmed, rewrites.agents) == ({"b": 1}, [])
        await ring.start("b")
        await until(a, NAME, "purged")
        await ring.idle()
        assert sorted(rewrites.agents) == ["a", "b"]
        assert (await receipt_of(a.services, NAME)).purge_due_at is None


async def test_large_databases_wait_for_their_slots_without_an_alarm(tmp_path, rewrites, clock):
    async with ring_of(tmp_path, ("a", "b")) as ring:
        a, b = ring.agents.values()
        for name in (NAME, OTHER):
            await erase(a, name)
        await ring.advance(2 * vacuum.DELAY_S)
        assert rewrites.agents == []
        assert not raised(a.services)["erasure_waits"]
        assert [due_ms(each) - clock.ms for each in (b, a)] == [11 * HOUR_MS, 23 * HOUR_MS]

        clock.ms = due_ms(b)
        await eventually(lambda: due_ms(b) == 0)
        await ring.idle()
        assert rewrites.agents == ["b"]
        assert not (await receipt_of(a.services, NAME)).purged

        clock.ms = due_ms(a)
        for name in (NAME, OTHER):
            await until(b, name, "purged")
        assert rewrites.agents == ["b", "a"]
        for agent in (a, b):
            assert NAME.encode() not in bytes_of(agent.config.agent.data_dir.iterdir())

        clock.ms += 1
        await erase(a, "a later one")
        await eventually(lambda: due_ms(a), equals=clock.ms - 1 + DAY)


@pytest.mark.usefixtures("clock")
async def test_receipt_is_due_after_the_last_agents_slot(tmp_path):
    async with ring_of(tmp_path, ("a", "b")) as ring:
        a, b = ring.agents.values()
        await erase(a, NAME)
        await same_state(ring)
        receipt = await receipt_of(a.services, NAME)
        assert receipt == await receipt_of(b.services, NAME)
        complete_at = max(each.confirmed_at for each in receipt.confirmations)
        ready_s = datetime.fromisoformat(complete_at).timestamp() + 60
        slot_s = datetime.fromisoformat(receipt.purge_due_at).timestamp() - 3_600
        assert slot_s % 43_200 == 0
        assert 43_200 <= round(slot_s - ready_s, 3) < 86_400


async def test_restart_neither_advances_nor_postpones_the_rewrite(tmp_path, rewrites, clock):
    async with ring_of(tmp_path, ("a",)) as ring:
        await erase(ring.agents["a"], NAME)
        slot_ms = clock.ms + 23 * HOUR_MS
        await eventually(lambda: due_ms(ring.agents["a"]), equals=slot_ms)
        await ring.stop("a")
        await ring.start("a")
        await ring.advance(2 * vacuum.DELAY_S)
        assert rewrites.agents == []
        await ring.stop("a")
        clock.ms = slot_ms + HOUR_MS // 2
        await until(await ring.start("a"), NAME, "purged")
        assert rewrites.agents == ["a"]


async def test_request_covers_an_erasure_that_is_not_complete_yet(tmp_path, rewrites, clock):
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        await erase(a, OTHER)
        await ring.idle()
        await a.do(Erase(NAME.encode(), bytes(16)))
        await a.collector.eraser.vacuum.start_soon()
        await until(a, NAME, "purged")
        await erase(a, "a later one")
        await ring.advance(2 * vacuum.DELAY_S)
        assert (rewrites.agents, due_ms(a)) == (["a"], clock.ms + 23 * HOUR_MS)


@pytest.mark.real_time  # threads that wait for the rewrite would stop the virtual clock
async def test_erasure_completes_while_a_rewrite_runs_and_keys_expire(tmp_path, rewrites):
    async with ring_of(tmp_path, ("a",)) as ring:
        a, may_end = ring.agents["a"], Event()
        rewrites.before = may_end.wait
        try:
            await a.do(entry("stays", "key"))
            await erase(a, NAME)
            await eventually(lambda: rewrites.agents)
            ring.clock.ms = NOON + 3 * HOUR_MS
            await eventually(lambda: a.collector.status().collecting)
            await erase(a, OTHER)
            assert not (await receipt_of(a.services, NAME)).purged
        finally:
            may_end.set()
        await until(a, OTHER, "purged")
        assert rewrites.agents == ["a", "a"]
        await eventually(lambda: not a.collector.status().collecting)


@pytest.mark.real_time  # as above
async def test_erasure_during_a_rewrite_is_purged_only_by_the_next_one(tmp_path, rewrites):
    first, second = Event(), Event()

    def block():
        (first if len(rewrites.agents) == 1 else second).wait()

    async with ring_of(tmp_path, ("a",)) as ring:
        a, rewrites.before = ring.agents["a"], block
        try:
            await erase(a, NAME)
            await eventually(lambda: rewrites.agents)
            covered_lsn = a.queue.state.lsn
            await erase(a, OTHER)
            # An erasure requests its rewrite only after `complete`, once its name is dropped.
            await eventually(lambda: not a.queue.state.erased.named)
            await eventually(lambda: a.collector.eraser.vacuum.needed > covered_lsn)
            first.set()
            await until(a, NAME, "purged")
            assert not (await receipt_of(a.services, OTHER)).purged
        finally:
            first.set()
            second.set()
        await until(a, OTHER, "purged")
        assert rewrites.agents == ["a", "a"]


async def test_failing_and_overdue_rewrites_raise_the_alarm(tmp_path, rewrites, clock):
    def fail():
        raise sqlite3.OperationalError("disk I/O error")

    async with ring_of(tmp_path, ("a",)) as ring:
        a, rewrites.before = ring.agents["a"], fail
        await erase(a, NAME)
        await eventually(lambda: due_ms(a))
        clock.ms = due_ms(a)
        await eventually(lambda: any("I/O error" in each for each in a.peers.region_alarms()))
        assert not any("has not finished" in each for each in a.peers.region_alarms())
        clock.ms += HOUR_MS + 1
        assert any("has not finished" in each for each in a.peers.region_alarms())
        rewrites.before = lambda: None
        await until(a, NAME, "purged")
        assert not raised(a.services)["erasure_waits"]
