"""Changes of boards: the cells that a definition, a reset, a retirement or a deletion writes.

Every change is one or two cells of the board's member in the boards' space, written by the agent
that took the request; catalog.py says how the cells of all agents resolve to one board. The
definition comes first: it names its generation, so a peer that has read the log up to between the
two still sees the board whole.
"""

from __future__ import annotations

from itertools import chain
from typing import NamedTuple, TypeAlias

from agent.boards import definition as definitions
from agent.boards.catalog import Board, Catalog
from agent.boards.conflicting_definitions import GENERATION_SHIFT
from agent.boards.definition import COUNTERS, Definition, FirstEnds
from agent.boards.families import Subboard
from agent.boards.season_ends import check_new_seasons, first_ends_after
from agent.boards.windows.record_buckets import KEYS_GENERATIONS, keys_generation
from agent.crdt import hybrid_clock
from agent.crdt.cell import Key, Value
from agent.crdt.slot import Kind, slot_of_name, slot_of_one
from agent.crdt.space import BOARDS_SPACE
from agent.errors import Conflict, TooLarge
from agent.limits import BOARDS_MAX, SUBBOARD_VERSIONS_MAX, VERSION_MAX
from agent.pairs import WILDCARD, is_family

Writes: TypeAlias = list[tuple[Key, Value]]


def tag_of(board: Board) -> str:
    """The ETag of a board's definition and generation.

    Two definitions of one version, written in two regions at once, have two tags.
    """
    return f"{board.generation}.{board.version}.{board.agent}"


def subboard_tag(family: Board, subboard: Subboard) -> str:
    """The ETag of a subboard, which changes with that of its family and with its own version."""
    return f"{subboard.version}.{tag_of(family)}"


def check_expected(catalog: Catalog, name: str, expected: frozenset[str] | None) -> None:
    """Check that a board is still at the version that the client expects.

    Args:
        expected: tags (`tag_of`), any of them; `*`: any board in use. None: whatever there is.

    Raises:
        Conflict: (`board_conflict`) it is not; nothing is to be written.
    """
    if expected is None:
        return
    board, subboard = catalog.defining(name), catalog.subboard(name)
    if board is None or board.definition is None:
        raise Conflict(
            "board_conflict",
            f"board: {name!r} does not exist or is retired, so If-Match cannot match",
            hint="GET /v1/boards lists the active boards",
        )
    if expected.isdisjoint({"*", subboard_tag(board, subboard) if subboard else tag_of(board)}):
        by = f", written by agent {board.agent!r}" if board.agent else ""
        raise Conflict(
            "board_conflict",
            f"board: {name!r} does not match If-Match; it is at generation {board.generation},"
            f" version {board.version}{by}",
            hint="get the current ETag from GET /v1/boards/{board} and retry",
        )


class Version(NamedTuple):
    """The version that a definition would get; see `to_body` in agent/boards/definition.py."""

    generation: int
    number: int
    opens: dict[str, int]
    first_ends: FirstEnds | None = None
    retired: bool = False


def next_version(
    catalog: Catalog, name: str, definition: Definition, now_ms: int
) -> Version | None:
    """The version that `definition` would get; None if it is in force already.

    Raises:
        Conflict: (`board_conflict`) what the stored numbers depend on would change; or the board
            is built in, or was defined by a newer version of the agent.
        TooLarge: the catalog is full.
    """
    if name == COUNTERS and not definitions.fits_counters(definition):
        raise _built_in()
    board = catalog.find(name)
    check_new_seasons(definition, board.definition if board else None)
    if (board is None or board.retired) and catalog.count_in_use >= BOARDS_MAX:
        raise TooLarge(
            f"boards: the limit of {BOARDS_MAX} boards in use has been reached",
            hint="retire unused boards with `tallyring board retire` or DELETE /v1/boards/{board}."
            " A family, such as level.*, has any number of boards and counts as one",
        )
    if is_family(name) and (board is None or board.retired):
        _check_no_overlap(catalog, name)
    if board is None:
        return Version(0, 1, {})
    if board.retired:
        return Version(board.generation + 1, 1, {})
    if board.definition is None and board.readable:  # its definition is still on its way
        return Version(board.generation, 1, {})
    if board.definition is None:
        raise Conflict(
            "board_conflict",
            f"board: {name!r} was defined by a newer version of the agent",
            hint="upgrade this agent first",
        )
    if definition == board.definition:
        return None
    definitions.changeable(board.definition, definition, name)
    opens = definitions.opening(board.definition, dict(board.opens), definition, name, now_ms)
    first_ends = first_ends_after(board.definition, board.first_ends, definition, now_ms)
    return Version(board.generation, board.version + 1, opens, first_ends)


def _check_no_overlap(catalog: Catalog, name: str) -> None:
    """Reject a new family that shares names with another, whose scores it could hide."""
    narrower = (each for each in catalog.with_prefix(name.removesuffix(WILDCARD)) if each.is_family)
    wider = (each for each in catalog.families_over(name) if each.definition is not None)
    if other := next(chain(narrower, wider), None):
        raise Conflict(
            "board_conflict",
            f"board: the family {name!r} overlaps the family {other.name!r}",
            hint="choose a prefix that neither starts with the other's, nor is its start",
        )


