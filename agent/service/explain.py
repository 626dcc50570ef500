"""Explanations: everything behind one member's score and rank, by region.

An explanation has the cells with what each adds, the idempotency keys, bans, the other windows, the
agents that may still take entries, the tie, and what Redis holds. Long lists are cut, and say how
much is missing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain, islice
from typing import NamedTuple

import msgspec

from agent.boards.bans import Ban, board_in
from agent.boards.catalog import Board, BoardWindow
from agent.boards.rules.base import ExplainedCell, Standing
from agent.boards.rules.combining import sliding_cells
from agent.boards.score_format import ScoreFormat
from agent.boards.windows.record_buckets import Keyed, keyed_of, keys_series
from agent.boards.windows.series import KEYS
from agent.crdt.cell import Row, Value
from agent.crdt.slot import Kind
from agent.crdt.space import decode_space
from agent.crdt.transfer import sliding_slot
from agent.entry import Score, rfc3339
from agent.errors import Unavailable
from agent.pairs import member_of
from agent.projection.expected import read_standings
from agent.ranks.views import Ranked, View
from agent.region.range_reads import prepare_range
from agent.replica.state import State
from agent.service.answers import WindowAnswer, answer_from, time_text, window_fields
from agent.service.dispatch import Context, action
from agent.service.paging import MemberCells, MemberRead, find_cells
from agent.service.services import Services
from agent.service.tokens import Token
from agent.store.snapshot import SqliteSnapshot

PARTS_MAX = 200  # listed; `more` counts the rest
CELLS_MAX = 20_000  # of the member in one window: read to be explained
KEYS_AROUND_MS = 3_600_000  # records stand by the time of their entries, in buckets
READS_MAX = 3  # at file and Redis, until they are of one moment
_WHY_BY_PART = {
    "removed": "the member's score was removed",
    "merged out": "the member was merged into another",
    "imported history": "the member's imported history was undone",
    "merged in": "what was merged into the member no longer counts",
}


class WriterPart(msgspec.Struct):
    """A cell that contributes to the score.

    `agent` and `region` identify the writer and are null if unknown. `amount` is null for cells
    with no contribution of their own, such as sketch registers and retracted results. The kinds
    `set`, `removed` and `imported` are adjustments; a correction may have a `reason`, and `by`, the
    name of the token that made it. A merge shows as `merged in` or `merged out`, and the merged
    member's earlier adjustment as `adjusted`. `imported history` is a sum of past results,
    and `included in total` cancels history that an imported total of a merged account includes.
    """

    kind: str
    region: str | None
    agent: str | None
    incarnation: str | None
    amount: Score | None
    at: str | None
    name: str | None
    reason: str | msgspec.UnsetType = msgspec.UNSET
    by: str | msgspec.UnsetType = msgspec.UNSET


class RegionShare(msgspec.Struct):
    """What one region contributes to the score. `region` is null for a merge, or if unknown."""

    region: str | None
    amount: Score


class KeyPart(msgspec.Struct):
    """An accepted idempotency key.

    `taken_out` is true if the amount was subtracted because the key was counted elsewhere first.
    """

    key: str
    at: str
    region: str | None
    agent: str | None
    amount: Score
    taken_out: bool


class BanPart(msgspec.Struct):
    """An active ban. `board` is null for a global ban."""

    board: str | None
    until: str | None
    reason: str
    by: str
    since: str


class DisqualificationPart(msgspec.Struct):
    """A disqualification from this window. `by` is `until` if it continues an expired ban."""

    reason: str
    by: str
    since: str


class WindowPart(msgspec.Struct):
    """The member's score in another window of the board, or null if it has none."""

    window: str
    score: Score | None


class TiePart(msgspec.Struct):
    """How the score and tie-breaker are encoded in Redis: `composite` = score x 2^b + tie.

    `tick` is the time the score was reached, in units of `tick_ms` since `epoch_ms`. It is null if
    ties are not broken by time.
    """

    ties: str
    order: str
    b: int
    epoch_ms: int
    tick_ms: int
    tick: int | None
    composite: int


class RedisPart(msgspec.Struct):
    """The member's state in Redis.

    `agrees` is true if it matches the database, and `settling` if an update is pending. `problem`
    is set if Redis could not be read, or no longer has the window.
    """

    composite: int | None
    rank: int | None
    total: int | None
    lsn: int | None
    agrees: bool
    settling: bool
    problem: str | None


