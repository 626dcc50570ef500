"""A sharded run that deletes history, by `keep_finals` and on request."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from random import Random

from msgspec.structs import replace

from agent.boards.definition import check
from agent.boards.finals.protocol import Final
from agent.crdt.cell import Row, Value
from agent.crdt.slot import Kind
from agent.crdt.space import BOARDS_SPACE, board_prefix
from agent.crdt.tier import tier_slot, tiers_space
from agent.replica.board_changes import Define, Delete, Reset, Retire
from agent.replica.final_marks import AddMarks, approval_cell
from agent.replica.operation import Operation
from agent.shards import shard_of
from agent.store.lists.marks import final_in
from tests.simulator import plain
from tests.simulator.events import ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import BOARD, LEAGUE, MINUTE_MS, REGIONS
from tests.simulator.shards.judge import Judge, end_ms
from tests.simulator.shards.leagues import LeagueWorld
from tests.simulator.shards.oracle import Oracle
from tests.simulator.shards.ring import Node, ShardedRing

KEEP_MS = 30 * MINUTE_MS


def _generation(space: bytes) -> int:
    return int.from_bytes(space[1 + space[0] :][:4])


class DeletionJudge(Judge):
    """Derives what may be deleted from the acknowledged requests and the true time.

    definitions: by cell value, when each was written, and its `keep_finals` in ms or 0.
    requested_ms: the `keep_finals` of the definition that is being written.
    deleted: the generations whose deletion was acknowledged.
    gone: the windows whose lists some agent has deleted.
    """

    def __init__(self, ring: ShardedRing, oracle: Oracle, seen: Counter[str]) -> None:
        super().__init__(ring, oracle, seen)
        self.definitions: dict[Value, tuple[int, int]] = {}
        self.requested_ms = 10 * MINUTE_MS
        self.deleted, self.approved, self.gone = set[int](), set[bytes](), set[bytes]()
        self._stored: dict[tuple[str, bytes], frozenset[bytes]] = {}
        self._dropped = set[tuple[str, bytes]]()
        self._reachable_ms = dict.fromkeys(REGIONS, 0)

    def problems(self, node: Node, own: list[Row]) -> Iterator[str]:
        """Check each window's first deletion, and that no region reverts one."""
        if node.shard:
            return
        for row in own:
            if row.space == BOARDS_SPACE and row.slot[0] == Kind.DEFINITION:
                self.definitions.setdefault(row.value, (self._ring.now_ms, self.requested_ms))
        for space in sorted(self._oracle.results):
            final, place = final_in(node.disk.snapshot(), space), (node.region, space)
            name, before = plain.split(space)[1], self._stored.get(place, frozenset())
            stored = self._stored[place] = final.hashes.intersection(node.disk.lists_of(space))
            if place in self._dropped and not final.is_deleted:
                yield f"{node}: {name} is no longer deleted"
            if final.hashes and (final.is_deleted or before - stored):
                self._dropped.add(place)
                if space not in self.gone:
                    self.gone.add(space)
                    needs = self._needs(node, space, final)
                    yield from (f"{node}: {name} was deleted {need}" for need in needs)

    def note_contacts(self) -> None:
        """Call before each round of replication."""
        for region, (first, *_) in self._ring.regions.items():
            if first.agent and not self._ring.has("isolate", first):
                self._reachable_ms[region] = self._ring.now_ms

    def _needs(self, node: Node, space: bytes, final: Final) -> Iterator[str]:
        """The reasons why a window's lists have to stay."""
        if _generation(space) in self.deleted:
            self._seen["lists deleted on request"] += 1
            return
        regions, current = self._ring.regions.values(), final.in_force
        assert current is not None
        self._seen[f"lists expired with shards = {node.id.count}"] += 1
        if not self._is_past_deadline(space):
            yield "before all agents had passed its deadline"
        if current.review and space not in self.approved:
            yield "while it was held"
        is_collected = plain.Gone(node.disk.values()).collected(space)
        if not is_collected or self._ring.now_ms < end_ms(space) + KEEP_MS:
            yield "while it could be revised"
        tiers, slot = tiers_space(BOARD, _generation(space)), tier_slot(LEAGUE.name)
        for row in self._windows[space].copies[current.hash]:
            if row.groups and row.member and row.member not in self._oracle.erased:
                self._seen["league row expired"] += 1
                for home in (nodes[shard_of(row.member, len(nodes))] for nodes in regions):
                    tier = home.disk.value((tiers, row.member, slot))
                    if tier is None or tier[:2] < (end_ms(space), current.version):
                        yield f"before {home} had applied it to the league"

    def _is_past_deadline(self, space: bytes) -> bool:
        """Whether all regions were reachable after a deadline that was not overruled in time."""
        written = self.definitions.items()
        deadlines = {value: end_ms(space) + keep_ms for value, (_, keep_ms) in written if keep_ms}
        return any(
            deadline_ms <= min(self._reachable_ms.values())
            and not any(other > value and at_ms < deadline_ms for other, (at_ms, _) in written)
            for value, deadline_ms in deadlines.items()
        )


