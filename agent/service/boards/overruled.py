"""Reads the scores of definitions that lost against a concurrent definition."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain

import msgspec
from msgspec import UNSET

from agent.boards.catalog import Board
from agent.boards.conflicting_definitions import Overruled
from agent.boards.rules.base import ScoringRule
from agent.boards.windows.series import Series, Window
from agent.crdt.group import DIVISIONS_MEMBER
from agent.crdt.slot import Kind
from agent.entry import Score, name_bytes
from agent.errors import NotFound
from agent.limits import PAGE_DEFAULT
from agent.pairs import (
    WILDCARD,
    generation_in,
    label_in,
    label_of,
    member_of,
    pair_bytes,
    pair_of,
    subboard_name,
)
from agent.region.shard_client import ShardCall
from agent.service.answers import answer_from, time_text
from agent.service.boards.descriptions import OverruledDefinition, full
from agent.service.dispatch import Context, Merged, ReadAfter, action
from agent.service.finals.lookup import generation_of
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 1_000
PAGES_MAX = 20  # read for one answer: where most members have no score, a page is short
OVERRULED_WINDOWS_MAX = 100  # of each series, the newest: what is counted for a list stays cheap
OVERRULED_MEMBERS_MAX = 10_001  # a count beyond this says "many", and stays cheap

SHARD_OVERRULED = ShardCall("overruled", str, list[OverruledDefinition])


class OverruledEntry(msgspec.Struct):
    """A member's score under an overruled definition.

    In a family, it also names its `board` and that board's own `generation`.
    """

    member: str
    score: Score
    reached_at: str | None
    board: str | msgspec.UnsetType = UNSET
    generation: int | msgspec.UnsetType = UNSET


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


class ListOverruled(ReadAfter):
    """A page of the scores under the definition that `agent` wrote."""

    board: str
    agent: str
    window: str | None = None
    generation: int | None = None
    cursor: str | None = None
    limit: int = PAGE_DEFAULT
    shard: int | None = None


def _merge(
    _context: Context, request: ListOverruled, parts: Sequence[OverruledEntriesAnswer]
) -> OverruledEntriesAnswer:
    """The entries of all shards, by name, up to where each of them has been read."""
    newest = max((each for each in parts if each.entries), key=_generation, default=parts[0])
    answers = [each for each in parts if each.generation == newest.generation]
    stored_name = partial(_stored_name, newest.board)
    entries = sorted(chain(*(each.entries for each in answers)), key=stored_name)
    ends = [each.next for each in answers if each.next is not None]
    upto = min(ends, default=None)
    shown = [entry for entry in entries if upto is None or stored_name(entry) <= upto]
    if len(shown) > request.limit:
        shown = shown[: request.limit]
        upto = stored_name(shown[-1])
    newest.entries, newest.next = shown, upto
    return newest


def _stored_name(board: str, entry: OverruledEntry) -> str:
    """The name that orders an entry and serves as its cursor. In a family, that is a pair."""
    if entry.board is UNSET or entry.generation is UNSET:
        return entry.member
    label = label_of(entry.board.removeprefix(board.removesuffix(WILDCARD)), 2 * entry.generation)
    return pair_of(entry.member.encode(), label).decode()


def _generation(answer: OverruledEntriesAnswer) -> int:
    return answer.generation


@action("read", placement=Merged(_merge))
async def list_overruled(context: Context, request: ListOverruled) -> OverruledEntriesAnswer:
    """List members' scores under an overruled definition."""
    services = context.services
    board = services.queue.state.catalog.board(request.board)
    agent = request.agent
    overruled = next((each for each in board.overruled if each.agent == agent), None)
    if overruled is None:
        raise NotFound(
            "unknown_agent",
            f"agent: board {board.name!r} has no overruled definition from {agent[:80]!r}",
            hint="GET /v1/boards/{board} lists the overruled definitions",
        )
    series, window = _window_of(overruled, request.window, services.board_now_ms())
    generations = overruled.generations
    if request.generation is not None:
        generations = (generation_of(board, request.generation),)
    spaces = [overruled.prefix(series, number) + window.id.encode() for number in generations]
    start = b""
    if (cursor := request.cursor) is not None:
        is_pair = board.is_family and "\0" in cursor
        start = pair_bytes(cursor) if is_pair else name_bytes(cursor, "cursor")

    def read(snapshot: SqliteSnapshot) -> OverruledEntriesAnswer:
        held = [index for index, space in enumerate(spaces) if snapshot.count_members(space, 1)]
        chosen = held[-1] if held else -1  # what the newest generation that holds any has
        rule = overruled.definition.scoring
        entries, last = _entries(snapshot, spaces[chosen], rule, start, request.limit)
        for entry in entries if board.is_family else ():
            label = label_in(entry.member.encode())
            entry.member = member_of(entry.member.encode()).decode()
            entry.board, entry.generation = subboard_name(board.name, label), generation_in(label)
        generation = generations[chosen]
        return OverruledEntriesAnswer(board.name, agent, generation, window.id, entries, last)

    return await services.async_store.read(read)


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


async def overruled_definitions(services: Services, board: Board) -> list[OverruledDefinition]:
    """List a board's overruled definitions, with their members counted over all shards."""
    if not board.overruled:
        return []
    definitions: list[OverruledDefinition] = await _overruled_here(services, board.name)
    for others in await SHARD_OVERRULED.ask_others(services.shards, board.name):
        for total, part in zip(definitions, others, strict=False):
            total.members += part.members
    return definitions


@SHARD_OVERRULED
async def _overruled_here(services: Services, name: str) -> list[OverruledDefinition]:
    """The overruled definitions of a board, with the members that this shard has of them."""
    overruled = services.queue.state.catalog.board(name).overruled
    return await services.async_store.read(lambda snapshot: _overruled(snapshot, overruled))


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
        min(
            snapshot.count_members(space, OVERRULED_MEMBERS_MAX + 1)
            - _has_divisions(snapshot, space),
            OVERRULED_MEMBERS_MAX,
        )
        for spaces in newest
        for space in spaces
    )
    return max(counts, default=0)


def _has_divisions(snapshot: SqliteSnapshot, space: bytes) -> bool:
    """Whether a space has the pseudo-member of open divisions, which is not a member."""
    return bool(snapshot.slots_from(space, DIVISIONS_MEMBER, bytes([Kind.DIVISION]), b"", 1))
