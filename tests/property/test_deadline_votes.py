"""Version 0 has a single certificate, however the majority changes and the marks are delivered.

Agents run the production certification steps. Standings are modeled as a small integer that changes
with the majority, possibly back to an earlier value. Cells are delayed and reordered.
"""

from collections import Counter
from dataclasses import dataclass, field, replace
from functools import cache
from hashlib import sha256
from random import Random
from unittest import mock

import pytest

from agent.boards.due_marks import due_marks
from agent.boards.finals.protocol import final_of, override_body, said_key, versioned_key
from agent.crdt.slot import Kind
from agent.finals import steps
from agent.finals.deadline import elected, with_deadline
from agent.finals.parts import part_of
from agent.replica.collection import SetRetentionMarks
from agent.replica.final_marks import MakeHashKey
from tests.unit.core_agents import DAY_MS, INCS, KEY_16, NOW_MS, TODAY, meet, three
from tests.unit.test_score_formats import defined

CLOSES_MS = NOW_MS + 11 * 3_600_000
DUE_MS = CLOSES_MS + 6 * 3_600_000
SEEDS, PHASES, STEPS = 60, 5, 12
DELIVERED = {Kind.DIGEST: 0.9, Kind.FROZEN: 0.15, Kind.CERTIFICATE: 0.02}  # so that votes split


@cache
def closed_ring(names, certify_after="6h"):
    """The window's space, and each agent's state once all have closed it."""
    window = {"name": "day", "grace": "0s", "certify_after": certify_after}
    with mock.patch.dict(INCS, e=505):
        agents = three(defined(windows=[window]), names=names)
    space, now_ms = agents[0].space("b", TODAY), NOW_MS + DAY_MS
    agents[0].must(MakeHashKey(KEY_16))
    for agent in agents:
        state = agent.state
        due = due_marks([space], state.catalog, state.marks, agent.name, names, state.vv, now_ms)
        agent.must(SetRetentionMarks(tuple(due)), now_ms=now_ms)
    meet(*agents, now_ms=now_ms)
    return space, {agent.name: replace(agent.state, caught_up=True) for agent in agents}


@dataclass
class Voter:
    name: str
    space: bytes
    state: object
    total: int = 0
    unreachable: frozenset = frozenset()
    cells: dict = field(default_factory=dict)
    held: dict = field(default_factory=dict)
    pending: steps.PendingWindow = field(default_factory=steps.PendingWindow)

    @property
    def final(self):
        return final_of(self.cells.items())

    def step(self, others, now_ms=DUE_MS):
        self.pending.begin_sum(self.state).read(self.total, self.state.lsn)
        final = with_deadline(self.final, self.space, self.state, now_ms, self.unreachable)
        match steps.next_action(
            self.space, self.pending, final, self.held, self.state, unreachable=self.unreachable
        ):
            case steps.CopyStandings(digest=digest):
                hash_ = sha256(bytes([self.total])).digest()
                self.held[hash_] = 1
                self.pending.copied = {digest: steps.Copied(hash_, 0)}
            case steps.KeepOut(basis=basis):
                self.pending.bans_checked = basis
            case steps.FetchRows(certificate):
                sources = [other for other in others if other.name not in self.unreachable]
                if any(certificate.hash in other.held for other in sources):
                    self.held[certificate.hash] = 1
            case steps.Say(step, mark):
                self.pending.said(step, stored=True)
                if mark.kind == Kind.CERTIFICATE:
                    slot = versioned_key(mark.kind, self.space, mark.version, self.name)[2]
                else:
                    slot = said_key(mark.kind, self.space, self.name)[2]
                self.cells[slot] = (mark.version, self.cells.get(slot, (0, 0))[1] + 1, mark.body)

    def receive(self, other, slots):
        for slot in slots:
            self.cells[slot] = max(self.cells.get(slot, ()), other.cells[slot])


def voters(names, certify_after="6h"):
    space, states = closed_ring(names, certify_after)
    return [Voter(name, space, states[name]) for name in names]


def settle(side, unreachable="", now_ms=DUE_MS):
    """Let the agents of one side of a partition finish; returns their certificates."""
    for _ in range(STEPS):
        for voter in side:
            voter.unreachable = frozenset(unreachable)
            for other in side:
                voter.receive(other, list(other.cells))
            voter.step(side, now_ms)
    return {voter.final.in_force for voter in side}


def start_timed_revision(ring):
    """Certify version 0, and let every agent's timer start version 1."""
    for voter in ring:
        voter.total = 9
    settle(ring)
    for voter in ring:
        body = override_body((), "", "timer", voter.final.known, by_majority=True)
        voter.cells[versioned_key(Kind.OVERRIDE, voter.space, 1, voter.name)[2]] = (1, 0, body)


