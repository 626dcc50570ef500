"""Bans hide members from pages and ranks, whatever they score.

A ban is a causal-length flag of a member for one board, or for all (the empty name): odd means
banned, and the greater length wins, so a lift and a new ban have their order everywhere. Changing a
ban that stands raises its length by 2. Beside it stands its history, a cell for each change, of
which the newest of each agent are kept. Scores go on being counted: a lifted ban brings them back.

    C board                 (length, until_ms, [reason, by, at_ms])
    C board NUL n agent     (length, until_ms, the same): n = length modulo HISTORY_BANS_MAX

A ban for ever has the greatest `until_ms`: of two bans at once the longer one stands.

The first agent whose clock passes the end of a ban lifts it (`over`). The lift is a cell, too, and
equal whichever agent writes it. Where it meets a longer ban of the same length, which it had not
seen, that one is written again above it (agent/replica/join.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from copy import copy
from hashlib import blake2b
from typing import NamedTuple
from zlib import crc32

from agent.boards.buckets import BucketMap, Buckets
from agent.crdt import body, flag
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE
from agent.limits import BODY_BYTES_MAX, HISTORY_BANS_MAX, INT64_MAX

EVERYWHERE = ""
"""The board name of a ban on all boards."""
FOREVER_MS = INT64_MAX
BY_ITSELF = "until"
"""The author of a lift that an agent writes when a ban expires."""


class Ban(NamedTuple):
    """A ban, or its lift, from its cell. `until_ms`: when it expires; None: never."""

    board: str
    length: int
    until_ms: int | None
    reason: str
    by: str
    at_ms: int

    @property
    def on(self) -> bool:
        """Whether the member is banned by it."""
        return self.length % 2 == 1


def ban_key(member: bytes, board: str) -> Key:
    """The cell of a member's ban."""
    return (BANS_SPACE, member, bytes([Kind.FLAG]) + board.encode())


def history_key(member: bytes, board: str, length: int, agent: str) -> Key:
    """The cell that keeps one change of a ban."""
    number = (length % HISTORY_BANS_MAX).to_bytes(2)
    slot = bytes([Kind.FLAG]) + board.encode() + b"\0" + number + agent.encode()
    return (BANS_SPACE, member, slot)


def banned(current: Value | None, until_ms: int | None, reason: str, by: str, at_ms: int) -> Value:
    """The cell after a ban."""
    content = body.pack([reason, by, at_ms], "reason", BODY_BYTES_MAX)
    return flag.on(current, FOREVER_MS if until_ms is None else until_ms, content)


def lifted(current: Value | None, reason: str, by: str, at_ms: int) -> Value | None:
    """The cell after a ban was lifted; None where there is none."""
    return flag.off(current, body.pack([reason, by, at_ms], "reason", BODY_BYTES_MAX))


def ban_of(board: str, value: Value) -> Ban:
    """The ban in a cell; of an unreadable body only what its numbers hold."""
    content = body.unpack(value[2])
    reason, by, at_ms = "", "", 0
    if isinstance(content, list) and len(content) == 3:
        reason, by = str(content[0]), str(content[1])
        at_ms = content[2] if type(content[2]) is int else 0
    return Ban(board, value[0], value[1] if 0 < value[1] < FOREVER_MS else None, reason, by, at_ms)


def history_of(slots: Iterable[tuple[bytes, Value]], board: str) -> list[Ban]:
    """All changes of a member's bans on one board that are kept, newest first."""
    start = bytes([Kind.FLAG]) + board.encode() + b"\0"
    bans = [ban_of(board, value) for slot, value in slots if slot.startswith(start)]
    return sorted(bans, key=lambda ban: (ban.length, ban.at_ms), reverse=True)


def ban_in(row: Row) -> tuple[bytes, str] | None:
    """The (member, board) whose ban a row changes; None for one of the history or another space."""
    if row.space != BANS_SPACE or row.slot[0] != Kind.FLAG or b"\0" in row.slot:
        return None
    return row.member, row.slot[1:].decode(errors="replace")


