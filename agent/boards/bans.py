"""Bans hide members from pages and ranks, whatever they score.

A ban is a causal-length flag of a member for one *scope*: all boards (the empty text), one board
(its name), or one window (`window_scope`), which users know as a disqualification. Odd means
banned, and the greater length wins, so a lift and a new ban have their order everywhere. Changing
an active ban raises its length by 2. Its history has a cell for each change, of which the newest of
each agent are kept. Scores are still counted: lifting a ban brings them back.

    C scope                 (length, until_ms, [reason, by, at_ms])
    C scope NUL n agent     (length, until_ms, the same): n = length modulo HISTORY_BANS_MAX

The scopes of an item board begin with `#`. The scope of all boards does not contain them, and
erasures leave their bans alone.

A ban for ever has the greatest `until_ms`: of two bans at once the longer one stands.

The first agent whose clock passes the end of a ban lifts it (`over`). The lift is a cell, too, and
equal whichever agent writes it. Where it meets a longer ban of the same length, which it had not
seen, that one is written again above it (agent/replica/join.py).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from copy import copy
from hashlib import blake2b
from itertools import groupby, islice
from operator import attrgetter
from typing import NamedTuple, TypeAlias

import msgspec

from agent.boards.buckets import Buckets, index_of, indexes_at_most
from agent.crdt import body, flag
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE, decode_space, holds_items
from agent.limits import BODY_BYTES_MAX, HISTORY_BANS_MAX, INT64_MAX
from agent.pairs import label_in, member_of, subboard_name

EVERYWHERE = ""
"""The scope of a ban on all boards."""
_SEPARATOR = "/"  # never part of a board's name
ITEM_SCOPE = "#"  # nor is this
FOREVER_MS = INT64_MAX
EXPIRED_MAX = 2_000  # returned at once; lifting them wakes the collector for the next
BY_ITSELF = "until"
"""The author of what an agent writes because a ban has expired."""


def board_scope(board: str, *, items: bool) -> str:
    """The scope of one board."""
    return ITEM_SCOPE + board if items else board


def space_scope(space: bytes) -> str | None:
    """The scope of the window in a space; None if this version cannot decode it."""
    if (at := decode_space(space)) is None:
        return None
    return window_scope(board_scope(at.board, items=holds_items(space)), at.generation, at.window)


def window_scope(board: str, generation: int, window: str) -> str:
    """The scope of one window, from its board's scope and its ID. The format is frozen."""
    return f"{board}{_SEPARATOR}{generation}{_SEPARATOR}{window}"


def window_in(scope: str) -> tuple[str, int, str] | None:
    """The board, generation and window ID of a disqualification's scope; None for other bans."""
    board, _, rest = scope.removeprefix(ITEM_SCOPE).partition(_SEPARATOR)
    generation, _, window = rest.partition(_SEPARATOR)
    return (board, int(generation), window) if generation.isdecimal() else None


def board_in(scope: str) -> str:
    """The board of a scope; empty for all boards."""
    return scope.removeprefix(ITEM_SCOPE).partition(_SEPARATOR)[0]


def scopes_over(scope: str) -> tuple[str, str, str]:
    """A scope and those that contain it, possibly with repetitions."""
    board = scope.partition(_SEPARATOR)[0]
    return scope, board, board if scope.startswith(ITEM_SCOPE) else EVERYWHERE


class Ban(NamedTuple):
    """A ban, or its lift, from its cell. `until_ms`: when it expires; None: never."""

    scope: str
    length: int
    until_ms: int | None
    reason: str
    by: str
    at_ms: int

    @property
    def on(self) -> bool:
        """Whether the member is banned by it."""
        return self.length % 2 == 1

    @property
    def is_expiry(self) -> bool:
        """Whether it is a lift that no operator made."""
        return not self.on and self.by == BY_ITSELF


def ban_key(member: bytes, scope: str) -> Key:
    """The cell of a member's ban."""
    return (BANS_SPACE, member, bytes([Kind.FLAG]) + scope.encode())


def history_key(member: bytes, scope: str, length: int, agent: str) -> Key:
    """The cell that keeps one change of a ban."""
    number = (length % HISTORY_BANS_MAX).to_bytes(2)
    slot = bytes([Kind.FLAG]) + scope.encode() + b"\0" + number + agent.encode()
    return (BANS_SPACE, member, slot)


def banned(current: Value | None, until_ms: int | None, reason: str, by: str, at_ms: int) -> Value:
    """The cell after a ban."""
    content = body.pack([reason, by, at_ms], "reason", BODY_BYTES_MAX)
    return flag.on(current, FOREVER_MS if until_ms is None else until_ms, content)


def lifted(current: Value | None, reason: str, by: str, at_ms: int) -> Value | None:
    """The cell after a ban was lifted; None where there is none."""
    return flag.off(current, body.pack([reason, by, at_ms], "reason", BODY_BYTES_MAX))


