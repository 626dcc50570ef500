"""A sharded run with merges, whose guests also play in a league and in sliding windows."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import product
from random import Random

import msgspec

from agent.boards.definition import Definition, check
from agent.boards.leagues import BoardLeague, leagues_of
from agent.boards.windows.spec import WindowSpec
from agent.crdt.group import group_in, tier_of_division
from agent.entry import Entry
from agent.finals.steps import is_closed
from agent.replica.board_changes import Define
from agent.replica.leagues import SetTiers
from agent.replica.member_merges import Pair
from agent.store.lists.marks import final_in
from tests.oracles.leagues import ExpectedLeague, Seated
from tests.oracles.scores import score_of
from tests.simulator import lists
from tests.simulator.combined import combined_standing
from tests.simulator.events import START_MS, ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import LEAGUE, REGIONS
from tests.simulator.shards.merges import PAIRS, TARGETS, USER, MergeWorld
from tests.simulator.shards.ring import Node

SLIDING = {"recent-sum": "sum", "recent-best": "best"}  # the rule of each board
HOURS = (WindowSpec("hour", grace="0s"), WindowSpec("last:24h"))
LADDER = "ladder"  # its first day outlasts the script
PLAYERS = {f"guest{number}": f"user{number}" for number in range(6)}
SIGN_INS = [Pair(guest.encode(), user.encode()) for guest, user in PLAYERS.items()]
ASSIGNED = {"guest0": "middle", "guest1": "top", "guest2": "middle", "user2": "low", "user3": "top"}


class SignInWorld(MergeWorld):
    """After healing and one more merge, each player has one row, one tier and one seat."""

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        super().__init__(settings, make_disk, trace=trace)
        self._recent = defaultdict[str, list[int]](list)
        self._points = Counter[str]()
        self._after_healing: list[str] = []  # problems from before the sliding windows move on
        self._expected = ExpectedLeague(msgspec.to_builtins(LEAGUE))
        definitions = {name: Definition(rule=it, windows=HOURS) for name, it in SLIDING.items()}
        definitions[LADDER] = Definition(rule="sum", windows=(WindowSpec("day"),), groups=(LEAGUE,))
        first = self._ring.regions[REGIONS[0]][0].agent
        assert first is not None
        first.run([Define(name, check(each)) for name, each in definitions.items()], START_MS)
        self._converge()
        for member, tier in ASSIGNED.items():
            agent = self._node(REGIONS[0], member).agent
            assert agent is not None
            agent.run([SetTiers(LADDER, LEAGUE.name, [(0, member.encode(), tier)])], START_MS)
        for guest, user in PLAYERS.items():
            self._expected.set_tier(user, ASSIGNED.get(user) or ASSIGNED.get(guest, "low"))

    def _write(self, event: ShardStep) -> None:
        super()._write(event)
        r = Random(f"sign-in {event.at}")
        name, number = r.choice([*TARGETS, USER]), r.randint(1, 50)
        for board, rule in SLIDING.items():
            entry = Entry(name, add=number) if rule == "sum" else Entry(name, score=number)
            if self._submit(self._node(event.region, name), board, entry):
                self._recent[board].append(number)
            self._merge_recent(r.choice(REGIONS), board, r.choice(PAIRS), r.random() < 0.3)
        guest, user = r.choice([*PLAYERS.items()])
        name = r.choice((guest, guest, user))
        if self._submit(self._node(event.region, name), LADDER, Entry(name, add=number)):
            self._points[user] += number
        self._merge(r.choice(REGIONS), LADDER, r.choice(SIGN_INS), is_interrupted=r.random() < 0.3)

    def _merge_recent(self, region: str, board: str, pair: Pair, is_interrupted: bool) -> None:
        """Merge, and check that closed hours keep their standings and their certification."""
        before = [*self._closed_hours(region, board, pair)]
        self._merge(region, board, pair, is_interrupted=is_interrupted)
        if [*self._closed_hours(region, board, pair)] != before:
            self._fail([f"merging {pair} in {region} has changed a closed hour of {board}"])

    def _closed_hours(self, region: str, name: str, pair: Pair) -> Iterator[object]:
        for member in pair:
            disk = self._node(region, member.decode()).disk
            state, snapshot = disk.state(), disk.snapshot()
            board = state.catalog.board(name)
            for space in snapshot.spaces_of(board.counted[0].prefix):
                standing = board.scoring.standing_of(snapshot.slots_of(space, member))
                if is_closed(space, state.agent, state):
                    yield from filter(None, (standing, state.touched.get(space)))

    def _heal(self) -> None:
        super()._heal()
        for region in REGIONS:
            for board, pair in (*product(SLIDING, PAIRS), *product([LADDER], SIGN_INS)):
                self._merge(region, board, pair)
            self._converge()
        self._after_healing = [*self._sliding_problems(), *self._seat_problems()]

    def _unfinished(self) -> Iterator[str]:
        yield from super()._unfinished()
        yield from self._after_healing

    def _sliding_problems(self) -> Iterator[str]:
        now_ms = self._ring.now_ms
        for region, name, member in product(REGIONS, self._recent, [*TARGETS, USER]):
            node, numbers = self._node(region, member), self._recent[name]
            board, snapshot = node.disk.state().catalog.board(name), node.disk.snapshot()
            window = board.window_or_range(HOURS[1].name, now_ms)
            standing = combined_standing(snapshot, window, member.encode())
            expected = score_of(SLIDING[name], numbers) if member == USER else None
            if (score := standing and standing.score) != expected:
                yield f"{node}: {member} has {score} on {name}, not {expected}"

    def _league(self, node: Node) -> tuple[BoardLeague, bytes]:
        """The league, and the space of its first day."""
        (league,) = leagues_of(node.disk.state().catalog.board(LADDER))
        return league, league.board.place(league.board.resolve(None, START_MS)).space

    def _seat_problems(self) -> Iterator[str]:
        for region, member in product(REGIONS, [*PLAYERS, *PLAYERS.values()]):
            node = self._node(region, member)
            seat = node.disk.value((self._league(node)[1], member.encode(), LEAGUE.slot))
            tier = tier_of_division(group_in(seat).decode())
            expected = self._expected.tier(member) if member in self._points else ""
            if tier != expected:
                yield f"{node} seats {member} in {tier!r}, not in {expected!r}"

    def _end(self) -> None:
        """By now the first day is certified, and has decided the next tiers."""
        super()._end()
        first = self._ring.regions[REGIONS[0]][0]
        league, space = self._league(first)
        current = final_in(first.disk.snapshot(), space).in_force
        database = current and first.disk.list_of(space, current.hash)
        seated = [
            Seated(
                (row.member or b"").decode(),
                (row.groups or {})[LEAGUE.name],
                row.score,
                (row.vacant_seats or {}).get(LEAGUE.name, 0),
            )
            for row in (lists.content_of(database)[1] if database else ())
        ]
        if {row.member: row.score for row in seated} != self._points:
            self._fail([f"the league's list is {seated}, not {self._points}"])
        self._fail(f"{row} counts a guest's seat" for row in seated if row.vacant_seats)
        self._fail(self._expected.seat_problems(seated))
        self._expected.certify(seated)
        for region, user in product(REGIONS, PLAYERS.values()):
            node = self._node(region, user)
            tier = league.tier_in(node.disk.value(league.tier_key(user.encode())))
            if tier != self._expected.tier(user):
                self._fail([f"{node} has {user} in {tier}, not in {self._expected.tier(user)}"])
