"""Two agents that write and merge at random match a model made of dictionaries of integers.

The steps are definitions, batches of entries, resets, retirements, merges and restarts. They run on
both SQLite and the in-memory store.
"""

from __future__ import annotations

import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from agent.boards.definition import COUNTERS, COUNTERS_DEFINITION, Definition, ScoreRange
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import Refused
from agent.replica import exchange
from agent.replica.board_changes import Define, Reset, Retire
from agent.replica.entries import Write
from agent.replica.exchange import ChunkLimits
from agent.replica.operation import Merged, Operation, Written
from agent.replica.received import Merge
from agent.store.committer import Committer
from agent.store.identity import Identity
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from tests.simulator.memory_store import MemorySnapshot, MemoryStore

START_MS = 1_800_000_000_000
LIMIT = 20
RANGE = ScoreRange(-LIMIT, LIMIT)
DEFINITIONS = {
    "s": Definition(rule="sum", score=RANGE),
    "g": Definition(rule="sum", grow_only=True, score=ScoreRange(0, LIMIT)),
    "h": Definition(rule="best", score=RANGE),
    "l": Definition(rule="best", order="low", score=RANGE),
    "n": Definition(rule="latest", score=RANGE),
}
NAMES = [*DEFINITIONS, COUNTERS]
MINE, PEER = 0, 1
BoardName = tuple[str, int]  # name, generation


def next_hybrid_time(clock: int, now_ms: int) -> int:
    """The next hybrid time; counter 0 is reserved for entries with an explicit `at`."""
    time = max(clock, now_ms << 16) + 1
    return time + (time % 65536 == 0)


@dataclass
class ExpectedState:
    """One agent's expected state. Times are in ms; scores are kept per generation."""

    generations: dict[str, int] = field(default_factory=dict)
    retired: set[str] = field(default_factory=set)
    defined: set[str] = field(default_factory=set)
    sums: dict[tuple[BoardName, str], dict[int, int]] = field(default_factory=dict)
    best: dict[tuple[BoardName, str], tuple[int, int]] = field(default_factory=dict)
    latest: dict[tuple[BoardName, str], tuple[int, int]] = field(default_factory=dict)
    clock: int = 0  # hybrid: ms x 2**16 + counter
    written: dict[str, int] = field(default_factory=dict)  # each definition's hybrid time

    def tick(self, now_ms: int) -> int:
        self.clock = next_hybrid_time(self.clock, now_ms)
        return self.clock

    def in_use(self, name: str) -> bool:
        return name == COUNTERS or (name in self.defined and name not in self.retired)

    def board(self, name: str) -> BoardName:
        return name, self.generations.get(name, 0)

    def merge_from(self, other: ExpectedState, writer: int) -> None:
        """Merge another agent's state. Only MINE changes boards, so its definitions win."""
        received_times = [
            v[0] for key, v in other.latest.items() if v > self.latest.get(key, (-1, 0))
        ]
        if writer == MINE:
            received_times += [
                at for name, at in other.written.items() if self.written.get(name) != at
            ]
            self.generations, self.defined = dict(other.generations), set(other.defined)
            self.retired, self.written = set(other.retired), dict(other.written)
        self.clock = max([self.clock, *(time for time in received_times if time % 65536)])
        for key, by_agent in other.sums.items():
            known = self.sums.setdefault(key, {})
            known.update({agent: n for agent, n in by_agent.items() if agent == writer})
        for mine, theirs in ((self.best, other.best), (self.latest, other.latest)):
            for key, value in theirs.items():
                mine[key] = max(mine.get(key, value), value)


class Core:
    """An agent's committer and store."""

    def __init__(self, store: SqliteStore | MemoryStore) -> None:
        self.store = store
        self.committer = Committer(store, lambda _now_ms, inc: (inc + 1, inc + 1))

    def snapshot(self) -> SqliteSnapshot | MemorySnapshot:
        if isinstance(self.store, MemoryStore):
            return self.store.snapshot()
        return SqliteSnapshot(self.store._reader, self.store.current_view())


ENTRY_SPECS = st.lists(
    st.tuples(
        st.sampled_from(NAMES),
        st.sampled_from(["a", "b"]),
        st.integers(-9, 9),
        st.one_of(st.none(), st.integers(-3_000, 3_000)),
    ),
    min_size=1,
    max_size=6,
)
REQUESTS = st.lists(ENTRY_SPECS, min_size=1, max_size=3)


