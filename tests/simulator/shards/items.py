"""A sharded run with item boards and counter resets, whose names are also those of players."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from random import Random

from agent.boards.bans import EVERYWHERE
from agent.boards.definition import COUNTERS, Definition
from agent.entry import Entry
from agent.replica.board_changes import Define
from agent.replica.corrections import Correct
from agent.replica.moderation import SetBan
from agent.replica.operation import Corrected
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.events import ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import MEMBERS, REGIONS
from tests.simulator.shards.ring import Node
from tests.simulator.shards.world import ShardedWorld

VIEWS, LIKES = "views", "likes"
RESET_SHARE = 0.25


def has_items(seed: int) -> bool:
    """Whether a seed's sharded run has item boards."""
    return 800 <= seed % 1000 < 900


class ItemWorld(ShardedWorld):
    """Each write also views and likes an item, and all regions increment or reset a counter."""

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        self._views, self._increments = Counter[str](), Counter[str]()
        self._likes = defaultdict[str, set[str]](set)
        self._offsets = Counter[str]()  # of the latest reset: its value, less what it had seen
        self._banned = set[str]()
        first = self._ring.regions[REGIONS[0]][0].agent
        assert first is not None
        for board, rule in ((VIEWS, "sum"), (LIKES, "distinct")):
            first.run([Define(board, Definition(rule=rule, members="items"))], self._ring.now_ms)

    def _write(self, event: ShardStep) -> None:
        super()._write(event)
        r, name, node = Random(event.at), event.member, self._node(event.region, event.member)
        if node.agent is None:
            return
        view = Entry(name, add=event.number, key=str(event.at), at=event.at)
        if not self._submit(node, VIEWS, view):
            self._fail([f"{node} rejected a view of the item {name}"])
        self._views[name] += event.number
        self._submit(self._node(r.choice(REGIONS), name), VIEWS, view)  # a retry
        self.seen["item of an erased name written"] += name.encode() in self._oracle.erased
        if self._submit(node, LIKES, Entry(name, actor=(actor := r.choice(MEMBERS)))):
            self._likes[name].add(actor)
        for each in (self._node(region, name) for region in REGIONS):  # in the order of reset keys
            if each.agent is not None and r.random() < RESET_SHARE:
                self._reset(each.agent, event, r.choice((None, 0, 5)))
            elif self._submit(each, COUNTERS, Entry(name, add=event.number)):
                self._increments[name] += event.number

    def _reset(self, agent: SimulatedAgent, event: ShardStep, value: int | None) -> None:
        member, space = event.member.encode(), agent.state.catalog.board(COUNTERS).space
        slots = plain.slots_of(agent.disk.values(), space, member)
        known = sum(cell[0] for slot, cell in slots.items() if slot[:1] == b"+")
        reset = Correct(COUNTERS, member, value, at_ms=event.at, key=agent.name.encode())
        if isinstance(agent.run([reset], event.at)[0], Corrected):
            self._offsets[event.member] = (value or 0) - known
            self.seen["counter reset beside an increment"] += known < self._increments[event.member]
            self.seen["counter reset during a split"] += self._ring.is_splitting

    def _moderate(self, agent: SimulatedAgent, event: ShardStep) -> None:
        super()._moderate(agent, event)
        if event.act == "ban":
            for scope in (EVERYWHERE, agent.state.catalog.board(VIEWS).scope):
                agent.run([SetBan(event.member.encode(), scope, None, "spam", "ops")], event.at)
            self._banned.add(event.member)

    def _unfinished(self) -> Iterator[str]:
        yield from super()._unfinished()
        for name in MEMBERS:
            for region in REGIONS:
                node = self._node(region, name)
                yield from (f"{node}: {name} {each}" for each in self._item_problems(node, name))

    def _item_problems(self, node: Node, name: str) -> Iterator[str]:
        state, member, erased = node.disk.state(), name.encode(), self._oracle.erased
        counter = self._increments[name] + self._offsets[name]
        scores = {VIEWS: self._views[name], LIKES: len(self._likes[name]), COUNTERS: counter}
        for board_name, expected in scores.items():
            board = state.catalog.board(board_name)
            slots = plain.slots_of(node.disk.values(), board.space, member)
            totals = node.disk.snapshot().totals_of([(board.space, member)]).values()
            if (stored := {plain.total(slots), sum(each.score for each in totals)}) != {expected}:
                yield f"has {sorted(stored)} on {board_name}, not {expected}"
            if any(b"C" + actor in slots for actor in erased):
                yield "has an erased actor"
            is_banned = board_name == VIEWS and name in self._banned
            if board.has_items and state.bans.hides(member, board.scope) != is_banned:
                yield f"is {'shown' if is_banned else 'hidden'} on {board_name}"
