"""Three agents' stores, and a network that loses, repeats and reorders their messages."""

from contextlib import nullcontext

from hypothesis import strategies as st

from agent.boards.definition import Definition, check
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.projection.expected import read_standings
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from agent.replica.exchange import ChunkLimits, build_chunk
from agent.replica.operation import Written
from agent.replica.received import Merge
from agent.store.committer import Committer
from agent.store.identity import Identity
from tests.simulator.memory_store import MemoryStore

NAMES = "eu", "us", "ap"
MEMBERS = "ann", "bob"
NOW_MS = 1_760_000_000_000


def histories(numbers):
    """Rounds of one write, a message from its region to each peer, and some deliveries.

    A delivery picks any message that was ever sent. One that is never picked is lost.
    """
    deliveries = st.lists(st.integers(0, 99), max_size=3)
    rounds = st.tuples(st.sampled_from(NAMES), st.sampled_from(MEMBERS), numbers, deliveries)
    return st.lists(rounds, min_size=4, max_size=20)


class MemoryAgent:
    """An agent's write and merge paths on the simulator's store."""

    def __init__(self, name):
        number = NAMES.index(name) + 1
        self.store = MemoryStore(Identity("ring", name, name, number, 100 + number))
        self.committer = Committer(self.store, lambda _now_ms, inc: (inc + 10, inc + 1_000))

    def run(self, *operations):
        return self.committer.run(operations, NOW_MS).answers

    def snapshot(self):
        return nullcontext(self.store.snapshot())


class Regions:
    """One board in three regions.

    Attributes:
        agents: by name; each has `run`, `snapshot` and `committer`.
    """

    def __init__(self, agents=None, board="board", **definition):
        self.agents = agents or {name: MemoryAgent(name) for name in NAMES}
        self._board, self._field = board, "add" if definition["rule"] == "sum" else "score"
        self._writes, self._known = [], {name: set() for name in NAMES}
        self.agents["eu"].run(Define(board, check(Definition(**definition))))
        self._heal()

    def play(self, history):
        """Yield (region, member) after every step, and for all once the network has healed."""
        messages = []
        for name, member, number, deliveries in history:
            self._write(name, member, number)
            yield name, member
            messages += [self._send(name, peer) for peer in NAMES if peer != name]
            for pick in deliveries:
                receiver = self._deliver(*messages[pick % len(messages)])
                yield from ((receiver, each) for each in MEMBERS)
        self._heal()
        assert all(len(known) == len(history) for known in self._known.values())
        yield from ((name, member) for name in NAMES for member in MEMBERS)

    def numbers(self, name, member):
        """The plain integers of a member's writes that have reached a region."""
        return [number for _, number, _ in self.writes(name, member)]

    def writes(self, name, member):
        """Those writes as (incarnation, number, time), in the order in which they were made."""
        known = (self._writes[index] for index in sorted(self._known[name]))
        return [write[1:] for write in known if write[0] == member]

    def score(self, name, member):
        """The score that a region serves; None if the member has none."""
        with self.agents[name].snapshot() as snapshot:
            (standing,) = read_standings(snapshot, self._window(name), [member.encode()])
        return standing and standing.score

    def cells(self, name, member):
        """A member's stored cells in a region, by slot."""
        with self.agents[name].snapshot() as snapshot:
            return dict(snapshot.slots_of(self._window(name).space, member.encode()))

    def _window(self, name):
        board = self.agents[name].committer.state.catalog.board(self._board)
        return board.place(board.resolve(None, NOW_MS))

    def _write(self, name, member, number):
        agent, at_ms = self.agents[name], NOW_MS - 7 * len(self._writes) % 10
        entry = Entry(member, at=at_ms, **{self._field: number})
        (response,) = agent.run(Write((BoardEntries(self._board, [entry], [0]),)))
        assert isinstance(response, Written), response
        self._known[name].add(len(self._writes))
        self._writes.append((member, agent.committer.state.inc, number, at_ms))

    def _send(self, sender, receiver):
        """What gossip would send now: the sender's log after the receiver's cursor."""
        own, theirs = (self.agents[name].committer.state for name in (sender, receiver))
        with self.agents[sender].snapshot() as snapshot:
            start = theirs.cursors[own.log].lsn if own.log in theirs.cursors else 0
            chunk = build_chunk(snapshot, own.log, start, theirs.vv, {}, ChunkLimits())
        assert chunk.head
        return receiver, Merge(own.agent, chunk, own.vv), {*self._known[sender]}

    def _deliver(self, receiver, merge, known):
        self.agents[receiver].run(merge)
        self._known[receiver] |= known
        return receiver

    def _heal(self):
        for sender in NAMES:
            for receiver in NAMES:
                if receiver != sender:
                    self._deliver(*self._send(sender, receiver))
