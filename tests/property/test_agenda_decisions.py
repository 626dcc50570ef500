"""Following changes and deadlines decides what a full scan would (tests/simulator/full_scan.py).

The simulator makes that comparison too, but its few boards change so often that they hide a missed
wake-up. Here most boards are quiet, and the collector runs after every event.
"""

from collections import Counter
from random import Random

import pytest

from agent.boards.definition import Definition, check
from agent.boards.rules.counting import BoardEntries
from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from agent.finals.certifier import Certifier
from agent.replica.board_changes import Define, Reset, Retire
from agent.replica.entries import Write
from agent.replica.exchange import ChunkLimits
from agent.replica.moderation import Erase
from agent.retention import due
from agent.retention.changed_boards import ChangedBoards
from agent.retention.expiry import Expiry
from tests.simulator import keeping
from tests.simulator.certifying import Surroundings
from tests.simulator.disk import Disk
from tests.simulator.events import ShardStep
from tests.simulator.script import settings_of
from tests.simulator.shard_events import MINUTE_MS, Layout
from tests.simulator.shards.ring import ShardedRing

EVENTS = 400  # per shard
HOUR = WindowSpec("hour", grace="5m", keep="140m")
DEFINITIONS = [
    check(Definition(rule="sum", windows=windows, review=review, key_retention="1h"))
    for windows, review in [
        ((HOUR,), None),
        ((HOUR, WindowSpec("day")), "20m"),
        ((WindowSpec("hour", keep="30m", certify_after="10m"),), None),
        ((WindowSpec("hour", keep="20m", certify=False),), None),
        ((WindowSpec("all"),), None),
    ]
]
WEIGHTS = {"pull": 45, "certify": 40, "write": 5, "time": 5, "fault": 1, "change": 1}


def play_event(ring, node, r, kind):
    agent, now_ms, board = node.agent, ring.now_ms, f"b{r.randrange(len(DEFINITIONS))}"
    member = f"m{node.shard}-{r.randrange(4)}"
    if kind == "pull":
        for peer in ring.peers(node):
            ring.pull(node, peer, ChunkLimits(rows_max=r.choice((2, 1_000, 1_000))))
    elif kind == "write":
        entry = Entry(member, add=1, key=r.choice((None, str(now_ms))), at=now_ms)
        agent.run([Write((BoardEntries(board, [entry], [0]),))], now_ms)
    elif kind == "time":
        ring.advance(now_ms + r.choice((-20, 10, 10, 15, 20, 20, 30, 70)) * MINUTE_MS)
    elif kind == "fault":
        fault = r.choice(("down", "isolate", "detach"))
        ring.begin_fault(ShardStep(now_ms, fault, node.region, shards=(node.shard,), minutes=20))
    elif node.shard:
        ring.copy_policy(node)
    elif kind == "change":
        changes = [Retire(board), Reset(board, None), Erase(member.encode(), bytes(16))]
        agent.run([r.choice(changes + [Define(board, each) for each in DEFINITIONS])], now_ms)
    else:
        peers, shards = [each.disk for each in ring.peers(node)], ring.other_shards(node.region)
        around = Surroundings(now_ms, peers, ring.unreachable(node), shards=shards)
        agent.certifying.run_survey(around)
        list(agent.certifying.work(around, r.choice((5, 500, 500))))


def run(seed, shards):
    """The first difference from a full scan, and what has happened."""
    r, seen, layout = Random(seed), Counter(), Layout(shards, frozenset(), DEFINITIONS[0])
    ring = ShardedRing(settings_of(seed, 1), layout, Disk, seen)
    nodes = [*ring]
    nodes[0].agent.run([Define(f"b{n}", each) for n, each in enumerate(DEFINITIONS)], ring.now_ms)
    for kind in r.choices([*WEIGHTS], [*WEIGHTS.values()], k=EVENTS * shards):
        if (node := r.choice(nodes)).agent:
            play_event(ring, node, r, kind)
        if node.agent:
            keeping.keep(node.agent, keeping.COMMITS_MAX, ring.now_ms, seen)
        if problems := [problem for each in nodes for problem in each.disk.problems]:
            return problems[0], seen
    return "", seen


@pytest.mark.parametrize("shards", [1, 2])
def test_agenda_decides_as_a_full_scan(shards):
    happened = Counter()
    for seed in range(4 // shards):
        problem, seen = run(seed, shards)
        assert not problem, seed
        happened += seen
    assert {"certified", "collected", "cells dropped", "shard crashed"} <= {*happened}


def ignore(*_):
    return None


def without_heard_time(expiry, now_ms, _heard_ms, tick=Expiry.tick):
    tick(expiry, now_ms, 0)


def without_new_spaces(changes, commit, committed=ChangedBoards.committed):
    changes._written.update(*(outcome.spaces for outcome in commit.outcomes))
    committed(changes, commit)


MISSED = {
    "deadline": (1, due, "next_due_ms", ignore),
    "heard time": (1, Expiry, "tick", without_heard_time),
    "covered close mark": (1, ChangedBoards, "_note_uncovered", ignore),
    "first cell": (1, ChangedBoards, "committed", without_new_spaces),
    "start": (1, ChangedBoards, "_change_all", ignore),
    "finished window": (2, Certifier, "_forget", lambda self, space: self.pending.pop(space)),
}


@pytest.mark.slow
@pytest.mark.parametrize("cause", MISSED)
def test_missed_wake_up_is_detected(monkeypatch, cause):
    shards, *patch = MISSED[cause]
    monkeypatch.setattr(*patch)
    assert any("full scan" in run(seed, shards)[0] for seed in range(6, 14))