def define(catalog: Catalog, agent: str, name: str, new: Definition, hlc: int) -> Writes:
    """The cells that define or change a board; none where nothing changes.

    Args:
        hlc: the hybrid time of the change.

    Raises:
        Conflict, TooLarge: as `next_version`; nothing is to be written.
    """
    version = next_version(catalog, name, new, hybrid_clock.ms_of(hlc))
    if version is None:
        return []
    board = catalog.find(name)
    writes = [_definition(board, agent, name, version, new, hlc)]
    if board is not None and board.retired:
        writes.append(_generation(name, version.generation, hlc))
    return writes


def reset(
    catalog: Catalog,
    agent: str,
    name: str,
    new: Definition | None,
    hlc: int,
    *,
    opens_keys: bool = False,
) -> Writes:
    """The cells that start a new generation of a board, perhaps with a new definition.

    Args:
        opens_keys: whether keys begin anew as well. Else those from before stay duplicates.

    Raises:
        NotFound: (`unknown_board`).
        Conflict: (`board_conflict`) a definition for a built-in board.
    """
    if new is None and (subboard := catalog.subboard(name)):
        return _subboard_version(
            catalog, subboard, subboard.in_generation(subboard.generation + 1).version, hlc
        )
    board = catalog.board(name)
    number = board.generation + 1
    if opens_keys:
        number = keys_generation(board.generation) + KEYS_GENERATIONS
    known = (value[1] for slot, value in board.cells.items() if slot[0] == Kind.DEFINITION)
    generation = _generation(name, number, max([hlc, *(1 + time for time in known)]))
    if new is None:
        return [generation]
    if name == COUNTERS:
        raise _built_in()
    assert board.definition is not None
    definitions.check_same_members(board.definition, new, name)
    check_new_seasons(new, board.definition)
    version = Version(number, 1, {})
    return [_definition(board, agent, name, version, new, hlc), generation]


def retire(catalog: Catalog, agent: str, name: str, hlc: int) -> Writes:
    """The cell that retires a board. It keeps the definition, for exports.

    Raises:
        NotFound: (`unknown_board`).
        Conflict: (`board_conflict`) the board is built in.
    """
    if subboard := catalog.subboard(name):
        catalog.select(name)  # rejects one that is already retired
        return _subboard_version(catalog, subboard, subboard.version + 1, hlc)
    board = catalog.board(name)
    if name == COUNTERS:
        raise _built_in()
    version = Version(board.generation, board.version + 1, {}, board.first_ends, retired=True)
    return [_definition(board, agent, name, version, board.definition, hlc)]


def delete(board: Board, agent: str, first: int, last: int, hlc: int) -> Writes:
    """The cells that delete a range of generations; none if it is deleted already.

    The current generation is also retired at the greatest version, so that no concurrent change of
    its definition can put it back in use.

    Raises:
        Conflict: (`board_conflict`) a generation is in use.
    """
    if last >= board.generation + board.retired:
        earlier = f", or delete only the generations before {board.generation}"
        raise Conflict(
            "board_conflict",
            f"board: generation {board.generation} of {board.name!r} is in use",
            hint=f"retire the board first{earlier if board.generation else ''}. To delete only old"
            " final standings, set the window option `keep_finals`",
        )
    if any(first in each and last in each for each in board.deleted):
        return []
    first = min([first, *(each.start for each in board.deleted if each.stop >= first)])
    key = BOARDS_SPACE, board.name.encode(), slot_of_name(Kind.DELETED, str(first))
    writes: Writes = []
    if last == board.generation:
        retirement = _definition(
            board, agent, board.name, Version(last, VERSION_MAX, {}), None, hlc
        )
        writes.append(retirement)
    writes.append((key, (last, 0, b"")))
    return [(key, new) for key, new in writes if new > board.cells.get(key[2], (-1, 0, b""))]


def _subboard_version(catalog: Catalog, subboard: Subboard, version: int, hlc: int) -> Writes:
    catalog.board(subboard.family)  # rejects a retired family
    if not subboard.version and catalog.version_count >= SUBBOARD_VERSIONS_MAX:
        raise TooLarge(
            f"board: {SUBBOARD_VERSIONS_MAX} boards of families were reset or retired, which is the"
            " limit",
            hint="use a new name for the board instead, such as one with a version",
        )
    return [(subboard.version_key, (version, hlc, b""))]


def _generation(name: str, number: int, hlc: int) -> tuple[Key, Value]:
    return (BOARDS_SPACE, name.encode(), slot_of_one(Kind.GENERATION)), (number, hlc, b"")


def _definition(
    board: Board | None,
    agent: str,
    name: str,
    version: Version,
    new: Definition | None,
    hlc: int,
) -> tuple[Key, Value]:
    seen = {} if board is None else board.seen()
    body = definitions.to_body(
        new, seen, version.opens, version.first_ends, retired=version.retired
    )
    major = (version.generation << GENERATION_SHIFT) | version.number
    key = (BOARDS_SPACE, name.encode(), slot_of_name(Kind.DEFINITION, agent))
    return key, (major, hlc, body)


def _built_in() -> Conflict:
    return Conflict(
        "board_conflict",
        "board: 'counters' is built in and can't be redefined",
        hint=f"an update can change only these options: {', '.join(definitions.COUNTERS_OPTIONS)}",
    )
