"""The work of an agent follows changes and deadlines, not the number or age of its boards."""

import asyncio
import sqlite3
from collections import Counter

import pytest
from msgspec.structs import replace

from agent.boards.definition import check
from agent.boards.groupings import Grouping
from agent.boards.tiers import Tier
from agent.boards.windows.spec import WindowSpec
from agent.finals import certifier, review_loop
from agent.finals.certifier import Certifier
from agent.replica.board_changes import Define, Retire
from agent.replica.moderation import Erase, LiftBan, SetBan
from agent.retention import collector
from agent.retention.expiry import Expiry
from tests import delays
from tests.integration.fixtures.finals_rig import CUP, rows, scores, shown, space_of
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.ring_rig import DAY, NOON, ring_of
from tests.integration.fixtures.sharded_ring_rig import sharded_rings
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

DAILY = check(replace(CUP, windows=(WindowSpec("day", keep="2d"),)))
LEAGUE = check(replace(DAILY, groups=(Grouping("league", size=5, tiers=(Tier("x"), Tier("y"))),)))


@pytest.fixture
def rows_read(monkeypatch):
    """Returns a function that counts the rows that SQLite returns in some seconds."""
    connect, counts = sqlite3.connect, Counter()

    def counted(_cursor, row):
        counts["rows"] += 1
        return row

    def counting(*arguments, **options):
        db = connect(*arguments, **options)
        db.row_factory = counted
        return db

    async def within(seconds):
        with delays.suspended():  # they would change how often the loops poll
            await asyncio.sleep(3)
            counts.clear()
            await asyncio.sleep(seconds)
        return counts["rows"]

    monkeypatch.setattr(sqlite3, "connect", counting)
    return within


@pytest.fixture
def no_pass(monkeypatch):
    """The pass over all boards would hide a missed wake-up."""
    monkeypatch.setattr(collector, "PASS_S", 10**6)


async def define(agent, prefix, count, definition=DAILY):
    names = [f"{prefix}-{number}" for number in range(count)]
    for name in names:
        await agent.do(Define(name, definition))
    return names


async def play_day(ring, boards, **by_member):
    await asyncio.gather(
        *(ring.agents["a"].do(scores(name, ring.clock.ms, **by_member)) for name in boards)
    )
    ring.clock.ms += DAY


async def certify_days(ring, boards, days, **by_member):
    counts = ring.agents["a"].certifier.counts
    for _ in range(days):
        expected = counts.certified + len(boards)
        await play_day(ring, boards, **by_member)
        await eventually(lambda: counts.certified, equals=expected)


async def test_rows_read_in_an_idle_minute_do_not_grow_with_boards_or_age(tmp_path, rows_read):
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        boards = await define(a, "level", 3) + await define(a, "league", 1, LEAGUE)
        await certify_days(ring, boards, 3, p=1)
        assert (young := await rows_read(60))

        await certify_days(ring, boards, 9, p=1)
        boards += await define(a, "more", 15) + await define(a, "leagues", 5, LEAGUE)
        await certify_days(ring, boards, 3, p=1)
        for name in boards[5:10]:
            await a.do(Retire(name))
        visits = 60 / collector.PASS_S  # of the pass, which now meets other kinds of boards
        assert await rows_read(60) <= young + 7 * visits


@pytest.mark.usefixtures("no_pass")
async def test_moderation_scans_only_the_windows_of_its_member(tmp_path):
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]

        async def scans_and_late(*operations):
            before = a.services.late_changes.scans
            for operation in operations:
                await a.do(operation)
                await ring.advance(2.5)
            return a.services.late_changes.scans - before, a.certifier.status().late

        boards = await define(a, "level", 8)
        await a.do(SetBan(b"eve", "", None, "", "op"))
        for name in boards[:6]:
            await a.do(scores(name, eve=9))
        await certify_days(ring, boards, 1, p=1)
        lift = LiftBan(b"eve", "", "", "op")
        assert await scans_and_late(lift) == (6, 6)
        strangers = [SetBan(b"x%d" % number, "", None, "", "op") for number in range(4)]
        strangers += [LiftBan(b"x0", "", "", "op"), Erase(b"x1", bytes(16))]
        assert await scans_and_late(*strangers) == (0, 6)
        assert await scans_and_late(SetBan(b"eve", boards[0], None, "", "op")) == (1, 5)
        assert (await scans_and_late(Erase(b"eve", bytes(16))))[1] == 0


