"""Compares two lists of final standings by member: who enters, who leaves, whose result changes.

The rows are joined in a temporary SQLite database, so memory grows only with the number of groups.
"""

from __future__ import annotations

import heapq
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Literal, NamedTuple, TypeAlias

import msgspec

from agent.boards.finals.rewards import OVERALL, GroupPlace, GroupRanks
from agent.boards.finals.rows import FinalRow
from agent.finals.drafting import Listed
from agent.store.lists.list_file import Paced
from agent.store.scratch import temporary_database

SHOWN_MAX = 1_000

Change: TypeAlias = Literal["enters", "leaves", "changes"]
_Stored: TypeAlias = tuple[FinalRow, list[int]]
"""A row, and its rank in each of its groups."""

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(_Stored).decode
_JOINED = """
SELECT member, max(row) FILTER (WHERE NOT side), max(row) FILTER (WHERE side)
FROM rows GROUP BY member
"""


class Result(NamedTuple):
    """A member's result in one list."""

    rank: int
    score: int
    band: str | None
    groups: dict[str, GroupPlace]

    def without_ranks(self) -> object:
        """What is compared: one member that enters or leaves shifts every later rank."""
        places = [
            (place.group, place.band or None, place.tier, place.move)
            for place in self.groups.values()
        ]
        return self.score, self.band, places

    def prizes(self) -> dict[str, object]:
        """Its bands and promotions, by grouping or OVERALL."""
        places = {name: (its.band or None, its.move == "up") for name, its in self.groups.items()}
        return {
            name: its for name, its in {OVERALL: (self.band, False), **places}.items() if any(its)
        }


class Difference(NamedTuple):
    """A member's results in both lists; None in one that lacks it."""

    member: bytes
    before: Result | None
    after: Result | None

    @property
    def change(self) -> Change:
        """The kind of difference."""
        return "enters" if self.before is None else "leaves" if self.after is None else "changes"

    @property
    def best_rank(self) -> int:
        """The better of its ranks."""
        return min(each.rank for each in (self.before, self.after) if each is not None)


class Compared(NamedTuple):
    """The number of differences of each kind, and the SHOWN_MAX with the best ranks.

    nameless: how many of those that leave are erased, and therefore not shown.
    """

    counts: Counter[Change]
    shown: list[Difference]
    nameless: int


class _Side:
    """One list. Its results are known once all rows were stored."""

    def __init__(self, db: sqlite3.Connection, side: int, listed: Listed, pace: Paced) -> None:
        self._rewards, rows = listed
        self._total, self.nameless, ranks = 0, 0, GroupRanks()
        for row in rows:
            self._total += 1
            groups = [ranks.add(group, row.rank) for group in (row.groups or {}).items()]
            if row.member is None:
                self.nameless += 1
            else:
                values = row.member, side, _pack((row._replace(member=None, proof=b""), groups))
                db.execute("INSERT INTO rows VALUES (?, ?, ?)", values)
            pace()
        self._sizes = ranks.sizes()

    def result(self, stored: bytes | None) -> Result | None:
        if stored is None:
            return None
        row, ranks = _unpack(stored)
        if (rewards := self._rewards) is None:
            return Result(row.rank, row.score, None, {})
        places = {
            group[0]: rewards.place(group, rank, self._sizes[group], row)
            for group, rank in zip((row.groups or {}).items(), ranks, strict=True)
        }
        return Result(row.rank, row.score, rewards.band(row, self._total) or None, places)


@contextmanager
def paired(
    before: Listed, after: Listed, pace: Paced
) -> Iterator[tuple[Iterator[Difference], int]]:
    """Every member of either list, and the number of rows without a name in the first."""
    with closing(temporary_database()) as db:
        db.execute("CREATE TABLE rows (member, side, row)")
        db.execute("BEGIN")
        old, new = _Side(db, 0, before, pace), _Side(db, 1, after, pace)

        def members() -> Iterator[Difference]:
            for member, old_row, new_row in db.execute(_JOINED):
                yield Difference(member, old.result(old_row), new.result(new_row))
                pace()

        yield members(), old.nameless


def compare(before: Listed, after: Listed, pace: Paced) -> Compared:
    """Compare two lists. Rows without a name are counted as leaving."""
    counts = Counter[Change]()
    with paired(before, after, pace) as (members, nameless):

        def differences() -> Iterator[Difference]:
            for each in members:
                _, was, now = each
                if was is None or now is None or was.without_ranks() != now.without_ranks():
                    counts[each.change] += 1
                    yield each

        shown = heapq.nsmallest(SHOWN_MAX, differences(), key=lambda each: each.best_rank)
    counts.update(["leaves"] * nameless)
    return Compared(counts, shown, nameless)
