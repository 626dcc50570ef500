"""The catalog of boards, built from their definition and generation cells.

Immutable, so that the writer, the projector and the API may hold one while a newer one is made.
A definition's cell is (generation x 2**32 + version, hybrid time, body), one per writing agent; the
greatest is in force. Within a generation versions rise by one, and a definition written together
with a reset belongs to the new generation, so it wins over every change of the old one.

A definition also lists the versions that its writer had seen. A losing version on that list was
replaced deliberately, and any other is reported as overruled. The list must fit into the cell, so a
very old version can drop off it and then be reported too.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from functools import partial
from operator import attrgetter
from typing import NamedTuple, TypeAlias

import msgspec

from agent.boards import definition as definitions
from agent.boards.bans import board_in, board_scope, scopes_over, window_scope
from agent.boards.buckets import BucketMap
from agent.boards.conflicting_definitions import GENERATION_SHIFT, Overruled, overruled_of
from agent.boards.definition import COUNTERS, COUNTERS_DEFINITION, Definition, fits_counters
from agent.boards.families import VERSION_SLOT, Subboard, versioned_subboard
from agent.boards.rules.base import ScoringRule
from agent.boards.rules.counting import CountedBoard
from agent.boards.score_encoding import ScoreEncoding, check_budget, encoding_of, range_encoding
from agent.boards.windows.past import past_ranges
from agent.boards.windows.ranges import buckets_between, is_range, parse_range, range_id
from agent.boards.windows.routing import CountedSeries
from agent.boards.windows.series import PREVIOUS, Window
from agent.boards.windows.spec import buckets_of, name_of_id, series_of
from agent.crdt.adjustment import PAST_MARKER, REGISTERS_MARKER, REMOVALS_MARKER
from agent.crdt.cell import Row, Value
from agent.crdt.slot import Kind, name_of
from agent.crdt.space import (
    BOARD_NAME,
    BOARDS_SPACE,
    DEFINED_NAME,
    Space,
    decode_space,
    encode_space,
    is_own,
)
from agent.errors import Malformed, NotFound, OutOfRange
from agent.limits import TIME_MS_MIN
from agent.pairs import (
    VERSION_MARK,
    WILDCARD,
    is_family,
    label_in,
    label_of,
    pair_of,
    subboard_name,
)

BoardCells: TypeAlias = Mapping[bytes, Value]


# Spaces that were looked up: windows open and end, so they are many over time.
CACHED_WINDOWS_MAX = 20_000
_NAME = attrgetter("name")


class SlidingWindow(NamedTuple):
    """A sliding window: the newest `buckets` windows of a series, the open one included."""

    name: str
    counted: CountedSeries
    buckets: int

    def window(self, now_ms: int) -> Window:
        """The window as it is at a time."""
        newest = self.counted.series.recent(now_ms, self.buckets)
        return Window(self.name, self.name, newest[0].start_ms, newest[-1].end_ms)


class BoardWindow(NamedTuple):
    """A window of a board in use, or a range of its windows.

    expires_ms: when it is kept no longer; None: never.
    day: if set, this is the copy of the window from that day's start; see yesterday.py.
    subboard: if set, `board` is a family, and reads are limited to this one of its boards.
    """

    board: Board
    counted: CountedSeries
    window: Window
    encoding: ScoreEncoding
    expires_ms: int | None
    day: Window | None = None
    is_range: bool = False
    subboard: Subboard | None = None

    @property
    def board_name(self) -> str:
        """The board as callers name it."""
        return self.board.name if self.subboard is None else self.subboard.name

    @property
    def label(self) -> bytes | None:
        """The label of its subboard, if it has one."""
        return None if self.subboard is None else self.subboard.label

    def stored(self, member: bytes) -> bytes:
        """The name under which a member is stored."""
        return member if self.subboard is None else pair_of(member, self.subboard.label)

    def other(self, window: Window) -> BoardWindow:
        """Another window of the same board or subboard."""
        return self.board.place(window)._replace(subboard=self.subboard)

    @property
    def redis_id(self) -> str:
        """Its ID in Redis keys."""
        return self.window.id if self.day is None else f"{self.window.id}@{self.day.start_ms}"

    @property
    def definition(self) -> Definition:
        """The board's definition. A range has no groups, since they may differ by bucket."""
        definition = self.board.definition
        assert definition is not None, "a board in use has one"
        if self.is_range and definition.groups:
            return msgspec.structs.replace(definition, groups=None)
        return definition

    @property
    def is_combined(self) -> bool:
        """Whether it is a range or a sliding window: a combination of windows of its series."""
        return self.window.name != self.counted.series.name

    @property
    def slides(self) -> bool:
        """Whether it is made of the newest windows of its series."""
        return self.is_combined and not self.is_range

    @property
    def predates_series(self) -> bool:
        """Whether it began before its series was added to the board, and so lacks entries."""
        return self.window.start_ms < self.counted.opens_ms and not self.slides

    @property
    def ends(self) -> bool:
        """Whether it closes at some time, and is deleted later."""
        return not self.is_combined and not self.counted.series.endless

    @property
    def closes_ms(self) -> int:
        """When it takes no more entries."""
        return self.counted.series.closes_ms(self.window)

    @property
    def review(self) -> str | None:
        """The board's `review`, unless the window opts out."""
        exempt = (spec.name for spec in self.definition.windows if not spec.review)
        return None if self.counted.series.name in exempt else self.definition.review

    @property
    def computed(self) -> bool:
        """Whether its ranks are computed on a timer: they do not follow each change."""
        return self.board.computes(self.window.id)

    @property
    def scope(self) -> str:
        """Its scope for bans."""
        return self.scope_of(self.window)

    def scope_of(self, window: Window) -> str:
        """The scope of another window of its board, such as one of its buckets."""
        return window_scope(self.board.scope, self.board.generation, window.id)

    @property
    def space(self) -> bytes:
        """The space of its cells."""
        return self.counted.space_of(self.window)

    @property
    def buckets(self) -> Sequence[Window]:
        """The windows that have its cells, oldest first."""
        if not self.is_combined:
            return (self.window,)
        return buckets_between(self.counted.series, self.window.start_ms, self.window.end_ms)

    @property
    def spaces(self) -> list[bytes]:
        """The spaces of its buckets."""
        return [*map(self.counted.space_of, self.buckets)]


