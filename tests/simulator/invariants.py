"""Checks the invariants of docs/internals/simulator.md after every step of a run.

I1 (stamp): a row is no more than what the write that its stamp names made of the cell.
I2 (cover): every write that a version vector claims is in the state.
I3 (cursor): every row of a log at or below its reader's cursor is in the reader's state.
I4 (log): every change gets a new place at the end of the log (checked by disk.py).
I5 (whole): at the head of a log, the reader has all of the state that it was served from.
I6 (causal): a row never precedes one that it was derived from (checked by keyed.py).

What is collected or erased, by the marks and tombstones that an agent holds, it need not hold.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from agent.crdt.cell import Key, Row, Value
from agent.replica.exchange import Reply
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.history import History, show


@dataclass(slots=True)
class Claims:
    """How far the claims of one disk were checked.

    Cells and vectors only grow, so the rest needs no second look.

    vectors: by incarnation, the seq.
    times: by agent, the place in its list of writes, and the time.
    """

    vectors: dict[int, int] = field(default_factory=dict)
    times: dict[str, int] = field(default_factory=dict)

    def problems(self, agent: SimulatedAgent, history: History, exempt: Iterable[str]) -> list[str]:
        """I2 and `as_of`; the times of `exempt` agents are not looked at."""
        held = _Held(agent, history)
        problems = [self._cover(agent, held, history)]
        problems += [
            self._times(held, history, name, until_ms)
            for name, until_ms in sorted(agent.state.times.items())
            if name not in exempt and self.times.get(name, -1) < until_ms
        ]
        return [problem for problem in problems if problem]

    def _cover(self, agent: SimulatedAgent, held: _Held, history: History) -> str:
        for inc, seq in agent.state.vv.items():
            for number in range(self.vectors.get(inc, 0) + 1, seq + 1):
                for key, value in history.commits.get((inc, number), ()):
                    if held.lacks(key, value):
                        mine = agent.disk.value(key)
                        return f"I2: claims ({inc}, {number}), {show(key)} is {mine}, not {value}"
            self.vectors[inc] = max(seq, self.vectors.get(inc, 0))
        return ""

    def _times(self, held: _Held, history: History, name: str, until_ms: int) -> str:
        self.times[name] = until_ms
        for at_ms, key, value in history.times.get(name, ()):
            if at_ms < until_ms and held.lacks(key, value):
                return f"as_of: says {name} up to {until_ms}, lacks {show(key)} of {at_ms}"
        return ""


class _Held:
    """The cells of an agent, for one check."""

    def __init__(self, agent: SimulatedAgent, history: History) -> None:
        self._disk, self._holes = agent.disk, history.holes

    @cached_property
    def _gone(self) -> plain.Gone:
        return plain.Gone(self._disk.values())

    def lacks(self, key: Key, value: Value) -> bool:
        """Whether a cell is below a value, and was neither collected nor corrupt everywhere."""
        mine = self._disk.value(key)
        if mine is not None and mine >= value:
            return False
        return not (key in self._holes or self._gone.holds(key))


def stamp_problems(rows: Iterable[Row], history: History) -> list[str]:
    """I1, for rows that have changed."""
    return [problem for row in rows if (problem := history.stamp_problem(row))]


def cursor_problem(reader: SimulatedAgent, peer: SimulatedAgent, history: History) -> str | None:
    """I3: a reader has every cell of the peer that its cursor covers."""
    reading = reader.state.cursors.get(peer.state.log)
    if reading is None:
        return None
    held = _Held(reader, history)
    for lsn, row in peer.disk.rows():
        if lsn > reading.lsn:
            break
        if held.lacks(row.key, row.value):
            return (
                f"I3: a{reader.place} has read a{peer.place} to {reading.lsn}, not {show(row.key)}"
            )
    return None


def whole_problem(
    reader: SimulatedAgent, reply: Reply, served: Mapping[Key, Value], history: History
) -> str | None:
    """I5: a reader at the head of a log has all of its state."""
    chunk = reply.chunks[-1] if reply.chunks else None
    reading = None if chunk is None else reader.state.cursors.get(chunk.log)
    if chunk is None or not chunk.head or reading is None or reading.lsn < chunk.to:
        return None
    held = _Held(reader, history)
    for key, value in served.items():
        if held.lacks(key, value):
            return f"I5: a{reader.place} is at the head of {reply.sender.agent}, lacks {show(key)}"
    return None