class ExplainAnswer(WindowAnswer):
    """A breakdown of a member's score and rank.

    `why` is the reason the member is unranked; it is null if the member is ranked or the reason is
    unknown because Redis is unavailable. `sums` totals the parts by kind; on additive boards these
    add up to the score. `more` counts items omitted from `parts` and `keys`. `open_at` lists the
    agents that may still accept entries for the window.

    `by_region` adds up to the score. On a `best` or `latest` board, it has only the region whose
    entry or correction decides the score. It is empty if there is no score, if the rule has no such
    shares (`mean`, `unique` and `trend`), or if `more` has `cells`.

    Without the `admin` scope, every `reason`, `by` and idempotency key is empty or omitted.
    """

    generation: int
    version: int
    rule: str
    member: str
    ranked: bool
    why: str | None
    score: Score | None
    reached_at: str | None
    parts: list[WriterPart]
    sums: dict[str, Score]
    keys: list[KeyPart]
    more: dict[str, int]
    bans: list[BanPart]
    disqualification: DisqualificationPart | None
    windows: list[WindowPart]
    open_at: list[str]
    tie: TiePart | None
    redis: RedisPart
    lsn: int
    by_region: list[RegionShare] = msgspec.field(default_factory=list)


class _Read(NamedTuple):
    """A member's data in a window, read from one snapshot."""

    lsn: int
    standing: Standing | None
    parts: list[ExplainedCell]
    keys: list[Keyed]
    windows: list[tuple[str, int | None]]
    cells: int


@action("read", placement="member")
async def explain(context: Context, request: MemberRead) -> ExplainAnswer:
    """Explain a member's score and rank, by region."""
    services, cells = context.services, find_cells(context.services, request)
    board_window, name = cells.board_window, cells.member
    state, board = services.queue.state, board_window.board
    read, view, problem = await _read_both(services, cells)
    standing, entry = read.standing, None if view is None else view.member
    hidden = state.bans.hides(name, board_window.scope)
    bans = (
        await services.async_store.read(lambda snapshot: snapshot.bans_of(member_of(name)))
        if hidden
        else []
    )
    counted = standing or (entry if board_window.computed else None)
    more = {
        what: len(items) - PARTS_MAX
        for what, items in (("parts", read.parts), ("keys", read.keys))
        if len(items) > PARTS_MAX
    }
    if read.cells >= CELLS_MAX:
        more["cells"] = 1
    scores, amounts = board_window.definition.score_format, board_window.definition.entry_format
    caller = context.caller
    parts = [_visible_part(caller, board, part) for part in read.parts[:PARTS_MAX]]
    bans = [
        ban._replace(reason=caller.private(ban.reason), by=caller.private(ban.by)) for ban in bans
    ]
    return ExplainAnswer(
        **window_fields(board_window, cells.fresh),
        generation=(board_window.subboard or board).generation,
        version=board.version,
        rule=board_window.definition.rule,
        member=request.member,
        ranked=entry is not None,
        why=None if entry is not None else _why(state, board_window, name, read, view),
        score=None if counted is None else scores.show(counted.score),
        reached_at=None if standing is None else time_text(standing.reached_ms),
        parts=[writer_part(state, part, amounts) for part in parts],
        sums=_sums(read.parts, amounts),
        keys=[_key(caller, state, keyed, amounts) for keyed in read.keys[:PARTS_MAX]],
        more=more,
        bans=_bans(bans, state.catalog.scopes_over(state.catalog.scope_of(request.board))),
        disqualification=next(
            (
                DisqualificationPart(ban.reason, ban.by, rfc3339(ban.at_ms))
                for ban in bans
                if ban.scope == board_window.scope
            ),
            None,
        ),
        windows=[WindowPart(id_, scores.show_optional(score)) for id_, score in read.windows],
        open_at=_open_at(state, board_window),
        tie=None if standing is None else _tie(board_window, standing),
        redis=_redis(board_window, read, view, problem, hidden=hidden),
        lsn=read.lsn,
        by_region=[] if "cells" in more else _by_region(state, board, read.parts, counted),
    )


