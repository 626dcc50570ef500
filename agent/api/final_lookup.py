"""Lookup of a final by window, generation and version; says why there is none yet.

Finals outlive their windows, generations and definitions. So the lookup searches all certificates,
and not only the spaces of the board's present definition.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from agent.api.call import Call
from agent.api.http.bodies import is_named, not_modified
from agent.boards.catalog import Board, BoardWindow
from agent.boards.final_blockers import Lack, Stage
from agent.boards.finals import Certificate, Final, certifiable
from agent.crdt.space import NO_SHAPE, Space, encode_space
from agent.entry import rfc3339
from agent.errors import Changed, NotFound, Unavailable
from agent.finals.steps import waits
from agent.replica.state import State
from agent.store.finals import Held, final_in, held_of, shapes_said
from agent.store.snapshot import SqliteSnapshot

Result = TypeVar("Result")
LACKS = {
    Lack.CLOSE: "has not closed it yet, as far as this agent knows",
    Lack.SETTLE: "has not confirmed that it has all entries",
    Lack.AGREE: "has other standings than most agents",
    Lack.FREEZE: "has not copied the standings yet",
    Lack.CERTIFY: "has not certified the copied standings yet",
    Lack.NOTHING: "",
}


GOES_ON = "POST .../certify goes on without an agent that is down"
CLOSES = (
    "an agent closes it when its grace is over, and in a ring of one or two agents not before its"
    " clock has run for keeping.clock_settle_s, 10 minutes"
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


def generation_of(call: Call, board: Board) -> int:
    """The generation that the request names, by default the present one."""
    asked: int | None = call.query.get("generation")
    if asked is None or asked == board.generation:
        return board.generation
    if asked > board.generation:
        raise NotFound(
            "unknown_generation",
            f"generation: board {board.name!r} is in generation {board.generation}",
            hint="a reset begins the next one; its cell may still be on its way",
        )
    return asked


def board_of(call: Call) -> Board:
    """The board that the path names, even if it is retired; or `unknown_board`."""
    name, catalog = call.path("board"), call.services.queue.state.catalog
    return catalog.find(name) or catalog.board(name)


def prefix_of(board: str, generation: int) -> bytes:
    """The common prefix of all spaces of a board's generation."""
    return encode_space(Space(board, generation, NO_SHAPE, ""))[: -len(NO_SHAPE)]


async def find_final(call: Call) -> RequestedFinal:
    """Find the window of the path and its final, certified or not; or raise NotFound."""
    services = call.services
    board = board_of(call)
    generation = generation_of(call, board)
    text = call.path("window")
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
            f"window: {window[:80]!r} of generation {generation} of board {board.name!r} has no"
            " final here",
            hint="GET /v1/boards/{board}/windows?generation= lists those that have one",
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


def certificate_of(call: Call, requested: RequestedFinal) -> Certificate:
    """The certificate of the requested version, by default the one in force; or `not_certified`."""
    final, version = requested.final, call.query.get("version")
    if not final.certificates:
        raise _not_certified(call, requested)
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
            hint="ask an agent that was there when it was certified",
        )
    raise Unavailable(
        "busy",
        f"{requested.window} is certified, and its rows are being fetched from the other agents",
        hint="try again in a second, or ask another agent",
    )


async def read_rows(
    call: Call,
    requested: RequestedFinal,
    certificate: Certificate,
    read: Callable[[SqliteSnapshot], Result],
) -> Result:
    """Read rows of a final that is here; `busy` if they are damaged: they are fetched again."""
    try:
        return await call.services.readers.read(read)
    except ValueError as error:
        call.services.certifier.fetch_again(requested.held[certificate.hash])
        raise Unavailable(
            "busy",
            f"{requested.window}: {error}",
            hint="try again in a second, or ask another agent",
        ) from error


def check_match(call: Call, tag: str, version: int) -> bool:
    """Whether the client has this final already; `final_changed` if it goes on with another one.

    Args:
        tag: its hash, in hexadecimal.
    """
    expected = call.request.headers.get("If-Match")
    if expected is not None and not is_named(tag, expected):
        raise Changed(
            "final_changed",
            f"the final has the hash {tag[:16]}... (version {version}), not the one of If-Match",
            hint="begin anew with what it is now, or ask for the older one with `version`",
        )
    return not_modified(call.request, tag)


def window_stage(state: State, placed: BoardWindow | None, final: Final, now_ms: int) -> Stage:
    """How far this agent is with closing and certifying a window."""
    stage = final.state(state.agent)
    if stage is not None:
        return stage
    if placed is None or not placed.ends:
        return "open"
    closed = state.marks.closed_by(state.agent, placed.counted.marks, placed.window.id)
    return "closed" if closed or placed.closes_ms <= now_ms else "open"


def _not_certified(call: Call, requested: RequestedFinal) -> NotFound:
    state, placed = call.services.queue.state, requested.placed
    stage = window_stage(state, placed, requested.final, call.services.board_now_ms())
    assert placed is not None, "else there is a certificate"
    if not certifiable(placed) or placed.slides:
        return NotFound(
            "not_certified",
            f"{requested.window} of board {requested.board.name!r} gets no final",
            hint="hours, days, weeks, months and seasons do, unless the definition says"
            ' "certify": false, and not on `trend` boards',
        )
    if stage == "open":
        closes = rfc3339(placed.closes_ms)
        return NotFound(
            "not_certified", f"{requested.window} is open, and takes entries until {closes}"
        )
    seeds = call.services.peers.awaited_seeds()
    if seeds and requested.final.override is None:
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage}; waiting for seeds {', '.join(seeds)}",
            hint="restore connectivity, or remove obsolete URLs from ring.seeds and restart",
        )
    waiting = waits(requested.space, requested.final, state)
    if requested.empty and not requested.final.digests:
        older = requested.generation
        nothing = NotFound(
            "not_certified",
            f"{requested.window} is {stage} here, and nothing was counted in it: there is no final",
            hint=f"before its resets the board was in generation {older - 1}: ask for `generation`"
            if older
            else "",
        )
        nothing.total = 0
        return nothing
    names = ", ".join(waiting.agents)
    if not names:
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage} here; every agent still in the ring was excluded"
            " from this final",
            hint="POST .../certify with fewer agents, or none, in `without` takes them in again",
        )
    override = requested.final.override
    version = ""
    if override is not None:
        without = ", ".join(override.without) or "no agent"
        version = f" version {override.version} was begun without {without};"
    return NotFound(
        "not_certified",
        f"{requested.window} is {stage} here;{version} it waits for {names}: {LACKS[waiting.lack]}",
        hint=CLOSES if waiting.lack == Lack.CLOSE else GOES_ON,
    )
