"""The action that reads one member's score in consecutive periods of a window."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import date
from itertools import islice

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import Board, BoardWindow
from agent.boards.windows.series import Series, Window
from agent.boards.windows.spec import WindowSpec, series_of
from agent.boards.windows.zones import DAY_MS, HOUR_MS, zone_of
from agent.entry import Score, check_not_seconds, name_bytes, rfc3339, time_ms
from agent.errors import Malformed, NotFound, TooLarge
from agent.limits import TIME_MS_MAX, TIME_MS_MIN
from agent.pairs import pair_of
from agent.projection.expected import read_standings
from agent.region.overload import Reads
from agent.region.window_lookup import ranks_expired
from agent.service.answers import WindowAnswer
from agent.service.dispatch import Context, action
from agent.service.paging import MemberRead, check_open
from agent.store.snapshot import SqliteSnapshot

PERIODS_MAX = 1_000
PERIODS_DEFAULT = 30
_DATE = re.compile(r"\d{4}-\d\d-\d\d")


class PeriodScore(msgspec.Struct):
    """A member's score in one period.

    score: null if the period is not `stored`. Without entries it is 0 on a board that counts, and
        otherwise null.
    stored: false if the period has expired, or began before its window was added to the board.
    hidden: present if the member is banned or disqualified. It then reads as one without entries.
    """

    window: str
    start: str
    end: str
    score: Score | None
    stored: bool
    hidden: bool | UnsetType = UNSET


class ScoreHistory(WindowAnswer):
    """A member's scores, oldest first. `window` is a name, such as `day`."""

    member: str
    periods: list[PeriodScore]


class ShowScoreHistory(MemberRead):
    """The periods that overlap `start` to `end`. With `limit`, only the last of them."""

    start: int | str | None = None
    end: int | str | None = None
    limit: int | None = None


@action("read", load=Reads.RANKS, placement="member")
async def show_score_history(context: Context, request: ShowScoreHistory) -> ScoreHistory:
    """Get a member's score in each hour, day, week or other period of a range."""
    services, member = context.services, name_bytes(request.member)
    state, now_ms = services.queue.state, services.board_now_ms()
    board, subboard = state.catalog.select(request.board)
    fresh = services.freshness.of(state)
    if subboard is not None:
        member = pair_of(member, subboard.label)
    spec = _repeating(board, request.window)
    check_open(state, member, scope=board.scope)

    def period(snapshot: SqliteSnapshot, board_window: BoardWindow) -> PeriodScore:
        window, is_hidden = board_window.window, state.bans.hides(member, board_window.scope)
        row = PeriodScore(window.id, rfc3339(window.start_ms), rfc3339(window.end_ms), None, False)
        is_expired = ranks_expired(snapshot.state.marks, board_window, now_ms)
        if window.start_ms >= board_window.counted.opens_ms and not is_expired:
            (own,) = read_standings(snapshot, board_window, [member])
            score = own.score if own and not is_hidden else board_window.definition.empty_score
            row.score = None if score is None else board.scoring.format.show(score)
            row.stored, row.hidden = True, is_hidden or UNSET
        return row

    def read(snapshot: SqliteSnapshot) -> list[PeriodScore]:
        return [period(snapshot, board.place(each)) for each in _windows(spec, request, now_ms)]

    periods = await services.async_store.read(read)
    return ScoreHistory(request.board, spec.name, request.member, periods, **fresh._asdict())


def _repeating(board: Board, name: str | None) -> WindowSpec:
    assert board.definition is not None
    if board.scoring.sketched:
        raise Malformed(
            f"board: rule {board.scoring.name!r} stores no score per member, so it has no history",
            hint="count on a board with rule 'sum'",
        )
    specs = board.definition.repeating_windows
    if spec := next((each for each in specs if name in (None, each.name)), None):
        return spec
    named = "" if name is None else f" named {name[:80]!r}"
    raise NotFound(
        "unknown_window",
        f"window: board {board.name!r} has no repeating window{named}",
        hint=f"use one of: {', '.join(each.name for each in specs)}"
        if specs
        else "a history needs a board with a window such as hour, day or week",
    )


def _windows(spec: WindowSpec, request: ShowScoreHistory, now_ms: int) -> list[Window]:
    start, end = request.start, request.end
    first_ms = TIME_MS_MIN if start is None else _span(spec, start, "start", now_ms)[0]
    last_ms = TIME_MS_MAX if end is None else _span(spec, end, "end", now_ms)[1]
    if end is not None and first_ms > last_ms:
        raise Malformed("is later than `end`", field="start")
    limit = request.limit or (PERIODS_DEFAULT if start is None else PERIODS_MAX + 1)
    windows = [*islice(_backward(series_of(spec), min(last_ms, now_ms), first_ms), limit)]
    if len(windows) > PERIODS_MAX:
        raise TooLarge(
            f"start: the range exceeds the limit of {PERIODS_MAX} periods per request",
            hint="request a shorter range, or a longer window",
        )
    return windows[::-1]


def _backward(series: Series, last_ms: int, first_ms: int) -> Iterator[Window]:
    window = series.at(last_ms) or series.latest_ended(last_ms)
    while window is not None and window.end_ms > first_ms:
        yield window
        window = series.before(window)


def _span(spec: WindowSpec, given: int | str, field: str, now_ms: int) -> tuple[int, int]:
    """The first and last millisecond of a window ID, a date in the window's zone, or a time."""
    if isinstance(given, str) and (window := series_of(spec).named(given, now_ms)):
        return window.start_ms, window.end_ms - 1
    if isinstance(given, str) and _DATE.fullmatch(given):
        try:
            days = (date.fromisoformat(given) - date(1970, 1, 1)).days
        except ValueError:
            raise Malformed(f"{given!r} is not a valid date", field=field) from None
        local_ms = max(0, min(days * DAY_MS + (spec.reset_hour or 0) * HOUR_MS, TIME_MS_MAX))
        zone = zone_of(spec.zone)
        return zone.first_at(local_ms), zone.first_at(local_ms + DAY_MS) - 1
    check_not_seconds(given, now_ms, field)
    ms = time_ms(given, TIME_MS_MAX, field)
    return ms, ms
