"""The rule `unique`: estimates how many actors do something to a member, such as visits.

A sketch (HyperLogLog) keeps who was there, of bounded size however many they are.
"""

from __future__ import annotations

from collections.abc import Sequence

from agent.boards.rules.base import ExplainedCell, ScoringRule, Standing
from agent.boards.rules.counting import Counting, Writer
from agent.boards.rules.distinct import member_and_actor
from agent.boards.rules.rejections import refuse_fields
from agent.crdt import hyperloglog
from agent.crdt.cell import Row
from agent.crdt.slot import Kind, incarnation_of, slot_of_replica
from agent.crdt.total import NEVER_MS, Total, with_registers
from agent.entry import Entry


class Unique(ScoringRule):
    """About how many different actors were ever present."""

    name = "unique"
    has_actors = True
    kinds = frozenset({Kind.HLL})
    timed = False
    many_cells = True
    estimated = True
    rounded = True

    def slots(self, entry: Entry, writer: Writer) -> Sequence[bytes]:
        """The segment of the entry's actor in all incarnations' sketches."""
        actor = (entry.actor or "").encode(errors="replace")
        return _slots(hyperloglog.place(actor)[0].to_bytes(2), writer)

    def count_entry(self, counting: Counting, place: int, entry: Entry) -> dict[str, int]:
        """Raise the register of the entry's actor where no incarnation holds as much."""
        effect, writer = counting.effect, counting.writer
        member, actor = member_and_actor(counting, entry, self.name)
        refuse_fields(entry, self.name, "present")
        routes = counting.routes(place, counting.time_of(entry))
        segment, index, rho = hyperloglog.place(actor)
        slots = _slots(segment.to_bytes(2), writer)
        mine = slot_of_replica(Kind.HLL, writer.inc, segment.to_bytes(2))
        scores = {}
        for route in routes.open:
            owner = (route.space, member)
            values = {slot: counting.value((*owner, slot)) for slot in slots}
            before = max([hyperloglog.registers(each)[index] for each in values.values()])
            total = counting.total(owner)
            # What another replica has seen needs no cell here; a member's first entry does.
            if before < rho or total is None:
                new = hyperloglog.offer(values[mine], index, rho)
                assert new is not None
                effect.values[*owner, mine] = new
                fresh = values[mine] is None
                total = effect.totals[owner] = with_registers(
                    total, bytes([before]), bytes([max(before, rho)]), new=fresh
                )
            if route.shown:
                scores[route.window] = hyperloglog.estimate(total.score, total.reached_ms)
        return scores

    def standing(self, total: Total | None) -> Standing | None:
        """The estimate that follows from all registers."""
        if total is None:
            return None
        return Standing(hyperloglog.estimate(total.score, total.reached_ms), NEVER_MS)

    def part(self, row: Row) -> Sequence[ExplainedCell]:
        """One segment of an incarnation's sketch, which adds up with no other."""
        return [ExplainedCell("registers", incarnation_of(row.slot), None, None)]


def _slots(segment: bytes, writer: Writer) -> list[bytes]:
    incs = {*writer.incs, writer.inc}
    return [slot_of_replica(Kind.HLL, inc, segment) for inc in sorted(incs)]
