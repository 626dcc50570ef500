"""Deletions remove all that is due and nothing that is needed, and mistakes are detected."""

from collections import Counter

import pytest

from agent.boards import definition_changes, due_marks
from agent.boards.catalog import Board
from agent.boards.finals.protocol import Final
from agent.boards.windows.retention_marks import RetentionMarks
from agent.crdt.slot import Kind
from agent.errors import Unavailable
from agent.finals.kept_windows import KeptWindows
from agent.replica.state import State
from agent.retention import due, list_expiry
from agent.retention.heard_time import HeardTime
from tests.simulator import simulate
from tests.simulator.events import START_MS, ShardStep
from tests.simulator.report import play
from tests.simulator.script import settings_of
from tests.simulator.shard_events import MINUTE_MS, REGIONS, layout_of
from tests.simulator.shards import leagues

pytestmark = pytest.mark.slow


def step(minute, act, region="", *args, **options):
    return ShardStep(START_MS + minute * MINUTE_MS, act, region, *args, **options)


def work(*minutes):
    return [step(minute, "work", chance=chance) for minute in minutes for chance in range(24)]


def fault(minute, act, region="c"):
    return step(minute, act, region, shards=(0, 1), minutes=200)


def keep(minute, region, minutes):
    return step(minute, "keep", region, number=minutes)


def run(script, shards=1, *, league=False, review=False):
    """The first window closes at minute 60, and expires at 90. `keep_finals` is 10 minutes."""
    seed = next(
        seed
        for seed in range(900, 1000)
        if (layout := layout_of(seed)).shards == shards
        and (bool(layout.definition.groups), bool(layout.definition.review)) == (league, review)
    )
    return play(settings_of(seed, 1, theme="shards"), script)


def deletions(world):
    return sum(count for what, count in world.seen.items() if what.startswith("lists "))


WRITES = [step(1, "write", REGIONS[n % 3], f"m{n}", 2) for n in range(4)]
CERTIFIED = [*WRITES, *work(61, 75)]
DUE_AT_180 = [keep(0, "a", 120), *WRITES, *work(61, 95)]
CUT_OFF = [*DUE_AT_180, fault(96, "isolate")]
UNSET_IN_PARTITION = [*CUT_OFF, keep(97, "c", 0), *work(185)]
CLOCK_AHEAD = [*DUE_AT_180, fault(96, "clock"), *work(97), keep(98, "a", 0)]
DELETE = [step(97, "retire", "a"), step(97, "delete", "a")]
LATE_WRITE = step(99, "write", "c", "m5", 1)
CHANGED = [*CUT_OFF, *DELETE, keep(98, "c", 60), keep(98, "c", 0), LATE_WRITE]
RESET = [*CUT_OFF, *DELETE, keep(98, "c", 0), step(98, "reset", "c"), LATE_WRITE]
SCENARIOS = {
    "unset in a partition": (UNSET_IN_PARTITION, 0),
    "unset after one clock passed the deadline": (CLOCK_AHEAD, 0),
    "unset after the deletion": ([*CERTIFIED, *work(95), keep(96, "c", 0)], 1),
    "lowered by the losing definition": (
        [*CUT_OFF, keep(97, "a", 10), keep(98, "c", 0), *work(99)],
        1,
    ),
    "deleted while written and changed": (CHANGED, 1),
    "deleted while reset": (RESET, 1),
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_concurrent_outcome(name):
    script, expected = SCENARIOS[name]
    world = run(script)
    assert (world.problems, deletions(world)) == ([], expected)


def test_seeds_pass_and_include_every_situation():
    seen = Counter()
    for seed in (908, 919):
        report = simulate(seed, theme="shards")
        assert not report.problems, report.command
        seen.update(report.faults)
    assert seen.keys() >= {
        "approve done",
        "clock ahead",
        "keep in a partition",
        "league row expired",
        "lists deleted on request",
        "lists expired with shards = 1",
        "lists expired with shards = 4",
        "shard crashed",
    }


def test_deletion_reaches_a_stopped_shard():
    stop = step(96, "down", "b", shards=(1,), minutes=200)
    world = run([*CUT_OFF, stop, *DELETE, LATE_WRITE, *work(100)], 2, league=True, review=True)
    assert (world.problems, deletions(world), world.writes) == ([], 1, 5)
    assert world.seen["delete in a partition"]


@pytest.mark.parametrize("shards", [1, 2])
def test_list_waits_for_a_slow_league(monkeypatch, shards):
    moves, script = leagues._Process.moves, [*CERTIFIED, *work(95)]

    async def slow_in_last_shard(process, query):
        if process.shard == shards - 1 and process.now_ms() <= script[-1].at:
            raise Unavailable("busy", "the list is being fetched")
        return await moves(process, query)

    monkeypatch.setattr(leagues._Process, "moves", slow_in_last_shard)
    world = run(script, shards, league=True)
    assert (world.problems, deletions(world)) == ([], 1)

    if shards == 1:
        monkeypatch.setattr(list_expiry, "leagues_of", lambda _: ())
    else:  # ignore only the other shards
        monkeypatch.setattr(
            due, "due_deletions", lambda *args: list_expiry.due_deletions(*args[:-1], None)
        )
    assert "had applied it to the league" in run(script, shards, league=True).problems[0]


def test_held_list_waits_for_its_approval(monkeypatch):
    script = [*CERTIFIED, *work(95)]
    world = run(script, review=True)
    assert (world.problems, deletions(world)) == ([], 1)
    monkeypatch.setattr(Final, "is_held", False)
    assert "while it was held" in run(script, review=True).problems[0]


def test_deleting_a_revisable_list_is_detected(monkeypatch):
    deletable = list_expiry.Retention.deletable
    monkeypatch.setattr(list_expiry.Retention, "deletable", lambda *args: deletable(*args[:2], "~"))
    monkeypatch.setattr(
        RetentionMarks, "deleted", lambda marks, series: marks.window(Kind.DELETED, series, "a")
    )
    assert "while it could be revised" in run([*WRITES, *work(75)]).problems[0]


def only_while_set(state, space, deletes_lists=State.deletes_lists):
    return deletes_lists(state, space) and any(map(list_expiry.retentions_of, state.catalog))


OWN_CLOCK = HeardTime, "at", lambda _self, _state, _wall_ms, now_ms: now_ms


@pytest.mark.parametrize(
    ("mistake", "script", "problem"),
    [
        (OWN_CLOCK, CLOCK_AHEAD, "passed its deadline"),
        (OWN_CLOCK, UNSET_IN_PARTITION, "passed its deadline"),
        ((State, "deletes_lists", only_while_set), CERTIFIED, "no longer deleted"),
        ((KeptWindows, "take_deleted", lambda *_: ()), DUE_AT_180, "still has a list"),
        ((due_marks, "_for_removed", lambda *_: ()), CHANGED, "still has the cells"),
        ((definition_changes, "VERSION_MAX", 4), CHANGED, "no longer deleted"),
        ((Board, "has_deleted", lambda board, _: bool(board.deleted)), RESET, "lost the score"),
    ],
)
def test_a_mistake_is_detected(monkeypatch, mistake, script, problem):
    monkeypatch.setattr(*mistake)
    assert problem in str(run(script).problems)
