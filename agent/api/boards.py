"""Boards: routes that define, preview, reset, retire, list and show them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Any

import msgspec
from aiohttp import web
from msgspec import UNSET, UnsetType

from agent.api.answers import answer_from, time_text
from agent.api.board_patch import DefinitionPatch, patched
from agent.api.call import Call
from agent.api.final_lookup import generation_of
from agent.api.http.bodies import tags_in
from agent.api.http.route import Query, Route
from agent.api.queries import (
    AFTER_OR_CURSOR,
    CLOSED_CODES,
    LIMIT,
    NAME_CURSOR,
    OFFSET,
    PREVIEW,
    SHARD,
    WINDOW,
)
from agent.api.score_limits import check_scores_fit
from agent.api.services import Services
from agent.api.waiting import wait_stored
from agent.boards import definition as definitions
from agent.boards.catalog import Board, Catalog
from agent.boards.conflicting_definitions import Overruled
from agent.boards.definition import Definition, Order, Rate, Results, Rule, ScoreRange, Ties
from agent.boards.definition_changes import check_expected, tag_of
from agent.boards.rules.base import ScoringRule
from agent.boards.score_encoding import check_budget
from agent.boards.score_format import Column
from agent.boards.windows.series import Series, Weekday, Window
from agent.boards.windows.spec import WindowSpec, duration_text, series_of
from agent.crdt import hybrid_clock
from agent.crdt.cell import Row
from agent.crdt.space import BOARD_NAME
from agent.entry import Score, name_bytes, rfc3339
from agent.errors import Conflict, Malformed, NotFound
from agent.region.shard_client import ShardCall
from agent.replica.board_changes import Define, Reset, Retire, keys_are_shut
from agent.replica.state import WorkingSet
from agent.replica.write_batch import WriteBatch
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 1_000
PAGES_MAX = 20  # read for one answer: where most members have no score, a page is short
OVERRULED_WINDOWS_MAX = 100  # of each series, the newest: what is counted for a list stays cheap
OVERRULED_MEMBERS_MAX = 10_001  # a count beyond this says "many", and stays cheap


EXPECTED = ("If-Match", "Apply the change only if the board has this ETag; otherwise 409.")
LOST_GENERATION = Query("generation", "integer", "Defaults to the newest generation with entries.")


class FullWindow(msgspec.Struct):
    """A window definition with defaults applied. Fields that do not apply are null.

    `certify` is present for windows that end, and enables certified final standings. `week_start`
    and `reset_hour` are present unless they are Monday and midnight, and `certify_after` if it is
    set.
    """

    name: str
    zone: str
    grace: str | None
    keep: str | None
    start: str | None
    end: str | None
    certify: bool | UnsetType = UNSET
    week_start: Weekday | UnsetType = UNSET
    reset_hour: int | UnsetType = UNSET
    certify_after: str | UnsetType = UNSET


class FullDefinition(msgspec.Struct):
    """A board definition with defaults applied. It is valid as a request body."""

    rule: Rule
    order: Order
    grow_only: bool
    ties: Ties
    windows: list[FullWindow]
    score: ScoreRange | None
    rate: Rate | None
    results: Results | None
    key_retention: str | None
    half_life: str | None
    min_entries: int | UnsetType = UNSET
    decimals: int | UnsetType = UNSET
    columns: list[Column] | UnsetType = UNSET
    best_of: int | UnsetType = UNSET


class EffectiveRange(msgspec.Struct):
    """The allowed scores, declared or by default; per column on a board with columns."""

    min: Score
    max: Score


class WindowOfBoard(msgspec.Struct):
    """A window's tie resolution and its current period.

    `tick_ms` is the resolution of tie-breaking times, and `b` is the number of bits reserved for
    them (null and 0 if ties do not depend on time). To decode Redis scores, use the `b` in the
    set's meta hash, which is lower if totals have outgrown the score range.

    `window`, `start` and `end` describe the open period and are null if none is open. `next_reset`
    is when the next period opens or the last one ends. For `all`, the three times are null.
    """

    name: str
    tick_ms: int | None
    b: int
    window: str | None
    start: str | None
    end: str | None
    next_reset: str | None


class OverruledDefinition(msgspec.Struct):
    """A definition that was overruled by a concurrent definition from another agent.

    `generation` is the generation it was written in. `members` is the member count of its largest
    recent window, in that generation or the current one, capped at 10,001 per shard. Windows with
    the same rule, order and zone in the winning definition keep all their entries.
    """

    agent: str
    generation: int
    version: int
    definition: FullDefinition
    members: int


class FieldChange(msgspec.Struct):
    """A changed definition field with its old and new values."""

    field: str
    before: Any
    after: Any


class OverruledEntry(msgspec.Struct):
    """A member's score under an overruled definition."""

    member: str
    score: Score
    reached_at: str | None


