"""A sharded run in which regions merge guests into users, and may stop between the two steps."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import product
from random import Random

from agent.boards.definition import Definition, check
from agent.entry import Entry
from agent.replica.board_changes import Define
from agent.replica.member_merges import MemberQuery, Pair, WriteMerge
from agent.replica.merge_plans import Plan, Planner
from tests.oracles.scores import score_of
from tests.simulator import plain
from tests.simulator.events import ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.memory_store import MemoryStore
from tests.simulator.script import Settings
from tests.simulator.shard_events import REGIONS
from tests.simulator.shards.leagues import KeeperWorld

RULES = ("sum", "best", "mean")  # also the names of the boards
USER = "m7"
TARGETS = {"m3": "m4", "m4": USER, "m5": USER, "m6": USER}  # in the order of the chain
PAIRS = [Pair(guest.encode(), user.encode()) for guest, user in TARGETS.items()]


def has_merges(seed: int) -> bool:
    """Whether a seed's sharded run merges members."""
    return 400 <= seed % 1000 < 500


def planned(pair: Pair, board: str, guest: MemoryStore, user: MemoryStore, now_ms: int) -> Plan:
    """The product's plan for one board, from the stores of the two members' shards."""
    located = guest.snapshot().locate([pair.guest])
    planner = Planner(guest.state(), pair, located, board.__eq__)
    of_guest, of_user = (
        MemberQuery(pair, member, planner.places).read(store.load, store.state(), now_ms)
        for member, store in zip(pair, (guest, user), strict=True)
    )
    return planner.plan(of_guest, of_user, now_ms, is_unlimited=False)


class MergeWorld(KeeperWorld):
    """After healing and one more merge of each guest, the user must have every entry once."""

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        self._numbers = defaultdict[str, list[int]](list)
        first = self._ring.regions[REGIONS[0]][0].agent
        assert first is not None
        for rule in RULES:
            first.run([Define(rule, check(Definition(rule=rule)))], self._ring.now_ms)

    def _write(self, event: ShardStep) -> None:
        super()._write(event)
        r = Random(event.at)
        name, number = r.choice([*TARGETS, USER]), r.randint(-20, 50)
        for rule in RULES:
            entry = Entry(name, add=number, key=str(event.at), at=event.at)
            entry = Entry(name, score=abs(number)) if rule == "best" else entry
            nodes = [self._node(region, name) for region in r.choices(REGIONS, k=2)]  # a retry
            if sum(self._submit(node, rule, entry) for node in nodes):
                self._numbers[rule].append(abs(number) if rule == "best" else number)
            for region in r.sample(REGIONS, 2):
                self._merge(region, rule, r.choice(PAIRS), is_interrupted=r.random() < 0.3)

    def _merge(self, region: str, board: str, pair: Pair, *, is_interrupted: bool = False) -> None:
        nodes, now_ms = [self._node(region, name.decode()) for name in pair], self._ring.now_ms
        plan = planned(pair, board, nodes[0].disk, nodes[1].disk, now_ms)
        if not (transfers := plan.transfers()):
            return
        for node, changes in zip(nodes, zip(*transfers, strict=True), strict=True):
            if not node.agent or node.agent.run([WriteMerge(pair, changes)], now_ms) != [True]:
                return
            if is_interrupted:
                self.seen["merge interrupted"] += 1
                return
        self.seen["merge of a closed bucket"] += any(each.sliding for each in plan.windows)
        self.seen["merge of a tier"] += any(each.transfer for each in plan.tiers)
        self.seen["merge between shards" if nodes[0] != nodes[1] else "merge in one shard"] += 1
        self.seen["merge in an isolated region"] += self._ring.has("isolate", nodes[0])
        self.seen["merge during a split"] += self._ring.is_splitting

    def _heal(self) -> None:
        super()._heal()
        self._converge()
        for region, rule, pair in product(REGIONS, RULES, PAIRS):
            self._merge(region, rule, pair)

    def _unfinished(self) -> Iterator[str]:
        yield from super()._unfinished()
        for region, rule, name in product(REGIONS, self._numbers, [*TARGETS, USER]):
            node, numbers = self._node(region, name), self._numbers[rule]
            expected = score_of(rule, numbers) if name == USER else None
            board = node.disk.state().catalog.board(rule)
            slots = plain.slots_of(node.disk.values(), board.space, name.encode())
            standing = board.scoring.standing_of(slots.items())
            if (score := standing and standing.score) != expected:
                yield f"{node}: {name} has {score} on {rule}, not {expected}"