def play(names, seed, version=0):
    """One random schedule, and then a healed ring; returns the agents."""
    rng, ring = Random(seed), voters(names)
    if version:
        start_timed_revision(ring)
    for _ in range(PHASES):
        side = rng.sample(ring, rng.choice((len(names), *[len(names) // 2 + 1] * 3)))
        total = rng.randrange(2)
        for voter in side:
            voter.total, voter.unreachable = total, frozenset(names) - {each.name for each in side}
        for _ in range(rng.randint(3, 7) * len(side)):
            voter = rng.choice(side)
            for other in side:
                slots = [slot for slot in other.cells if rng.random() < DELIVERED.get(slot[0], 0.5)]
                voter.receive(other, slots)
            voter.step(ring)
    for voter in ring:
        voter.total = 2
    settle(ring)
    return ring


@pytest.mark.parametrize("names", ["abc", "abcde"])
@pytest.mark.parametrize("version", [0, 1], ids=["first", "timed revision"])
def test_every_schedule_ends_with_one_certificate(names, version):
    seen = Counter()
    for seed in range(SEEDS):
        final = play(names, seed, version)[0].final
        (certificate,) = {
            each for _, each in final.certificates.values() if each.version == version
        }
        assert final.certified_by(names), seed
        assert sorted((*certificate.agents, *certificate.absent)) == list(names)
        assert len(certificate.agents) > len(names) / 2
        seen["deadline"] += bool(certificate.absent)
        seen["split"] += len(set(final.votes(names).values())) > 1
    assert seen["deadline"], seen
    assert seen["split"], seen


@pytest.mark.parametrize("version", [0, 1])
def test_schedules_find_a_conflict_if_one_vote_suffices(monkeypatch, version):
    monkeypatch.setattr(steps, "elected", lambda votes, _, version: elected(votes, 1, version))
    assert any(play("abc", seed, version)[0].final.conflict for seed in range(SEEDS))


@pytest.mark.parametrize(
    ("names", "absent", "certify_after", "now_ms", "certifies"),
    [
        ("abc", "c", "6h", DUE_MS, True),
        ("abcd", "d", "6h", DUE_MS, True),
        ("abc", "c", "6h", DUE_MS - 1, False),
        ("abc", "c", "6h", None, False),
        ("abc", "c", None, DUE_MS, False),
        ("abc", "bc", "6h", DUE_MS, False),
        ("abcd", "cd", "6h", DUE_MS, False),
        ("ab", "b", "6h", DUE_MS, False),
    ],
)
def test_only_a_strict_majority_certifies_after_the_deadline(
    names, absent, certify_after, now_ms, certifies
):
    side = [voter for voter in voters(names, certify_after) if voter.name not in absent]
    (certificate,) = settle(side, absent, now_ms)
    assert (certificate and certificate.absent) == (tuple(absent) if certifies else None)


def test_next_majority_certifies_the_copy_that_the_first_may_have_certified():
    a, b, c = voters("abc")
    for _ in range(STEPS):
        for voter, other in (a, b), (b, a):
            voter.unreachable = frozenset("c")
            voter.step([other])
            voter.receive(other, [slot for slot in other.cells if slot[0] == Kind.DIGEST])
    assert settle([a], "c") == {None}
    a.receive(b, list(b.cells))
    (first,) = settle([a], "c")
    b.total = c.total = 1  # c has entries that the first copy lacks
    assert settle([b, c], "a") == {first}
    assert first.absent == ("c",)


def test_copy_frozen_before_the_option_was_set_is_the_one_certified():
    a, b, c = ring = voters("abc", None)
    for _ in range(STEPS):
        for voter in ring:
            voter.step(ring)
            for other in ring:
                voter.receive(other, [slot for slot in other.cells if slot[0] == Kind.DIGEST])
    for other in (a, b):
        c.receive(other, list(other.cells))
    (unanimous,) = settle([c], "ab")
    for voter in (a, b):
        voter.state, voter.total = closed_ring("abc")[1][voter.name], 1
    assert unanimous is not None
    assert settle([a, b], "c") == {unanimous}


@pytest.mark.parametrize("certify_after", ["6h", None])
@pytest.mark.parametrize(("known", "is_certified"), [("a", True), ("ab", False)])
def test_region_that_only_another_shard_knows_blocks_certification(
    known, is_certified, certify_after
):
    """Shard 0 has not met `b`, and has yet to poll the other shard for its regions."""
    (voter,) = voters("a", certify_after)
    space, other_shard = closed_ring(known, certify_after)
    voter.pending.others = [part_of(space, other_shard["a"], 1, has_entries=True)]
    assert (settle([voter]) != {None}) == is_certified
