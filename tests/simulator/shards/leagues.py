"""A sharded run whose board has a league and a locked grouping, checked against the oracle."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import cycle
from random import Random
from typing import TypeVar

import msgspec

from agent.boards.leagues import BoardLeague, leagues_of
from agent.boards.rules.counting import BoardEntries
from agent.crdt.space import board_name
from agent.entry import Entry
from agent.errors import TallyringError, Unavailable
from agent.leagues.keeper import Keeper
from agent.leagues.moves import Decision, Moves, MovesQuery, decisions_in, moves_in
from agent.replica.entries import Write
from agent.replica.leagues import SeatMembers, SetTiers
from agent.replica.operation import Imported, Operation, Written
from agent.replica.state import State
from agent.shards import shard_of
from agent.store.lists.list_file import unpaced
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot
from tests.oracles.leagues import ExpectedLeague, Seated, expected_moves, overfull_divisions
from tests.simulator import lists, plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.certifying import Task, pause, resume
from tests.simulator.events import ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import (
    BOARD,
    COUNTRY,
    LEAGUE,
    MEMBERS,
    REGIONS,
    SHARDS_MAX,
    TIERS,
)
from tests.simulator.shards.judge import end_ms
from tests.simulator.shards.ring import Node, ShardedRing
from tests.simulator.shards.world import MOVES_MAX, ShardedWorld

Result = TypeVar("Result")
PAGE_ROWS = 3


class _Process:
    """The product's keeper in a simulated process. It can be interrupted at every commit."""

    def __init__(self, ring: ShardedRing, node: Node, seen: Counter[str]) -> None:
        assert node.agent is not None
        self._ring, self._node, self.agent, self._seen = ring, node, node.agent, seen
        self.shard, self.shards = node.shard, len(ring.regions[node.region])
        self._keeper, self._late = (
            Keeper(self, self.agent.certifying.boards, PAGE_ROWS),
            set[bytes](),
        )
        self._turn: Task | None = None
        self.agent.certifying.listeners.append(self._keeper.committed)

    def work(self, steps: int) -> None:
        """Continue the turn, or begin one."""
        before, self._late = self._late, {*self.late_windows()}
        self.agent.certifying.boards.add(map(board_name, self._late - before))  # as late.py does
        for _ in range(steps):
            self._turn = resume(self._turn or self._keeper.turn())
            if self._turn is None:
                return

    def _first(self) -> SimulatedAgent:
        first = self._ring.regions[self._node.region][0].agent
        if first is None or (self.shard and self._ring.has("detach", self._node)):
            raise Unavailable("busy", "shard 0 does not respond")
        return first

    def state(self) -> State:
        return self.agent.state

    def now_ms(self) -> int:
        return self._ring.clock_ms(self._node)

    def steady_s(self) -> float:
        return self._ring.now_ms / 1000

    def unreachable(self) -> Collection[str]:
        return self._ring.not_exchanging(self._node)

    def has_bridged(self) -> bool:
        return self._ring.has_bridged(self._node)

    def is_late(self, space: bytes) -> bool:
        return space in self._late

    def late_windows(self) -> Collection[bytes]:
        disk = self.agent.disk
        return {*disk.snapshot().spaces()} - {space for space, _ in disk.unchanged}

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        return function(self.agent.disk.snapshot())

    async def submit(self, operation: Operation) -> None:
        await pause()
        if isinstance(operation, SeatMembers):
            space = operation.league.counted.space_of(operation.window)
            for member in operation.members:
                has_seat = self.agent.disk.value((space, member, LEAGUE.slot)) is not None
                self._seen["seat replaced" if has_seat else "member seated later"] += 1
                self._seen["member seated after certification"] += operation.is_certified
        (answer,) = self.agent.run([operation], self.now_ms())
        if isinstance(answer, TallyringError):
            raise answer

    async def rest(self) -> None:
        await pause()

    async def decisions(self, prefix: bytes, after: bytes) -> list[Decision]:
        disk = self._first().disk
        return decisions_in(disk.snapshot(), prefix, after, disk.lists_of)

    async def moves(self, query: MovesQuery) -> Moves:
        if (database := self._first().disk.list_of(*query.held[:2])) is None:
            raise Unavailable("busy", "the list is being fetched")
        with lists.opened(database) as reader:
            return moves_in(reader, query, unpaced, {})


