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
from hashlib import blake2b
from typing import NamedTuple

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
    """All bans that stand.

    `with_rows` gives new ones; a copy changes by `take` until it is given away. There may be very
    many, so what is changed a row at a time is copied once.
    """

    __slots__ = ("_cells", "_standing", "_sums", "_until")

    def __init__(self) -> None:
        self._cells: dict[bytes, Mapping[str, Value]] = {}
        # member -> boards, of those that are banned; (member, board) -> ms, of those that end
        self._standing: dict[bytes, frozenset[str]] = {}
        self._until: dict[tuple[bytes, str], int] = {}
        # board -> the sum of the digests of its banned members; who is banned everywhere is there
        # alone
        self._sums: dict[str, int] = {}

    def __len__(self) -> int:
        """How many members have ever been banned and are remembered."""
        return len(self._cells)

    @property
    def standing(self) -> int:
        """How many bans stand, by member and board."""
        return sum(map(len, self._standing.values()))

    def copy(self) -> Bans:
        """The same bans, for `take`."""
        bans = Bans()
        bans._cells, bans._until = dict(self._cells), dict(self._until)
        bans._standing, bans._sums = dict(self._standing), dict(self._sums)
        return bans

    def with_rows(self, rows: Iterable[Row]) -> Bans:
        """The bans after these changed cells; rows of other spaces are passed over."""
        mine = [row for row in rows if ban_in(row)]
        if not mine:
            return self
        bans = self.copy()
        for row in mine:
            bans.take(row)
        return bans

    def take(self, row: Row) -> None:
        """Take over one changed cell; one of the history is passed over."""
        place, value = ban_in(row), row.value
        if place is None:
            return
        member, board = place
        self._cells[member] = {**self._cells.get(member, {}), board: value}
        boards = self._standing.get(member, frozenset()) - {board}
        self._until.pop((member, board), None)
        if flag.is_on(value):
            boards |= {board}
            if value[1] < FOREVER_MS:
                self._until[member, board] = value[1]
        self._stand(member, boards)

    def _stand(self, member: bytes, boards: frozenset[str]) -> None:
        """Note on which boards a member is banned now."""
        before = self._standing.pop(member, frozenset())
        if boards:
            self._standing[member] = boards
        digest = int.from_bytes(blake2b(member, digest_size=32).digest())
        for each, added in ((before, -digest), (boards, digest)):
            for board in {EVERYWHERE} & each or each:
                self._sums[board] = self._sums.get(board, 0) + added

    def drop(self, member: bytes) -> None:
        """Forget a member, whose cells cease to exist."""
        for board in self._cells.pop(member, {}):
            self._until.pop((member, board), None)
        self._stand(member, frozenset())

    def lifted(self, before: Bans, rows: Iterable[Row]) -> list[tuple[bytes, str]]:
        """The bans, as (member, board), that these changed cells ended."""
        if before is self:
            return []
        return [
            (member, board)
            for member, board in filter(None, map(ban_in, rows))
            if board in before._standing.get(member, ())
            and board not in self._standing.get(member, ())
        ]

    def hides(self, member: bytes, board: str) -> bool:
        """Whether a member is shown nowhere on a board."""
        boards = self._standing.get(member)
        return boards is not None and (board in boards or EVERYWHERE in boards)

    def hidden(self, board: str) -> list[bytes]:
        """All members that are banned on a board."""
        return [member for member in self._standing if self.hides(member, board)]

    def hidden_sum(self, board: str) -> int:
        """The sum of the digests of all members that are banned on a board."""
        return self._sums.get(EVERYWHERE, 0) + self._sums.get(board, 0)

    def of(self, member: bytes) -> list[Ban]:
        """A member's bans and lifts as they stand, by board."""
        return [
            ban_of(board, value) for board, value in sorted(self._cells.get(member, {}).items())
        ]

    def over(self, now_ms: int) -> list[tuple[bytes, str]]:
        """(member, board) of the bans that have ended by themselves and are not lifted yet."""
        over = ((ms, *key) for key, ms in self._until.items() if ms <= now_ms)
        return [key[1:] for key in sorted(over)]