class AgentModel(RuleBasedStateMachine):
    """Only the first agent changes boards; both receive entries."""

    on_disk = False

    def __init__(self) -> None:
        super().__init__()
        self.folder = tempfile.TemporaryDirectory()
        self.path = Path(self.folder.name) / "t.db"
        self.now_ms = START_MS
        self.model = {MINE: ExpectedState(), PEER: ExpectedState()}
        mine = SqliteStore(self.path, self.identity(MINE)) if self.on_disk else None
        self.cores = {
            MINE: Core(mine or MemoryStore(self.identity(MINE))),
            PEER: Core(MemoryStore(self.identity(PEER))),
        }

    @staticmethod
    def identity(agent: int) -> Identity:
        return Identity("r", f"a{agent}", f"a{agent}", 10 + agent, 20 + agent)

    def teardown(self) -> None:
        self.cores[MINE].store.close()
        self.folder.cleanup()

    # --- boards ---------------------------------------------------------------------------

    @rule(name=st.sampled_from(list(DEFINITIONS)))
    def define(self, name: str) -> None:
        model = self.model[MINE]
        changes = not model.in_use(name)
        if name in model.retired:
            model.generations[name] = model.generations.get(name, 0) + 1
        model.defined.add(name)
        model.retired.discard(name)
        if changes:
            model.written[name] = model.tick(self.now_ms)
        (response,) = self.run(MINE, Define(name, DEFINITIONS[name]))
        assert response == changes

    @rule(name=st.sampled_from(NAMES))
    def reset(self, name: str) -> None:
        model = self.model[MINE]
        (response,) = self.run(MINE, Reset(name, None))
        assert isinstance(response, bool) == model.in_use(name)
        if model.in_use(name):
            model.generations[name] = model.generations.get(name, 0) + 1
            model.tick(self.now_ms)

    @rule(name=st.sampled_from(NAMES))
    def retire(self, name: str) -> None:
        model = self.model[MINE]
        (response,) = self.run(MINE, Retire(name))
        assert isinstance(response, bool) == (model.in_use(name) and name != COUNTERS)
        if isinstance(response, bool):
            model.retired.add(name)
            model.written[name] = model.tick(self.now_ms)

    # --- entries --------------------------------------------------------------------------

    @rule(agent=st.sampled_from([MINE, MINE, PEER]), requests=REQUESTS)
    def write(self, agent: int, requests: list[list[tuple[str, str, int, int | None]]]) -> None:
        operations = []
        for specs in requests:
            groups: dict[str, tuple[list[Entry], list[int]]] = {}
            for index, (name, member, number, ago_ms) in enumerate(specs):
                at = None if ago_ms is None else self.now_ms - ago_ms
                is_sum = name in ("s", "g", COUNTERS)
                entry = Entry(
                    member, add=number if is_sum else None, score=None if is_sum else number, at=at
                )
                entries, indexes = groups.setdefault(name, ([], []))
                entries.append(entry)
                indexes.append(index)
            operations.append(Write(tuple(BoardEntries(n, *group) for n, group in groups.items())))
        responses = self.run(agent, *operations)
        for specs, response in zip(requests, responses, strict=True):
            order = list(dict.fromkeys(name for name, *_ in specs))
            grouped = [f for board in order for f in specs if f[0] == board]
            expected = self.expect(agent, grouped)
            if expected is None:
                assert isinstance(response, Refused)
                assert response.definite
            else:
                assert isinstance(response, Written)
                assert [score for group in response.scores for score in group] == [
                    {"all": score} for score in expected
                ]

    def expect(self, agent: int, specs: list[tuple[str, str, int, int | None]]) -> list[int] | None:
        """Apply entries to the model; returns the score after each, or None if rejected."""
        model = self.model[agent]
        if not all(model.in_use(name) for name, *_ in specs):
            return None
        sums = {key: dict(by_agent) for key, by_agent in model.sums.items()}
        best, latest, scores = dict(model.best), dict(model.latest), []
        clock = model.clock
        for name, member, number, ago_ms in specs:
            key = (model.board(name), member)
            at_ms = self.now_ms - (ago_ms or 0)
            if name in ("s", "g", COUNTERS):
                total = sum(sums.get(key, {}).values()) + number
                limit = 2**53 if name == COUNTERS else LIMIT
                least = 0 if name == "g" else -limit
                if (total > limit and number > 0) or (total < least and number < 0):
                    return None
                if name == "g" and number < 0:
                    return None
                mine = sums.setdefault(key, {})
                mine[agent] = mine.get(agent, 0) + number
                scores.append(total)
            elif name == "n":
                value = (at_ms << 16, number)
                if ago_ms is None:
                    clock = next_hybrid_time(clock, self.now_ms)
                    value = (max(clock, latest.get(key, (-1, 0))[0] + 1), number)
                latest[key] = max(latest.get(key, value), value)
                scores.append(latest[key][1])
            else:
                offered = (-number if name == "l" else number, -at_ms)
                best[key] = max(best.get(key, offered), offered)
                scores.append(-best[key][0] if name == "l" else best[key][0])
        model.sums, model.best, model.latest, model.clock = sums, best, latest, clock
        return scores

    # --- the other agent, time, restarts --------------------------------------------------

    @rule(rows_max=st.integers(1, 4), duplicates=st.integers(0, 3))
    def merge(self, rows_max: int, duplicates: int) -> None:
        """Pull the peer's whole log; the first `duplicates` chunks are delivered twice."""
        self.pull(MINE, PEER, rows_max, duplicates)
        self.model[MINE].merge_from(self.model[PEER], PEER)

    @rule(rows_max=st.integers(1, 4))
    def share(self, rows_max: int) -> None:
        """Let the peer pull this agent's whole log, including definitions."""
        self.pull(PEER, MINE, rows_max, 0)
        self.model[PEER].merge_from(self.model[MINE], MINE)

    def pull(self, reader: int, writer: int, rows_max: int, duplicates: int) -> None:
        name, limits = f"a{writer}", ChunkLimits(rows_max=rows_max)
        for _ in range(1_000):
            state = self.cores[reader].committer.state
            snapshot = self.cores[writer].snapshot()
            log = self.cores[writer].committer.state.log
            cursor = state.cursors.get(log)
            start = cursor.lsn if cursor is not None else 0
            chunk = exchange.build_chunk(snapshot, log, start, state.vv, {}, limits)
            merges = [Merge(name, chunk, snapshot.vv)] * (2 if duplicates > 0 else 1)
            duplicates -= 1
            responses = self.run(reader, *merges)
            assert all(isinstance(response, Merged) and response.joined for response in responses)
            if chunk.head:
                return
        raise AssertionError("never at head")

    @rule(ms=st.integers(1, 5_000))
    def time_passes(self, ms: int) -> None:
        self.now_ms += ms

    @rule()
    @precondition(lambda self: self.on_disk)
    def reopen(self) -> None:
        before = self.cores[MINE].committer.state
        self.cores[MINE].store.close()
        self.cores[MINE] = Core(SqliteStore(self.path, self.identity(MINE)))
        after = self.cores[MINE].committer.state
        assert (after.seq, after.lsn, after.hlc) == (before.seq, before.lsn, before.hlc)
        assert (after.vv, after.cursors) == (before.vv, before.cursors)
        assert list(after.catalog) == list(before.catalog)

    def run(self, agent: int, *operations: Operation) -> list[object]:
        commit = self.cores[agent].committer.run(operations, self.now_ms)
        alarms = commit.alarms
        assert (alarms.covered_changed, alarms.forked, alarms.peer_ahead) == (0, 0, 0)
        return list(commit.answers)

    # --- invariants ------------------------------------------------------------------------

    @invariant()
    def scores_match_the_model(self) -> None:
        for agent, core in self.cores.items():
            model, catalog = self.model[agent], core.committer.state.catalog
            assert core.committer.state.hlc == model.clock
            assert {b.name for b in catalog} == {n for n in NAMES if model.in_use(n)}
            snapshot = core.snapshot()
            for board in catalog:
                assert board.generation == model.generations.get(board.name, 0)
                for member in ("a", "b"):
                    slots = snapshot.slots_of(board.space, member.encode())
                    definition = DEFINITIONS.get(board.name, COUNTERS_DEFINITION)
                    standing = definition.scoring.standing_of(slots)
                    assert (standing and standing.score) == self.score(model, board.name, member)

    @staticmethod
    def score(model: ExpectedState, name: str, member: str) -> int | None:
        key = (model.board(name), member)
        if key in model.sums:
            return sum(model.sums[key].values())
        if key in model.best:
            return -model.best[key][0] if name == "l" else model.best[key][0]
        return model.latest[key][1] if key in model.latest else None


class OnDisk(AgentModel):
    """The same state machine on SQLite."""

    on_disk = True


TestInMemory = AgentModel.TestCase
TestInMemory.settings = settings(max_examples=60, stateful_step_count=30, deadline=None)
TestOnDisk = OnDisk.TestCase
TestOnDisk.settings = settings(max_examples=25, stateful_step_count=25, deadline=None)