class Bans:
    """All bans, by member and board.

    `with_rows` gives new ones; a copy changes by `take` until it is given away. Copies share their
    memory.
    """

    __slots__ = ("_cells", "_earliest_ms", "_ending", "_sums", "standing")

    def __init__(self) -> None:
        self._cells: BucketMap[tuple[tuple[str, Value], ...]] = BucketMap()
        # (until in ms, member, board) of the active bans that expire; each bucket is sorted
        self._ending: Buckets[tuple[tuple[int, bytes, str], ...]] = Buckets(())
        self._earliest_ms = FOREVER_MS  # no active ban expires before this
        # board -> the sum of the digests of its banned members; who is banned everywhere is there
        # alone
        self._sums: dict[str, int] = {}
        self.standing = 0  # active bans, by member and board

    def __len__(self) -> int:
        """How many members have ever been banned and are remembered."""
        return self._cells.size

    def copy(self) -> Bans:
        """The same bans, for `take`."""
        bans = copy(self)
        bans._sums = dict(self._sums)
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
            member, board = place
            self._set(member, {**dict(self._cells.get(member) or ()), board: row.value})

    def drop(self, member: bytes) -> None:
        """Forget a member, whose cells cease to exist."""
        self._set(member, {})

    def _set(self, member: bytes, cells: Mapping[str, Value]) -> None:
        before, after = self._active(member), _active(cells.items())
        self._cells = self._cells.replaced(member, tuple(sorted(cells.items())) or None)
        self.standing += len(after) - len(before)
        digest = int.from_bytes(blake2b(member, digest_size=32).digest())
        for boards, added in ((before, -digest), (after, digest)):
            for board in (EVERYWHERE,) if EVERYWHERE in boards else boards:
                self._sums[board] = self._sums.get(board, 0) + added
        if min([*before.values(), *after.values(), FOREVER_MS]) < FOREVER_MS:
            index = crc32(member) & 0xFFFF
            ending = [each for each in self._ending[index] if each[1] != member]
            ending += [(ms, member, board) for board, ms in after.items() if ms < FOREVER_MS]
            self._ending = self._ending.replaced(index, tuple(sorted(ending)))
            self._earliest_ms = min([self._earliest_ms, *after.values()])

    def _active(self, member: bytes) -> dict[str, int]:
        return _active(self._cells.get(member) or ())

    def lifted(self, before: Bans, rows: Iterable[Row]) -> list[tuple[bytes, str]]:
        """The bans, as (member, board), that these changed cells ended."""
        if before is self:
            return []
        return [
            (member, board)
            for member, board in filter(None, map(ban_in, rows))
            if board in before._active(member) and board not in self._active(member)
        ]

    def hides(self, member: bytes, board: str) -> bool:
        """Whether a member is shown nowhere on a board."""
        cells = self._cells.get(member)
        return cells is not None and any(
            each in (board, EVERYWHERE) and flag.is_on(value) for each, value in cells
        )

    def hidden(self, board: str) -> list[bytes]:
        """All members that are banned on a board. This reads all bans."""
        return [member for member, _ in self._cells.items() if self.hides(member, board)]

    def hidden_sum(self, board: str) -> int:
        """The sum of the digests of all members that are banned on a board."""
        return self._sums.get(EVERYWHERE, 0) + self._sums.get(board, 0)

    def of(self, member: bytes) -> list[Ban]:
        """A member's bans and lifts as they stand, by board."""
        return [ban_of(board, value) for board, value in self._cells.get(member) or ()]

    def over(self, now_ms: int) -> list[tuple[bytes, str]]:
        """(member, board) of the bans that have ended by themselves and are not lifted yet."""
        if now_ms < self._earliest_ms:
            return []
        due = (bucket for _, bucket in self._ending if bucket[0][0] <= now_ms)
        return [each[1:] for each in sorted(e for bucket in due for e in bucket if e[0] <= now_ms)]


def _active(cells: Iterable[tuple[str, Value]]) -> dict[str, int]:
    """By board, when each active ban among these cells expires."""
    return {board: value[1] for board, value in cells if flag.is_on(value)}
