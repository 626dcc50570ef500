"""Lookup of a final by window, generation and version; says why there is none yet.

Finals outlive their windows, generations and definitions. So the lookup searches all certificates,
and not only the spaces of the board's present definition.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from agent.boards.bans import board_scope, window_scope
from agent.boards.catalog import Board, BoardWindow
from agent.boards.finals.blockers import Lack, Stage
from agent.boards.finals.protocol import Certificate, Final, certifiable
from agent.crdt.space import holds_items
from agent.entry import rfc3339
from agent.errors import Changed, Gone, NotFound, Unavailable
from agent.finals.parts import outdated_agents
from agent.finals.shard_calls import PartQuery, other_parts
from agent.finals.steps import gets_final, waits
from agent.replica.state import State
from agent.service.dispatch import Request
from agent.service.finals.names import SEPARATOR, certified_as, prefix_of, suffix_of
from agent.service.services import Services
from agent.store.lists.list_file import StoredList
from agent.store.lists.marks import final_in
from agent.store.snapshot import SqliteSnapshot

LACKS = {
    Lack.CLOSE: "has not reported closing the window",
    Lack.SETTLE: "has not confirmed that it has all entries",
    Lack.AGREE: "has standings that differ from the majority",
    Lack.FREEZE: "has not copied the standings yet",
    Lack.CERTIFY: "has not certified the copied standings yet",
    Lack.NOTHING: "",
}

TAG_SEPARATOR = "."  # in an ETag, after the hash
GOES_ON = "use POST .../certify to exclude an unreachable agent"
TAKES_TIME = "try again later; each agent's status shows its progress and any problem"
CLOSES = (
    "an agent closes a window after its grace period; in a ring of one or two agents, its clock"
    " must also have been stable for keeping.clock_settle_s (default 10 minutes)"
)


@dataclass(frozen=True, slots=True)
class RequestedFinal:
    """The final of the window that a request names, as far as this agent knows it.

    window: its name, which may have a suffix. space: of the window.
    board_window: the window in the board's current definition; None if that no longer has it.
    empty: nothing is counted in the window in this shard.
    """

    board: Board
    generation: int
    window: str
    space: bytes
    board_window: BoardWindow | None
    final: Final
    empty: bool

    @property
    def scope(self) -> str:
        """Its scope for bans."""
        board = board_scope(self.board.name, items=holds_items(self.space))
        return window_scope(board, self.generation, self.window.partition(SEPARATOR)[0])

    def held(self, certificate: Certificate) -> StoredList:
        """The list of one of its certificates."""
        return StoredList(self.space, certificate.hash, certificate.members)


class FinalName(NamedTuple):
    """A window of one generation of a board, as a request names it; see names.py."""

    board: str
    generation: int
    window: str
    suffix: str


class FinalRequest(Request, kw_only=True):
    """A window of a board, by default in its current generation.

    is_whole: unused, but a shard of 0.10.0 sends it.
    """

    board: str
    window: str
    generation: int | None = None
    is_whole: bool = True


class VersionRequest(FinalRequest, kw_only=True):
    """One version of a window's final standings, by default the current one.

    expected: fail with `final_changed` unless the standings have one of these hashes.
    cached: omit the response if it has one of these tags. In both, `*` matches any.
    shard: shard 0 has all rows, and any other has none.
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


def name_of_final(services: Services, request: FinalRequest) -> FinalName:
    """Resolve the request's board and generation, or raise NotFound.

    A window's name becomes its ID here.
    """
    board = board_of(services, request.board)
    window, separator, shape = request.window.partition(SEPARATOR)
    generation = generation_of(board, request.generation)
    if generation == board.generation and board.definition is not None:
        with suppress(NotFound):  # it may still have a certificate
            window = board.resolve(window, services.board_now_ms()).id
    return FinalName(board.name, generation, window, separator + shape)


async def find_final(services: Services, request: FinalRequest) -> RequestedFinal:
    """Find the requested window and its final, certified or not; or raise NotFound."""
    return await find_named(services, name_of_final(services, request))


async def find_named(services: Services, name: FinalName) -> RequestedFinal:
    """Find a window and its final in this shard, certified or not; or raise NotFound."""
    catalog, (_, generation, text, suffix) = services.queue.state.catalog, name
    board = catalog.find(name.board) or catalog.board(name.board)
    board_window, refused = None, None
    if generation == board.generation:
        try:
            known = services.queue.state.catalog.board(board.name)
            board_window = known.place(known.resolve(text, services.board_now_ms()))
        except NotFound as error:
            refused = error
    window = text if board_window is None else board_window.window.id

    def read(snapshot: SqliteSnapshot) -> RequestedFinal | None:
        prefix = prefix_of(board.name, generation)
        finals = certified_as(snapshot, prefix, window.encode(errors="replace"))
        if board_window is not None and board_window.space not in finals:
            finals[board_window.space] = final_in(snapshot, board_window.space)
        space = next((each for each in finals if not suffix or suffix_of(each) == suffix), None)
        if space is None:
            return None
        final = finals[space]
        if not gets_final(space, snapshot.state):
            final = final.ended()
        empty = space not in snapshot.spaces_of(space)
        return RequestedFinal(board, generation, window + suffix, space, board_window, final, empty)

    requested = await services.async_store.read(read)
    if requested is None:
        check_converted(services, b"")
        if refused is not None and board.retired and not board.has_deleted(generation):
            refused.hint = (
                "it was retired, and has final standings only for windows that were certified"
                " before, by their ID. 'tallyring board export' without --final reads its scores"
            )
        raise refused or NotFound(
            "unknown_window",
            f"window: no final standings for {(window + suffix)[:80]!r} in generation {generation}"
            f" of board {board.name!r}",
            hint="GET /v1/boards/{board}/windows?generation= lists the certified windows",
        )
    check_kept(services, requested)
    return requested


