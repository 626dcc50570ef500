"""The rule `distinct`: counts who does something to a member, such as likes.

Each actor has a causal-length flag, so a like can be taken back, and actors can be listed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from agent.boards.rules.base import (
    Counting,
    Part,
    ScoringRule,
    Slots,
    Writer,
    refuse_fields,
    strongest,
)
from agent.crdt import flag
from agent.crdt.cell import Row, Value
from agent.crdt.slot import Kind, name_of
from agent.crdt.total import grown
from agent.entry import ERASED_ACTOR, Entry, key_bytes, name_bytes
from agent.errors import Malformed


class Distinct(ScoringRule):
    """How many different actors are present."""

    name = "distinct"
    kinds = frozenset({Kind.FLAG})
    timed = False
    many_cells = True
    rounded = True
    keeps_actors = True

    def slots(self, entry: Entry, writer: Writer) -> Sequence[bytes]:  # noqa: ARG002 -- one for all
        """The flag of the entry's actor."""
        return (actor_slot((entry.actor or "").encode(errors="replace")),)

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
            if route.shown:
                scores[route.window] = 0 if total is None else total.score
        return scores

    def pooled(self, buckets: Iterable[Slots]) -> list[tuple[bytes, Value]]:
        """One flag an actor: set if it is in any bucket of the window."""
        return strongest(buckets, lambda one, other: flag.is_on(one) and not flag.is_on(other))

    def part(self, row: Row) -> Sequence[Part]:
        """One actor: 1 if it is present."""
        on = flag.is_on(row.value)
        name = "~erased" if is_erased(row.slot[1:]) else name_of(row.slot)
        return [Part("actor" if on else "actor, gone", row.inc, int(on), None, name)]


def actor_slot(actor: bytes) -> bytes:
    """The slot of an actor's flag."""
    return bytes([Kind.FLAG]) + actor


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