async def _read_both(
    services: Services, cells: MemberCells
) -> tuple[_Read, View | None, str | None]:
    """Read SQLite and Redis, if possible at the same log position."""
    reads_left = READS_MAX
    while True:
        read = await services.async_store.read(partial(_read, cells=cells))
        if services.ranks_expired(cells.board_window):
            return read, None, "the window is past its `keep`, so it has no live ranks"
        try:
            await prepare_range(
                services, cells.board_window.board_name, cells.board_window.window.id
            )
            member = member_of(cells.member).decode()
            view = await services.ranks.member(cells.board_window, member, 0)
        except Unavailable as error:
            return read, None, f"{error.detail} ({error.code})"
        reads_left -= 1
        if view.lsn == read.lsn or not reads_left:
            return read, view, None


def _read(snapshot: SqliteSnapshot, cells: MemberCells) -> _Read:
    board_window, name = cells.board_window, cells.member
    rule = board_window.board.scoring
    buckets = [snapshot.rows_of_member(space, name, CELLS_MAX) for space in cells.spaces]
    if board_window.slides:
        buckets = [*map(_bucket_rows, buckets)]
    rows = [*chain.from_iterable(buckets)]
    if rule.many_cells:  # an actor or a result depends on those in other buckets
        parts = rule.parts(rows)
    else:
        parts = [*chain.from_iterable(map(rule.parts, buckets))]
    keys: list[Keyed] = []
    if rule.counts_by_agent:
        records = _facts(snapshot, board_window, name)
        compensations = {row.slot for row in rows if row.slot[0] == Kind.COMPENSATION}
        for space in cells.spaces:
            keys += keyed_of(space, board_window.board.name, records, compensations, rule.amount)
    standing = None if board_window.computed else read_standings(snapshot, board_window, [name])[0]
    windows = [
        (other.window.id, _score(snapshot, other, name))
        for other in islice(_kept(snapshot, board_window.board), PARTS_MAX)
        if other.window.id != board_window.window.id
    ]
    return _Read(snapshot.newest_lsn, standing, parts, keys, windows, len(rows))


def _bucket_rows(stored: Sequence[Row]) -> list[Row]:
    """The rows of one bucket that a sliding window counts."""
    writers = {row.slot.removeprefix(sliding_slot(b"")): row for row in stored}
    cells = sliding_cells({row.slot: row.value for row in stored})
    return [
        writers[slot]._replace(slot=slot, major=major, minor=minor, body=body)
        for slot, (major, minor, body) in cells.items()
    ]


def _facts(
    snapshot: SqliteSnapshot, board_window: BoardWindow, name: bytes
) -> list[tuple[bytes, Value]]:
    """The member's idempotency records from the time of a window."""
    start_ms = board_window.window.start_ms - KEYS_AROUND_MS
    end_ms = board_window.window.end_ms + KEYS_AROUND_MS
    records: list[tuple[bytes, Value]] = []
    for space in snapshot.spaces_of(
        keys_series(board_window.board.name, board_window.board.generation)
    ):
        decoded = decode_space(space)
        bucket = None if decoded is None else KEYS.window(decoded.window)
        if bucket is not None and bucket.start_ms < end_ms and bucket.end_ms > start_ms:
            record = bytes([Kind.RECORD])
            records += snapshot.slots_from(space, name, record, b"", CELLS_MAX - len(records))
        if len(records) >= CELLS_MAX:
            break
    return records


def _kept(snapshot: SqliteSnapshot, board: Board) -> Iterable[BoardWindow]:
    for counted in board.counted:
        for space in snapshot.spaces_of(counted.prefix) if counted.shown else ():
            window = counted.series.window(
                space.removeprefix(counted.prefix).decode(errors="replace")
            )
            if window is not None:
                yield board.place(window)


def _score(snapshot: SqliteSnapshot, board_window: BoardWindow, name: bytes) -> int | None:
    if board_window.board.scoring.sketched:
        return None
    (standing,) = read_standings(snapshot, board_window, [name])
    return None if standing is None else standing.score


def _why(
    state: State, board_window: BoardWindow, name: bytes, read: _Read, view: View | None
) -> str | None:
    if state.bans.hides(name, board_window.scope):
        is_banned = state.bans.hides(name, board_window.board.scope)
        return f"the member is {'banned' if is_banned else 'disqualified from this window'}"
    if state.marks.collects(board_window.space):
        return "the window has expired"
    if read.standing is None and not read.parts:
        return "the member has no entry in this window"
    for kind, why in _WHY_BY_PART.items() if read.standing is None else ():
        if any(part.kind == kind for part in read.parts):
            return why
    if read.standing is None and board_window.board.scoring.unranked:
        return board_window.board.scoring.unranked
    return None if view is None else "the score has not reached Redis yet"


