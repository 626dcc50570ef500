"""Result types that several actions share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any, Literal, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.crdt.total import NEVER_MS
from agent.entry import Score, rfc3339
from agent.errors import EntryError
from agent.region.consistency import AsOf, Freshness
from agent.region.ranked_entry import RankedEntry

DETAIL_CHARACTERS_MAX = 500  # a detail may quote what was sent; it never echoes a whole body

Answer = TypeVar("Answer", bound=msgspec.Struct)
Origin = Annotated[
    str,
    msgspec.Meta(
        description="The ring's name, the ID of its secret and the board's generation, separated"
        " by colons. Imports use it to recognize a saved response."
    ),
]


class _Fresh(msgspec.Struct, kw_only=True):
    as_of: AsOf
    max_lag_ms: int | None


class WindowAnswer(_Fresh):
    """An answer about a window, and how fresh it is."""

    board: str
    window: str


def window_fields(board_window: BoardWindow, fresh: Freshness) -> dict[str, Any]:
    """The fields of a `WindowAnswer`."""
    return {"board": board_window.board_name, "window": board_window.window.id, **fresh._asdict()}


class ComparedWindow(msgspec.Struct):
    """The window that `compare` selected.

    window: its ID; null if there is no earlier window.
    state: rows have `compared_rank` if it is `certified`, `taken` or `late`. `not_certified`: the
        window has no final standings, or none with the requested grouping. For `yesterday`, the
        ranks were `taken` when today began, or over five minutes `late`, or are `not_taken`.
        `unavailable`: they cannot be read at the moment, or the current rank is an estimate.
    version: of the final standings, if they were read.
    taken_at: when yesterday's ranks were taken, if they were read.
    """

    window: str | None
    state: Literal["certified", "not_certified", "unavailable", "taken", "late", "not_taken"]
    version: int | None
    taken_at: str | UnsetType = UNSET


class PageAnswer(WindowAnswer):
    """A page of ranked members, best first.

    `window` is the window ID, `total` its member count, and `offset` the number of members before
    this page. Pass `next` or `previous` as `cursor` to fetch the adjacent page, even while ranks
    change. They are null at the ends of the list.

    On the page of a `group`, ranks, `total` and `offset` refer to that group.

    `exact: false` is present if some members with equal scores, reached in the same minute or
    second, are ordered by name instead of by time. That happens if there are over 32 of them.
    """

    offset: int
    total: int
    entries: list[RankedEntry]
    next: str | None
    previous: str | None
    exact: bool | UnsetType = UNSET
    group: str | UnsetType = UNSET
    compared: ComparedWindow | UnsetType = UNSET
    origin: Origin | UnsetType = UNSET


def time_text(ms: int | None) -> str | None:
    """A time as answers show it; null if there is none."""
    return None if ms is None or ms == NEVER_MS else rfc3339(ms)


def answer_from(kind: type[Answer], status: object, /, **others: Any) -> Answer:
    """Make an answer from a status object: equal names, except for those in `others`."""
    same = {
        name: getattr(status, name)
        for name in kind.__struct_fields__
        if name not in others and hasattr(status, name)
    }
    given = {name: value for name, value in (same | others).items() if value is not UNSET}
    return msgspec.convert(given, kind, from_attributes=True)


class EntryProblem(msgspec.Struct, omit_defaults=True):
    """The error for one entry of a batch. `index` is its 0-based position in the request.

    `definite` is true if the entry was not stored, and false if it may have been.
    """

    index: int
    code: str
    detail: str
    hint: str = ""
    definite: bool | UnsetType = UNSET


class PreviousRank(msgspec.Struct):
    """A member's rank in the previous window, within its `group` there if one was requested."""

    window: str
    rank: int
    score: Score
    total: int
    group: str | UnsetType = UNSET


def entry_problems(errors: Iterable[EntryError]) -> list[EntryProblem]:
    """Refused entries of a batch, as they are shown."""
    return [
        EntryProblem(error.index, error.code, truncated(error.detail), error.hint, error.definite)
        for error in errors
    ]


def truncated(detail: str) -> str:
    """Limit the length of an error's detail."""
    if len(detail) <= DETAIL_CHARACTERS_MAX:
        return detail
    return detail[:DETAIL_CHARACTERS_MAX] + "..."
