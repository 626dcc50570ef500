"""Plays faults: crashes, lost and copied disks, agents that join and leave."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import assert_never

from agent.crdt import incarnation
from agent.crdt.cell import Key, Value
from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.replica.departure import Phase
from agent.replica.exchange import Boot, Sender
from agent.replica.ring_changes import ChangeAgent
from agent.replica.state import State
from agent.startup.identity import (
    Answer,
    Evidence,
    StartRecord,
    peers_to_ask,
    removed_by,
    running_copy,
)
from agent.store.identity import Identity
from agent.store.token import Token
from tests.simulator import plain, repair
from tests.simulator.agent import SimulatedAgent, place_of
from tests.simulator.disk import Disk
from tests.simulator.events import NOBODY, Backup, ClockJump, Clone, Damage, Depart, Join, Start
from tests.simulator.history import History, greatest
from tests.simulator.place import Parked, Place
from tests.simulator.script import Settings

Fault = Start | Backup | Clone | ClockJump | Damage | Depart | Join
MakeDisk = Callable[[Identity, str], Disk]
TAIL_MAX = 3


@dataclass(slots=True)
class Faults:
    """Plays the faults of a run.

    make_disk: (a new identity, the file's name) -> an empty disk.
    places: all places, by index.
    clock: (place) -> its own time in ms.
    cut: (place, place) -> whether nothing arrives between them.
    changed: told of each place whose process may have committed.
    reused: told of an incarnation that goes on, and what its disk holds, where it was set back.
    set_back: the places whose disks lost something since it was last asked.
    copied_names: of agents whose disk was copied, so that two processes had one name.
    lost: whether anything may have been lost, with right.
    """

    settings: Settings
    agent_type: type[SimulatedAgent]
    make_disk: MakeDisk
    history: History
    seen: Counter[str]
    places: list[Place]
    clock: Callable[[int], int]
    cut: Callable[[int, int], bool]
    changed: Callable[[int], None]
    reused: Callable[[int, Mapping[Key, Value]], None]
    sentinels: dict[str, tuple[int, int]] = field(default_factory=dict)
    set_back: set[int] = field(default_factory=set)
    copied_names: set[str] = field(default_factory=set)
    lost: bool = False
    _back: set[int] = field(default_factory=set)

    def play(self, event: Fault) -> None:
        """Play one fault."""
        while len(self.places) <= event.place:
            index = len(self.places)
            self.places.append(Place(index, f"a{index}", 0, f"redis {index}"))
        place = self.places[event.place]
        match event:
            case Start():
                self._start(place, event)
            case Backup():
                if place.disk is not None:
                    place.backup = place.disk.backup()
            case Clone():
                self._clone(place, self.places[event.source], event)
            case ClockJump():
                place.told_ms = max(place.told_ms, self.clock(place.index))
                place.off_ms = event.off_ms
                self.seen["clock jump"] += 1
            case Damage():
                self._damage(place, event.pick)
            case Depart():
                self._depart(place, event.by)
            case Join():
                self._join(place, event)
            case _:
                assert_never(event)

    # --- beginnings and ends ---------------------------------------------------------------

    def new_disk(self, place: Place, chance: int) -> Disk:
        """An empty disk for the agent of a place, with a new identity."""
        old = None if place.disk is None else place.disk.state()
        new = self.agent_type.identity(self.settings, self._new_identity(place, chance), old)
        return self.make_disk(new, f"{place.name} {chance:x}")

    def _new_identity(self, place: Place, chance: int, newest_inc: int = 0) -> Identity:
        r = Random(f"identity {chance}")
        bits = r.getrandbits(incarnation.RANDOM_BITS)
        inc = incarnation.new_incarnation(self.clock(place.index), bits, newest_inc)
        return Identity("sim", place.name, place.name, inc, r.getrandbits(62) + 1)

    def boot(self, place: Place, chance: int, silent: frozenset[int] = NOBODY) -> bool:
        """Begin a process with the disk of a place; whether the ring takes it in."""
        disk = place.disk
        if disk is None:
            return False
        place.agent = None
        disk.open(chance)
        life, ring = disk.life, disk.state().ring
        boot = Boot(life.boot + 1, chance)
        me = Sender(place.name, life.inc, life.log, boot)

        url, seeds = f"sim://{place.index}", [f"sim://{other.index}" for other in self.places]
        targets = peers_to_ask(ring, place.name, url, seeds)
        answers = {
            name: self._confirm(place, place_of(target), me, silent)
            for target, name in targets.items()
        }
        if running_copy(answers.values(), place.name, url):
            self.seen["not admitted: twin"] += 1
            return False
        answers.pop("", None)
        if removed_by(answers):
            self.seen["not admitted: removed"] += 1
            place.gone = "removed"
            self.history.disk_lost(self.disks())
            self.lost = True
            return False
        start = self._count(place, disk, boot, answers)
        if start.retired_because is None and life.boot and place.index in self._back:
            self._goes_on(place, disk)
        self._back.discard(place.index)
        agent = self.agent_type(place.name, place.index, disk, self.settings, chance, self.seen)
        place.agent = agent
        others = [each for each in self.places if each.name != place.name]
        agent.seeds = lambda: {each.name for each in others if not each.gone}
        member = ring.agents.get(place.name)
        if member is not None and member.status != Status.ACTIVE:
            agent.closed = "leaving"
        agent.announce(self.clock(place.index))
        self.changed(place.index)
        return True

    def _count(
        self, place: Place, disk: Disk, boot: Boot, answers: dict[str, Answer]
    ) -> StartRecord:
        """Count a process in the file, the token and Redis, as agent/startup/begin.py does."""
        chances = count(boot.nonce)

        def identity_above(inc: int) -> Identity:
            return self._new_identity(place, next(chances), inc)

        marker = self.sentinels.get(place.redis)
        evidence = Evidence(disk.life, disk.file, disk.token, marker, boot, answers, disk.system)
        start = self.agent_type.start(self.settings, evidence, identity_above)
        disk.begin(boot.nonce, *start)
        disk.begun()
        life = disk.life
        disk.note(Token(life.log, life.boot, disk.file, disk.system))
        self.sentinels[place.redis] = (life.log, life.boot)
        return start

    def _confirm(self, place: Place, target: int, sender: Sender, silent: frozenset[int]) -> Answer:
        """Ask the agent at a place for a confirmation."""
        peer = self.places[target].agent if target < len(self.places) else None
        if peer is None or target in silent or self.cut(place.index, target):
            return ExchangeRefused("unreachable", "no answer")
        running = {p.agent.state.boot.nonce for p in self.places if p.agent is not None}
        now_ms = self.clock(target)
        steady_ms = now_ms - self.places[target].off_ms
        answer = peer.confirm(sender, running, now_ms, steady_ms)
        self.changed(target)
        return answer

    def _goes_on(self, place: Place, disk: Disk) -> None:
        """A disk that was set back goes on as it was: its numbers are used again."""
        life = disk.life

        def known_to(state: State) -> int:
            return max(state.vv.get(life.inc, 0), state.seen.get(life.inc, 0))

        others = [p.disk.state() for p in self.places if p.disk is not None and p is not place]
        known = max(map(known_to, others), default=0)
        for its in self.places:  # the known hole of docs/internals/simulator.md
            if its.backup is not None and known_to(its.backup.state) > life.seq:
                its.backup = None
        self.seen["set back, and not noticed by anybody"] += 1
        if known <= life.seq:
            self.history.set_back(life.inc, life.seq, disk.values())
            self.reused(life.inc, disk.values())

    def _start(self, place: Place, event: Start) -> None:
        disk = place.disk
        if disk is None or place.gone == "left":
            return
        if event.flush and not (event.how == "rollback" and place.name in self.copied_names):
            self.sentinels.pop(place.redis, None)
            self.seen["Redis flushed"] += 1
        if event.how != "crash" or event.chance & 2:  # else the process dies, and nothing more
            disk.system = f"system {event.chance:x}"
        match event.how:
            case "crash":
                self.agent_type.crashed(self.settings, disk, event.chance)
            case "restart" | "move" if place.agent is not None:
                place.agent.run([], self.clock(place.index))
                self.changed(place.index)
                disk.end()
        match event.how:
            case "tail":
                if disk.lose_tail(1 + event.chance % TAIL_MAX):
                    self.lost_disk(place)
                    self.history.times.pop(place.name, None)  # it may not know of its loss
            case "wipe":
                place.disk = self.new_disk(place, event.chance)
                self.lost_disk(place)
            case "restore" if place.backup is not None:
                new = self._new_identity(place, event.chance)
                old = place.backup.state
                disk.restore(place.backup, self.agent_type.identity(self.settings, new, old))
                self.lost_disk(place)
            case "rollback" if disk.last_clean is not None and not self._unwitnessed(place):
                disk.put(disk.last_clean)
                self.lost_disk(place)
            case "move":
                place.parked = Parked(disk.image(), disk.file, place.redis)
                place.redis += " elsewhere"
                disk.file += "" if event.chance & 1 else f" {event.chance:x}"
            case "back" if place.parked is not None:
                disk.put(place.parked.image)
                disk.file, place.redis = place.parked.file, place.parked.redis
                place.parked = None
                self.lost_disk(place)
        self.seen[event.how] += 1
        self.boot(place, event.chance, event.silent)

    def _unwitnessed(self, place: Place) -> bool:
        """Whether a rollback would go unnoticed; see docs/internals/simulator.md."""
        return place.name in self.copied_names and place.redis not in self.sentinels

    def lost_disk(self, place: Place) -> None:
        """What was on a disk, and is nowhere now, is lost with right."""
        if place.agent is not None:
            self.history.forget_slots(
                place.agent.slot_inc, {} if place.disk is None else place.disk.values()
            )
        self.history.disk_lost(self.disks())
        self._forget_times(place)
        self.set_back.add(place.index)
        self._back.add(place.index)
        self.lost = True
        self._forget_times_of_removed()

    def _forget_times_of_removed(self) -> None:
        """After a loss, `as_of` cannot wait for writes that survive only on a removed agent."""
        rings = [place.disk.state().ring for place in self.places if place.disk is not None]
        removed = {p.name for p in self.places if any(ring.was_removed(p.name) for ring in rings)}
        if self.lost and removed:
            members = [p for p in self.places if not p.gone and p.name not in removed]
            self.history.keep_times_of(greatest(p.disk.values() for p in members if p.disk))

    def _forget_times(self, place: Place) -> None:
        """Forget what can't be demanded of `as_of` while the log that has it is unread.

        That is a log of an unknown member, or of a copy: reading the other's is no substitute.
        """
        partial = [p for p in self.places if p.agent and not p.agent.state.caught_up]
        if partial or self.copied_names or not self.settings.acquainted:
            for unsure in (place, *partial):
                self.history.times.pop(unsure.name, None)

    def disks(self) -> list[dict[Key, Value]]:
        """The cells of all disks whose agents may still come back, or are here."""
        return [p.disk.values() for p in self.places if p.disk is not None and not p.gone]

    # --- copies and members ----------------------------------------------------------------

    def _clone(self, place: Place, source: Place, event: Clone) -> None:
        if source.disk is None or place.disk is not None:
            return
        place.name, place.redis, place.off_ms = source.name, source.redis, source.off_ms
        place.disk = self.new_disk(place, event.chance)
        place.disk.put(source.disk.image())
        if event.chance & 1:  # a copy of the whole machine, not of the folder
            place.disk.file = source.disk.file
        self.copied_names.add(place.name)
        self.seen["clone"] += 1
        if self.boot(place, event.chance, event.silent):
            self.seen["clone admitted"] += 1

    def _join(self, place: Place, event: Join) -> None:
        seed = self.places[event.seed]
        if place.disk is not None or seed.agent is None or seed.disk is None:
            return
        place.disk = self.new_disk(place, event.chance)
        if event.snapshot:
            place.disk.restore(seed.disk.backup(with_lists=False), place.disk.identity)
        self.seen["joined by snapshot" if event.snapshot else "joined"] += 1
        self.boot(place, event.chance)
        self._forget_times(place)

    def _depart(self, place: Place, by: int) -> None:
        operator = self.places[by].agent if by < len(self.places) else None
        if operator is None or place.disk is None:
            return
        ring = operator.state.ring
        if place.name not in ring.agents or len(ring.active()) < 3:
            return
        if by == place.index:
            operator.depart(self.clock(by))
            self.seen["leaving"] += 1
        elif operator.name != place.name:
            operator.run([ChangeAgent(place.name, Status.REMOVED)], self.clock(by))
            self.seen["removed"] += 1
            self._forget_times_of_removed()
        self.changed(by)

    def leave(self, place: Place) -> str:
        """Let a leaving agent go where it may; what is wrong with that."""
        agent, now_ms = place.agent, self.clock(place.index)
        if agent is None or agent.closed not in ("leaving", "left"):
            return ""
        phase = agent.next_phase()
        if agent.closed == "leaving" and phase == Phase.REMOVING:
            agent.remove(now_ms)
            self.changed(place.index)
        elif phase == Phase.LEFT:
            self.history.disk_lost(self.disks())  # what removed agents have written since
            place.agent, place.gone = None, "left"
            self.seen["left"] += 1
            before = {k: c.kept for k, c in self.history.cells.items()}
            self.history.disk_lost(self.disks())
            marks = [plain.Gone(cells) for cells in self.disks()]
            took = [
                key
                for key, cell in self.history.cells.items()
                if cell.kept != before[key] and not any(gone.holds(key) for gone in marks)
            ]
            return f"{place.name} has left, and took {took} with it" if took else ""
        return ""

    # --- damage ----------------------------------------------------------------------------

    def _damage(self, place: Place, pick: int) -> None:
        """Damage a cell that another disk holds as well."""
        if place.disk is None or place.gone:
            return
        others = [p.disk for p in self.places if p.disk and p is not place and not p.gone]
        found = [
            key
            for key, value in sorted(place.disk.values().items())
            if key not in place.disk.damaged
            and any((o.value(key) or (0,)) >= value and key not in o.damaged for o in others)
        ]
        if found:
            place.disk.decay(found[pick % len(found)])
            self.seen["cell damaged"] += 1

    def mend(self, place: Place) -> None:
        """Mend what was found damaged at a place from those that it reaches."""
        agent, disk = place.agent, place.disk
        if agent is None or disk is None or not agent.damaged:
            return
        reached = {
            p.name: p.disk
            for p in self.places
            if p.agent is not None
            and p.disk
            and p is not place
            and not self.cut(place.index, p.index)
        }
        members = {member.name for member in agent.state.ring.active()}
        silent = sorted(members - {place.name} - reached.keys())
        for key in sorted(agent.damaged):
            was = disk.damaged.get(key)
            if was is None:
                agent.damaged.discard(key)
                continue
            mended = repair.mend(agent, key, reached, silent, self.clock(place.index))
            if mended.row is None and not mended.dropped:
                continue
            self.seen["cell mended"] += 1
            if mended.row is None or mended.row.value < was.value:
                self.history.cell_lost(key, self.disks())
                if mended.lost and mended.dropped:
                    self.history.holes.add(key)
                self.set_back.add(place.index)
                self.lost = True
            self.changed(place.index)
