"""Checks finals against a plain history: one content a version, and nothing lacking.

The agents run the product's certifier (certifying.py). Here is the other opinion: which entries
were written on time, which cells each copy was made of, which overrides were said, and which
certificates must therefore be equal, complete, and never changed.

What can't be demanded, and is not: where agents whose disks were lost know only each other, they
are complete for all that they know, and may certify without the others; a certificate that is on no
disk any more binds nobody; and what an old backup brings back comes late.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

import msgpack

from agent.boards.finals.protocol import DIGEST_BYTES, Certificate, certifiable
from agent.boards.finals.rows import FinalRow
from agent.crdt.cell import Key, Row, Value
from agent.crdt.space import MARKS_SPACE
from agent.finals.standings import summed
from agent.finals.steps import CopyStandings, closed_windows
from agent.replica.final_marks import OverrideFinal
from agent.store.lists.marks import final_in
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.certifying import Surroundings
from tests.simulator.deadlines import Votes, absent_in
from tests.simulator.events import Override
from tests.simulator.final_rows import copy_problems, group_problems, late_problems
from tests.simulator.history import show
from tests.simulator.keeping import ENTRY_KINDS
from tests.simulator.payouts import Payouts
from tests.simulator.place import Place
from tests.simulator.prizes import Prizes

NOTHING: Value = (-(2**63), 0, b"")
Version = tuple[bytes, int]  # of a window's final: (space, number)


@dataclass(frozen=True, slots=True)
class _Entry:
    """A cell of a window as an agent wrote it before it had closed the window."""

    agent: str
    key: Key
    value: Value


@dataclass(slots=True)
class _Known:
    """What is known of one version of a final.

    hashes: by agent, what it certified. without: the sets of agents that overrides left out.
    void: whether nothing can be demanded of it any more.
    """

    hashes: dict[str, tuple[bytes, int]] = field(default_factory=dict)
    without: set[tuple[str, ...]] = field(default_factory=set)
    compensation: bool = False


class Finals:
    """All finals of a run."""

    def __init__(self, places: list[Place], seen: Counter[str]) -> None:
        self._places = places
        self._seen = seen
        self._entries: dict[bytes, list[_Entry]] = {}
        self._known: dict[Version, _Known] = {}
        self._copied: dict[tuple[bytes, bytes], dict[Key, Value]] = {}
        self._required: dict[tuple[bytes, str], frozenset[str]] = {}
        self._lost: set[str] = set()  # whose disks were lost or set back
        self._unsound: set[str] = set()  # of those, who have not read the log of a sound one since
        self._incomplete: set[str] = set()
        self._names = {place.name for place in places}
        self._risen: set[tuple[Key, Value]] = set()
        self._void = False
        self._copy_problems: list[str] = []
        self._votes = Votes(seen)
        self._prizes = Prizes(seen)
        self.payouts = Payouts(seen)

    # --- what agents do --------------------------------------------------------------------

    def move(self, place: Place, now_ms: int, moves: int, cut: Mapping[int, bool]) -> None:
        """Let an agent's certifier make some moves. `cut`: by place, whether it is unreachable."""
        agent = place.agent
        if agent is None or not agent.takes_part:
            return
        reached = (p.agent for p in self._places if not p.gone and not cut.get(p.index))
        peers = [peer for peer in reached if peer is not None and peer is not agent]
        unreachable = {*agent.state.ring.names()} - {each.name for each in (agent, *peers)}
        observers = partial(self._on_copy, agent), partial(self._on_freeze, agent)
        around = Surroundings(now_ms, [peer.disk for peer in peers], unreachable, *observers)
        for _ in agent.certifying.work(around, moves):
            pass

    def override(self, agent: SimulatedAgent, event: Override, now_ms: int) -> None:
        """An operator begins the next version of a final, as the API lets one."""
        state, snapshot = agent.state, agent.disk.snapshot()
        prefix = bytes([len(event.board)]) + event.board.encode()
        spaces = sorted(
            space for space in closed_windows(snapshot.spaces(), state) if space.startswith(prefix)
        )
        members = state.ring.names()
        without = tuple(sorted({f"a{place}" for place in event.without} & set(members)))
        if agent.closed or not spaces or len(without) == len(members):
            return
        space = spaces[0]
        final = final_in(snapshot, space)
        terms = "it is down", "ops", final.known, now_ms % 4 == 0  # a quarter use the current rules
        agent.run([OverrideFinal(space, final.next_version, without, *terms)], now_ms)
        self._seen["override"] += 1
        self._seen["override of a final"] += final.in_force is not None

    def _on_copy(
        self, agent: SimulatedAgent, copy: CopyStandings, hash_: bytes, rows: list[FinalRow]
    ) -> None:
        space = copy.window.space
        self.payouts.copied(copy, hash_, rows)
        self._copy_problems += group_problems(agent, copy, rows, self._seen)
        if copy.state.bans is agent.state.bans:
            self._copy_problems += self._prizes.copied(agent, space, hash_, rows)
        cells = self._copied.setdefault((space, hash_), {})
        for key, value in agent.disk.values().items():
            if key[0] == space and value > cells.get(key, NOTHING):
                cells[key] = value

    def _on_freeze(self, agent: SimulatedAgent, space: bytes, digest: bytes) -> None:
        final = final_in(agent.disk.snapshot(), space)
        required = frozenset(final.required(agent.state.ring.names()))
        self._required[digest[:DIGEST_BYTES], agent.name] = required

    # --- what happens to disks -------------------------------------------------------------

    def set_back(self, place: Place) -> None:
        """A disk was lost or set back: what no disk holds binds nobody any more."""
        self._lost.add(place.name)
        self._unsound.add(place.name)
        if place.disk is not None:
            mine = place.disk.values()
            others = [
                p.disk.values()
                for p in self._places
                if p.disk is not None and p is not place and not p.gone
            ]
            for key, value in mine.items():
                if not any(other.get(key, NOTHING) >= value for other in others):
                    self._risen.add((key, value))
        for (space, version), known in self._known.items():
            self._forget(space, version, known)

    def _forget(self, space: bytes, version: int, known: _Known) -> None:
        """Forget the certificates that are on no disk any more."""
        disks = [p.disk for p in self._places if p.disk is not None and not p.gone]
        for name in sorted(known.hashes):
            key = (MARKS_SPACE, space, b"Z" + version.to_bytes(4) + name.encode())
            if all(disk.value(key) is None for disk in disks):
                del known.hashes[name]
                known.compensation = True

    def _is_sound(self, agent: SimulatedAgent) -> None:
        """Note who has read everything after a loss, and whether nobody sound was among them."""
        if agent.name not in self._names:  # it has just joined, and knows as little
            self._names.add(agent.name)
            self._unsound.add(agent.name)
        if agent.name not in self._unsound:
            return
        if not agent.state.caught_up:
            self._incomplete.add(agent.name)
            return
        there = {p.name for p in self._places if p.disk is not None and not p.gone}
        sound = there - self._unsound
        known = agent.name in self._incomplete  # else it does not know of its loss
        self._incomplete.discard(agent.name)
        if known and not sound & agent.heads and not self._void:
            self._void = True
            self._seen["lost disks that know only each other"] += 1
        self._unsound.discard(agent.name)

    # --- what must hold --------------------------------------------------------------------

    def problems(self, place: Place, agent: SimulatedAgent, own: list[Row]) -> list[str]:
        """What is wrong with what an agent wrote, or with what it follows."""
        problems = self._sum_problems(agent) + self._copy_problems
        self._copy_problems = []
        self._is_sound(agent)
        if not own:
            return problems
        cells = agent.disk.values()
        for row in own:
            if row.space == plain.MARKS and row.slot[:1] == b"Z" and row.slot[5:] != b"+":
                problems += self._certificate(place, agent, row)
            elif row.space == plain.MARKS and row.slot[:1] == b"f":
                problems += self._votes.problems(agent, row, has_lost_disk=agent.name in self._lost)
            elif row.space == plain.MARKS and row.slot[:1] == b"o":
                version = int.from_bytes(row.slot[1:5])
                without = tuple(msgpack.unpackb(row.body)[0])
                self._of(row.member, version).without.add(without)
            elif row.space == plain.MARKS and row.slot[:1] == b"g":
                problems += self._collected_problems(agent, row, cells)
            elif row.space[1:2] != b"~" and row.slot[0] in ENTRY_KINDS:
                on_time = not plain.closed_by(cells, agent.name, row.space)
                entry = _Entry(agent.name, row.key, row.value)
                self._entries.setdefault(row.space, []).extend([entry] if on_time else [])
        return problems

    def _of(self, space: bytes, version: int) -> _Known:
        return self._known.setdefault((space, version), _Known())

    def _sum_problems(self, agent: SimulatedAgent) -> list[str]:
        """The sums that are followed are those that would be read."""
        certifying, state, problems = agent.certifying, agent.state, []
        for space in sorted(certifying.followed):
            window, placed = certifying.certifier.pending.get(space), state.catalog.window_of(space)
            if not (
                placed and window and (followed := window.sum) and window.has_sum(state, placed)
            ):
                continue
            fresh = summed(agent.disk.snapshot(), placed, state, lambda: None)
            if fresh.total != followed.total:
                problems.append(
                    f"the followed sum of {plain.split(space)[1]} is not the one there is"
                )
            self._seen["sum compared"] += 1
        certifying.followed.clear()
        return problems

    def _certificate(self, place: Place, agent: SimulatedAgent, row: Row) -> list[str]:
        """A certificate was written: it is the same everywhere, and lacks nothing."""
        space, version = row.member, int.from_bytes(row.slot[1:5])
        hash_, members, agents, *_ = msgpack.unpackb(row.body)
        known, content = self._of(space, version), (hash_, members)
        before = known.hashes.get(agent.name, content)
        self._forget(space, version, known)
        others = set(known.hashes.values()) - {content}
        first = not known.hashes
        known.hashes[agent.name] = content
        window = f"{show(row.key)} of version {version}"
        problems = copy_problems(agent, space, hash_, members, place.name)
        if self._void or known.compensation:
            return problems
        if before != content:
            problems.append(f"{agent.name} has certified something else as {window} before")
        if others:
            self._seen["conflict"] += 1
            if len(known.without) < 2:
                problems.append(
                    f"{agent.name} and others have certified different rows as {window}"
                )
        elif first:
            is_voted = self._votes.was_proposed(space, row.body)
            problems += self._lacks(agent, space, hash_, agents, is_voted=is_voted)
        self._seen["certified by deadline"] += first and bool(absent_in(row.body))
        self._seen["certified without somebody"] += first and version > 0
        return problems

    def _lacks(
        self,
        agent: SimulatedAgent,
        space: bytes,
        hash_: bytes,
        agents: list[str],
        *,
        is_voted: bool,
    ) -> list[str]:
        """What a certificate lacks of the entries of those who had to agree."""
        copied = self._copied.get((space, hash_))
        if copied is None:
            return [f"nobody has copied what is certified of {plain.split(space)[1]}"]
        cells = agent.disk.values()
        gone = plain.Gone(cells)
        names = set(agents)
        for name in () if is_voted else agents:
            frozen = cells.get((MARKS_SPACE, space, b"f" + name.encode()), NOTHING)[2]
            names |= self._required.get((frozen[:DIGEST_BYTES], name), frozenset())
        names &= {*agents, *agent.state.ring.names()}
        disks = [
            p.disk.values()
            for p in self._places
            if p.disk is not None and not p.gone and p.name in agents
        ]
        problems = []
        for entry in self._entries.get(space, ()):
            key, value = entry.key, entry.value
            if entry.agent not in names or copied.get(key, NOTHING) >= value:
                continue
            if gone.holds(key) or (key, value) in self._risen:
                continue
            there = any(disk.get(key, NOTHING) >= value for disk in disks)
            if there or entry.agent not in self._lost:
                problems.append(f"a certificate lacks {show(key)} = {value} of {entry.agent}")
        return problems

    def _collected_problems(
        self, agent: SimulatedAgent, row: Row, cells: Mapping[Key, Value]
    ) -> list[str]:
        """Nothing is collected before all agents have certified it."""
        upto, problems = row.body.decode(), []
        for space in agent.disk.snapshot().spaces():
            if space[1:2] == b"~" or plain.series_of(space)[0] != row.member:
                continue
            placed, window = agent.state.catalog.window_of(space), plain.split(space)[1]
            if window > upto or placed is None or not certifiable(placed):
                continue
            slots = (slots[2] for slots in cells if slots[:2] == (MARKS_SPACE, space))
            certified = {slot[5:].decode() for slot in slots if slot[:1] == b"Z"}
            if not certified >= set(agent.state.ring.names()):
                problems.append(
                    f"{agent.name} collects {window}, only {certified} have certified it"
                )
        return problems

    # --- at the end ------------------------------------------------------------------------

    def unfinished(self, agent: SimulatedAgent, least_ms: int) -> list[str]:
        """After healing: everybody has certified everything, holds it, and lists what came late.

        least_ms: the time by the clock that is furthest behind: what is open there is not closed.
        """
        problems = self.payouts.problems(agent)
        cells, members = agent.disk.values(), agent.state.ring.names()
        # Who was removed, and whose removal was lost with a disk, is waited for until an override.
        there = {p.name for p in self._places if p.agent and not p.gone}
        spaces = {key[1] for key in cells if key[0] == plain.MARKS and key[2][:1] in b"Zo"}
        for space in sorted(spaces | closed_windows(agent.disk.snapshot().spaces(), agent.state)):
            window = f"{space[1 : 1 + space[0]].decode()} {plain.split(space)[1]}"
            final = final_in(agent.disk.snapshot(), space)
            certificate = final.in_force
            required = set(final.required(members))
            if not required or not required <= there:
                self._seen["nobody can certify"] += not final.certified_by(())
                continue
            if certificate is None or certificate.version < final.version:
                # Of erased names alone nothing is left, so there is nothing to certify.
                if any(key[0] == space for key in cells) and _is_over(agent, space, least_ms):
                    problems.append(f"{agent.name} knows no certificate of {window}")
                continue
            if self._rows_are_lost(space, certificate):
                self._seen["rows of a final lost"] += 1
                continue
            if (certificate.version, agent.name) not in final.certificates:
                problems.append(f"{agent.name} has not certified {window}")
            problems += copy_problems(
                agent, space, certificate.hash, certificate.members, agent.name
            )
            problems += late_problems(agent, space, certificate.hash, cells, self._seen)
            problems += self._conflict_problems(agent, space, cells, conflict=final.conflict)
        return problems

    def _rows_are_lost(self, space: bytes, certificate: Certificate) -> bool:
        """Whether all who had to agree have lost their disks, and the rows with them, before
        anybody else had fetched them: until an operator revises it nothing more can be done."""
        held = [p.disk.lists_of(space) for p in self._places if p.disk is not None]
        lost = isinstance(certificate.agents, tuple) and set(certificate.agents) <= self._lost
        return lost and not any(certificate.hash in hashes for hashes in held)

    def _conflict_problems(
        self, agent: SimulatedAgent, space: bytes, cells: Mapping[Key, Value], *, conflict: bool
    ) -> list[str]:
        """Each agent must report a conflict where the newest version has two different finals."""
        by_version: dict[int, set[bytes]] = {}
        for key, value in cells.items():
            if key[:2] == (MARKS_SPACE, space) and key[2][:1] == b"Z" and key[2][5:] != b"+":
                version = int.from_bytes(key[2][1:5])
                by_version.setdefault(version, set()).add(msgpack.unpackb(value[2])[0])
        if conflict != (len(by_version[max(by_version)]) > 1):
            return [f"{agent.name}: a conflict is {conflict} with {by_version}"]
        return []


def _is_over(agent: SimulatedAgent, space: bytes, now_ms: int) -> bool:
    """Whether a window takes nothing more, by this time."""
    placed = agent.state.catalog.window_of(space)
    definition = None if placed is None else placed.board.definition
    return definition is None or plain.times_of(definition, plain.split(space)[1])[0] <= now_ms
