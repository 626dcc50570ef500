"""Served final standings never change on a sharded ring, and the simulator detects faults."""

from collections import Counter
from dataclasses import replace
from itertools import chain, count

import pytest

from agent.boards.bans import Bans
from agent.boards.finals.protocol import Final
from agent.finals import certifier
from agent.finals.certifier import Certifier
from agent.finals.drafting import merged_list
from agent.finals.steps import next_action
from agent.finals.surveys import shared_expiry
from agent.replica import bridge
from agent.replica.received import Merge
from agent.retention.cutoff import Cutoff
from agent.store import split
from tests.simulator import certifying, simulate
from tests.simulator.events import START_MS, ShardStep
from tests.simulator.report import play
from tests.simulator.script import settings_of
from tests.simulator.shard_events import MINUTE_MS, REGIONS, layout_of
from tests.simulator.shards.ring import ShardedRing

pytestmark = pytest.mark.slow

SEEDS = (0, 1, 3, 28)
SITUATIONS = {
    "ban done",
    "came after a final",
    "certified with shards = 1",
    "certified with shards = 2",
    "certified with shards = 4",
    "conflict ended by a revision",
    "conflict shown",
    "empty shard",
    "excluded agent returned",
    "member hidden from a list",
    "name taken out of a final",
    "override",
    "override of a final",
    "second agent of a region excluded",
    "shard crashed",
    "shard lagged",
    "shards certified by deadline",
    "shards certified by override",
    "shards certified unanimously",
    "split into 2 shards",
    "split into 4 shards",
    "split with final standings",
    "window expired",
    "window waits for an unknown shard",
}


def step(minute, act, region_name="", *fields, **named):
    return ShardStep(START_MS + minute * MINUTE_MS, act, region_name, *fields, **named)


def work(minute):
    return [step(minute, "work", chance=chance) for chance in range(24)]


def run(script, shards=2, *, sqlite=False):
    """Play a script on a ring with a deadline. The first window closes at minute 60."""
    seed = next(
        seed
        for seed in count()
        if layout_of(seed)[:2] == (shards, frozenset())
        and layout_of(seed).definition.windows[0].certify_after
    )
    return play(replace(settings_of(seed, 1, theme="shards"), sqlite=sqlite), script)


# Even members are in shard 1 of 2.
WRITES = [step(1, "write", REGIONS[n % 3], f"m{n}", 1 + n % 3) for n in range(6)]
SHARD_DOWN = [
    *WRITES,
    *(step(2, "down", name, shards=(1,), minutes=70) for name in REGIONS),
    *work(61),
]
DETACHED_BEYOND_KEEP = [
    WRITES[0],
    step(2, "detach", "c", shards=(1,), minutes=120),
    *work(61),
    *work(100),
]
ISOLATED_OVERRIDE = [
    *WRITES,
    step(2, "isolate", "c", shards=(0, 1), minutes=70),
    *work(66),
    step(67, "override", "c"),
    *work(68),
]


def bans_everywhere(minute):
    return [step(minute, "ban", name, f"cheat {minute} {name}") for name in REGIONS]


# m1 is banned before the window closes. Each region then publishes digests that the others do not
# receive yet: the first round of bans starts its cutoff, and the second comes after that cutoff.
BANS_AROUND_CUTOFF = [
    *WRITES,
    step(2, "ban", "a", "m1"),
    *work(3),
    *(step(4, "detach", name, shards=(1,), minutes=57) for name in REGIONS),
    *work(61),
    *(step(61, "lag", name, shards=(0,), minutes=5) for name in REGIONS),
    *work(62),
    *bans_everywhere(65),  # the next cutoff is a multiple of 64 s, so it lasts for 48 s
    *work(65),
    *bans_everywhere(66),
    *work(67),
    *work(68),
]
SPLIT = [
    *WRITES,
    *work(61),
    step(62, "down", "a", shards=(1,), minutes=1),
    step(62, "split", "a"),
    step(63, "erase", "b", "m2"),
    step(64, "split", "b"),
]


def test_seeds_pass_and_include_every_situation():
    seen = Counter()
    for seed in SEEDS:
        report = simulate(seed, theme="shards")
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert SITUATIONS - seen.keys() == set()


def test_unfinished_revision_elsewhere_does_not_hide_a_conflict():
    """a's override knows version 0 and has the same number, but c's list was made without it."""
    world = run(
        [
            *ISOLATED_OVERRIDE,
            step(69, "override", "a"),
            step(69, "lag", "b", shards=(0,), minutes=10),
            *work(73),
        ]
    )
    assert not world.problems
    assert world.seen["conflict ended by a revision"]


def test_revision_ends_a_conflict_although_a_concurrent_one_excludes_its_agent():
    """Both operators saw both lists, and only c's revision is certified."""
    script = [
        *ISOLATED_OVERRIDE,
        *work(73),
        step(74, "isolate", "c", shards=(0, 1), minutes=5),
        step(74, "lag", "b", shards=(0,), minutes=10),
        step(75, "override", "a"),
        step(75, "override", "c"),
        *work(76),
    ]
    world = run(script)
    assert not world.problems
    assert world.seen["conflict ended by a revision"] == len(REGIONS)