@dataclass(frozen=True, slots=True)
class Board(CountedBoard):
    """One board as its cells define it.

    `version` counts from 1 in each generation and is 0 until `counters` is changed. `definition`
    is None for a board that is retired, that only a newer version of the agent can read, or of
    which only the generation has arrived so far (readable, not retired).

    slidings: the windows that are made of others.
    deleted: ranges of generations whose scores and lists are deleted; never one that is in use.
    """

    version: int
    agent: str
    definition: Definition | None
    retired: bool
    readable: bool
    slidings: tuple[SlidingWindow, ...]
    opens: Mapping[str, int] = field(default_factory=dict)
    first_ends: definitions.FirstEnds = field(default_factory=dict)
    overruled: tuple[Overruled, ...] = ()
    cells: BoardCells = field(default_factory=dict)
    deleted: tuple[range, ...] = ()
    _scoring: ScoringRule | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        """Build the rule once: every write, read and projection step uses it."""
        object.__setattr__(self, "_scoring", self.definition and self.definition.scoring)

    @property
    def scoring(self) -> ScoringRule:
        """The rule of a board in use: see `Definition.scoring`."""
        assert self._scoring is not None
        return self._scoring

    @property
    def space(self) -> bytes:
        """The space of the first series' only window: for boards of the window `all`."""
        first = self.counted[0]
        assert first.series.endless
        return first.prefix + b"all"

    @property
    def scope(self) -> str:
        """Its scope for bans and erasures."""
        return board_scope(self.name, items=self.has_items)

    def has_deleted(self, generation: int) -> bool:
        """Whether the scores and lists of a generation are deleted."""
        return any(generation in each for each in self.deleted)

    @property
    def is_deleted(self) -> bool:
        """Whether it was retired and then deleted, which frees its name for a family."""
        return self.retired and self.has_deleted(self.generation)

    def seen(self) -> dict[str, int]:
        """By agent, the major of its definition known here."""
        return {
            name_of(slot): value[0]
            for slot, value in self.cells.items()
            if slot[0] == Kind.DEFINITION
        }

    @property
    def has_groups(self) -> bool:
        """Whether it has groupings."""
        return self.definition is not None and bool(self.definition.groups)

    @property
    def rejects_ranges(self) -> str:
        """Why its windows cannot be combined; empty if they can."""
        assert self.definition is not None
        if self.is_family:
            return "it is a family; only ordinary boards have them"
        if self.scoring.sketched:
            return f"its rule is {self.scoring.name!r}"
        return "it adds up columns" if self.definition.entry_format.guard_bits else ""

    def computes(self, window: str) -> bool:
        """Whether the ranks of a window, by its id, are computed on a timer."""
        if is_range(window) or (self.definition is not None and self.definition.rule_type.sketched):
            return True
        return bool(self.slidings) and any(sliding.name == window for sliding in self.slidings)

    def window_names(self) -> list[str]:
        """The names of its windows, in the order of the definition."""
        assert self.definition is not None
        return [spec.name for spec in self.definition.windows]

    def window_or_range(self, text: str | None, now_ms: int) -> BoardWindow:
        """The window or range that a read names. Raises as `resolve` and `parse_range`."""
        if text is None or not is_range(text):
            return self.place(self.resolve(text, now_ms))
        assert self.definition is not None
        kind = text.partition(":")[0]
        counted = next((each for each in self.counted if each.series.name == kind), None)
        if counted is None or self.rejects_ranges:
            reason = self.rejects_ranges or f"it has no window {kind!r}"
            raise NotFound(
                "unknown_window",
                f"window: board {self.name!r} has no ranges of {kind}s, because {reason}",
                hint=f"its windows: {', '.join(self.window_names())}",
            )
        series = counted.series
        earlier, current = series.recent(now_ms, 2)
        window = parse_range(series, text, range_id(earlier, current))
        count = len(buckets_between(series, window.start_ms, window.end_ms))
        encoding = range_encoding(self.definition, window, count)
        return BoardWindow(self, counted, window, encoding, None, is_range=True)

    def resolve(self, text: str | None, now_ms: int, *, or_bucket: bool = False) -> Window:
        """The window that a request names.

        By id, by name (the current one), by `previous:` and a name, or by default the first one.

        Args:
            or_bucket: also find the days or hours that the board has only for a sliding window.

        Raises:
            NotFound: (`unknown_window`) the board has none of this name, or none that is open.
        """
        names = self.window_names()
        name = names[0] if text is None else text
        for sliding in self.slidings:
            if sliding.name == name:
                return sliding.window(now_ms)
        for counted in self.counted:
            if not (counted.shown or or_bucket):
                continue
            series = counted.series
            if (window := series.named(name, now_ms)) is not None:
                return window
            if series.repeats and name == PREVIOUS + series.name:
                raise NotFound(
                    "unknown_window",
                    f"window: no occurrence of {series.name!r} has ended on board {self.name!r}",
                    hint=f"{name} becomes available when the first occurrence ends",
                )
        hint = f"its windows: {', '.join(names)}"
        ended = [PREVIOUS + c.series.name for c in self.counted if c.shown and c.series.repeats]
        if is_range(name):
            hint = f"a range can only be read; name one of its windows instead; {hint}"
        elif ".." in name:
            hint = f"a range starts with its kind, as in day:2026-12-01..2026-12-15; {hint}"
        elif ended and name.lower().startswith(("yesterday", "last", "prev")):
            hint = f"for the latest window that has ended, use {' or '.join(ended)}; {hint}"
        elif name.startswith(PREVIOUS):
            hint = f"`previous:` needs the name of a window that repeats; {hint}"
        raise NotFound(
            "unknown_window", f"window: board {self.name!r} has no window {name[:80]!r}", hint=hint
        )

    def place(self, window: Window) -> BoardWindow:
        """A window of this board, with what its numbers mean."""
        definition = self.definition
        assert definition is not None
        for sliding in self.slidings:
            if sliding.name == window.name:
                span_ms = (sliding.buckets + 1) * sliding.counted.series.span_ms
                encoding = encoding_of(definition, window, span_ms)
                return BoardWindow(self, sliding.counted, window, encoding, None)
        counted = next(c for c in self.counted if c.series.name == window.name)
        return _board_window(self, counted, window)


