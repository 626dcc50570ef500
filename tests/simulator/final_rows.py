"""Checks the rows of finals on simulated disks, and the lists of late changes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Any

import msgpack
import msgspec

from agent.boards.definition import Definition
from agent.boards.finals.rows import FinalRow
from agent.crdt.cell import Key, Value
from agent.finals.standings import differences
from agent.finals.steps import CopyStandings
from tests.simulator import lists, plain
from tests.simulator.agent import SimulatedAgent


def hash_of(space: bytes, rows: list[FinalRow], rewards: Mapping[str, Any] | None = None) -> bytes:
    """The hash of a final's rows, written down once more."""
    digests = [] if rewards is None else [sha256(msgpack.packb(rewards)).digest()]
    for rank, score, reached_ms, member, proof, groups, _, vacant, totals in rows:
        digest = proof if member is None else sha256(proof + member).digest()
        extra = [groups or {}, vacant or {}, totals] if totals else filter(None, (groups, vacant))
        fields = [rank, score, reached_ms, digest, *extra]
        digests.append(sha256(msgpack.packb(fields)).digest())
    return sha256(b"tallyring final 1" + space + b"".join(digests)).digest()


def rewards_on(agent: SimulatedAgent, space: bytes, hash_: bytes) -> dict[str, Any] | None:
    """The bands and groupings in a copy on an agent's disk; None if it has none."""
    database = agent.disk.list_of(space, hash_)
    return None if database is None else msgspec.to_builtins(lists.content_of(database)[0].rewards)


def _groups_in(
    cells: Mapping[Key, Value], space: bytes, member: bytes, slots: Iterable[bytes]
) -> dict[str, str]:
    bodies = {slot[1:]: cells.get((space, member, slot), (0, 0, b""))[2] for slot in slots}
    return {name.decode(): body.decode() for name, body in bodies.items() if body}


def group_slots(agent: SimulatedAgent, space: bytes) -> list[bytes]:
    """The slots of the groupings that a window's board has now."""
    placed = agent.state.catalog.window_of(space)
    groupings = () if placed is None else placed.definition.groups or ()
    return [(b"U" if each.size else b"Q") + each.name.encode() for each in groupings]


def group_problems(
    agent: SimulatedAgent, copy: CopyStandings, rows: Iterable[FinalRow], seen: Counter[str]
) -> list[str]:
    """A new list has the groups in the cells, except for those that a revision keeps."""
    space, base = copy.window.space, copy.base and copy.base.hash
    cells, slots, problems = agent.disk.values(), group_slots(agent, space), []
    names = {slot[1:].decode() for slot in slots}
    if base is not None and not copy.final.current_rules:
        names = {*(rewards_on(agent, space, base) or {}).get("groups", ())}
    certified = {row.member: row.groups for row in (base and rows_on(agent, space, base)) or ()}
    for row in rows:
        groups = _groups_in(cells, space, row.member or b"", slots)
        for name, value in (certified.get(row.member) or {}).items():
            if b"Q" + name.encode() not in slots:
                seen["certified group kept"] += groups.get(name) != value
                groups[name] = value
        expected = {name: value for name, value in groups.items() if name in names}
        seen["group in a final"] += bool(expected)
        if (row.groups or {}) != expected:
            problems.append(f"{agent.name} copies {row.member!r} in {row.groups}, not {expected}")
    return problems


def rows_on(agent: SimulatedAgent, space: bytes, hash_: bytes) -> list[FinalRow] | None:
    """The rows of a complete copy on an agent's disk; else None."""
    database = agent.disk.list_of(space, hash_)
    return None if database is None else lists.content_of(database)[1]


def copy_problems(
    agent: SimulatedAgent, space: bytes, hash_: bytes, members: int, name: str
) -> list[str]:
    """Whether an agent holds the rows of a certificate, in order."""
    rows, window = rows_on(agent, space, hash_), plain.split(space)[1]
    if rows is None:
        return [f"{name} has certified {window} without its rows"]
    if hash_of(space, rows, rewards_on(agent, space, hash_)) != hash_ or len(rows) != members:
        return [f"{name} holds other rows of {window} than are certified"]
    return []


def name_problems(agent: SimulatedAgent, cells: Mapping[Key, Value]) -> list[str]:
    """At the end no erased name stands in any copy."""
    gone = plain.Gone(cells)
    return [
        f"{agent.name}: the erased {row.member!r} stands in a final of {plain.split(space)[1]}"
        for (space, _, _), database in sorted(agent.disk.lists.items())
        for row in lists.content_of(database)[1]
        if row.member is not None and gone.erased(row.member)
    ]


def late_problems(
    agent: SimulatedAgent,
    space: bytes,
    hash_: bytes,
    cells: Mapping[Key, Value],
    seen: Counter[str],
) -> list[str]:
    """The agent must list the changes since a window's certification, and no others."""
    placed = agent.state.catalog.window_of(space)
    if placed is None or agent.state.marks.collects(space):
        return []
    rows, gone = rows_on(agent, space, hash_) or [], plain.Gone(cells)
    certified = {
        row.member: row for row in rows if row.member is not None and not gone.erased(row.member)
    }
    groupings = (rewards_on(agent, space, hash_) or {}).get("groups", {})
    slots = [
        slot
        for slot in group_slots(agent, space)
        if slot.startswith(b"Q") and slot[1:].decode() in groupings
    ]
    live = _live_scores(placed.definition, space, cells)
    expected = set()
    for member in (certified.keys() | live.keys()) - set(agent.state.bans.hidden(placed.scope)):
        row = certified.get(member)
        if row is None or row.score != live.get(member) or _has_moved(row, cells, space, slots):
            expected.add((member, row and row.score, live.get(member)))
    snapshot = agent.disk.snapshot()
    listed = differences(snapshot, placed, agent.state, rows, lambda: None, groupings=groupings)
    problems = []
    if {row[:3] for row in listed.shown} != expected or listed.members != len(expected):
        problems.append(f"{agent.name}: late are {listed.shown}, not {expected}")
    # A member whose ban was lifted is listed too, but that alone starts no comparison.
    banned = {key[1] for key in cells if key[0].startswith(plain.BANS)}
    if {row[0] for row in expected} - banned and (space, hash_) in agent.disk.unchanged:
        problems.append(
            f"{agent.name} would not look for what came late to {plain.split(space)[1]}"
        )
    seen["came after a final"] += bool(expected)
    return problems


def _live_scores(
    definition: Definition, space: bytes, cells: Mapping[Key, Value]
) -> dict[bytes, int]:
    gone, scores = plain.Gone(cells), {}
    for (owner_space, member), slots in plain.by_owner(cells).items():
        standing = plain.score(definition, slots) if owner_space == space else None
        if standing is not None and not gone.erased(member):
            scores[member] = standing.score
    return scores


def _has_moved(row: FinalRow, cells: Mapping[Key, Value], space: bytes, slots: list[bytes]) -> bool:
    """Whether a member's groups in these slots differ from its certified ones."""
    certified = {
        name: group for name, group in (row.groups or {}).items() if b"Q" + name.encode() in slots
    }
    return _groups_in(cells, space, row.member or b"", slots) != certified
