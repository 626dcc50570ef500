"""Erasures: tombstones of names, under which nothing is stored again.

A tombstone is a keyed hash of the name (blake2b), kept for ever. It carries the name itself only
until every agent of the ring has confirmed that it has deleted all cells of the name. Then the name
is removed from the tombstone, too.

    member = hash of the name: 16 bytes
    E           (1, time in ms, name), then (2, time in ms, b"")
    a agent     (1, time in ms, b""): this agent has deleted the name;
                then (2, the same time, b""): none of its files holds the name
    member = "key"
    C key       (1, 0, b""): a key for hashing: 16 random bytes

An agent that erases a name uses the least key it knows that begins with SPARES_COUNTERS, and makes
one if there is none. So a ring has few keys, even if several regions erased their first name at
once.

A tombstone under such a key does not apply to the counter with that name. One under any other key
was written by 0.10.0 or earlier, and still does, because agents may have deleted the counter. The
key carries this fact because every copy of a tombstone, including a backup's, has its key.

What belongs to a name is what stands under it as a member, as an actor, or as a candidate.
On an item board only actors are people. Each cell shows by itself whether it is an item's, so that
the outcome does not depend on whether the definition arrived first.

One trace remains in final standings whose ties are ordered by name: if an erased row is tied with
its neighbors, the erased name sorted between theirs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy
from hashlib import blake2b
from itertools import count, islice
from typing import NamedTuple

from agent.boards.bans import EVERYWHERE, ITEM_SCOPE, board_in
from agent.boards.buckets import BucketMap, Buckets
from agent.boards.possible import ASIDE, aside_in
from agent.config import SHARDS
from agent.crdt import idempotency_record
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind, name_of, slot_of_name, slot_of_one
from agent.crdt.space import (
    BANS_SPACE,
    COUNTERS_BOARD,
    ERASED_SPACE,
    ITEM_SHAPE,
    PROFILES_SPACE,
    board_prefix,
    holds_items,
    is_own,
)
from agent.entry import pseudonym
from agent.pairs import member_of
from agent.shards import shard_of

HASH_BYTES = 16
KEY_BYTES = 16
CONFIRMED, PURGED = 1, 2  # the major of a confirmation
KEY_MEMBER = b"key"
SPARES_COUNTERS = b"\xff" * 4
"""Begins the keys of erasures that leave counters alone. They sort last, so `key` stays."""
REDACTED = "~erased"
"""What logs and reports show instead of an erased name."""
_COUNTERS_PREFIX = board_prefix(COUNTERS_BOARD)


class Tombstone(NamedTuple):
    """An erased name, as long as its name is needed; afterwards only `id` is set.

    confirmed: agent -> when it had nothing of it any more, in ms since 1970.
    """

    id: bytes
    erased_ms: int
    name: bytes | None
    confirmed: Mapping[str, int]


class HashChanges(NamedTuple):
    """All keys, the number of erased names, and the buckets of tombstone IDs that have changed."""

    keys: frozenset[bytes]
    names: int
    buckets: dict[int, bytes]


def key_cell(key: bytes) -> tuple[Key, Value]:
    """The cell of a key for hashing names."""
    return (ERASED_SPACE, KEY_MEMBER, bytes([Kind.FLAG]) + key), (1, 0, b"")


def id_of(name: bytes, key: bytes) -> bytes:
    """The id of a name's tombstone under a key. A pair has that of its member."""
    return blake2b(member_of(name), digest_size=HASH_BYTES, key=key).digest()


def seat_pseudonym(name: bytes) -> bytes:
    """The member that keeps an erased member's seat. It stays in the same shard after any split."""
    prefix, shard = pseudonym(name), shard_of(name, SHARDS[-1])
    names = (b"%s-%d" % (prefix, number) for number in count())
    return next(each for each in names if shard_of(each, SHARDS[-1]) == shard)


def tombstone_cell(id: bytes) -> Key:  # noqa: A002 -- what everyone calls it
    """The cell of a tombstone."""
    return (ERASED_SPACE, id, slot_of_one(Kind.ERASURE))


def confirmation_cell(id: bytes, agent: str) -> Key:  # noqa: A002 -- what everyone calls it
    """The cell by which an agent confirms that it has deleted a name."""
    return (ERASED_SPACE, id, slot_of_name(Kind.ACK, agent))


def ban_scope(scope: str) -> str:
    """The scope whose erasures delete a ban. All bans but those of items belong to the player."""
    return scope if scope.startswith(ITEM_SCOPE) else EVERYWHERE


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


