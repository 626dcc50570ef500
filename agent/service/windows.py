"""The action that lists a board's windows with their stages and final standings."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import Board, BoardWindow
from agent.boards.finals.blockers import Stage
from agent.boards.finals.protocol import Final, certifiable
from agent.boards.windows.spec import name_of_id
from agent.crdt.space import decode_space
from agent.entry import rfc3339
from agent.errors import NotFound
from agent.limits import PAGE_DEFAULT
from agent.region.window_lookup import is_retained
from agent.replica.state import State
from agent.service.answers import time_text
from agent.service.dispatch import Context, Merged, Request, action
from agent.service.finals.certificates import Mode, certificate_answer
from agent.service.finals.lookup import board_of, generation_of, window_stage
from agent.service.finals.names import name_of, prefix_of
from agent.service.services import Services
from agent.store.lists.marks import final_in, kept_spaces
from agent.store.snapshot import SqliteSnapshot

Ids = Mapping[str, set[str]]
"""By a window's name, ids."""


class FinalOfWindow(msgspec.Struct):
    """A summary of final standings. `certified_at` is when the first agent certified them.

    `held` is true while the window waits for its review. Its scores can then be corrected.
    """

    version: int
    hash: str
    mode: Mode
    members: int
    certified_at: str
    held: bool = False


class WindowState(msgspec.Struct):
    """A window and its state on this agent.

    The window accepts entries until `closes_at`, and its ranks are retained until `expires_at`.
    Both are null for sliding windows. All times are null for `all` and for earlier generations.

    While certification or a revision is pending, `waits_for` lists the agents it is waiting for.
    `final` is present once the window is certified.
    """

    window: str
    state: Stage
    start: str | None
    end: str | None
    closes_at: str | None
    expires_at: str | None
    waits_for: list[str] | UnsetType = UNSET
    final: FinalOfWindow | UnsetType = UNSET


class WindowsAnswer(msgspec.Struct):
    """A page of a board's windows, in definition order and then newest first.

    `total` counts the windows that are open, contain data or have final standings.
    """

    board: str
    generation: int
    windows: list[WindowState]
    offset: int
    total: int


class ListWindows(Request):
    """A page of a board's windows, by default of its current generation."""

    board: str
    offset: int = 0
    limit: int = PAGE_DEFAULT
    generation: int | None = None
    shard: int | None = None


def _merge(
    _context: Context, request: ListWindows, answers: Sequence[WindowsAnswer]
) -> WindowsAnswer:
    """The windows that any shard has; as shard 0 describes them if it lists them."""
    first, names, parts = answers[0], list[str](), dict[str, WindowState]()
    for answer in answers:
        for window in answer.windows:
            name = name_of_id(window.window)
            if name not in names:
                names.append(name)
            parts.setdefault(window.window, window)
    ids = sorted(parts, reverse=True)
    ids.sort(key=lambda each: names.index(name_of_id(each)))
    offset, limit = request.offset, request.limit
    page = [parts[each] for each in ids[offset : offset + limit]]
    total = max(len(ids), *(answer.total for answer in answers))
    return WindowsAnswer(first.board, first.generation, page, offset, total)


@action("read", placement=Merged(_merge))
async def list_windows(context: Context, request: ListWindows) -> WindowsAnswer:
    """List a board's windows that are open, contain data or have final standings."""
    services = context.services
    state, now_ms = services.queue.state, services.board_now_ms()
    known = board_of(services, request.board)
    generation = generation_of(known, request.generation)
    if generation != known.generation:
        return await _list_earlier(services, request, generation)
    board = state.catalog.board(request.board)
    elsewhere = services.certifier.windows_elsewhere(board.name)
    held, certified = await services.async_store.read(
        lambda snapshot: (
            _ids(board, partial(_spaces_of, snapshot, elsewhere)),
            _ids(board, partial(kept_spaces, snapshot)),
        )
    )
    listed = [
        id_
        for name in board.window_names()
        for id_ in _listed(state, board, name, held, certified, now_ms)
    ]
    offset = request.offset
    page = [
        board_window
        for id_ in listed[offset : offset + request.limit]
        if (board_window := _find_window(board, id_, now_ms)) is not None
    ]

    def read_final(snapshot: SqliteSnapshot, board_window: BoardWindow) -> tuple[str, Final]:
        final = final_in(snapshot, space := _certified_space(board_window))
        return name_of(snapshot, space) if final.certificates else board_window.window.id, final

    finals = await services.async_store.read(
        lambda snapshot: [read_final(snapshot, p) for p in page]
    )
    shown = [
        msgspec.structs.replace(_state(services, board_window, final, now_ms), window=name)
        for board_window, (name, final) in zip(page, finals, strict=True)
    ]
    return WindowsAnswer(board.name, generation, shown, offset, len(listed))


