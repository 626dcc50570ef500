"""Lookup of a final by window, generation and version; says why there is none yet.

Finals outlive their windows, generations and definitions. So the lookup searches all certificates,
and not only the spaces of the board's present definition.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from agent.boards.catalog import Board, BoardWindow
from agent.boards.final_blockers import Lack, Stage
from agent.boards.finals import Certificate, Final, certifiable
from agent.crdt.space import NO_SHAPE, Space, encode_space
from agent.entry import rfc3339
from agent.errors import Changed, NotFound, Unavailable
from agent.finals.steps import waits
from agent.replica.state import State
from agent.service.dispatch import Request
from agent.service.services import Services
from agent.store.finals import Held, final_in, held_of, shapes_said
from agent.store.snapshot import SqliteSnapshot

LACKS = {
    Lack.CLOSE: "has not reported closing the window",
    Lack.SETTLE: "has not confirmed that it has all entries",
    Lack.AGREE: "has standings that differ from the majority",
    Lack.FREEZE: "has not copied the standings yet",
    Lack.CERTIFY: "has not certified the copied standings yet",
    Lack.NOTHING: "",
}


GOES_ON = "use POST .../certify to exclude an unreachable agent"
CLOSES = (
    "an agent closes a window after its grace period; in a ring of one or two agents, its clock"
    " must also have been stable for keeping.clock_settle_s (default 10 minutes)"
)


@dataclass(frozen=True, slots=True)
class RequestedFinal:
    """The final of the window that a request names, as far as this agent knows it.

    space: of the window. placed: where the board has it now; None where it has it no more.
    held: the complete copies here, by hash. empty: nothing is counted in the window here.
    """

    board: Board
    generation: int
    window: str
    space: bytes
    placed: BoardWindow | None
    final: Final
    held: Mapping[bytes, Held]
    empty: bool


class FinalName(NamedTuple):
    """A window of one generation of a board, as a request names it."""

    board: str
    generation: int
    window: str


class FinalRequest(Request, kw_only=True):
    """A window of a board, by default in its current generation."""

    board: str
    window: str
    generation: int | None = None


class VersionRequest(FinalRequest, kw_only=True):
    """One version of a window's final standings, by default the current one.

    expected: fail with `final_changed` unless the standings have one of these hashes.
    cached: omit the rows if they have one of these. In both, `*` matches any hash.
    """

    version: int | None = None
    shard: int | None = None
    expected: frozenset[str] | None = None
    cached: frozenset[str] = frozenset()


def generation_of(board: Board, asked: int | None) -> int:
    """Return the requested generation, by default the current one; or `unknown_generation`."""
    if asked is None or asked == board.generation:
        return board.generation
    if asked > board.generation:
        raise NotFound(
            "unknown_generation",
            f"generation: board {board.name!r} is in generation {board.generation}",
            hint="a reset starts the next generation; it may not have replicated here yet",
        )
    return asked


def board_of(services: Services, name: str) -> Board:
    """Return a board, even if it is retired; or raise `unknown_board`."""
    catalog = services.queue.state.catalog
    return catalog.find(name) or catalog.board(name)


def prefix_of(board: str, generation: int) -> bytes:
    """The common prefix of all spaces of a board's generation."""
    return encode_space(Space(board, generation, NO_SHAPE, ""))[: -len(NO_SHAPE)]


def name_of_final(services: Services, request: FinalRequest) -> FinalName:
    """Resolve the request's board and generation, or raise NotFound.

    A window's name becomes its ID here, so that all shards read the same window.
    """
    board, window = board_of(services, request.board), request.window
    generation = generation_of(board, request.generation)
    if generation == board.generation and board.definition is not None:
        with suppress(NotFound):  # it may still have a certificate
            window = board.resolve(window, services.board_now_ms()).id
    return FinalName(board.name, generation, window)


async def find_final(services: Services, request: FinalRequest) -> RequestedFinal:
    """Find the requested window and its final, certified or not; or raise NotFound."""
    return await find_named(services, name_of_final(services, request))


async def find_named(services: Services, name: FinalName) -> RequestedFinal:
    """Find a window and its final in this shard, certified or not; or raise NotFound."""
    catalog, (_, generation, text) = services.queue.state.catalog, name
    board = catalog.find(name.board) or catalog.board(name.board)
    placed, refused = None, None
    if generation == board.generation:
        try:
            known = services.queue.state.catalog.board(board.name)
            placed = known.place(known.resolve(text, services.board_now_ms()))
        except NotFound as error:
            refused = error
    window = text if placed is None else placed.window.id

    def read(snapshot: SqliteSnapshot) -> RequestedFinal | None:
        located = _find_space(snapshot, board.name, generation, window, placed)
        if located is None:
            return None
        space, final = located
        held = {copy.hash: copy for copy in held_of(snapshot, space)}
        empty = space not in snapshot.spaces_of(space)
        return RequestedFinal(board, generation, window, space, placed, final, held, empty)

    requested = await services.readers.read(read)
    if requested is None:
        raise refused or NotFound(
            "unknown_window",
            f"window: no final standings for {window[:80]!r} in generation {generation} of board"
            f" {board.name!r}",
            hint="GET /v1/boards/{board}/windows?generation= lists the certified windows",
        )
    return requested