def _board_window(board: Board, counted: CountedSeries, window: Window) -> BoardWindow:
    assert board.definition is not None
    series = counted.series
    expires_ms = None
    if series.keep_ms is not None:
        expires_ms = series.closes_ms(window) + series.keep_ms
    encoding = encoding_of(board.definition, window, series.span_ms)
    return BoardWindow(board, counted, window, encoding, expires_ms)


def board_of(name: str, cells: BoardCells) -> Board:
    """A board from the cells of its member in the boards' space (slot -> value)."""
    written = [(s, v) for s, v in cells.items() if s[0] == Kind.DEFINITION]
    generation, reset_at, _ = cells.get(bytes([Kind.GENERATION]), (0, 0, b""))
    version, agent, overruled = 0, "", list[Overruled]()
    content = definitions.DefinitionBody(COUNTERS_DEFINITION if name == COUNTERS else None, {})
    if name == COUNTERS:
        written = [
            (s, v) for s, v in written if fits_counters(definitions.from_body(v[2]).definition)
        ]
    if written:
        slot, value = max(written, key=lambda cell: (cell[1], cell[0]))
        content = definitions.from_body(value[2])
        generation = max(generation, value[0] >> GENERATION_SHIFT)
        version, agent = value[0] & (2**GENERATION_SHIFT - 1), name_of(slot)
        for other, lost in sorted(written):
            if other != slot and lost[0] > content.seen.get(name_of(other), -1):
                overruled += overruled_of(name, other, lost, content.definition, generation)
        if value[0] >> GENERATION_SHIFT < generation and value[1] < reset_at:
            # The definition is older than the reset, which opened all of its windows.
            content = msgspec.structs.replace(content, opens={})
    definition, counted = content.definition, tuple[CountedSeries, ...]()
    if definition is not None:
        try:
            check_budget(definition)
            counted = _counted(name, generation, definition, content, cells)
        except (OutOfRange, Malformed):  # a generation beyond 32 bits has no space
            definition = None
    retired = content.readable and content.definition is None and bool(written)
    return Board(
        name=name,
        generation=generation,
        version=version,
        agent=agent,
        definition=definition,
        retired=retired,
        readable=content.readable and definition is content.definition,
        counted=counted,
        slidings=() if definition is None else _slidings(definition, counted),
        opens=content.opens,
        first_ends=content.first_ends,
        overruled=tuple(overruled),
        cells=cells,
        deleted=tuple(
            range(int(slot[1:]), min(value[0] + 1, generation + retired))
            for slot, value in sorted(cells.items())
            if slot[0] == Kind.DELETED and slot[1:].isdigit()
        ),
        has_items=definition is not None and definition.members == "items",
        has_adjusted_registers=REGISTERS_MARKER in cells,
        has_removals=REMOVALS_MARKER in cells,
        has_history=PAST_MARKER in cells,
    )