async def _list_earlier(services: Services, request: ListWindows, generation: int) -> WindowsAnswer:
    """List the windows of an earlier generation that have a final; nothing else is left."""
    board, offset, limit = request.board, request.offset, request.limit

    def read(snapshot: SqliteSnapshot) -> WindowsAnswer:
        by_window: dict[tuple[str, str], bytes] = {}
        for space in kept_spaces(snapshot, prefix_of(board, generation)):
            decoded = decode_space(space)
            if decoded is not None:
                by_window[name_of_id(decoded.window), name_of(snapshot, space)] = space
        ordered = sorted(by_window, key=lambda window: window[1], reverse=True)
        ordered.sort(key=lambda window: window[0])
        shown = [
            _shown_final(
                WindowState(window, "certified", None, None, None, None),
                final_in(snapshot, by_window[name, window]),
            )
            for name, window in ordered[offset : offset + limit]
        ]
        return WindowsAnswer(board, generation, shown, offset, len(ordered))

    return await services.async_store.read(read)


def _spaces_of(snapshot: SqliteSnapshot, elsewhere: set[bytes], prefix: bytes) -> list[bytes]:
    return [*snapshot.spaces_of(prefix), *(each for each in elsewhere if each.startswith(prefix))]


def _ids(board: Board, spaces_of: Callable[[bytes], list[bytes]]) -> Ids:
    """The ids of a board's windows, from the spaces that `spaces_of` finds by a prefix."""
    ids: dict[str, set[str]] = {}
    # Series of the same zone share their prefix.
    for prefix in {counted.prefix for counted in board.counted if counted.shown}:
        for space in spaces_of(prefix):
            id = space.removeprefix(prefix).decode(errors="replace")  # noqa: A001 -- its name
            ids.setdefault(name_of_id(id), set()).add(id)
    return ids


def _listed(
    state: State, board: Board, name: str, held: Ids, certified: Ids, now_ms: int
) -> list[str]:
    """The ids of the windows of one name that can be read or have a final, the newest first."""
    if any(sliding.name == name for sliding in board.slidings):
        return [name]
    kept = _kept(state, board, name, held, now_ms)
    return kept + sorted(certified.get(name, set()) - set(kept), reverse=True)


def _kept(state: State, board: Board, name: str, held: Ids, now_ms: int) -> list[str]:
    """The ids of the windows of one name that can be read, the newest first.

    There may be very many, and ids sort by time: what is kept no longer is the end of the list.
    """
    ids = set(held.get(name, ()))
    counted = next(each for each in board.counted if each.shown and each.series.name == name)
    now = counted.series.at(now_ms)
    if now is not None and now.start_ms >= counted.opens_ms:
        ids.add(now.id)
    newest_first = sorted(ids, reverse=True)

    def gone(id: str) -> bool:  # noqa: A002 -- what everyone calls it
        board_window = _find_window(board, id, now_ms)
        if board_window is None:
            return False
        # What began before its series was added (again) is not the board's.
        return board_window.predates_series or not is_retained(state.marks, board_window, now_ms)

    return newest_first[: bisect_left(newest_first, True, key=gone)]


def _find_window(board: Board, id: str, now_ms: int) -> BoardWindow | None:  # noqa: A002
    """A window by its id; None for one that the zone does not have (any more)."""
    try:
        return board.place(board.resolve(id, now_ms))
    except NotFound:
        return None


def _certified_space(board_window: BoardWindow) -> bytes:
    """The space of a window's certificates, which stay when its series is left out and added."""
    return board_window.counted.prefix + board_window.window.id.encode()


def _state(services: Services, board_window: BoardWindow, final: Final, now_ms: int) -> WindowState:
    window, series = board_window.window, board_window.counted.series
    if series.endless and not board_window.is_combined:
        return WindowState(window.id, "open", None, None, None, None)
    start, end = rfc3339(window.start_ms), rfc3339(window.end_ms)
    if board_window.is_combined:
        return WindowState(window.id, "open", start, end, None, None)
    stage = window_stage(services.queue.state, board_window, final, now_ms)
    waits_for: list[str] | UnsetType = UNSET
    if stage != "open" and certifiable(board_window) and not services.shards.own:
        waits_for = services.certifier.waits_for(board_window.space, final) or UNSET
    shown = WindowState(
        window=window.id,
        state=stage,
        start=start,
        end=end,
        closes_at=rfc3339(board_window.closes_ms),
        expires_at=time_text(board_window.expires_ms),
        waits_for=waits_for,
    )
    return _shown_final(shown, final)


def _shown_final(shown: WindowState, final: Final) -> WindowState:
    """A window's state with its certified final, where it has one."""
    certificate = final.in_force
    if certificate is not None:
        answer = certificate_answer(final, certificate)
        first = min(answer.certified_at.values())  # all are of one form, so text sorts as time
        shown.final = FinalOfWindow(
            answer.version, answer.hash, answer.mode, answer.members, first, final.is_held
        )
    return shown