class OverruledEntriesAnswer(msgspec.Struct):
    """Scores recorded under an overruled definition, sorted by member. They are not ranked.

    `generation` is the generation they were recorded in. `next` is the cursor for the next page,
    or null on the last page.
    """

    board: str
    agent: str
    generation: int
    window: str
    entries: list[OverruledEntry]
    next: str | None


class BoardAnswer(msgspec.Struct):
    """An active board.

    `generation` increases with each reset, and `version` with each change within a generation.
    `written_by` is the agent that accepted the last change (null for a built-in board). `score` is
    the effective score range. `windows` follows the order of the definition.

    Reading a single board also returns `overruled`. Defining or resetting one also returns
    `changed`, `created` and `preview` (true if nothing was stored), and `changes` if an existing
    definition was modified.
    """

    board: str
    definition: FullDefinition
    generation: int
    version: int
    written_by: str | None
    score: EffectiveRange
    windows: list[WindowOfBoard]
    overruled: list[OverruledDefinition] | UnsetType = UNSET
    changed: bool | UnsetType = UNSET
    created: bool | UnsetType = UNSET
    changes: list[FieldChange] | UnsetType = UNSET
    preview: bool | UnsetType = UNSET


class BoardsAnswer(msgspec.Struct):
    """A page of boards, sorted by name. `total` is the number of boards on all pages."""

    boards: list[BoardAnswer]
    offset: int
    total: int


class RetiredAnswer(msgspec.Struct):
    """Confirmation that a board was retired."""

    board: str
    retired: bool


SHARD_OVERRULED: ShardCall[str, list[OverruledDefinition]]
SHARD_OVERRULED = ShardCall("overruled", str, list[OverruledDefinition])
SHARD_KEYS_SHUT: ShardCall[str, bool]
SHARD_KEYS_SHUT = ShardCall("keys_shut", str, bool)


@Route(
    "PUT",
    "/v1/boards/{board}",
    "admin",
    (Definition,),
    query=(PREVIEW,),
    headers=(EXPECTED,),
    codes=("board_conflict", "out_of_range", "tie_budget", "feature_unsupported", *CLOSED_CODES),
    shard="policy",
)
async def define_board(call: Call) -> BoardAnswer:
    """Create a board or replace its definition. Omitted windows are removed."""
    name = call.path("board")
    if not BOARD_NAME.fullmatch(name):
        raise Malformed(
            f"board: {name[:80]!r} is not a valid board name",
            hint="use 1 to 64 characters from a-z, 0-9, '.', '_' and '-'; start with a-z or 0-9",
        )
    definition = _checked(await call.decode(Definition))
    return await _change(call, Define(name, definition, _expected(call)))


@Route(
    "PATCH",
    "/v1/boards/{board}",
    "admin",
    (DefinitionPatch,),
    query=(PREVIEW,),
    headers=(EXPECTED,),
    codes=("unknown_board", *define_board.codes),
    shard="policy",
)
async def update_board(call: Call) -> BoardAnswer:
    """Change the named fields of a board's definition and keep the others."""
    name, patch, queue = call.path("board"), await call.decode(DefinitionPatch), call.services.queue
    while True:
        board = queue.state.catalog.board(name)
        assert board.definition is not None
        check_expected(queue.state.catalog, name, _expected(call))
        definition = _checked(patched(board.definition, patch, _shown(call, board).score))
        try:
            return await _change(call, Define(name, definition, frozenset({tag_of(board)})))
        except Conflict:  # if another change came first, patch its result
            if tag_of(queue.state.catalog.board(name)) == tag_of(board):
                raise