def without_unknown_shards(ring, name, others=ShardedRing.other_shards):
    return [node for node in others(ring, name) if node is not None]


def unlimited_in_other_shards(self, board, expiry=Certifier.expiry):
    shared = expiry(self, board)
    limits = shared and shared.known_ms is not None and dict.fromkeys(shared.limits, "~")
    return shared._replace(limits=limits) if limits else shared


def without_other_windows(*arguments):
    return shared_expiry(*arguments)._replace(windows=())


def drop_all_bans(self, _erased_names):
    self._bans = Bans()


def concatenated(copy, shards, *arguments):
    return merged_list(copy, [chain(*shards)], *arguments)


FAULTS = {
    "unknown shard is empty": (
        (ShardedRing, "other_shards", without_unknown_shards),
        SHARD_DOWN,
        "the score None",
    ),
    "shard expires on its own": (
        (Certifier, "expiry", unlimited_in_other_shards),
        DETACHED_BEYOND_KEEP,
        "expires before shard 0",
    ),
    "shard 0 expires what it has no cells of": (
        (certifier, "shared_expiry", without_other_windows),
        DETACHED_BEYOND_KEEP,
        "expires before all regions have certified",
    ),
    "override replaces lists that it never saw": (
        (Final, "known", None),
        ISOLATED_OVERRIDE,
        "replaces a list that it did not know",
    ),
    "cutoff drops the bans of members that were not erased": (
        (Cutoff, "_drop_bans", drop_all_bans),
        BANS_AROUND_CUTOFF,
        "gives m1 the score 2, not None",
    ),
    "shards are not merged": ((certifying, "merged_list", concatenated), WRITES, "is ranked"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_fault_is_detected(monkeypatch, fault):
    patch, script, problem = FAULTS[fault]
    assert not run(script).problems
    monkeypatch.setattr(*patch)
    assert problem in str(run(script).problems)


def test_standings_are_copied_as_of_the_cutoff():
    world = run(BANS_AROUND_CUTOFF)
    assert not world.problems
    assert world.seen["copied as of a cutoff"]


def test_digest_despite_unconfirmed_clock_or_conversion_is_detected(monkeypatch):
    def always_publishing(*arguments, **options):
        return next_action(*arguments, **options | {"may_publish": True})

    monkeypatch.setattr(certifier, "next_action", always_publishing)
    reports = (simulate(seed, theme="shards") for seed in SEEDS)
    assert any("published a digest while" in str(report.problems) for report in reports)


def test_split_of_real_files_keeps_every_version(monkeypatch):
    world = run(SPLIT, shards=1, sqlite=True)
    assert not world.problems
    assert world.seen["split with final standings"] == len(REGIONS)
    monkeypatch.setattr(split, "SHARDED_KINDS", {})
    assert "version 0 has disappeared" in str(run(SPLIT, shards=1, sqlite=True).problems)


BRIDGED = [
    *WRITES,
    step(2, "split", "a"),
    *(step(3, "write", REGIONS[n % 3], f"m{n}", 2) for n in range(8)),
    step(3, "ban", "b", "m1"),
    step(3, "erase", "a", "m2"),
    step(4, "work", chance=1),
    step(5, "down", "a", shards=(1, 2), minutes=1),
    *work(7),
    *work(61),
    step(62, "write", "a", "m3", 1),
    *work(70),
    step(71, "split", "b"),
    *work(72),
]


@pytest.mark.parametrize("sqlite", [False, True])
def test_rows_cross_during_a_split_and_its_deadline_excludes_nobody(sqlite):
    world = run(BRIDGED, sqlite=sqlite)
    assert not world.problems
    assert world.seen["rows bridged to more shards"]
    assert world.seen["rows bridged to fewer shards"]
    assert world.seen["shard crashed during a split"]
    assert world.seen["converged during a split"]
    assert world.seen["shards certified unanimously"]
    assert not world.seen["shards certified by deadline"]


def skipping_parent(state, log, parent, cursor_on=bridge.cursor_on):
    """Assume that the whole log of the parent was read."""
    cursor = cursor_on(state, log, parent)
    return cursor._replace(lsn=max(cursor.lsn, parent.lsn if parent else 0))


BRIDGE_FAULTS = {
    "ordinary cursor": ("merge_of", lambda peer, chunk: Merge(peer, replace(chunk, start=0), None)),
    "every row crosses": ("crosses", lambda *_: True),
    "no policy crosses": ("POLICY_SPACES", ()),
    "parent is skipped": ("cursor_on", skipping_parent),
}


@pytest.mark.parametrize("fault", BRIDGE_FAULTS)
def test_fault_of_the_bridge_is_detected(monkeypatch, fault):
    monkeypatch.setattr(bridge, *BRIDGE_FAULTS[fault])
    assert run(BRIDGED).problems


def test_both_sides_of_a_partition_can_certify_the_same_revision():
    """Only one of the two certificates is by agents that knew the other side's earlier list."""
    report = simulate(657, theme="shards")
    assert report.ok, report.problems