def ban_of(scope: str, value: Value) -> Ban:
    """The ban in a cell; of an unreadable body only what its numbers hold."""
    content = body.unpack(value[2])
    reason, by, at_ms = "", "", 0
    if isinstance(content, list) and len(content) == 3:
        reason, by = str(content[0]), str(content[1])
        at_ms = content[2] if type(content[2]) is int else 0
    return Ban(scope, value[0], value[1] if 0 < value[1] < FOREVER_MS else None, reason, by, at_ms)


def is_undecided(value: Value | None, expired: Ban) -> bool:
    """Whether a cell has neither an active ban nor an operator's lift since a ban `expired`."""
    if value is None:
        return True
    last = ban_of("", value)
    return last.is_expiry or (not last.on and last.at_ms < (expired.until_ms or 0))


def history_of(slots: Iterable[tuple[bytes, Value]], scope: str) -> list[Ban]:
    """The kept changes of a member's bans in one scope, newest first."""
    start = bytes([Kind.FLAG]) + scope.encode() + b"\0"
    bans = [ban_of(scope, value) for slot, value in slots if slot.startswith(start)]
    return sorted(bans, key=lambda ban: (ban.length, ban.at_ms), reverse=True)


def ban_in(row: Row) -> tuple[bytes, str] | None:
    """The (member, scope) whose ban a row changes; None for one of the history or another space."""
    if row.space != BANS_SPACE or row.slot[0] != Kind.FLAG or b"\0" in row.slot:
        return None
    return row.member, row.slot[1:].decode(errors="replace")


def bans_in(slots: Iterable[tuple[bytes, Value]]) -> list[Ban]:
    """The active bans among a member's cells, by scope."""
    return [
        ban_of(slot[1:].decode(errors="replace"), value)
        for slot, value in sorted(slots)
        if slot[0] == Kind.FLAG and b"\0" not in slot and flag.is_on(value)
    ]


_Expiries: TypeAlias = dict[str, int]  # scope -> when a member's ban expires, in ms
_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(dict[bytes, _Expiries]).decode
_MAP_32 = b"\xdf"  # MessagePack's header of a map, followed by its size in four bytes


class BanIndex:
    """Looks up banned members. It never changes, and versions share their memory."""

    __slots__ = ("_buckets",)

    def __init__(self) -> None:
        self._buckets: Buckets[bytes] = Buckets(b"")  # each a packed map from member to expiries

    def changes_since(self, before: BanIndex) -> dict[int, bytes]:
        """What `with_changes` needs to turn another version into this one."""
        return dict(self._buckets.changes_since(before._buckets))

    def with_changes(self, changes: Mapping[int, bytes]) -> BanIndex:
        """The next version; see `changes_since`."""
        index = BanIndex()
        index._buckets = self._buckets
        for number, bucket in changes.items():
            index._buckets = index._buckets.replaced(number, bucket)
        return index

    def _scopes(self, member: bytes) -> _Expiries:
        bucket = self._buckets[index_of(member)]
        return _unpack(bucket).get(member, {}) if bucket and member in bucket else {}

    def hides(self, member: bytes, scope: str) -> bool:
        """Whether a member is banned in a scope, or in one that contains it.

        A pair is hidden by the bans of its member, including one on its subboard.
        """
        scopes = self._scopes(member_of(member))
        if not scopes:
            return False
        over = scopes_over(scope)
        if (label := label_in(member)) and subboard_name(over[1], label) in scopes:
            return True
        return not scopes.keys().isdisjoint(over)