@Route(
    "POST",
    "/v1/boards/{board}/reset",
    "admin",
    (Definition,),
    body_required=False,
    query=(PREVIEW,),
    headers=(EXPECTED,),
    codes=(
        "unknown_board",
        "board_conflict",
        "out_of_range",
        "tie_budget",
        "feature_unsupported",
        *CLOSED_CODES,
    ),
    shard="policy",
)
async def reset_board(call: Call) -> BoardAnswer:
    """Reset a board by starting a new generation, optionally with a new definition."""
    definition = _checked(await call.decode(Definition)) if call.request.can_read_body else None
    name = call.path("board")
    opens_keys = any(await SHARD_KEYS_SHUT.ask_others(call.services.shards, name))
    return await _change(call, Reset(name, definition, _expected(call), opens_keys))


@SHARD_KEYS_SHUT
async def _keys_shut_here(services: Services, name: str) -> bool:
    """Whether a clock that was ahead has closed a board's keys in this shard."""
    return keys_are_shut(services.queue.state, name, services.board_now_ms())


def _preview(services: Services, change: Define | Reset) -> tuple[Catalog, bool]:
    """The catalog as it would be after a change, and whether it differs."""
    state, now_ms = services.queue.state, services.board_now_ms()
    check_expected(state.catalog, change.board, change.expected)
    batch = WriteBatch(state, WorkingSet({}, {}), now_ms, state.seq + 1, (), 0)
    cells = change.cells(batch, hybrid_clock.tick(state.hlc, now_ms))
    rows = [Row(*key, *value, state.inc, batch.own_seq) for key, value in cells]
    return state.catalog.with_rows(rows), bool(cells)


async def _change(call: Call, change: Define | Reset) -> BoardAnswer:
    """Change a board, or with `preview` show what it would be."""
    queue = call.services.queue
    known = queue.state.catalog.find(change.board)
    before = None if known is None or known.definition is None else full(known.definition)
    if isinstance(change, Define) and known is not None and known.definition is not None:
        proposed, _ = _preview(call.services, change)
        await check_scores_fit(call.services, known, proposed.board(change.board))
    if call.query["preview"]:
        catalog, changed = _preview(call.services, change)
    else:
        receipt = await queue.submit(change)
        catalog, changed = receipt.state.catalog, bool(receipt.changed)
    answer = _shown(call, catalog.board(change.board))
    answer.changed, answer.created = changed, changed and before is None
    if before is not None and before != answer.definition:
        was, now = msgspec.to_builtins(before), msgspec.to_builtins(answer.definition)
        answer.changes = [
            FieldChange(field, was.get(field), value)
            for field, value in (dict.fromkeys(was) | now).items()
            if was.get(field) != value
        ]
    answer.preview = call.query["preview"]
    return answer


@Route(
    "DELETE",
    "/v1/boards/{board}",
    "admin",
    headers=(EXPECTED,),
    codes=("unknown_board", "board_conflict", *CLOSED_CODES),
    shard="policy",
)
async def retire_board(call: Call) -> RetiredAnswer:
    """Retire a board. It accepts no entries and has no ranks until it is defined again."""
    name = call.path("board")
    await call.services.queue.submit(Retire(name, _expected(call)))
    return RetiredAnswer(name, retired=True)


@Route("GET", "/v1/boards", "read", query=(OFFSET, LIMIT), boards="any")
async def list_boards(call: Call) -> BoardsAnswer:
    """List the active boards that the caller's token can access."""
    boards = [b for b in call.services.queue.state.catalog if call.caller.allows(b.name)]
    offset = call.query["offset"]
    part = boards[offset : offset + call.query["limit"]]
    return BoardsAnswer([_shown(call, board) for board in part], offset, len(boards))


@Route("GET", "/v1/boards/{board}", "read", answer=BoardAnswer, codes=("unknown_board",))
async def show_board(call: Call) -> web.Response:
    """Get a board's definition and current windows."""
    board = call.services.queue.state.catalog.board(call.path("board"))
    answer = _shown(call, board)
    answer.overruled = []
    if board.overruled:
        answer.overruled = await _overruled_here(call.services, board.name)
        for others in await SHARD_OVERRULED.ask_others(call.services.shards, board.name):
            for mine, theirs in zip(answer.overruled, others, strict=False):
                mine.members += theirs.members
    return call.answer(answer, headers={"ETag": f'"{tag_of(board)}"'})


