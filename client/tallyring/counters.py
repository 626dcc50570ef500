"""Results of reading counts without ranks, and of setting counters."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from tallyring.answers import Value, Written, load_pickle


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterChange(Written):
    """The result of setting or deleting a counter. Pass it as `after` like any other write.

    changed: False if this change or a newer one was already stored, as after a retry.
    """

    value: int
    previous: int
    changed: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberScore:
    """A member's score. Without entries it is 0 on a board that counts, and otherwise None.

    present: whether the requested actor likes it.
    hidden: it is banned or erased, and reads as a member without entries.
    """

    member: str
    score: Value
    present: bool = False
    rounded: str | None = None
    hidden: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Lookup:
    """The requested members' scores, in request order. Iterating over it yields them."""

    board: str
    window: str
    scores: Sequence[MemberScore]
    as_of: Mapping[str, datetime | None]
    max_lag_ms: int | None
    includes_after: bool = True

    def __iter__(self) -> Iterator[MemberScore]:
        return iter(self.scores)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedScore:
    """A member's score in a list that is sorted by name. Only a family's rows have `board`."""

    member: str
    score: Value
    reached_at: datetime | None = None
    data: Any = None
    board: str | None = None

    __setstate__ = load_pickle


@dataclass(frozen=True, slots=True, kw_only=True)
class PeriodScore:
    """A member's score in one period, as in MemberScore.

    stored: False if the period has expired, or is from before the board had this window. `score` is
        then None.
    """

    window: str
    start: datetime
    end: datetime
    score: Value
    stored: bool
    hidden: bool = False
