"""Erasures: tombstones of names, under which nothing is stored again.

A tombstone is a keyed hash of the name (blake2b), kept for ever. It carries the name itself only
until every agent of the ring has confirmed that it has deleted all cells of the name. Then the name
is removed from the tombstone, too.

    member = hash of the name: 16 bytes
    E           (1, time in ms, name), then (2, time in ms, b"")
    a agent     (1, time in ms, b""): this agent has deleted the name
    member = "key"
    C key       (1, 0, b""): a key for hashing: 16 random bytes

An agent that erases a name uses the least key it knows, and makes one if there is none. So a ring
has one key, or a few if several regions erased their first name at once.

What belongs to a name is what stands under it as a member, as an actor, or as a candidate.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import NamedTuple

from agent.boards.possible import ASIDE, aside_in
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind, name_of, slot_of_name, slot_of_one
from agent.crdt.space import ERASED_SPACE, is_own
from agent.entry import ERASED_ACTOR

HASH_BYTES = 16
KEY_BYTES = 16
KEY_MEMBER = b"key"
REDACTED = "~erased"
"""What logs and reports show instead of an erased name."""


class Tombstone(NamedTuple):
    """An erased name, as long as its name is needed; `name` is None afterwards.

    confirmed: agent -> when it had nothing of it any more, in ms since 1970.
    """

    id: bytes
    erased_ms: int
    name: bytes | None
    confirmed: Mapping[str, int]


def key_cell(key: bytes) -> tuple[Key, Value]:
    """The cell of a key for hashing names."""
    return (ERASED_SPACE, KEY_MEMBER, bytes([Kind.FLAG]) + key), (1, 0, b"")


def id_of(name: bytes, key: bytes) -> bytes:
    """The id of a name's tombstone under a key."""
    return blake2b(name, digest_size=HASH_BYTES, key=key).digest()


def pseudonym(name: bytes) -> bytes:
    """What stands in the place of an erased actor's name.

    The same in every region, also where one name was erased under two keys at once: so without one.
    """
    return (
        ERASED_ACTOR + blake2b(name, digest_size=HASH_BYTES, person=b"actor").hexdigest().encode()
    )


def tombstone_cell(id: bytes) -> Key:  # noqa: A002 -- what everyone calls it
    """The cell of a tombstone."""
    return (ERASED_SPACE, id, slot_of_one(Kind.ERASURE))


def confirmation_cell(id: bytes, agent: str) -> Key:  # noqa: A002 -- what everyone calls it
    """The cell by which an agent confirms that it has deleted a name."""
    return (ERASED_SPACE, id, slot_of_name(Kind.ACK, agent))


def names_in(row: Row) -> list[bytes]:
    """The names that a cell may hold: its member, an actor or a candidate. It may be corrupt."""
    slot = row.slot
    if slot[:1] == bytes([ASIDE]):
        slot = slot.partition(b"\0")[2][8:]
    names = [row.member]
    if slot[:1] == b"C":
        names.append(slot[1:])
    elif slot[:1] in (b"T", b"E") and type(row.body) is bytes and row.body:
        aside = aside_in(row)
        names.append(row.body if aside is None else aside.row.body)
    return names


class Owed(NamedTuple):
    """The work that erasures still need.

    ids: of all tombstones. confirmed: by one agent. named: how many have their names.
    ripe: those that all agents have confirmed, and that still have their names.
    unconfirmed: agent -> how many names it may still have something of.
    """

    ids: frozenset[bytes] = frozenset()
    confirmed: frozenset[bytes] = frozenset()
    named: int = 0
    ripe: tuple[bytes, ...] = ()
    unconfirmed: Mapping[str, int] = {}