def with_definition(board: Board, generation: int, content: definitions.DefinitionBody) -> Board:
    """A board as if a definition were in force in a generation, to read the scores stored there."""
    definition = content.definition
    assert definition is not None
    counted = _counted(board.name, generation, definition, content, board.cells)
    return replace(
        board,
        generation=generation,
        definition=definition,
        counted=counted,
        slidings=_slidings(definition, counted),
        first_ends=content.first_ends,
        has_items=definition.members == "items",
    )


def _counted(
    name: str,
    generation: int,
    definition: Definition,
    content: definitions.DefinitionBody,
    cells: BoardCells,
) -> tuple[CountedSeries, ...]:
    shape_of = partial(definitions.shape_of, definition, first_ends=content.first_ends)
    buckets = [series_of(buckets_of(spec)[0]) for spec in definition.windows if spec.slides]
    return tuple(
        CountedSeries(
            series,
            encode_space(Space(name, generation, shape_of(series), "")),
            content.opens.get(series.name, TIME_MS_MIN),
            shown,
            is_pooled=any(map(series.counts_as, buckets)),
            past=past_ranges(cells, generation, series.name),
        )
        for series, shown in definition.counted()
    )


def _slidings(
    definition: Definition, counted: tuple[CountedSeries, ...]
) -> tuple[SlidingWindow, ...]:
    slidings = []
    for spec in definition.windows:
        if spec.slides:
            bucket, count = buckets_of(spec)
            series = next(c for c in counted if c.series.counts_as(series_of(bucket)))
            slidings.append(SlidingWindow(spec.name, series, count))
    return tuple(slidings)