class KeeperWorld(ShardedWorld):
    """Adds the keeper of leagues to every shard's work."""

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        self._processes: dict[Node, _Process] = {}

    def _tasks(self, node: Node, r: Random | None) -> Iterator[Callable[[], object]]:
        yield from super()._tasks(node, r)
        if node.agent is not None:
            process = self._processes.get(node)
            if process is None or process.agent is not node.agent:
                process = _Process(self._ring, node, self.seen)
                self._processes[node] = process
            yield partial(process.work, MOVES_MAX if r is None else r.choice((1, 4, MOVES_MAX)))


class LeagueWorld(KeeperWorld):
    """Adds tiers and countries to the requests."""

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        definition = self._layout.definition
        self._rules = msgspec.to_builtins(LEAGUE)
        self._options = {"shared": definition.ties == "shared", "low": definition.low}
        self._assigned: defaultdict[bytes, list[tuple[str, str]]] = defaultdict(list)
        self._countries: dict[tuple[bytes, str], str] = {}

    def _league(self) -> BoardLeague:
        catalog = self._ring.regions[REGIONS[0]][0].disk.state().catalog
        return leagues_of(catalog.board(BOARD))[0]

    def _open_space(self) -> bytes:
        (frame,) = plain.frames(self._layout.definition, self._ring.now_ms)
        return self._league().counted.prefix + frame.id.encode()

    def _home(self, region: str, member: str) -> Node:
        nodes = self._ring.regions[region]
        return nodes[shard_of(member.encode(), len(nodes))]

    def _play(self, event: ShardStep) -> None:
        if event.act not in ("tier", "country"):
            super()._play(event)
        elif (agent := self._home(event.region, event.member).agent) is None:
            return
        elif event.act == "tier":
            tier = TIERS[event.number - 1].name
            change = SetTiers(BOARD, LEAGUE.name, [(0, event.member.encode(), tier)])
            (answer,) = agent.run([change], event.at)
            if isinstance(answer, Imported) and not answer.refused:
                self._assigned[self._open_space()].append((event.member, tier))
        else:
            entry = Entry(event.member, groups={COUNTRY.name: f"c{event.number}"})
            if isinstance(
                agent.run([Write((BoardEntries(BOARD, [entry], [0]),))], event.at)[0], Written
            ):
                self._countries.setdefault((self._open_space(), event.member), f"c{event.number}")

    def _end(self) -> None:
        """Check the open window after healing, and the tiers again once all are certified."""
        for number, member in enumerate(MEMBERS):  # still under the last faults
            self._play(ShardStep(self._ring.now_ms, "write", REGIONS[number % 3], member, 1))
        self._play(ShardStep(self._ring.now_ms, "tier", REGIONS[0], MEMBERS[-1], len(TIERS)))
        self._heal()
        self._converge()
        self._fail(self._live_problems(self._replayed()))
        self._exclude_a_region()
        super()._end()
        self._fail(self._live_problems(self._replayed()))

    def _exclude_a_region(self) -> None:
        """Certify two windows without a region, whose members wait for seats in the second."""
        ring, (first, *_, cut_off) = self._ring, REGIONS
        shards = tuple(range(SHARDS_MAX))
        self._play(ShardStep(ring.now_ms, "isolate", cut_off, shards=shards, minutes=180))
        without = {node.name for node in ring.regions[cut_off]}
        agent = ring.regions[first][0].agent
        assert agent is not None
        for _ in range(2):
            for region, member in zip(cycle((first, cut_off, cut_off)), MEMBERS):
                self._play(ShardStep(ring.now_ms, "write", region, member, 2))
            self._advance(end_ms(space := self._open_space()))
            self._begin_version(agent, first, space, without)
            self._converge()
        self._play(ShardStep(ring.now_ms, "ban", first, MEMBERS[3]))

    def _replayed(self) -> ExpectedLeague:
        """Check every list, and derive the tiers from them and the administrators' changes."""
        oracle = ExpectedLeague(self._rules, **self._options)
        disk, is_plain = self._ring.regions[REGIONS[0]][0].disk, True
        for space in sorted({*self._oracle.results, *self._assigned}):
            for member, tier in self._assigned[space]:
                oracle.set_tier(member, tier)
            final = final_in(disk.snapshot(), space)
            if (current := final.in_force) is None:
                continue
            rows = {each.hash: self._rows(space, each.hash) for each in final.lists}
            # After a revision or an exclusion, seats depend on when each region learned of it.
            is_plain = is_plain and len(final.lists) == 1 and not final.excluded
            later = {m for at, each in self._assigned.items() if at > space for m, _ in each}
            checked = [row for row in rows[current.hash] if row.member in {*MEMBERS} - later]
            if is_plain and not final.version:
                self._fail(oracle.seat_problems(checked))
                self.seen["seat above the first tier"] += any(r.tier != "low" for r in checked)
            listed = {row.member for row in rows[current.hash]}
            replaced = (row for each in rows.values() for row in each if row.member not in listed)
            for row in sorted(replaced, key=lambda row: row.tier):
                oracle.set_tier(row.member, row.tier)
                self.seen["member left a list"] += 1
            oracle.certify(rows[current.hash])
        return oracle

    def _rows(self, space: bytes, hash_: bytes) -> list[Seated]:
        """A list's rows, once its seats and moves are checked. Erased members get numbers."""
        database = self._ring.regions[REGIONS[0]][0].disk.list_of(space, hash_)
        assert database is not None
        (rewards, *_), rows = lists.content_of(database)
        assert rewards is not None
        self._fail(f"{row} has no seat" for row in rows if LEAGUE.name not in (row.groups or {}))
        seated = [
            Seated(
                str(number),
                (row.groups or {})[LEAGUE.name],
                row.score,
                (row.vacant_seats or {}).get(LEAGUE.name, 0),
            )
            for number, row in enumerate(rows)
        ]
        with lists.opened(database) as reader:
            places = [reader.places(row, rewards)[LEAGUE.name] for row in rows]
        moves = [place.move for place in places]
        expected = expected_moves(self._rules, seated, **self._options)
        if moves != [expected[row.member] for row in seated]:
            self._fail([f"{seated} have the moves {moves}"])
        self._fail(overfull_divisions(self._rules, seated))
        self.seen["vacant seat"] += any(row.vacant_seats for row in seated)
        self.seen["undivided tier"] += any(row.division.endswith("/all") for row in seated)
        self.seen.update(f"member moved {move}" for move in moves if move)
        return [
            each._replace(member=row.member.decode() if row.member else f"erased {each.member}")
            for each, row in zip(seated, rows, strict=True)
        ]

    def _live_problems(self, oracle: ExpectedLeague) -> Iterator[str]:
        league, space = self._league(), self._open_space()
        playing = {result.member for result in self._oracle.results.get(space, ())}
        for region, member in ((region, member) for region in REGIONS for member in MEMBERS):
            node, name = self._home(region, member), member.encode()
            cell, expected = node.disk.value(league.tier_key(name)), oracle.tier(member)
            if name in self._oracle.erased:
                yield from [f"{node} has the tier of the erased {member}"] * (cell is not None)
                continue
            if league.tier_in(cell) != expected:
                yield f"{node} has {member} in {league.tier_in(cell)}, not in {expected}"
            seat = node.disk.value((space, name, LEAGUE.slot))
            tier = seat and seat[2].decode().rpartition("/")[0]
            if tier != (expected if name in playing else None):
                yield f"{node} seats {member} in {tier}; its tier is {expected}"
            country = node.disk.value((space, name, COUNTRY.slot))
            if (country and country[2].decode()) != self._countries.get((space, member)):
                yield f"{node} has {member} in {country}, which is not its first country"
