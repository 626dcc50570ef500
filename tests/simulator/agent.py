"""One simulated process of an agent: the agent's own code over a disk in memory.

What agent/gossip does with sockets is done here with values. The methods are where the rules of
the protocol can be left out (tests/simulator/rules.py) to show that the simulator notices.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from random import Random
from typing import TypeAlias

from agent.crdt import incarnation
from agent.crdt.cell import Key, Value
from agent.crdt.member_status import Status
from agent.errors import DamagedCell, ExchangeRefused, Indefinite, StoreError
from agent.replica import exchange
from agent.replica.admission import (
    Callers,
    CopyRuns,
    Removed,
    check_process,
    confirmation,
    consequence_of,
    is_copy,
    yields_to_copy,
)
from agent.replica.catch_up import Transfer, awaited_peer, next_chunks, reads_ahead
from agent.replica.departure import Departure, Phase, current, next_phase, removing
from agent.replica.exchange import NO_BOOT, Boot, Chunk, Cursor, PeerView, Reply, Request, Sender
from agent.replica.membership import Cause, Confirmation
from agent.replica.operation import Answer, Merged, Operation
from agent.replica.received import Merge
from agent.replica.ring_changes import Announce, CaughtUp, ChangeAgent, Fence, RetireIncarnation
from agent.replica.state import Alarms, State
from agent.retention.heard_time import HeardTime
from agent.startup.identity import Evidence, StartRecord, decide
from agent.store.committer import Committer
from agent.store.identity import Identity
from agent.store.reads import Snapshot
from tests.simulator.certifying import Certifying
from tests.simulator.disk import Disk
from tests.simulator.script import Settings

Answered: TypeAlias = Reply | ExchangeRefused
ROUND_TRIP_S, TIMEOUT_S = 1.0, 10.0  # assumed, so that replies have 1, 2, 5 or 8 chunks


class SimulatedAgent:
    """An agent's process at a place. `now_ms` is always its own clock.

    closed: why it takes no more writes; empty if it does. "failed": it has ended, as it can't know
        what its store holds.
    damaged: cells that were found damaged and not mended yet.
    heads: the agents whose logs this process has read to the head.
    seeds: the members that its configuration names.
    served: the state that the last reply was made from.
    certifying: the host of its certifier.
    uncommitted, looked: the rest of an interrupted collector's turn, and its state and time.
    purged: the IDs of the erasures whose names it has deleted.
    seen: what happened to it that a run must prove (a Counter that all agents share).
    """

    store_type: type[Disk] = Disk

    def __init__(
        self, name: str, place: int, disk: Disk, settings: Settings, chance: int, seen: Counter[str]
    ) -> None:
        self.name, self.place, self.disk = name, place, disk
        self.alarms = Alarms()
        self.closed = ""
        self.damaged: set[Key] = set()
        self.views: dict[int, PeerView] = {}
        self.heads: set[str] = set()
        self.seeds: Callable[[], set[str]] = set
        self.served: dict[Key, Value] = {}
        self._settings, self._seen = settings, seen
        self._logs: dict[int, int] = {}
        self._callers = Callers(f"sim://{place}")
        self._numbers = count(1)
        self._random = Random(chance)
        self._waiting: list[Operation] = []
        self._transfers: defaultdict[str, Transfer] = defaultdict(Transfer)  # by URL
        self._clock_ms = self._steady_ms = 0
        self._chunks: dict[int, int] = {}
        self._ahead: dict[int, list[Merge]] = {}
        self._departure: Departure | None = None
        self._know_removal: set[int] = set()
        self.uncommitted: Sequence[Operation] = ()
        self.looked: tuple[State, int] | None = None
        self.purged, self.heard = set[bytes](), HeardTime()
        self.committer = Committer(disk, self.new_identity)
        self.certifying = Certifying(disk, lambda: self.state, self.run, chance, seen)

    @property
    def takes_part(self) -> bool:
        """Whether it still collects and certifies: until it knows from the ring that it is out."""
        return self.closed not in ("left", "fork") and not self.state.ring.was_removed(self.name)

    def announce(self, now_ms: int) -> None:
        """Write this agent's address into the ring."""
        self.run([Announce(self.name, f"sim://{self.place}")], now_ms)

    def new_identity(self, now_ms: int, newest_inc: int) -> tuple[int, int]:
        """Make (a new incarnation, a new log id)."""
        random_bits = self._random.getrandbits(incarnation.RANDOM_BITS)
        return incarnation.new_incarnation(now_ms, random_bits, newest_inc), self.new_log()

    def new_log(self) -> int:
        """A new log id."""
        return self._random.getrandbits(62) + 1

    @property
    def state(self) -> State:
        """The durable state, and the times of this process."""
        return self.committer.state

    @property
    def me(self) -> Sender:
        """This process, as it names itself in messages."""
        return Sender(self.name, self.state.inc, self.state.log, self.state.boot)

    @property
    def slot_inc(self) -> int:
        """The incarnation that keys its counter slots (rule U)."""
        return self.state.inc

    # --- writing ---------------------------------------------------------------------------

    def run(self, operations: Sequence[Operation], now_ms: int) -> list[Answer | Indefinite]:
        """Commit what waits and these operations as one batch; the answers are those of these."""
        waiting, self._waiting = self._waiting, []
        try:
            commit = self.committer.run([*waiting, *operations], now_ms)
        except StoreError as error:
            self.closed = "failed"
            return [Indefinite(str(error)) for _ in operations]
        self.certifying.committed(commit)
        self.alarms.covered_changed += commit.alarms.covered_changed
        self.alarms.forked += commit.alarms.forked
        self.alarms.peer_ahead += commit.alarms.peer_ahead
        self.alarms.late_facts += commit.alarms.late_facts
        self._seen["late record"] += commit.alarms.late_facts
        self.damaged.update(commit.damaged)
        if commit.replaced:
            self._seen["incarnation renewed"] += 1
        for answer in commit.answers:
            if isinstance(answer, Merged) and not answer.joined:
                self._seen["chunk behind a gap"] += 1
        return [*commit.answers[len(waiting) :]]

    def settle(self, now_ms: int) -> None:
        """Join what waits, and begin the incarnation that the next write will have."""
        self.run([], now_ms)
        if self.state.retired_because:
            self.run([RetireIncarnation(self.state.inc, *self.state.retired_because)], now_ms)

    def settle_boards(self, now_ms: int) -> None:
        """Join what waits, if it may change boards."""
        if self.state.retired_because or any(operation.alone for operation in self._waiting):
            self.settle(now_ms)

    def depart(self, now_ms: int) -> None:
        """Begin to leave: accept no more writes."""
        self.closed = "leaving"
        self.run([ChangeAgent(self.name, Status.LEAVING)], now_ms)

    def next_phase(self) -> Phase:
        """The phase of leaving that may begin now."""
        self._departure = current(self._departure, self.state)
        places = {peer.name: place_of(peer.url) for peer in self.state.ring.peers_of(self.name)}
        views = {name: self._view_at(place) for name, place in places.items()}
        informed = {name for name, place in places.items() if place in self._know_removal}
        return next_phase(self._departure, self.state, views, informed)

    def remove(self, now_ms: int) -> None:
        """Write that this agent has left."""
        self.run([ChangeAgent(self.name, Status.REMOVED)], now_ms)
        self.closed = "left"
        self._departure = removing(self.state)

    def _view_at(self, place: int) -> PeerView:
        return self.views.get(self._logs.get(place, 0), PeerView())

    # --- who may talk to me ----------------------------------------------------------------

    def admit(
        self, sender: Sender, steady_ms: int, *, confirms: bool = False
    ) -> ExchangeRefused | None:
        """Why a call is refused; None if it is not.

        `steady_ms` is of a clock that only goes on.

        A message that comes twice is two calls here: it must change nothing, also where no number
        gives it away.
        """
        copy = is_copy(self.state, sender)
        if copy:
            self.met_copy(sender.inc)
        number, steady_s = next(self._numbers), steady_ms / 1_000
        try:
            self._callers.admit(self.state, sender, number, steady_s, confirms=confirms)
        except ExchangeRefused as refusal:
            refusal.proven = True
            if refusal.reason == "removed":
                self._seen["call of a removed agent"] += 1
            elif refusal.reason in ("fork", "stale_boot") and not copy:
                self._seen["call of an older process"] += 1
            return refusal
        if self._callers.alternates(sender):
            self._seen["twin noticed by a peer"] += 1
        return None

    def refused(self, refusal: ExchangeRefused, place: int, now_ms: int) -> None:
        """Draw the consequence of a refusal by the agent at a place."""
        match consequence_of(refusal, self.state):
            case RetireIncarnation() as retirement:
                self.run([retirement], now_ms)
            case Removed() if self.closed == "left":
                self._know_removal.add(place)
            case Removed():
                self.closed = "removed"
            case CopyRuns(inc):
                self.met_copy(inc)

    def met_copy(self, inc: int) -> None:
        """A copy of this agent is running: the younger of both takes no more writes."""
        self._seen["twin met"] += 1
        if yields_to_copy(self.state, inc):
            self.closed = "fork"

    def confirm(
        self, sender: Sender, running: set[int], now_ms: int, steady_ms: int
    ) -> Confirmation | ExchangeRefused:
        """Confirm what is known of a process that starts.

        Args:
            running: the nonces of the processes that run. A starting agent waits until one that has
                ended was not heard lately; here no time passes while it starts.
        """
        refusal = self.admit(sender, steady_ms, confirms=True)
        if refusal is not None:
            return refusal
        before = self.fence(sender, now_ms)
        copies = self._callers.copies_heard(sender, steady_ms / 1_000)
        copy_runs = bool(copies & running)
        return confirmation(self.state, sender, before, copy_runs=copy_runs, now_ms=now_ms)

    def fence(self, sender: Sender, now_ms: int) -> Boot:
        """Fence off older processes of a sender's incarnation; which was its newest before."""
        before = self.state.fences.get(sender.inc, NO_BOOT)
        self.run([Fence(sender.inc, sender.boot)], now_ms)
        return before

    # --- exchanges -------------------------------------------------------------------------

    def ask(self, place: int, now_ms: int) -> Request | None:
        """Build a request to a place; None where a damaged cell prevents it."""
        log, times = self._logs.get(place, 0), self.state.times_at(now_ms)
        chunks = 0 if self._awaited(place, now_ms) else self._chunks.get(place, 1)
        after = self._ahead[place][-1].chunk if place in self._ahead else None
        self._seen["backlog deferred"] += not chunks
        self._seen["read ahead"] += after is not None
        view, limits = self._view_at(place), self._settings.limits
        try:
            return exchange.build_request(
                self.snapshot(), self.me, log, view, times, limits, chunks, after
            )
        except DamagedCell as error:
            self.damaged.add(error.key)
            return None

    def _awaited(self, place: int, now_ms: int) -> str:
        return awaited_peer(self._transfers[url_of(place)], self._transfers, self._steady_s(now_ms))

    def _steady_s(self, now_ms: int) -> float:
        """A monotonic clock, as transfers need: this agent's own without its backward jumps."""
        self._steady_ms += max(0, now_ms - self._clock_ms)
        self._clock_ms = now_ms
        return self._steady_ms / 1_000

    def hear(self, request: Request, now_ms: int) -> None:
        """Take a request: what it tells of the caller, and the changes that it pushes."""
        log = request.sender.log
        view = self.views[log] = exchange.heard_request(self.views.get(log, PeerView()), request)
        self._check_reader(request.cursor, now_ms)
        push = self.pushed(request)
        if push is not None:
            self._waiting.append(
                self._merge(
                    request.sender.agent, push, exchange.vector_of(request, view), request.sender
                )
            )
            self.run([], now_ms)
        elif request.push is not None:
            self._seen["push for another process"] += 1

    def answer(self, request: Request, now_ms: int) -> Reply | None:
        """Build the reply from a snapshot; None where a damaged cell prevents it."""
        log = request.sender.log
        view = self.views.get(log, PeerView())
        (snapshot, self.served), times = self.serve(request), self.state.times_at(now_ms)
        try:
            reply = exchange.build_reply(
                snapshot, self.me, request, view, times, now_ms, self._settings.limits
            )
        except DamagedCell as error:
            self.damaged.add(error.key)
            return None
        self.views[log] = exchange.answered(view, reply)
        if reply.need_vv:
            self._seen["vector asked for"] += 1
        if reply.chunks and not reply.head:
            self._seen["transfer cut"] += 1
        return reply

    def conclude(
        self, place: int, request: Request, reply: Reply, now_ms: int, *, waits: bool
    ) -> bool:
        """Take a reply in; its chunks are joined now, or (`waits`) with the next batch.

        Within a backlog they wait for the next reply instead, which a crash or fence may precede.

        False for a reply of a process that is over: it is dropped.
        """
        sender = reply.sender
        try:
            check_process(self.state, sender)
        except ExchangeRefused:
            self._seen["reply of an older process"] += 1
            return False
        self._seen["reply of a removed agent"] += self.state.ring.was_removed(sender.agent)
        self._logs[place] = sender.log
        view = exchange.heard_reply(self.views.get(sender.log, PeerView()), request, reply)
        self.views[sender.log] = view
        self._check_reader(reply.cursor, now_ms)
        if reply.chunk is None:
            return True
        vv = exchange.vector_of(reply, view)
        merges = [self._merge(sender.agent, chunk, vv, sender) for chunk in reply.chunks]
        self._waiting += self._ahead.pop(place, ())
        self._chunks[place] = next_chunks(request, reply, ROUND_TRIP_S, TIMEOUT_S)
        waits_for = "" if request.chunks else self._awaited(place, now_ms)
        for chunk in reply.chunks:
            self._transfers[url_of(place)].advance(chunk, self._steady_s(now_ms), waits_for)
        reading = self.state.cursors.get(reply.chunk.log)
        if waits and reads_ahead(request, reply, None if reading is None else reading.lsn):
            self._ahead[place] = merges
        elif waits:
            self._waiting += merges
        else:
            answer = self.run(merges, now_ms)[-1]
            if reply.head and vv is not None and isinstance(answer, Merged) and answer.joined:
                self.heads.add(sender.agent)
                seeds = self.seeds() - self.heads
                if not (self.state.caught_up or self.state.awaited(self.heads, seeds)):
                    self.run([CaughtUp()], now_ms)
        return True

    def _check_reader(self, cursor: Cursor | None, now_ms: int) -> None:
        """Retire the incarnation where a peer has read further in this log than it goes."""
        if exchange.is_beyond_head(cursor, self.me, self.state.lsn):
            detail = "a peer has read its log further than it goes"
            self.run([RetireIncarnation(self.state.inc, Cause.BEHIND, detail)], now_ms)

    def stream(
        self, peer: str, chunk: Chunk, vv: exchange.VersionVector, now_ms: int
    ) -> Answer | Indefinite:
        """Take in a chunk that a newer agent sends on its own."""
        return self.run([self._merge(peer, chunk, vv)], now_ms)[0]

    # --- where rules can be left out -------------------------------------------------------

    @classmethod
    def start(
        cls,
        settings: Settings,  # noqa: ARG003
        evidence: Evidence,
        identity_above: Callable[[int], Identity],
    ) -> StartRecord:
        """Decide under which identity a process runs."""
        return decide(evidence, identity_above)

    @classmethod
    def identity(cls, settings: Settings, new: Identity, old: State | None) -> Identity:  # noqa: ARG003
        """The identity of a new disk; `old` is what was lost at its place."""
        return new

    @classmethod
    def crashed(cls, settings: Settings, disk: Disk, chance: int) -> None:  # noqa: ARG003
        """What a crash does to a disk beside ending the process (rules A, Y)."""
        disk.died(chance)

    def snapshot(self) -> Snapshot:
        """The state for a request, as of now."""
        return self.disk.snapshot()

    def serve(self, request: Request) -> tuple[Snapshot, dict[Key, Value]]:  # noqa: ARG002
        """The state for the reply to a request, and its cells as written."""
        return self.disk.snapshot(), self.disk.values()

    def pushed(self, request: Request) -> Chunk | None:
        """The pushed chunk that may be joined."""
        return exchange.push_to_join(request, self.me)

    def received(self, peer: str, chunk: Chunk) -> Chunk:  # noqa: ARG002 - for rules.py
        """A chunk as it will be joined."""
        return chunk

    def reaches(self, process: Boot) -> bool:
        """Whether a reply to a process reaches this one: connections end with a process."""
        return process == self.state.boot

    def _merge(
        self, peer: str, chunk: Chunk, vv: Mapping[int, int] | None, sender: Sender | None = None
    ) -> Merge:
        return Merge(peer, self.received(peer, chunk), vv, sender=sender)


def url_of(place: int) -> str:
    """The URL of a place."""
    return f"sim://{place}"


def place_of(url: str) -> int:
    """The place that a URL names."""
    return int(url.removeprefix("sim://"))
