"""A sharded run with a family, whose boards are reset and retired in any region."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from random import Random

from agent.boards.definition import Definition
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import Refused
from agent.region.subboard_entries import paired_entries
from agent.replica.board_changes import Define, Reset, Retire
from tests.simulator import plain
from tests.simulator.events import ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import REGIONS
from tests.simulator.shards.ring import Node
from tests.simulator.shards.world import ShardedWorld

FAMILY, BOARDS = "track.*", ("track.a", "track.b")
CHANGE_SHARE = 0.15


def has_family(seed: int) -> bool:
    """Whether a seed's sharded run has a family."""
    return 200 <= seed % 1000 < 300


class FamilyWorld(ShardedWorld):
    """Each write is also sent to a board of the family, and retried in another region."""

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        self._totals = Counter[tuple[str, bytes]]()  # by member and pair
        self._versions = dict.fromkeys(BOARDS, 0)  # the greatest that any region has written
        first = self._ring.regions[REGIONS[0]][0].agent
        assert first is not None
        first.run([Define(FAMILY, Definition(rule="sum"))], self._ring.now_ms)

    def _write(self, event: ShardStep) -> None:
        super()._write(event)
        r, name = Random(event.at), event.member
        board = r.choice(BOARDS)
        entry = Entry(name, add=event.number, key=str(event.at), at=event.at)
        pairs = {self._enter(self._node(region, name), board, entry) for region in REGIONS[:2]}
        for pair in filter(None, pairs):
            self._totals[name, pair] += event.number
        self.seen["entry on both sides of a reset"] += len(pairs - {b""}) > 1
        if r.random() < CHANGE_SHARE:
            self._change(self._ring.regions[r.choice(REGIONS)][0], r, event.at)

    def _enter(self, node: Node, board: str, entry: Entry) -> bytes:
        """The pair under which a node has counted an entry; empty if it has not."""
        by_board = [BoardEntries(board, [entry], [0])]
        try:
            (paired,), _ = paired_entries(node.disk.state().catalog, by_board, partial=False)
        except Refused as error:
            self.seen["entry for a retired board"] += error.code == "board_retired"
            return b""
        is_counted = self._submit(node, paired.board, paired.entries[0])
        return paired.entries[0].member.encode() if is_counted else b""

    def _change(self, node: Node, r: Random, now_ms: int) -> None:
        board = r.choice(BOARDS)
        change = Retire(board) if r.random() < 0.3 else Reset(board, None)
        if node.agent is not None and node.agent.run([change], now_ms) == [True]:
            version = _version(node, board)
            self.seen["concurrent changes of a board"] += version <= self._versions[board]
            self._versions[board] = max(self._versions[board], version)

    def _unfinished(self) -> Iterator[str]:
        yield from super()._unfinished()
        for region in REGIONS:
            for node in self._ring.regions[region]:
                versions = {board: _version(node, board) for board in BOARDS}
                if versions != self._versions:
                    yield f"{node}: the versions are {versions}, not {self._versions}"
                yield from self._wrong_totals(region, node)

    def _wrong_totals(self, region: str, node: Node) -> Iterator[str]:
        space = node.disk.state().catalog.board(FAMILY).space
        for (name, pair), total in self._totals.items():
            slots = plain.slots_of(node.disk.values(), space, pair)
            is_erased = name.encode() in self._oracle.erased
            self.seen["pair of an erased member"] += is_erased
            if is_erased or node != self._node(region, name):
                if slots:
                    yield f"{node}: has cells of {pair!r}, which is erased or in another shard"
            elif plain.total(slots) != total:
                yield f"{node}: {pair!r} has {plain.total(slots)}, not {total}"


def _version(node: Node, board: str) -> int:
    subboard = node.disk.state().catalog.subboard(board)
    return -1 if subboard is None else subboard.version
