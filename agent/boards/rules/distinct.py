"""The rule `distinct`: counts who does something to a member, such as likes.

Each actor has a causal-length flag, so a like can be taken back, and actors can be listed.

In a range or a sliding window, the newest bucket in which an actor acted decides. An unlike that
finds no flag in its bucket writes an UNLIKE cell. That is not a flag, because the member must stay
unranked in the bucket's own window. It names the actor only by its hash.

Unlike an observed-remove set, a flag needs one small cell per actor, and lets a region remove a
like that it never saw. Finding an actor's likes scans the board, because an index by actor would
add a write to every like.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby, islice

from agent.boards.rules.base import ExplainedCell, ScoringRule, Slots
from agent.boards.rules.counting import Counting, Writer
from agent.boards.rules.rejections import refuse_fields
from agent.boards.windows.routing import Route
from agent.boards.windows.series import SPAN_MS
from agent.boards.windows.spec import name_of_id
from agent.crdt import flag
from agent.crdt.cell import Row, Value
from agent.crdt.slot import Kind, name_of
from agent.crdt.total import grown
from agent.entry import ERASED_ACTOR, Entry, key_bytes, name_bytes, pseudonym
from agent.errors import Malformed

UNLIKED: Value = (1, 0, b"")


class Distinct(ScoringRule):
    """How many different actors are present."""

    name = "distinct"
    kinds = frozenset({Kind.FLAG})
    timed = False
    many_cells = True
    rounded = True
    has_actors = True
    keeps_actors = True

    def slots(self, entry: Entry, writer: Writer) -> Sequence[bytes]:  # noqa: ARG002 -- one for all
        """The cells of the entry's actor."""
        slot = actor_slot((entry.actor or "").encode(errors="replace"))
        return (slot, unlike_slot(slot)) if entry.present is False else (slot,)

    def count_entry(self, counting: Counting, place: int, entry: Entry) -> dict[str, int]:
        """Set or clear the flag of the entry's actor."""
        member, actor = member_and_actor(counting, entry, self.name)
        routes = counting.routes(place, counting.time_of(entry))
        scores = {}
        for route in routes.open:
            key, owner = (route.space, member, actor_slot(actor)), (route.space, member)
            current, total = counting.value(key), counting.total(owner)
            new = flag.off(current) if entry.present is False else flag.on(current)
            if new is not None:
                counting.effect.values[key] = new
                total = counting.effect.totals[owner] = grown(total, Kind.FLAG, current, new)
            elif current is None and _is_bucket(counting, route):
                unlike = (*owner, unlike_slot(key[2]))
                if counting.value(unlike) is None:
                    counting.effect.values[unlike] = UNLIKED
            if route.shown:
                scores[route.window] = 0 if total is None else total.score
        return scores

    def pooled(self, buckets: Iterable[Slots]) -> list[tuple[bytes, Value]]:
        """One flag per actor, from buckets that are given oldest first."""
        flags: dict[bytes, Value] = {}
        by_unlike: dict[bytes, bytes] = {}  # the flags that were hashed so far, in their order
        for bucket in buckets:
            if unlikes := [slot for slot, _ in bucket if slot[0] == Kind.UNLIKE]:
                by_unlike |= {unlike_slot(it): it for it in islice(flags, len(by_unlike), None)}
                for slot in filter(None, map(by_unlike.get, unlikes)):
                    flags[slot] = flag.off(flags[slot]) or flags[slot]
            flags.update(cell for cell in bucket if cell[0][0] == Kind.FLAG)
        return [*flags.items()]

    def parts(self, rows: Iterable[Row]) -> list[ExplainedCell]:
        """One part per actor. The rows of several windows come by bucket, newest first."""
        buckets = [[*group] for _, group in groupby(rows, lambda row: row.space)][::-1]
        newest = {row.slot: row for bucket in buckets for row in bucket}
        flags = self.pooled([(row.slot, row.value) for row in bucket] for bucket in buckets)
        return super().parts(newest[slot]._replace(major=value[0]) for slot, value in flags)

    def part(self, row: Row) -> Sequence[ExplainedCell]:
        """One actor: 1 if it is present."""
        on = flag.is_on(row.value)
        name = "~erased" if is_erased(row.slot[1:]) else name_of(row.slot)
        return [ExplainedCell("actor" if on else "actor, gone", row.inc, int(on), None, name)]


def _is_bucket(counting: Counting, route: Route) -> bool:
    """Whether a range or a sliding window can read a window."""
    name = name_of_id(route.window)
    is_pooled = any(each.is_pooled and each.series.name == name for each in counting.board.counted)
    return is_pooled or (name in SPAN_MS and counting.writer.has_ranges())


def actor_slot(actor: bytes) -> bytes:
    """The slot of an actor's flag."""
    return bytes([Kind.FLAG]) + actor


def unlike_slot(flag_slot: bytes) -> bytes:
    """The slot of the UNLIKE cell that withdraws a flag, before or after its actor's erasure."""
    actor = flag_slot[1:]
    return bytes([Kind.UNLIKE]) + (actor if is_erased(actor) else pseudonym(actor))


def actor_bytes(name: str) -> bytes:
    """The name of an actor, in bytes.

    Raises:
        Malformed: it is too long, or stands for an erased one.
    """
    actor = name_bytes(name, "actor")
    if is_erased(actor):
        raise Malformed("the prefix '~erased:' is reserved for erased names", field="actor")
    return actor


def is_erased(actor: bytes) -> bool:
    """Whether this stands in the place of an erased actor's name.

    It is never shown: who knows a name could recognise its hash.
    """
    return actor.startswith(ERASED_ACTOR)


def member_and_actor(counting: Counting, entry: Entry, rule: str) -> tuple[bytes, bytes]:
    """(member, actor) of an entry, once nothing is wrong with it but its time."""
    member = name_bytes(entry.member)
    refuse_fields(entry, rule, "add", "score", "data")
    if entry.actor is None:
        raise Malformed(f"missing; a board with rule {rule!r} requires it", field="actor")
    actor = actor_bytes(entry.actor)
    counting.check_member(member)
    counting.check_member(actor, "actor")
    if entry.key is not None:
        key_bytes(entry.key)
    return member, actor