class Erasures:
    """All tombstones.

    `with_rows` gives new ones; a copy changes by `take` until it is given away. There may be very
    many, so what is changed a row at a time is copied once.
    """

    __slots__ = ("_confirmed", "_keys", "_tombstones")

    def __init__(self) -> None:
        self._keys: frozenset[bytes] = frozenset()
        self._tombstones: dict[bytes, Value] = {}
        self._confirmed: dict[bytes, Mapping[str, int]] = {}

    def __len__(self) -> int:
        """How many names were erased."""
        return len(self._tombstones)

    def copy(self) -> Erasures:
        """The same erasures, for `take`."""
        erasures = Erasures()
        erasures._keys = self._keys
        erasures._tombstones, erasures._confirmed = dict(self._tombstones), dict(self._confirmed)
        return erasures

    def with_rows(self, rows: Iterable[Row]) -> Erasures:
        """The erasures after these changed cells; rows of other spaces are passed over."""
        mine = [row for row in rows if row.space == ERASED_SPACE]
        if not mine:
            return self
        erasures = self.copy()
        for row in mine:
            erasures.take(row)
        return erasures

    def take(self, row: Row) -> None:
        """Take over one changed cell; one of another kind is passed over."""
        match row.slot[0]:
            case Kind.FLAG if len(row.slot) == 1 + KEY_BYTES:
                self._keys |= {row.slot[1:]}
            case Kind.ERASURE:
                self._tombstones[row.member] = row.value
            case Kind.ACK:
                confirmed = self._confirmed.get(row.member, {})
                self._confirmed[row.member] = {**confirmed, name_of(row.slot): row.minor}

    @property
    def keys(self) -> frozenset[bytes]:
        """All keys that names were hashed with."""
        return self._keys

    @property
    def key(self) -> bytes | None:
        """The key to hash the next name with; None before there is one."""
        return min(self._keys, default=None)

    def find(self, name: bytes) -> Tombstone | None:
        """The tombstone of a name, or None."""
        if not self._tombstones:
            return None
        for key in self._keys:
            id = id_of(name, key)  # noqa: A001 -- what everyone calls it
            if id in self._tombstones:
                return self.tombstone(id)
        return None

    def has(self, id: bytes) -> bool:  # noqa: A002 -- what everyone calls it
        """Whether there is a tombstone of this id."""
        return id in self._tombstones

    def closed(self, name: bytes) -> bool:
        """Whether a name was erased."""
        return bool(self._tombstones) and self.find(name) is not None

    def tombstone(self, id: bytes) -> Tombstone:  # noqa: A002 -- what everyone calls it
        """A tombstone by its id."""
        major, at_ms, name = self._tombstones[id]
        return Tombstone(id, at_ms, name if major == 1 else None, self._confirmed.get(id, {}))

    def all(self) -> list[Tombstone]:
        """All tombstones."""
        return [self.tombstone(id) for id in sorted(self._tombstones)]  # noqa: A001

    def owed(self, agents: Iterable[str], agent: str) -> Owed:
        """The work that is left for one agent, in a ring of these agents."""
        tombstones, ring = self.all(), frozenset(agents)
        unconfirmed: Counter[str] = Counter()
        ripe = []
        for each in tombstones:
            lacking = ring - each.confirmed.keys()
            unconfirmed.update(lacking)
            if each.name is not None and ring and not lacking:
                ripe.append(each.id)
        return Owed(
            frozenset(each.id for each in tombstones),
            frozenset(each.id for each in tombstones if agent in each.confirmed),
            sum(each.name is not None for each in tombstones),
            tuple(ripe),
            unconfirmed,
        )

    def redacts(self, names: Iterable[bytes]) -> bool:
        """Whether a log line or report about these names must omit them."""
        return any(map(self.closed, names))

    def forbids(self, row: Row) -> bool:
        """Whether a cell belongs to an erased name, and is taken from no peer."""
        if not self._tombstones or row.space == ERASED_SPACE:
            return False
        aside = aside_in(row)
        if aside is not None:
            return self.forbids(aside.row)
        kind = row.slot[:1]
        if is_own(row.space):
            return row.slot[0] == Kind.FLAG and self.closed(row.member)
        if kind == b"C" and self.closed(row.slot[1:]):
            return True
        if kind == b"T" and row.body and self.closed(row.body):
            return True
        return self.closed(row.member)