class Erasures:
    """All tombstones. Only those that still have their names are objects.

    `with_rows` gives new ones; a copy changes by `take` until it is given away. Copies share their
    memory.

    Args:
        finished: the tombstones without names: the first two bytes of their ids as a number, and
            the other 14 of each, concatenated.
    """

    __slots__ = ("_count", "_ids", "_keys", "_named", "_of_counters", "_unfinished")

    def __init__(self, finished: Sequence[tuple[int, bytes]] = ()) -> None:
        self._keys: frozenset[bytes] = frozenset()
        self._ids: Buckets[bytes] = Buckets(b"", finished)  # of all tombstones, in that form
        # Without a name: confirmations that arrived before their tombstone.
        self._unfinished: BucketMap[Tombstone] = BucketMap()
        self._count = sum(len(tails) for _, tails in finished) // (HASH_BYTES - 2)
        # The tombstones with names, counted by the agents that have confirmed them.
        self._named: Counter[frozenset[str]] = Counter()
        self._of_counters: Erasures | None = None  # computed on first use

    def __len__(self) -> int:
        """How many names were erased."""
        return self._count

    def copy(self) -> Erasures:
        """The same erasures, for `take`."""
        erasures = copy(self)
        erasures._named = self._named.copy()
        erasures._of_counters = None
        return erasures

    def hashes_since(self, before: Erasures) -> HashChanges | None:
        """What `with_hashes` needs to catch up from an earlier version; None if nothing."""
        if (self._keys, self._count) == (before._keys, before._count):
            return None
        return HashChanges(self._keys, self._count, dict(self._ids.changes_since(before._ids)))

    def with_hashes(self, changes: HashChanges) -> Erasures:
        """Erasures that recognize the same names as the source of the changes, but hold none."""
        erasures = self.copy()
        erasures._keys, erasures._count = changes.keys, changes.names
        for index, bucket in changes.buckets.items():
            erasures._ids = erasures._ids.replaced(index, bucket)
        return erasures

    def with_rows(self, rows: Iterable[Row]) -> Erasures:
        """The erasures after these changed cells; rows of other spaces are passed over."""
        erasures = self
        for row in rows:
            if row.space == ERASED_SPACE:
                erasures = self.copy() if erasures is self else erasures
                erasures.take(row)
        return erasures

    def take(self, row: Row) -> None:
        """Take over one changed cell; one of another kind is passed over."""
        self._of_counters = None
        match row.slot[0]:
            case Kind.FLAG if len(row.slot) == 1 + KEY_BYTES:
                self._keys |= {row.slot[1:]}
            case Kind.ERASURE if len(row.member) == HASH_BYTES:
                self._take_tombstone(row)
            case Kind.ACK if len(row.member) == HASH_BYTES:
                known = self._unfinished.get(row.member)
                if known is not None or not self.has(row.member):
                    known = known or Tombstone(row.member, 0, None, {})
                    confirmed = {**known.confirmed, name_of(row.slot): row.minor}
                    self._replace(row.member, known, known._replace(confirmed=confirmed))

    def _take_tombstone(self, row: Row) -> None:
        id_, known = row.member, self._unfinished.get(row.member)
        if not self.has(id_):
            index = id_[0] << 8 | id_[1]
            self._ids = self._ids.replaced(index, self._ids[index] + id_[2:])
            self._count += 1
        new = None
        if row.major == 1:
            new = Tombstone(id_, row.minor, row.body, {} if known is None else known.confirmed)
        self._replace(id_, known, new)

    def _replace(self, id_: bytes, old: Tombstone | None, new: Tombstone | None) -> None:
        self._unfinished = self._unfinished.replaced(id_, new)
        for tombstone, sign in ((old, -1), (new, 1)):
            if tombstone is not None and tombstone.name is not None:
                agents = frozenset(tombstone.confirmed)
                self._named[agents] += sign
                if not self._named[agents]:
                    del self._named[agents]

    @property
    def keys(self) -> frozenset[bytes]:
        """All keys that names were hashed with."""
        return self._keys

    @property
    def key(self) -> bytes | None:
        """The key that salts the names in final standings; None before there is one."""
        return min(self._keys, default=None)

    def next_key(self, random: bytes) -> bytes:
        """The key to hash the next erased name with; a new one from `random` if there is none."""
        keys = (key for key in self._keys if key.startswith(SPARES_COUNTERS))
        return min(keys, default=SPARES_COUNTERS + random[len(SPARES_COUNTERS) :])

    def find(self, name: bytes) -> Tombstone | None:
        """The tombstone of a name, or None."""
        if not self._count:
            return None
        for key in self._keys:
            id = id_of(name, key)  # noqa: A001 -- what everyone calls it
            if self.has(id):
                return self.tombstone(id)
        return None

    def has(self, id: bytes) -> bool:  # noqa: A002 -- what everyone calls it
        """Whether there is a tombstone of this id."""
        # Hashes are keyed, so a match across two neighbors is as unlikely as a collision.
        return len(id) == HASH_BYTES and id[2:] in self._ids[id[0] << 8 | id[1]]

    def closed(self, name: bytes) -> bool:
        """Whether a name was erased."""
        return self._count > 0 and self.find(name) is not None

    def in_scope(self, scope: str) -> Erasures:
        """The erasures that apply to the members of a board or window: none if they are items."""
        if not self._count or scope.startswith(ITEM_SCOPE):
            return NO_ERASURES
        return self.of_counters if board_in(scope) == COUNTERS_BOARD else self

    def in_space(self, space: bytes) -> Erasures:
        """As `in_scope`, by a window's space."""
        if holds_items(space):
            return NO_ERASURES
        return self.of_counters if space.startswith(_COUNTERS_PREFIX) else self

    @property
    def of_counters(self) -> Erasures:
        """The erasures that apply to counters. Use it only to look up names."""
        if self._of_counters is None:
            erasures = self.copy()
            erasures._keys = frozenset(k for k in self._keys if not k.startswith(SPARES_COUNTERS))
            self._of_counters = erasures if erasures._keys else NO_ERASURES
        return self._of_counters

    def tombstone(self, id: bytes) -> Tombstone:  # noqa: A002 -- what everyone calls it
        """A tombstone by its id."""
        return self._unfinished.get(id) or Tombstone(id, 0, None, {})

    def all(self) -> list[Tombstone]:
        """All tombstones. This takes time in proportion to their number."""
        size = HASH_BYTES - 2
        ids = (
            index.to_bytes(2) + bucket[start : start + size]
            for index, bucket in self._ids
            for start in range(0, len(bucket), size)
        )
        return [*map(self.tombstone, sorted(ids))]

    @property
    def named(self) -> int:
        """How many tombstones still have their names."""
        return self._named.total()

    def unfinished(self) -> Iterator[Tombstone]:
        """The tombstones that still have their names."""
        return (each for _, each in self._unfinished.items() if each.name is not None)

    def unconfirmed(self, agents: Iterable[str]) -> dict[str, int]:
        """By agent, how many names it has yet to delete; without agents that have none."""
        counts = {
            agent: sum(count for group, count in self._named.items() if agent not in group)
            for agent in agents
        }
        return {agent: count for agent, count in counts.items() if count}

    def ripe(self, agents: Iterable[str], limit: int | None = None) -> tuple[bytes, ...]:
        """The ids of the tombstones that all these agents have confirmed, and that have names."""
        ring = frozenset(agents)
        if not ring or not any(ring <= group for group in self._named):
            return ()
        ids = (each.id for each in self.unfinished() if ring <= each.confirmed.keys())
        return tuple(islice(ids, limit))

    def redacts(self, names: Iterable[bytes]) -> bool:
        """Whether a log line or report about these names must omit them."""
        return any(map(self.closed, names))

    def forbids(self, row: Row) -> bool:
        """Whether a cell belongs to an erased name, and is taken from no peer."""
        if not self._count or row.space == ERASED_SPACE:
            return False
        aside = aside_in(row)
        if aside is not None:
            return self.forbids(aside.row)
        if row.space.startswith(_COUNTERS_PREFIX):
            return self.of_counters.closed(row.member)
        kind = row.slot[:1]
        if is_own(row.space) and row.space != PROFILES_SPACE:
            return row.slot[0] == Kind.FLAG and self.closed(row.member) and not is_of_item(row)
        if kind == b"C" and self.closed(row.slot[1:]):
            return True
        is_candidate = kind == b"T" and bool(row.body) and self.closed(row.body)
        return (is_candidate or self.closed(row.member)) and not is_of_item(row)


NO_ERASURES = Erasures()


def is_of_item(row: Row) -> bool:
    """Whether a cell's member is an item: in a window, a ban or an idempotency record."""
    if row.space == BANS_SPACE:
        return row.slot.startswith(ITEM_SCOPE.encode(), 1)
    is_record = row.slot[:1] == bytes([Kind.RECORD]) and type(row.body) is bytes
    if is_record and (record := idempotency_record.unpack(row.value)):
        return any(effect.shape.startswith(ITEM_SHAPE) for effect in record.effects)
    return holds_items(row.space)