class DeletionWorld(LeagueWorld):
    """Adds changes of the board and approvals to the requests, and checks only deletions."""

    _judge: DeletionJudge

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        self._judge = DeletionJudge(self._ring, self._oracle, self.seen)

    def _play(self, event: ShardStep) -> None:
        node, judge = self._ring.regions[event.region or REGIONS[0]][0], self._judge
        if event.act not in ("keep", "approve", "reset", "retire", "delete"):
            super()._play(event)
        elif node.agent is not None:
            judge.requested_ms = event.number * MINUTE_MS if event.act == "keep" else 0
            if node.agent.run([self._request(node, event)], self._ring.clock_ms(node))[0] is True:
                judge.deleted.update([event.number] if event.act == "delete" else ())
                self.seen[f"{event.act} done"] += 1
                self.seen[f"{event.act} in a partition"] += bool(self._ring.unreachable(node))
            self._check(node)

    def _request(self, node: Node, event: ShardStep) -> Operation:
        if event.act == "keep":
            hour, ever = (definition := self._layout.definition).windows
            hour = replace(hour, keep_finals=f"{event.number}m" if event.number else None)
            return Define(BOARD, check(replace(definition, windows=(hour, ever))))
        if event.act == "approve":
            marks, shard = [], node.disk.state().shard
            for space in sorted(self._oracle.results):
                if (final := final_in(node.disk.snapshot(), space)).in_force and final.is_held:
                    marks.append(approval_cell(shard, space, final.in_force.version, event.at))
                    self._judge.approved.add(space)
            return AddMarks(tuple(marks))
        if event.act == "delete":
            return Delete(BOARD, event.number, event.number)
        return Reset(BOARD, None) if event.act == "reset" else Retire(BOARD)

    def _work(self, r: Random | None) -> None:
        self._judge.note_contacts()
        running = (node for node in self._ring if node.agent)
        self.seen["clock ahead"] += any(self._ring.has("clock", node) for node in running)
        super()._work(r)

    def _end(self) -> None:
        """Heal, and pass all deadlines. Then unset `keep_finals`, and restart a region."""
        ring, first = self._ring, REGIONS[0]
        ring.heal()
        ring.finish_split()
        for _ in range(2):
            self._advance(ring.now_ms + plain.DAY_MS)
            self._converge()
            self._play(ShardStep(ring.now_ms, "approve", first))
        self._fail(self._unfinished())
        self._play(ShardStep(ring.now_ms, "keep", first))
        self._play(ShardStep(ring.now_ms, "down", REGIONS[1], shards=(0,)))
        ring.heal()
        self._converge()
        self._fail(self._unfinished())

    def _unfinished(self) -> Iterator[str]:
        """Every region has deleted what is due, and has everything else."""
        judge = self._judge
        _, keep_ms = judge.definitions[max(judge.definitions)]
        for node in self._ring:
            snapshot, board = node.disk.snapshot(), node.disk.state().catalog.find(BOARD)
            assert node.agent is not None
            assert board is not None
            if node.agent.certifying.wanted or node.agent.certifying.certifier.status().fetching:
                yield f"{node} still requests a list"
            if board.generation in judge.deleted and not board.retired:
                yield f"{node} uses a deleted generation"
            for space in snapshot.spaces_of(board_prefix(BOARD)):
                if _generation(space) in judge.deleted:
                    yield f"{node} still has the cells of {plain.split(space)[1]}"
            for space in () if node.shard else sorted(self._oracle.results):
                name, stored = plain.split(space)[1], node.disk.lists_of(space).keys()
                is_due = keep_ms and _generation(space) == board.generation
                if is_due or space in judge.gone or _generation(space) in judge.deleted:
                    yield from [f"{node} still has a list of {name}"] * bool(stored)
                elif final_in(snapshot, space).hashes - stored:
                    yield f"{node} lacks a list of {name}"
        yield from self._lost_scores()

    def _lost_scores(self) -> Iterator[str]:
        """The window `all` keeps its members in every generation that was not deleted."""
        cells = ((node.region, *key) for node in self._ring for key in node.disk.values())
        kept = {
            (at, _generation(space), who) for at, space, who, _ in cells if space[-3:] == b"all"
        }
        for space, results in self._oracle.results.items():
            if (generation := _generation(space)) not in self._judge.deleted:
                for member in sorted({each.member for each in results} - self._oracle.erased):
                    if any((region, generation, member) not in kept for region in REGIONS):
                        yield f"generation {generation} has lost the score of {member.decode()}"