def window_in(board: Board, space: bytes, window_id: str) -> BoardWindow | None:
    """The window of a board that a space belongs to; None if its definition has none."""
    name = name_of_id(window_id)
    for counted in board.counted:
        if counted.series.name == name and space.startswith(counted.prefix):
            window = counted.series.window(window_id)
            unopened = window is None or window.start_ms < counted.opens_ms
            return None if unopened or window is None else _board_window(board, counted, window)
    return None


class Catalog:
    """All boards by name. `with_rows` gives a new catalog; this one never changes."""

    __slots__ = ("_boards", "_by_space", "_in_use", "_prefix_lengths", "_versions")

    def __init__(self) -> None:
        self._boards = {COUNTERS: board_of(COUNTERS, {})}
        self._in_use = [*self._boards.values()]  # sorted by name
        self._prefix_lengths: tuple[int, ...] = ()  # of the families' names, the longest first
        self._versions: BucketMap[int] = BucketMap()  # of subboards, by the member of their cell
        # Shared by all versions. An entry is valid in those whose board has the same cells: the
        # writer and the projector each build their own copy of a changed board.
        self._by_space: dict[bytes, tuple[str, Board | None, BoardWindow | None]] = {}

    def __iter__(self) -> Iterator[Board]:
        """The boards in use, by name; retired and unreadable ones are left out."""
        return iter(self._in_use)

    def __len__(self) -> int:
        """How many boards have cells, retired ones included."""
        return len(self._boards)

    @property
    def count_in_use(self) -> int:
        """The number of boards that count toward BOARDS_MAX."""
        return len(self._in_use)

    def with_prefix(self, prefix: str, after: str = "") -> list[Board]:
        """The boards in use whose names start with `prefix` and sort after `after`, by name."""
        boards = self._in_use
        start = max(bisect_left(boards, prefix, key=_NAME), bisect_right(boards, after, key=_NAME))
        return boards[start : bisect_left(boards, prefix + "\x7f", key=_NAME)]  # names are ASCII

    def find(self, name: str) -> Board | None:
        """The board of this name in any state, or None."""
        return self._boards.get(name)

    def families_over(self, name: str) -> Iterator[Board]:
        """The families that match a name and are not deleted, the most specific first."""
        for length in self._prefix_lengths:
            family = self._boards.get(name[:length] + WILDCARD) if length < len(name) else None
            if family is not None and not family.is_deleted:
                yield family

    def subboard(self, name: str) -> Subboard | None:
        """The subboard of this name in any state; None if it has a definition or no family.

        A board with its own definition keeps its name until it is retired and deleted.
        """
        own = self._boards.get(name)
        if not self._prefix_lengths or (own is not None and not own.is_deleted):
            return None
        family = next(self.families_over(name), None)
        if family is None or not BOARD_NAME.fullmatch(name):
            return None
        suffix = name[len(family.name) - 1 :]
        return Subboard(family.name, suffix, self._version(family.name, suffix))

    def subboard_with(self, family: str, label: bytes) -> Subboard | None:
        """The subboard in use that ranks the pairs with a label; None if callers can't see them."""
        subboard = self.subboard(subboard_name(family, label))
        return (
            subboard if subboard and (subboard.family, subboard.label) == (family, label) else None
        )

    def _version(self, family: str, suffix: str) -> int:
        return self._versions.get((family + suffix).encode()) or 0

    @property
    def has_families(self) -> bool:
        """Whether a family was ever defined."""
        return bool(self._prefix_lengths)

    @property
    def version_count(self) -> int:
        """The number of subboards that were ever reset or retired."""
        return self._versions.size

    def supersedes(self, family: str, pair: bytes) -> bool:
        """Whether a pair's subboard was reset or retired after the pair was written."""
        label = label_in(pair)
        suffix = label.partition(VERSION_MARK)[0].decode(errors="replace")
        return label < label_of(suffix, self._version(family, suffix))

    def defining(self, name: str) -> Board | None:
        """Like `find`, but for a subboard it returns the family."""
        subboard = self.subboard(name)
        return self._boards.get(name if subboard is None else subboard.family)

    def select(self, name: str, *, to_write: bool = False) -> tuple[Board, Subboard | None]:
        """The board in use that stores the scores of one ranking, and which subboard that is.

        Raises:
            Malformed: the name is that of a whole family.
            NotFound: as in `board`, or with `to_write` as in `writable`.
        """
        subboard = self.subboard(name)
        board = (self.writable if to_write else self.board)(subboard.family if subboard else name)
        if subboard is None and board.is_family:
            hint = f"name one of its boards, such as {name.removesuffix(WILDCARD)}1"
            raise Malformed(f"board: {name!r} is a family, not a single board", hint=hint)
        if subboard is not None and subboard.retired:
            raise NotFound(
                "board_retired" if to_write else "unknown_board",
                f"board: {name!r} was retired",
                hint="POST /v1/boards/{board}/reset opens it again, empty",
            )
        return board, subboard

    def scope_of(self, name: str) -> str:
        """The scope of bans on a board, a family or a subboard. Raises as `board`."""
        subboard = self.subboard(name)
        return board_scope(name, items=self.board(subboard.family if subboard else name).has_items)

    def scopes_over(self, scope: str) -> set[str]:
        """A scope of bans and those that contain it, including the family of a subboard."""
        family = self.defining(board_in(scope))
        return {*scopes_over(scope), *([family.scope] if family and family.is_family else ())}

    def board(self, name: str) -> Board:
        """The board or family of this name, in use.

        Raises:
            NotFound: (`unknown_board`) never defined, retired, or defined by a newer version.
            Malformed: it is a subboard. Requests that support those use `select`.
        """
        board = self._boards.get(name)
        if board is not None and board.definition is not None:
            return board
        if subboard := self.subboard(name):
            raise Malformed(
                f"board: {name!r} belongs to a family, so it does not support this request",
                hint=f"name the whole family, {subboard.family!r}, or use an ordinary board",
            )
        if not DEFINED_NAME.fullmatch(name) and (family := next(self.families_over(name), None)):
            raise Malformed(
                f"board: {name[:80]!r} is not a valid name for a board of {family.name!r}",
                hint="use up to 64 characters from a-z, 0-9, '.', '_' and '-'",
            )
        if board is None or (board.readable and not board.retired):
            hint = "define it with PUT /v1/boards/{board}; a new board may not have replicated yet"
        elif board.is_deleted:
            hint = "it was retired and deleted; PUT /v1/boards/{board} creates an empty board"
        elif board.retired:
            hint = (
                "it was retired; PUT /v1/boards/{board} creates an empty board, and the scores do"
                f" not return. Export them with GET .../scores?generation={board.generation}"
            )
        else:
            hint = "it was defined by a newer version of the agent; upgrade this agent"
        raise NotFound(
            "unknown_board", f"board: {name[:80]!r} does not exist on this agent", hint=hint
        )

    def writable(self, name: str) -> Board:
        """Like `board`, for entries: a client must know whether another region could accept them.

        Raises:
            NotFound: (`board_retired`), or as in `board`.
        """
        board = self._boards.get(name)
        if board is not None and board.retired and not self.subboard(name):
            hint = "PUT /v1/boards/{board} creates an empty board with this name"
            raise NotFound("board_retired", f"board: {name!r} was retired", hint=hint)
        return self.board(name)

    def window_of(self, space: bytes) -> BoardWindow | None:
        """The window of a board in use that a space belongs to; else None."""
        # Asked for each row that peers send: `lru_cache` takes twice the time with a key of bytes.
        cached = self._by_space.get(space)
        if cached is not None:
            board, known = self._boards.get(cached[0]), cached[1]
            if board is known or (board and known and board.cells == known.cells):
                return cached[2]
        if len(self._by_space) >= CACHED_WINDOWS_MAX:
            self._by_space.clear()
        decoded = None if is_own(space) else decode_space(space)
        name = "" if decoded is None else decoded.board
        board = self._boards.get(name)
        board_window = window_in(board, space, decoded.window) if board and decoded else None
        self._by_space[space] = name, board, board_window
        return board_window

    def changes_since(self, before: Catalog) -> dict[str, BoardCells]:
        """The cells of each board or subboard's version that differs from an earlier catalog's."""
        if self is before:
            return {}
        boards, old = self._boards.items(), before._boards
        changes = {name: board.cells for name, board in boards if board is not old.get(name)}
        for member, version in self._versions.changes_since(before._versions):
            changes[member.decode()] = {VERSION_SLOT: (version, 0, b"")}
        return changes

    def with_changes(self, changes: Mapping[str, BoardCells]) -> Catalog:
        """The catalog in which some boards have other cells."""
        if not changes:
            return self
        new = copy(self)
        new._boards, new._in_use = self._boards.copy(), self._in_use.copy()
        for name, cells in changes.items():
            if versioned_subboard(name.encode(), 0):
                new._versions = new._versions.replaced(name.encode(), cells[VERSION_SLOT][0])
                continue
            if is_family(name):
                lengths = {*new._prefix_lengths, len(name) - 1}
                new._prefix_lengths = tuple(sorted(lengths, reverse=True))
            board = new._boards[name] = board_of(name, cells)
            start = bisect_left(new._in_use, name, key=_NAME)
            end = bisect_right(new._in_use, name, start, key=_NAME)
            new._in_use[start:end] = [] if board.definition is None else [board]
        return new

    def with_rows(self, rows: Iterable[Row]) -> Catalog:
        """The catalog after these changed cells; rows of other spaces are passed over."""
        changed: dict[str, dict[bytes, Value]] = {}
        for row in rows:
            if row.space != BOARDS_SPACE:
                continue
            name = row.member.decode(errors="replace")
            is_version = row.slot == VERSION_SLOT and versioned_subboard(row.member, row.major)
            if not (is_version or DEFINED_NAME.fullmatch(name)):
                continue
            if name not in changed:
                known = self._boards.get(name)
                changed[name] = dict(known.cells) if known else {}
            changed[name][row.slot] = row.value
        return self.with_changes(changed)