class Bans(BanIndex):
    """The active bans and their expiry. Reasons, authors and lifted bans are only in the cells.

    `with_rows` gives new ones; a copy changes by `take` until it is given away. Copies share their
    memory.
    """

    __slots__ = ("_expiries", "_members", "_sums", "_windows", "standing")

    def __init__(self) -> None:
        super().__init__()
        self._expiries: Buckets[int] = Buckets(FOREVER_MS)  # the earliest in each bucket
        # scope -> the sum of the digests of its banned members; who is banned everywhere is there
        # alone
        self._sums: dict[str, int] = {}
        self._windows = Counter[str]()  # active disqualifications, by scope
        self._members = 0
        self.standing = 0  # active bans, by member and scope

    @classmethod
    def loaded(cls, rows: Iterable[Row]) -> Bans:
        """The bans in rows that are sorted by member. Much faster than `with_rows`."""
        bans, expiries = cls(), dict[int, int]()
        packed, sizes = defaultdict[int, bytearray](bytearray), Counter[int]()
        for member, its in groupby(rows, attrgetter("member")):
            scopes = {at[1]: row.minor for row in its if (at := ban_in(row)) and row.major % 2}
            if scopes:
                index = index_of(member)
                packed[index] += _pack(member) + _pack(scopes)
                sizes[index] += 1
                expiries[index] = min(expiries.get(index, FOREVER_MS), _earliest([scopes]))
                bans._count(member, scopes, 1)
        buckets = (
            (index, _MAP_32 + n.to_bytes(4) + packed.pop(index)) for index, n in sizes.items()
        )
        bans._buckets, bans._expiries = Buckets(b"", buckets), Buckets(FOREVER_MS, expiries.items())
        return bans

    def __len__(self) -> int:
        """How many members are banned in any scope."""
        return self._members

    def copy(self) -> Bans:
        """The same bans, for `take`."""
        bans = copy(self)
        bans._sums, bans._windows = dict(self._sums), self._windows.copy()
        return bans

    def with_rows(self, rows: Iterable[Row]) -> Bans:
        """The bans after these changed cells; rows of other spaces are passed over."""
        bans = self
        for row in filter(ban_in, rows):
            bans = self.copy() if bans is self else bans
            bans.take(row)
        return bans

    def take(self, row: Row) -> None:
        """Take over one changed cell; one of the history is passed over."""
        if place := ban_in(row):
            member, scope = place
            scopes = self._scopes(member)
            scopes.pop(scope, None)
            if flag.is_on(row.value):
                scopes[scope] = row.minor
            self._set(member, scopes)

    def drop(self, member: bytes) -> None:
        """Forget the bans of an erased player, but not those of an item with its name."""
        if scopes := self._scopes(member):
            self._set(member, {each: scopes[each] for each in _of_items(scopes)})

    def _set(self, member: bytes, scopes: _Expiries) -> None:
        index = index_of(member)
        members = _unpack(bucket) if (bucket := self._buckets[index]) else {}
        self._count(member, members.pop(member, {}), -1)
        self._count(member, scopes, 1)
        if scopes:
            members[member] = scopes
        self._buckets = self._buckets.replaced(index, _pack(members) if members else b"")
        if (earliest_ms := _earliest(members.values())) != self._expiries[index]:
            self._expiries = self._expiries.replaced(index, earliest_ms)

    def _count(self, member: bytes, scopes: _Expiries, sign: int) -> None:
        """Add a member's bans to the counts and sums, or subtract them."""
        if scopes:
            self._members += sign
            self.standing += sign * len(scopes)
            for scope in scopes:
                if _SEPARATOR in scope:
                    self._windows[scope] += sign
            digest = sign * int.from_bytes(blake2b(member, digest_size=32).digest())
            for scope in (EVERYWHERE, *_of_items(scopes)) if EVERYWHERE in scopes else scopes:
                self._sums[scope] = self._sums.get(scope, 0) + digest

    def lifted(self, before: Bans, rows: Iterable[Row]) -> list[tuple[bytes, str]]:
        """The bans, as (member, scope), that these changed cells ended."""
        if self is before:
            return []
        return [
            (member, scope)
            for member, scope in filter(None, map(ban_in, rows))
            if scope in before._scopes(member) and scope not in self._scopes(member)
        ]

    def hides(self, member: bytes, scope: str) -> bool:
        """Whether a member is banned in a scope, or in one that contains it."""
        return self._members > 0 and super().hides(member, scope)

    def hidden_until(self, member: bytes, scope: str) -> int | None:
        """When the last ban that hides a member in a scope expires; None without such an end."""
        scopes = self._scopes(member)
        ends = [scopes[each] for each in scopes_over(scope) if each in scopes]
        return max(ends) if ends and all(0 < end_ms < FOREVER_MS for end_ms in ends) else None

    def hidden(self, scope: str) -> list[bytes]:
        """All members that are hidden in a scope. This reads all bans."""
        over = scopes_over(scope)
        return [
            member
            for _, bucket in self._buckets
            for member, scopes in _unpack(bucket).items()
            if not scopes.keys().isdisjoint(over)
        ]

    def disqualified(self, scope: str) -> list[bytes]:
        """The members that are disqualified from a window. If it has any, this scans all bans."""
        packed = _pack(scope)
        return [
            member
            for _, bucket in (self._buckets if self._windows[scope] else ())
            if packed in bucket
            for member, scopes in _unpack(bucket).items()
            if scope in scopes
        ]

    def has_disqualified(self, scope: str) -> bool:
        """Whether any member is disqualified from a window."""
        return self._windows[scope] > 0

    def disqualifies(self, member: bytes, scope: str) -> bool:
        """Whether a member is disqualified from a window, regardless of bans."""
        return scope in self._scopes(member)

    def hidden_sum(self, scope: str) -> int:
        """The sum of the digests of the bans that hide members in a scope."""
        return sum(self._sums.get(each, 0) for each in {*scopes_over(scope)})

    def over(self, now_ms: int) -> list[tuple[bytes, str]]:
        """(member, scope) of up to EXPIRED_MAX bans that have expired and are not lifted yet."""
        expired = (
            (until_ms, member, scope)
            for index in indexes_at_most(self._expiries, now_ms)
            for member, scopes in _unpack(self._buckets[index]).items()
            for scope, until_ms in scopes.items()
            if 0 < until_ms <= now_ms
        )
        return [each[1:] for each in sorted(islice(expired, EXPIRED_MAX))]


def _of_items(scopes: Iterable[str]) -> list[str]:
    return [scope for scope in scopes if scope.startswith(ITEM_SCOPE)]


def _earliest(members: Iterable[_Expiries]) -> int:
    return min([ms for scopes in members for ms in scopes.values() if ms > 0], default=FOREVER_MS)