def _sums(parts: Sequence[ExplainedCell], amounts: ScoreFormat) -> dict[str, Score]:
    sums: dict[str, int] = {}
    for part in parts:
        if part.amount is not None:
            sums[part.kind] = sums.get(part.kind, 0) + part.amount
    return {kind: _amount(kind, total, amounts) for kind, total in sums.items()}


def _by_region(
    state: State, board: Board, parts: Sequence[ExplainedCell], counted: Standing | Ranked | None
) -> list[RegionShare]:
    if counted is None:
        return []
    shares = Counter[str | None]()
    for inc, amount in board.scoring.shares(parts, counted.score, counted.reached_ms):
        region, _ = _writer(state, inc)
        shares[region] += amount
    regions = sorted(shares, key=lambda region: (region is None, region))
    return [RegionShare(region, board.scoring.format.show(shares[region])) for region in regions]


def _amount(kind: str, stored: int, amounts: ScoreFormat) -> Score:
    return stored if kind == "entries" else amounts.show(stored)  # a mean's count is not scaled


def _writer(state: State, inc: int | None) -> tuple[str | None, str | None]:
    """(region, agent) of an incarnation."""
    agent = None if inc is None else state.ring.agent_of.get(inc)
    member = None if agent is None else state.ring.agents.get(agent)
    return None if member is None else member.region, agent


def writer_part(state: State, part: ExplainedCell, amounts: ScoreFormat) -> WriterPart:
    """Describe one part of a score, with the agent that wrote it."""
    return WriterPart(
        part.kind,
        *_writer(state, part.inc),
        None if part.inc is None else f"{part.inc:x}",
        None if part.amount is None else _amount(part.kind, part.amount, amounts),
        time_text(part.at_ms),
        part.name,
        part.reason or msgspec.UNSET,
        part.by or msgspec.UNSET,
    )


def _visible_part(caller: Token, board: Board, part: ExplainedCell) -> ExplainedCell:
    if caller.has_scope("admin"):
        return part
    actor = part.name if board.scoring.has_actors else None  # other names are idempotency keys
    return part._replace(name=actor, reason=None, by=None)


def _key(caller: Token, state: State, keyed: Keyed, amounts: ScoreFormat) -> KeyPart:
    return KeyPart(
        caller.private(keyed.key),
        rfc3339(keyed.at_ms),
        *_writer(state, keyed.inc),
        amounts.show(keyed.amount),
        keyed.voided,
    )


def _bans(bans: list[Ban], scopes: set[str]) -> list[BanPart]:
    return [
        BanPart(
            board_in(ban.scope) or None,
            time_text(ban.until_ms),
            ban.reason,
            ban.by,
            rfc3339(ban.at_ms),
        )
        for ban in bans
        if ban.scope in scopes
    ]


def _open_at(state: State, board_window: BoardWindow) -> list[str]:
    series, window = board_window.counted.marks, board_window.window.id
    return sorted(
        agent.name
        for agent in state.ring.active()
        if not (board_window.ends and state.marks.closed_by(agent.name, series, window))
    )


def _tie(board_window: BoardWindow, standing: Standing) -> TiePart:
    encoding = board_window.encoding
    composite = encoding.composite(standing.score, standing.reached_ms)
    reached = encoding.reached_ms_of(composite)
    return answer_from(
        TiePart,
        encoding,
        order="low" if encoding.low else "high",
        tick=None if reached is None else (reached - encoding.epoch_ms) // encoding.tick_ms,
        composite=composite,
    )


def _redis(
    board_window: BoardWindow,
    read: _Read,
    view: View | None,
    problem: str | None,
    *,
    hidden: bool,
) -> RedisPart:
    if view is None:
        return RedisPart(None, None, None, None, agrees=False, settling=False, problem=problem)
    entry, standing = view.member, read.standing
    expected = None
    if standing is not None and not hidden:
        expected = board_window.encoding.composite(standing.score, standing.reached_ms)
    held = None if entry is None else entry.composite
    agrees = board_window.computed or held == expected
    return RedisPart(
        composite=held,
        rank=None if entry is None else entry.rank,
        total=view.total,
        lsn=view.lsn,
        agrees=agrees,
        settling=not agrees and view.lsn != read.lsn,
        problem=None,
    )