def _merged_overruled(
    call: Call, parts: Sequence[OverruledEntriesAnswer]
) -> OverruledEntriesAnswer:
    """The entries of all shards, by name, up to where each of them has been read."""
    newest = max((each for each in parts if each.entries), key=_generation, default=parts[0])
    answers = [each for each in parts if each.generation == newest.generation]
    entries = sorted(chain(*(each.entries for each in answers)), key=lambda entry: entry.member)
    ends = [each.next for each in answers if each.next is not None]
    upto = min(ends, default=None)
    shown = [entry for entry in entries if upto is None or entry.member <= upto]
    if len(shown) > call.query["limit"]:
        shown = shown[: call.query["limit"]]
        upto = shown[-1].member
    newest.entries, newest.next = shown, upto
    return newest


def _generation(answer: OverruledEntriesAnswer) -> int:
    return answer.generation


@Route(
    "GET",
    "/v1/boards/{board}/overruled/{agent}/entries",
    "read",
    query=(WINDOW, LOST_GENERATION, NAME_CURSOR, AFTER_OR_CURSOR, LIMIT, SHARD),
    codes=("unknown_board", "unknown_generation", "unknown_window", "unknown_agent", "too_stale"),
    merge=_merged_overruled,
)
async def list_overruled(call: Call) -> OverruledEntriesAnswer:
    """List members' scores under an overruled definition."""
    await wait_stored(call)
    services, query = call.services, call.query
    board = services.queue.state.catalog.board(call.path("board"))
    agent = call.path("agent")
    overruled = next((each for each in board.overruled if each.agent == agent), None)
    if overruled is None:
        raise NotFound(
            "unknown_agent",
            f"agent: board {board.name!r} has no overruled definition from {agent[:80]!r}",
            hint="GET /v1/boards/{board} lists the overruled definitions",
        )
    series, window = _window_of(overruled, query["window"], services.board_now_ms())
    generations = overruled.generations
    if query["generation"] is not None:
        generations = (generation_of(call, board),)
    spaces = [overruled.prefix(series, number) + window.id.encode() for number in generations]
    start = b"" if query["cursor"] is None else name_bytes(query["cursor"], "cursor")

    def read(snapshot: SqliteSnapshot) -> OverruledEntriesAnswer:
        held = [index for index, space in enumerate(spaces) if snapshot.count_members(space, 1)]
        chosen = held[-1] if held else -1  # what the newest generation that holds any has
        rule = overruled.definition.scoring
        page = _entries(snapshot, spaces[chosen], rule, start, query["limit"])
        return OverruledEntriesAnswer(board.name, agent, generations[chosen], window.id, *page)

    return await services.readers.read(read)


def _entries(
    snapshot: SqliteSnapshot, space: bytes, rule: ScoringRule, after: bytes, limit: int
) -> tuple[list[OverruledEntry], str | None]:
    """The next members of a space that have a score, and the name to continue after."""
    entries: list[OverruledEntry] = []
    last = after
    for _ in range(PAGES_MAX):
        page = snapshot.members_after(space, last, PAGE_CELLS)
        if not page:
            return entries, None
        for name, slots in page:
            standing = rule.standing_of(slots)
            last = name
            if standing is not None:
                score, at = rule.format.show(standing.score), time_text(standing.reached_ms)
                entries.append(OverruledEntry(name.decode(errors="replace"), score, at))
            if len(entries) == limit:
                return entries, last.decode(errors="replace")
    return entries, last.decode(errors="replace")


def _window_of(overruled: Overruled, text: str | None, now_ms: int) -> tuple[Series, Window]:
    """A window in which an overruled definition counts; `unknown_window` where it has none."""
    window = overruled.window(text, now_ms)
    if window is None:
        names = ", ".join(series.name for series in overruled.series())
        meaning = "open window" if text is None else f"window {text[:80]!r}"
        raise NotFound(
            "unknown_window",
            f"window: the overruled definition has no {meaning}",
            hint=f"available windows: {names}",
        )
    return window


def _checked(definition: Definition) -> Definition:
    definition = definitions.check(definition)
    check_budget(definition)
    return definition


