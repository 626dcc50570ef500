"""A sharded run that imports dated results, with interruptions, repeats and undos anywhere."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from random import Random
from typing import NamedTuple

from agent.entry import Entry
from agent.region.past_windows import Decision, decide, replication_lag_ms, survey
from agent.replica.operation import Imported
from agent.service.past_imports import PastRows
from agent.service.past_undo import UndoRows
from agent.store.lists.marks import final_in
from tests.oracles.scores import score_of
from tests.simulator import plain
from tests.simulator.events import HOUR_MS, START_MS, ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import BOARD, MEMBERS, REGIONS
from tests.simulator.shards.judge import end_ms
from tests.simulator.shards.oracle import Result
from tests.simulator.shards.ring import Node
from tests.simulator.shards.world import ShardedWorld

FILE_ROWS = 12
INTERRUPTED_SHARE = 0.3
MISTAKE_MS, MISTAKE_NUMBER = START_MS - 1_000 * HOUR_MS, 1_000


class _Row(NamedTuple):
    at_ms: int
    member: str
    number: int


class PastWorld(ShardedWorld):
    """Imports files that cover consecutive periods, from four hours before the run.

    Two of three hours are quiet: only partitioned shards write to them. So they end either empty,
    or with entries that the other regions do not know.
    """

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        self._seed, self._is_sum = settings.seed, self._layout.definition.rule == "sum"
        self._files, self._covered_ms = list[list[_Row]](), START_MS - 4 * HOUR_MS
        self._counted = defaultdict[bytes, set[_Row]](set)  # by space; also live entries
        self._past = set[bytes]()  # the windows that accepted rows after their end
        self._mistakes = set[_Row]()  # the wrong rows that were ever imported

    def _is_quiet(self) -> bool:
        return (self._ring.now_ms // HOUR_MS + self._seed) % 3 != 0

    def _spaces(self, node: Node, at_ms: int) -> tuple[bytes, bytes]:
        """The spaces of a time's hour and of `all`."""
        board = node.disk.state().catalog.board(BOARD)
        (hours,) = (each for each in board.counted if not each.series.endless)
        frame, _ = plain.frames(self._layout.definition, at_ms)
        return hours.prefix + frame.id.encode(), board.place(board.resolve("all", at_ms)).space

    def _write(self, event: ShardStep) -> None:
        r, node, writes = Random(event.at), self._node(event.region, event.member), self.writes
        if not self._is_quiet() or self._ring.has("isolate", node):
            super()._write(event)
        if self.writes > writes:
            for space in self._spaces(node, event.at):
                self._counted[space].add(_Row(event.at, event.member, event.number))
        until_ms = event.at - (event.at % HOUR_MS if self._is_quiet() else 0)
        if until_ms - self._covered_ms >= HOUR_MS // 2:
            times = sorted(r.sample(range(self._covered_ms, until_ms), FILE_ROWS))
            # The numbers exceed those of live entries, so that no row equals an entry.
            self._files.append([_Row(at, r.choice(MEMBERS), r.randint(4, 99)) for at in times])
            self._covered_ms = until_ms
        for rows in (self._files[-1], r.choice(self._files)):
            self._import(r.choice(REGIONS), rows, r)
        if self._is_sum:
            self._import_or_undo_mistake(r)

    def _import_or_undo_mistake(self, r: Random) -> None:
        """Each member has one wrong row, which only `all` accepts.

        One region imports it, and any region that has received it may undo it.
        """
        row = _Row(MISTAKE_MS, r.choice(MEMBERS), MISTAKE_NUMBER)
        node = self._node(r.choice(REGIONS), row.member)
        if node.agent is None or self._ring.has("detach", node):
            return
        kind = UndoRows if row in self._mistakes else PastRows
        entry = Entry(row.member, add=row.number, at=row.at_ms)
        request = kind(BOARD, [entry], [0], "", False, False, [])
        (summary,) = node.agent.run([*request.operations()], self._ring.now_ms)
        assert isinstance(summary, Imported), summary
        _, all_time = self._spaces(node, self._ring.now_ms)
        if summary.imported and kind is PastRows:
            self._mistakes.add(row)
            self._counted[all_time].add(row)
        elif summary.imported:
            self._counted[all_time].discard(row)
            self.seen["past row undone"] += 1

    def _import(self, region: str, rows: list[_Row], r: Random) -> None:
        """Follow the service's steps, at any shard. Other work may run before the commits."""
        nodes, now_ms = self._ring.regions[region], self._ring.now_ms
        agents = [node.agent for node in nodes if node.agent and not self._ring.has("detach", node)]
        if len(agents) < len(nodes):
            return
        board = r.choice(agents).state.catalog.board(BOARD)
        surveys = [
            survey(agent.snapshot(), BOARD, replication_lag_ms(agent.state, now_ms))
            for agent in agents
        ]
        decision = decide(board, [row.at_ms for row in rows], surveys, now_ms)
        self.seen.update(f"past window {each.cause}" for each in decision.refusals)
        if any(each.marker not in board.cells for each in decision.ranges):
            self._work(r)
            self._commit(nodes[0], [], decision)
        for node in r.sample(nodes, len(nodes)):
            if r.random() < INTERRUPTED_SHARE:
                self.seen["past import interrupted"] += 1
                return
            if own := [row for row in rows if self._node(region, row.member) is node]:
                self._commit(node, own, decision)

    def _commit(self, node: Node, rows: list[_Row], decision: Decision) -> None:
        assert node.agent is not None
        entries = [
            Entry(member, add=number, at=at) if self._is_sum else Entry(member, score=number, at=at)
            for at, member, number in rows
        ]
        markers = sorted(each.marker for each in decision.ranges)
        request = PastRows(BOARD, entries, [*range(len(rows))], "", False, False, markers)
        (summary,) = node.agent.run([*request.operations()], self._ring.now_ms)
        assert isinstance(summary, Imported), summary
        self.seen["past row repeated"] += summary.unchanged
        self.seen["past import during a split"] += self._ring.is_splitting
        rejected = {error.index: error.code for error in summary.refused}
        missed = {each.counted.space_of(each.window) for each in decision.refusals}
        for index, row in enumerate(rows):
            if index not in rejected:
                self._count(node, row, missed)
            elif row.member.encode() not in self._oracle.erased:
                self._fail([f"{node} rejected {row} with {rejected[index]}"])

    def _count(self, node: Node, row: _Row, missed: set[bytes]) -> None:
        """Expect a row in each of its windows that the import has not reported as missed."""
        hour, all_time = self._spaces(node, row.at_ms)
        self._counted[all_time].add(row)
        if hour in missed:
            return
        if end_ms(hour) <= self._ring.now_ms:
            self._past.add(hour)
            self.seen["past row in an ended window"] += 1
        elif row not in self._counted[hour]:
            self._oracle.results[hour].append(Result(node.name, row.member.encode(), row.number))
            self.seen["past row in a running window"] += 1
        self._counted[hour].add(row)

    def _unfinished(self) -> Iterator[str]:
        yield from super()._unfinished()
        for node in self._ring:
            cells = node.disk.values()
            for space in sorted(self._counted):
                name = plain.split(space)[1]
                if space in self._past and final_in(node.disk.snapshot(), space).certificates:
                    yield f"{node} has certified {name}, which accepted rows after its end"
                if not plain.Gone(cells).collected(space):
                    yield from (f"{node}: {name} {each}" for each in self._miscounted(node, space))
                elif space in node.disk.snapshot().spaces():
                    yield f"{node} still has the cells of {name}"

    def _miscounted(self, node: Node, space: bytes) -> Iterator[str]:
        definition, cells = self._layout.definition, node.disk.values()
        for name in (each for each in MEMBERS if self._node(node.region, each) is node):
            numbers = [row.number for row in self._counted[space] if row.member == name]
            expected = None
            if numbers and name.encode() not in self._oracle.erased:
                expected = score_of(definition.rule, numbers, definition.order)
            standing = plain.score(definition, plain.slots_of(cells, space, name.encode()))
            if (score := standing and standing.score) != expected:
                yield f"gives {name} the score {score}, not {expected}"
