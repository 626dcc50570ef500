"""Opens the scores that a retirement or a reset has left on disk, for exports.

A retirement keeps the definition that it ends. No definition of an earlier generation is kept, so
the latest one reads it. That cannot misread a score, because the name of a space includes a digest
of everything that its numbers depend on.
"""

from __future__ import annotations

from typing import NamedTuple

from agent.boards import definition as definitions
from agent.boards.catalog import Board, BoardWindow, with_definition
from agent.boards.families import Subboard
from agent.boards.windows.spec import name_of_id
from agent.crdt import hybrid_clock
from agent.crdt.slot import Kind, slot_of_name
from agent.crdt.space import decode_space
from agent.errors import Conflict, NotFound
from agent.service.finals.lookup import board_of, generation_of
from agent.service.finals.names import prefix_of
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot


class LastState(NamedTuple):
    """A board with its latest definition, and the time of its retirement or else the present."""

    board: Board
    at_ms: int


class StoredWindow(NamedTuple):
    """A window, and the time as of which a sliding window or a trend is read.

    is_earlier: whether it is in an earlier generation, whose definition may have been different.
    """

    board_window: BoardWindow
    at_ms: int
    is_earlier: bool = False


class _Retirement(NamedTuple):
    content: definitions.DefinitionBody
    at_ms: int


def _retirement(board: Board) -> _Retirement:
    """The definition that a board's retirement kept, and its time."""
    _, hlc, body = board.cells[slot_of_name(Kind.DEFINITION, board.agent)]
    return _Retirement(definitions.from_retired_body(body), hybrid_clock.ms_of(hlc))


def as_exported(board: Board, generation: int) -> Board | None:
    """A board with the definition that reads a generation; None if no definition is known."""
    if board.retired:
        content = _retirement(board).content
    else:
        content = definitions.DefinitionBody(board.definition, {}, first_ends=board.first_ends)
    return None if content.definition is None else with_definition(board, generation, content)


def exported_at_ms(board: Board, now_ms: int) -> int:
    """The time as of which a board is read: that of its retirement, or else the present."""
    return _retirement(board).at_ms if board.retired else now_ms


def last_state(services: Services, name: str) -> LastState:
    """Return a board that is in use, or as it was when it was retired; or raise `unknown_board`."""
    board = board_of(services, name)
    if not board.retired or board.has_deleted(board.generation):
        return LastState(services.queue.state.catalog.board(name), services.board_now_ms())
    exported = as_exported(board, board.generation)
    if exported is None:
        raise NotFound(
            "unknown_board",
            f"board: {name!r} was retired by another version of the agent, so its definition is"
            " unknown",
            hint="define it as it was with PUT /v1/boards/{board}, which starts it empty. Then"
            f" export the old scores with GET .../scores?generation={board.generation}. Final"
            " standings can still be read by their window's ID",
        )
    return LastState(exported, exported_at_ms(board, services.board_now_ms()))


def stored_window(
    services: Services, name: str, text: str | None, generation: int | None
) -> StoredWindow:
    """Find a window of a board in use; with a `generation`, of any that is not deleted."""
    catalog = services.queue.state.catalog
    if subboard := catalog.subboard(name):
        return _of_subboard(services, subboard, text, generation)
    board = board_of(services, name)
    if generation is None or (generation == board.generation and not board.retired):
        # An export takes groups and profiles from the ranks, so it ends when they expire.
        return StoredWindow(
            services.whole_window(catalog.board(name), text), services.board_now_ms()
        )
    board, at_ms = last_state(services, name)
    if board.has_deleted(generation_of(board, generation)):
        raise NotFound(
            "unknown_generation",
            f"generation: generation {generation} of board {name!r} was deleted",
            hint="only an export or an earlier backup can still have its scores",
        )
    is_earlier = generation < board.generation
    if is_earlier:
        earlier = as_exported(board, generation)
        assert earlier is not None, "`last_state` has found the definition"
        board = earlier
    board_window = board.window_or_range(text, at_ms)
    window = board_window.window
    if is_earlier and board_window.counted.series.repeats:
        _check_named_by_id(board_window, text)
    if not board_window.slides and services.queue.state.marks.collects(board_window.spaces[0]):
        raise NotFound(
            "unknown_window",
            f"window: the scores of {window.id!r} of board {name!r} have expired",
            hint="its final standings may still exist",
        )
    return StoredWindow(board_window, at_ms, is_earlier)


def _of_subboard(
    services: Services, subboard: Subboard, text: str | None, generation: int | None
) -> StoredWindow:
    """A window of a subboard's own `generation`, within the current one of its family."""
    if generation is None:
        return StoredWindow(services.window(subboard.name, text), services.board_now_ms())
    if generation > subboard.generation:
        detail = f"generation: board {subboard.name!r} is in generation {subboard.generation}"
        raise NotFound("unknown_generation", detail)
    window = services.whole_window(services.state.catalog.board(subboard.family), text)
    window = window._replace(subboard=subboard.in_generation(generation))
    return StoredWindow(window, services.board_now_ms())


def _check_named_by_id(board_window: BoardWindow, text: str | None) -> None:
    """Reject a name that depends on the time, because the end of a generation is not recorded."""
    if board_window.slides or text != board_window.window.id:
        example = "" if board_window.slides else f", such as {board_window.window.id}"
        raise NotFound(
            "unknown_window",
            f"window: an earlier generation has no current {board_window.window.name!r}",
            hint=f"name a window that does not slide by its ID{example}",
        )


def previous_stored(snapshot: SqliteSnapshot, board_window: BoardWindow) -> str | None:
    """The ID of the newest earlier window of the same name that has cells. IDs sort by time."""
    board, window = board_window.board, board_window.window
    spaces = snapshot.spaces_of(prefix_of(board.name, board.generation))
    kept = (space for space in spaces if not snapshot.state.marks.collects(space))
    ids = (decoded.window for decoded in map(decode_space, kept) if decoded)
    return max((it for it in ids if it < window.id and name_of_id(it) == window.name), default=None)


def check_same_shape(snapshot: SqliteSnapshot, board_window: BoardWindow) -> None:
    """Raise `board_conflict` if a window only looks empty, because its definition was another."""
    board = board_window.board
    spaces = snapshot.spaces_of(prefix_of(board.name, board.generation))
    stored_ids = {decoded.window for decoded in map(decode_space, spaces) if decoded}
    for bucket in board_window.buckets:
        if bucket.id not in stored_ids or board_window.counted.space_of(bucket) in spaces:
            continue
        raise Conflict(
            "board_conflict",
            f"generation: {bucket.id} of board {board.name!r} had another definition in generation"
            f" {board.generation}",
            hint="its scores can be read only while the board has the same rule, order, score"
            " format and window bounds as it had then. For a season, the first `end` counts",
        )