@SHARD_OVERRULED
async def _overruled_here(services: Services, name: str) -> list[OverruledDefinition]:
    """The overruled definitions of a board, with the members that this shard has of them."""
    overruled = services.queue.state.catalog.board(name).overruled
    return await services.readers.read(lambda snapshot: _overruled(snapshot, overruled))


def _overruled(
    snapshot: SqliteSnapshot, overruled: tuple[Overruled, ...]
) -> list[OverruledDefinition]:
    return [
        answer_from(
            OverruledDefinition,
            each,
            definition=full(each.definition),
            members=_members(snapshot, each),
        )
        for each in overruled
    ]


def _members(snapshot: SqliteSnapshot, overruled: Overruled) -> int:
    """Count the members of the fullest window of a definition."""
    prefixes = [
        overruled.prefix(series, gen)
        for series in overruled.series()
        for gen in overruled.generations
    ]
    newest = (snapshot.spaces_of(prefix)[-OVERRULED_WINDOWS_MAX:] for prefix in prefixes)
    counts = (
        snapshot.count_members(space, OVERRULED_MEMBERS_MAX)
        for spaces in newest
        for space in spaces
    )
    return max(counts, default=0)


def _expected(call: Call) -> frozenset[str] | None:
    header = call.request.headers.get("If-Match")
    return None if header is None else tags_in(header)


def _shown(call: Call, board: Board) -> BoardAnswer:
    assert board.definition is not None
    return answer_from(
        BoardAnswer,
        board,
        board=board.name,
        definition=full(board.definition),
        written_by=board.agent or None,
        score=_effective_range(board.definition),
        windows=windows_of(board, call.services.board_now_ms()),
        overruled=UNSET,
    )


def _effective_range(definition: Definition) -> EffectiveRange:
    if columns := definition.columns:
        return EffectiveRange(
            {column.name: column.min for column in columns},
            {column.name: column.max for column in columns},
        )
    return EffectiveRange(*map(definition.score_format.show, definition.score_range()))


def full(definition: Definition) -> FullDefinition:
    """A definition with its defaults filled in."""
    remembers = "key_retention" in definition.scoring.options
    return answer_from(
        FullDefinition,
        definition,
        ties=definition.tie_order,
        windows=[_full_window(spec) for spec in definition.windows],
        key_retention=duration_text(definition.key_retention_ms) if remembers else None,
        min_entries=definition.min_entries or 1
        if "min_entries" in definition.scoring.options
        else UNSET,
        decimals=definition.decimals or UNSET,
        columns=definition.columns or UNSET,
        best_of=definition.best_of or UNSET,
    )


def _full_window(spec: WindowSpec) -> FullWindow:
    grace = keep = None
    certify: bool | UnsetType = UNSET
    if not spec.endless and not spec.slides:
        series = series_of(spec)
        assert series.keep_ms is not None
        grace, keep = duration_text(series.grace_ms), duration_text(series.keep_ms)
        certify = spec.certify
    return FullWindow(
        spec.name,
        spec.zone,
        grace,
        keep,
        spec.start,
        spec.end,
        certify,
        spec.week_start or UNSET,
        spec.reset_hour or UNSET,
        spec.certify_after or UNSET,
    )


def windows_of(board: Board, now_ms: int) -> list[WindowOfBoard]:
    """The windows of a board as they are at a time, in the definition's order."""
    windows = []
    for name in board.window_names():
        placed = board.place(board.resolve(name, now_ms))
        window, encoding, next_ms, is_open = placed.window, placed.encoding, None, True
        if placed.slides or placed.ends:
            next_ms = next((ms for ms in (window.start_ms, window.end_ms) if ms > now_ms), None)
        if placed.ends:  # there are seasons before their beginning and after their end
            is_open = placed.counted.opens_ms <= window.start_ms <= now_ms < window.end_ms
        has_end = is_open and next_ms is not None
        windows.append(
            WindowOfBoard(
                name=name,
                tick_ms=encoding.tick_ms if encoding.b else None,
                b=encoding.b,
                window=window.id if is_open else None,
                start=rfc3339(window.start_ms) if has_end else None,
                end=rfc3339(window.end_ms) if has_end else None,
                next_reset=time_text(next_ms),
            )
        )
    return windows