def check_kept(services: Services, requested: RequestedFinal) -> None:
    """Raise `final_deleted` if a window's lists are deleted."""
    if services.queue.state.deletes_lists(requested.space):
        board, generation = requested.board, requested.generation
        cause = (
            f"with generation {generation}" if board.has_deleted(generation) else "by keep_finals"
        )
        raise Gone(
            "final_deleted",
            f"the final standings of {requested.window} of board {board.name!r} were deleted"
            f" {cause}",
            hint="only an export or an earlier backup can still have them",
        )


def check_converted(services: Services, space: bytes) -> None:
    """Raise `busy` while the certificates of an older version may be missing."""
    if services.converter.is_converting(space):
        raise Unavailable(
            "busy",
            "the final standings of an older version are being converted",
            hint="retry in a second; every shard of the region must be running this version",
        )


async def certificate_of(
    services: Services, requested: RequestedFinal, version: int | None
) -> Certificate:
    """The certificate of the requested version, by default the one in force; or `not_certified`."""
    final = requested.final
    if not final.certificates:
        raise await not_certified(services, requested)
    certificate = final.certificate(version)
    if certificate is None:
        versions = ", ".join(map(str, sorted({number for number, _ in final.certificates})))
        raise NotFound(
            "not_certified",
            f"version: {version} of {requested.window} is not certified; certified: {versions}",
        )
    return certificate


def is_cached(request: VersionRequest, tag: str) -> bool:
    """Whether the caller has the response with this tag."""
    return not request.cached.isdisjoint(("*", tag))


async def find_version(
    services: Services, request: VersionRequest
) -> tuple[RequestedFinal, Certificate]:
    """Find the requested version, or raise NotFound or `final_changed`."""
    requested = await find_final(services, request)
    certificate = await certificate_of(services, requested, request.version)
    hash_ = certificate.hash.hex()
    if request.expected is not None and all(
        tag.partition(TAG_SEPARATOR)[0] not in ("*", hash_) for tag in request.expected
    ):
        raise Changed(
            "final_changed",
            f"If-Match does not match the final standings (hash {hash_[:16]}..., version"
            f" {certificate.version})",
            hint="restart from the first row, or request the earlier `version`",
        )
    return requested, certificate


def window_stage(
    state: State, board_window: BoardWindow | None, final: Final, now_ms: int
) -> Stage:
    """How far this agent is with closing and certifying a window."""
    stage = final.state(state.agent)
    if stage is not None:
        return stage
    if board_window is None or not board_window.ends:
        return "open"
    closed = state.marks.closed_by(state.agent, board_window.counted.marks, board_window.window.id)
    return "closed" if closed or board_window.closes_ms <= now_ms else "open"


async def not_certified(services: Services, requested: RequestedFinal) -> NotFound:
    """The error that explains why a window has no certificate. Raises `busy` if that is unknown."""
    state, board_window = services.queue.state, requested.board_window
    stage = window_stage(state, board_window, requested.final, services.board_now_ms())
    assert board_window is not None, "else there is a certificate"
    if not board_window.is_combined and board_window.counted.is_past(board_window.window):
        return NotFound(
            "not_certified",
            f"{requested.window} of board {requested.board.name!r} belongs to an imported history,"
            " which gets no final standings",
            hint="its ordinary ranks can be read until it expires",
        )
    if not certifiable(board_window) or board_window.is_combined:
        return NotFound(
            "not_certified",
            f"{requested.window} of board {requested.board.name!r} is not eligible for"
            " certification",
            hint="hours, days, weeks, months and seasons are certified, except on `trend` boards"
            " or when `certify` is false",
        )
    if stage == "open":
        closes = rfc3339(board_window.closes_ms)
        return NotFound(
            "not_certified", f"{requested.window} is open and accepts entries until {closes}"
        )
    check_converted(services, requested.space)
    (others,) = await other_parts(services.shards, [PartQuery(requested.space)])
    splitting = ", ".join(services.peers.at_other_counts())
    if splitting and requested.final.override is None:
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage}; nothing is certified while a split is in progress",
            hint=f"finish the split: the shard count of {splitting} differs from this agent's",
        )
    seeds = sorted({*services.peers.awaited_seeds()}.union(*(part.seeds for part in others)))
    if seeds and requested.final.override is None:
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage}; waiting for seeds {', '.join(seeds)}",
            hint="restore connectivity, or remove obsolete URLs from ring.seeds and restart",
        )
    waiting = waits(requested.space, requested.final, state, others)
    is_empty = requested.empty and not any(part.has_entries for part in others)
    if is_empty and not requested.final.digests and requested.final.override is None:
        older = requested.generation
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage} and has no entries on this agent, so it has no final"
            " standings",
            hint=f"the board was reset; use `generation` to read generation {older - 1}"
            if older
            else "",
        )
    if outdated := ", ".join(outdated_agents(state, others)):
        return NotFound(
            "not_certified",
            f"{requested.window} is {stage}; a sharded ring certifies nothing during an upgrade",
            hint=f"upgrade or remove {outdated}",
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
    detail = f"is {stage} on this agent;{version} waiting for {names}: {LACKS[waiting.lack]}"
    if progress := services.certifier.progress(requested.space):
        detail = f"is being certified ({progress})"
    hint = TAKES_TIME
    if not {*waiting.agents}.isdisjoint(services.certifier.unreachable()):
        hint = GOES_ON
    return NotFound(
        "not_certified",
        f"{requested.window} {detail}",
        hint=CLOSES if waiting.lack == Lack.CLOSE else hint,
    )