@pytest.mark.slow
@pytest.mark.usefixtures("no_pass")
async def test_windows_sleep_until_their_deadline_or_a_peer_returns(tmp_path, monkeypatch):
    monkeypatch.setattr(certifier, "RETRIES_AT_ONCE", 0)
    by_deadline = check(replace(CUP, windows=(WindowSpec("day", certify_after="1d"),)))
    async with ring_of(tmp_path) as ring:
        a = ring.agents["a"]
        boards = await define(a, "level", 10) + await define(a, "timed", 10, by_deadline)
        await ring.stop("c")
        await play_day(ring, boards, p=1)
        await ring.all(lambda agent: agent.certifier.unreachable())
        await eventually(lambda: a.certifier.status().waiting, equals={"c": 20})
        await ring.advance(1)
        with monkeypatch.context() as asleep:
            asleep.setattr(Certifier, "_decide", lambda *_: pytest.fail("a window was polled"))
            await ring.advance(2)
        ring.clock.ms += DAY
        await eventually(lambda: a.certifier.counts.certified, equals=10)
        await ring.start("c")
        await ring.all(lambda agent: agent.certifier.counts.certified == 20)


@pytest.mark.usefixtures("no_pass")
async def test_timed_reviews_end_without_polling_the_held_windows(tmp_path, monkeypatch):
    monkeypatch.setattr(review_loop, "HELD_AT_ONCE", 0)
    monkeypatch.setattr(review_loop, "DUE_AT_ONCE", 2)
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        boards = await define(a, "level", 5, check(replace(DAILY, review="1h")))
        await certify_days(ring, boards, 1, p=1)
        await ring.advance(2)
        assert len(a.certifier.held_windows()) == len(boards)
        ring.clock.ms += DAY
        await eventually(a.certifier.held_windows, equals=[])


@pytest.mark.slow
@pytest.mark.usefixtures("no_pass")
async def test_shards_report_only_changed_boards_and_all_after_a_restart(tmp_path, monkeypatch):
    report, reported = Certifier.report, set()

    async def recording(self, since):
        reported.update((response := await report(self, since)).boards)
        return response

    monkeypatch.setattr(Certifier, "report", recording)
    monkeypatch.setattr(certifier, "BOARDS_AT_ONCE", 3)
    async with sharded_rings(tmp_path, ("a",), 2) as (first, other):
        a, (member,) = first.agents["a"], members(1, 1)
        boards = await define(a, "level", 8)
        await first.advance(5)
        reported.clear()
        await other.agents["a"].do(scores(boards[0], **{member: 7}))
        await first.advance(2)
        assert reported == {boards[0]}

        for name in boards:
            await other.agents["a"].do(scores(name, **{member: 7}))
        await other.stop("a")
        first.clock.ms = NOON + 5 * DAY
        await first.advance(2)
        spaces = [space_of(a, name) for name in boards]
        assert not any(map(a.queue.state.marks.collects, spaces))
        await other.start("a")
        await other.all(lambda agent: all(map(agent.queue.state.marks.collects, spaces)))
        for name in boards:
            assert shown(await rows(a, name)) == [(1, member, 7)]


async def test_slow_pass_reports_and_repairs_a_missed_wake_up(
    tmp_path, monkeypatch, no_missed_wake_ups
):
    monkeypatch.setattr(Expiry, "tick", lambda *_: None)
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        (board,) = await define(a, "level", 1)
        await a.do(scores(board, p=1))
        await ring.advance(1)
        ring.clock.ms += DAY
        await eventually(lambda: rows(a, board))
        assert no_missed_wake_ups.pop() == board
