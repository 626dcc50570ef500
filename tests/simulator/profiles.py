"""Writes profiles at simulated agents, and checks them against the table of concurrent outcomes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

import msgpack

from agent.crdt import profile
from agent.crdt.cell import Key, Value
from agent.replica.operation import Imported
from agent.replica.profiles import ProfileChange, SetProfiles
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.events import Rename
from tests.simulator.history import History


class _Write(NamedTuple):
    """The greatest write wins. `step` orders undated writes; a deletion's name is empty."""

    ms: int
    step: int
    length: int  # bodies are compared, in which a name follows its length
    name: str


class Profiles:
    """The acknowledged profile writes of a run."""

    def __init__(self, history: History, seen: Counter[str]) -> None:
        self._history, self._seen = history, seen
        self._writes: dict[Key, dict[Value, _Write]] = {}

    def rename(self, agent: SimulatedAgent, event: Rename, now_ms: int) -> list[str]:
        """Play a `Rename`; returns what is wrong with its outcome."""
        if agent.closed:
            return []
        agent.settle(now_ms)
        member, name, before = event.member.encode(), event.name or "", dict(agent.disk.values())
        key = (plain.PROFILES, member, b"L")
        packed = profile.pack(name, None) if name else profile.DELETED
        operation = SetProfiles([ProfileChange(0, member, packed, event.at_ms)])
        response = agent.run([operation], now_ms)[0]
        is_erased = plain.Gone(before).erased(member)
        if not isinstance(response, Imported) or bool(response.refused) != is_erased:
            return [f"{agent.name}: {event}: the response is {response!r}"]
        if is_erased:
            self._seen["profile of an erased member rejected"] += 1
            return []
        writes = self._writes.setdefault(key, {})
        known = writes[before[key]] if key in before else None
        order = (now_ms, 1) if event.at_ms is None else (event.at_ms, 0)
        if event.at_ms is None and known is not None and known.ms >= now_ms:
            order = (known.ms, known.step + 1)
            self._seen["profile written behind a faster clock"] += 1
        write = _Write(*order, len(name), name)
        winner = max(write, known or write)
        value = agent.disk.values()[key]
        writes.setdefault(value, winner)
        outcome = "superseded" if winner != write else "set" if name else "deleted"
        self._seen[f"profile {outcome}"] += 1
        if _name_in(value) != winner.name or writes[value] != winner:
            return [f"{agent.name}: {event}: the profile is {value}, not {winner}"]
        return []

    def problems(self, agent: str, cells: Mapping[Key, Value]) -> list[str]:
        """Whether each profile is that of the latest write, unless a lost disk may have held it."""
        problems, gone = [], plain.Gone(cells)
        for key, writes in self._writes.items():
            if gone.erased(key[1]):
                self._seen["profile erased"] += 1
                problems += [f"{agent}: the erased {key[1]!r} has a profile"] * (key in cells)
            elif not self._history.cells[key].spoiled:
                self._seen["profile checked"] += 1
                name, latest = _name_in(cells.get(key)), max(writes.values())
                if name != latest.name:
                    problems.append(f"{agent}: the profile of {key[1]!r} is {name!r}, not {latest}")
        return problems


def _name_in(value: Value | None) -> str:
    return str(msgpack.unpackb(value[2])[0]) if value and value[2] else ""