def _find_space(
    snapshot: SqliteSnapshot, board: str, generation: int, window: str, placed: BoardWindow | None
) -> tuple[bytes, Final] | None:
    """The window's space and its final, from the board or from certificates alone.

    A window of one id may have been certified in several shapes of a generation (one was left out
    of the definition and added anew in another zone): then the one that was certified last.
    """
    present = None
    if placed is not None:
        present = placed.space, final_in(snapshot, placed.space)
        if present[1].in_force is not None:
            return present
    certified = []
    for shape in shapes_said(snapshot, prefix_of(board, generation)):
        space = shape + window.encode(errors="replace")
        final = final_in(snapshot, space)
        if final.certificates:
            certified.append((max(ms for ms, _ in final.certificates.values()), space, final))
    if certified:
        _, space, final = max(certified, key=lambda each: each[:2])
        return space, final
    return present


def certificate_of(
    services: Services, requested: RequestedFinal, version: int | None
) -> Certificate:
    """The certificate of the requested version, by default the one in force; or `not_certified`."""
    final = requested.final
    if not final.certificates:
        raise not_certified(services, requested)
    certificate = final.certificate(version)
    if certificate is None:
        versions = ", ".join(map(str, sorted({number for number, _ in final.certificates})))
        raise NotFound(
            "not_certified",
            f"version: {version} of {requested.window} is not certified; certified: {versions}",
        )
    return certificate


def check_held(requested: RequestedFinal, certificate: Certificate) -> None:
    """Refuse a certificate whose rows are on their way (`busy`), or too old to be fetched."""
    if certificate.hash in requested.held:
        return
    if certificate != requested.final.in_force:
        raise NotFound(
            "not_certified",
            f"version: this agent has no rows of version {certificate.version} of"
            f" {requested.window}",
            hint="query an agent that was in the ring when this version was certified",
        )
    raise Unavailable(
        "busy",
        f"{requested.window} is certified, but its rows are still being fetched from peers",
        hint="retry in a second, or use another agent",
    )


def check_match(request: VersionRequest, tag: str, version: int) -> bool:
    """Return whether the caller has these standings cached, or raise `final_changed`.

    Args:
        tag: their hash, in hexadecimal.
    """
    if request.expected is not None and request.expected.isdisjoint(("*", tag)):
        raise Changed(
            "final_changed",
            f"If-Match does not match the final standings (hash {tag[:16]}..., version {version})",
            hint="restart from the first row, or request the earlier `version`",
        )
    return not request.cached.isdisjoint(("*", tag))


async def find_version(
    services: Services, request: VersionRequest
) -> tuple[str, tuple[RequestedFinal, Certificate] | None]:
    """Return the hash of a version in this shard, and its copy unless the caller has it cached."""
    requested = await find_final(services, request)
    certificate = certificate_of(services, requested, request.version)
    tag = certificate.hash.hex()
    if check_match(request, tag, certificate.version):
        return tag, None
    check_held(requested, certificate)
    return tag, (requested, certificate)


def window_stage(state: State, placed: BoardWindow | None, final: Final, now_ms: int) -> Stage:
    """How far this agent is with closing and certifying a window."""
    stage = final.state(state.agent)
    if stage is not None:
        return stage
    if placed is None or not placed.ends:
        return "open"
    closed = state.marks.closed_by(state.agent, placed.counted.marks, placed.window.id)
    return "closed" if closed or placed.closes_ms <= now_ms else "open"


def not_certified(services: Services, requested: RequestedFinal) -> NotFound:
    """The error that explains why a window has no certificate in this shard."""
    state, placed = services.queue.state, requested.placed
    stage = window_stage(state, placed, requested.final, services.board_now_ms())
    assert placed is not None, "else there is a certificate"
    if not certifiable(placed) or placed.slides:
        return NotFound(
            "not_certified",
            f"{requested.window} of board {requested.board.name!r} is not eligible for"
            " certification",
            hint="hours, days, weeks, months and seasons are certified, except on `trend` boards"
            " or when `certify` is false",
        )
    if stage == "open":
        closes = rfc3339(placed.closes_ms)
        return NotFound(
            "not_certified", f"{requested.window} is open and accepts entries until {closes}"
        )
    seeds = services.peers.awaited_seeds()
    if seeds and requested.final.override is None:
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage}; waiting for seeds {', '.join(seeds)}",
            hint="restore connectivity, or remove obsolete URLs from ring.seeds and restart",
        )
    waiting = waits(requested.space, requested.final, state)
    if requested.empty and not requested.final.digests and requested.final.override is None:
        older = requested.generation
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage} and has no entries on this agent, so it has no final"
            " standings",
            hint=f"the board was reset; use `generation` to read generation {older - 1}"
            if older
            else "",
        )
    names = ", ".join(waiting.agents)
    if not names:
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage} on this agent; an override excluded every remaining"
            " agent",
            hint="to include them again, POST .../certify with fewer agents in `without`",
        )
    override = requested.final.override
    version = ""
    if override is not None:
        without = ", ".join(override.without) or "no agent"
        version = f" version {override.version} excludes {without};"
    return NotFound(
        "not_certified",
        f"{requested.window} is {stage} on this agent;{version} waiting for {names}:"
        f" {LACKS[waiting.lack]}",
        hint=CLOSES if waiting.lack == Lack.CLOSE else GOES_ON,
    )
