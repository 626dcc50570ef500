"""Entries: writes that keep their timestamp and idempotency key across retries."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from datetime import datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any, TypeAlias

from tallyring.default_times import default_times, name_of
from tallyring.ids import Id, normalized
from tallyring.keys import is_random, random_key

COUNTERS = "counters"
"""The built-in board whose members are the counters."""

Score: TypeAlias = int | float | Decimal | Mapping[str, int | float | Decimal]
"""An integer, a fraction on boards with `decimals`, or values by name on boards with `columns`."""

Clock: TypeAlias = Callable[[], float]
"""Returns Unix time in seconds, like `time.time`."""


class _DefaultTime(int):
    """A time that the caller did not choose, so a client's `clock` may replace it."""


def _now_ms() -> int:
    return _DefaultTime(time.time_ns() // 1_000_000)


def unix_ms(at: datetime | int | str) -> int:
    """Convert a time to Unix milliseconds. Older outbox files store it as text."""
    if isinstance(at, str):
        at = datetime.fromisoformat(at)
    return int(at.timestamp() * 1000 if isinstance(at, datetime) else at)


def json_score(score: Score) -> Any:
    """Convert a score to JSON types. Fractional scores have at most 15 digits, so floats fit."""
    if type(score) is int:
        return score
    if isinstance(score, Decimal):
        return int(score) if score.is_finite() and score == int(score) else float(score)
    if isinstance(score, Mapping):
        return {name: json_score(value) for name, value in score.items()}
    return score


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One write to one board.

    Resending the same Entry to any region counts it once, except on `trend` boards, which do not
    store idempotency keys. `member`, `actor`, `key` and group values accept any `Id`.

    Args:
        board, member: the score to change.
        add: the amount, on `sum`, `mean` and `trend` boards.
        score: the result, on `best` and `latest` boards.
        actor: who likes or visits the member, on `distinct` and `unique` boards.
        present: False removes the actor's like.
        data: up to 1 KiB of JSON returned with the score, on `best` and `latest` boards.
        groups: the member's group or tier by grouping, such as {"country": "DE"}. The value None
            takes the member out of its group.
        at: the event time, as a datetime or Unix milliseconds. Defaults to now. For a score, the
            default is later than that of the previous entry that this process made for the member,
            so that the later of the two wins.
        key: the idempotency key, random by default. If your service can receive an event twice,
            pass its ID here. It then counts once within the board's `key_retention`.
        skip_closed: if no window of the board is open, such as between two events, skip the entry
            instead of rejecting the whole write. Its result then has `board_closed`.
        undated: set for you if you pass `key` without `at`, so that another call with this key is
            a retry although its time differs.
    """

    board: str = field(kw_only=False)
    member: str = field(kw_only=False)
    add: Score | None = None
    score: Score | None = None
    actor: str | None = None
    present: bool | None = None
    data: Any = None
    groups: Mapping[str, str | None] | None = None
    at: datetime | int = field(default_factory=_now_ms)
    key: str = field(default_factory=random_key)
    skip_closed: bool | None = None
    undated: bool | None = None

    if TYPE_CHECKING:  # the arguments accept any Id, but the attributes are strings

        def __init__(  # noqa: PLR0913 -- keyword-only options
            self,
            board: str,
            member: Id,
            *,
            add: Score | None = ...,
            score: Score | None = ...,
            actor: Id | None = ...,
            present: bool | None = ...,
            data: Any = ...,
            groups: Mapping[str, Id | None] | None = ...,
            at: datetime | int = ...,
            key: Id = ...,
            skip_closed: bool | None = ...,
            undated: bool | None = ...,
        ) -> None: ...

    def __post_init__(self) -> None:
        """Store the IDs, the time and the score in the form in which they are sent."""
        if not isinstance(self.at, _DefaultTime):
            object.__setattr__(self, "at", unix_ms(self.at))
        elif not is_random(self.key):
            object.__setattr__(self, "undated", True)
        # Invalid values are kept, because `on_refused` also receives invalid rows as entries.
        for name in ("member", "actor", "key"):
            value = getattr(self, name)
            if value is not None and not isinstance(value, str):
                object.__setattr__(self, name, normalized(value))
        if self.groups is not None:
            groups = {name: normalized(group) for name, group in dict(self.groups).items()}
            object.__setattr__(self, "groups", groups)
        if self.add is not None:
            object.__setattr__(self, "add", json_score(self.add))
        if self.score is not None:
            object.__setattr__(self, "score", json_score(self.score))
        if isinstance(self.at, _DefaultTime) and _is_ordered(self):
            object.__setattr__(self, "at", _DefaultTime(_ordered_time(self, None, int(self.at))))

    def document(self) -> dict[str, Any]:
        """Return the JSON object used in requests and in the outbox."""
        document = {name: value for name in _FIELDS if (value := getattr(self, name)) is not None}
        document["at"] = unix_ms(self.at)
        return document


_FIELDS = tuple(each.name for each in fields(Entry))


def apply_clock(entry: Entry, clock: Clock | None) -> None:
    """Replace a default `at`, once and in place, so that resending the entry counts once."""
    if not isinstance(entry.at, _DefaultTime):
        return
    at_ms = int(entry.at)
    if clock is not None:
        at_ms = round(clock() * 1000)
        if _is_ordered(entry):
            at_ms = _ordered_time(entry, clock, at_ms)
    object.__setattr__(entry, "at", at_ms)


def _is_ordered(entry: Entry) -> bool:
    """Whether it replaces what an earlier entry has written. An invalid one is never sent."""
    if entry.score is None and entry.groups is None:
        return False
    return all(isinstance(name, str) for name in (entry.board, entry.member))


def _ordered_time(entry: Entry, clock: Clock | None, now_ms: int) -> int:
    name = name_of(clock, entry.board, entry.member)
    return default_times.next(name, now_ms, entry.groups, is_score=entry.score is not None)
