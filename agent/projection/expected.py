"""Reads the members and scores that Redis should hold, from the log or from a whole window.

Functions that read a snapshot run on reader threads. Scores are absolute values from the newest
state, so members may be written in any order, and more than once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import repeat

from agent.boards.catalog import Board, BoardWindow, Catalog
from agent.boards.definition import COUNTERS
from agent.boards.erasures import ban_scope
from agent.boards.rules.base import Standing
from agent.boards.rules.best_latest import Register
from agent.boards.score_encoding import ScoreEncoding
from agent.crdt.adjustment import (
    ADJUSTMENT_KINDS,
    ADJUSTMENT_SLOT,
    MERGE_KEY,
    OVERLAY_SLOT,
    adjustment_in,
)
from agent.crdt.cell import MemberKey, Row, Value
from agent.crdt.fingerprint import is_value
from agent.crdt.group import DIVISIONS_MEMBER, GROUP_KINDS
from agent.crdt.own_counter import (
    OwnCounter,
    total_part,
)
from agent.crdt.slot import TALLIED_KINDS, Kind, slot_of_one
from agent.crdt.total import NEVER_MS, Total
from agent.projection.groups import (
    add_changed_groups,
    add_stored_groups,
    erased_seat_holders,
    names_after,
)
from agent.projection.policy import FOLLOWED, Policy, policy_of
from agent.projection.projected import Projected
from agent.ranks.details import pack_details
from agent.replica.exchange import VersionVector
from agent.store.reads import Snapshot
from agent.store.recent import Batch
from agent.store.snapshot import SqliteSnapshot

COUNTED_CELLS = 5_000  # cells per read when counting members
TOTAL_MEMBERS_MAX = 10_000_000  # counting a window's members stops here
_ADJUSTED = frozenset({ADJUSTMENT_SLOT, OVERLAY_SLOT})


@dataclass(frozen=True, slots=True)
class Changes:
    """The changes after an LSN, as of one snapshot.

    members: the changed members, once per window.
    own: the changed system cells: definitions, bans, marks, erasures and profiles.
    spaces: the other spaces that changed.
    corrected: the spaces and members that have a new correction.
    to: the LSN up to which all changes are included.
    head: there are no changes above `to`; only then may the watermark claim `vv`.
    """

    members: list[Projected]
    own: list[Row]
    spaces: frozenset[bytes]
    to: int
    head: bool
    vv: Mapping[int, int]
    clamped: int
    corrected: Sequence[MemberKey] = ()


@dataclass(frozen=True, slots=True)
class Members:
    """One page of a scan. Scores and members alternate, as in the arguments of ZADD.

    counters: alternating names and exact values, for the `counters` board only.
    last: the member after which the scan continues; None at the end.
    indexed: for the group index and details, the members that have a score or a group.
    details: alternating members and packed details, where `indexed` is not needed.
    """

    scores_and_members: list[bytes]
    counters: list[bytes]
    last: bytes | None
    clamped: int = 0
    indexed: Sequence[Projected] = ()
    details: Sequence[bytes] = ()


def read_changes(snapshot: SqliteSnapshot, after: int, limit: int, catalog: Catalog) -> Changes:
    """The changes above the lsn `after`, from at most `limit` log entries of a snapshot."""
    entries = list(snapshot.changes_after(after, limit))
    to = entries[-1][0] if entries else after
    newest_lsn = to if len(entries) == limit else snapshot.newest_lsn
    head = newest_lsn == snapshot.newest_lsn
    vv = snapshot.vv if head else {}
    changes = changes_of(entries, after, newest_lsn, vv, catalog, snapshot)
    return replace(changes, to=newest_lsn, head=head)


def changes_of(
    entries: Iterable[tuple[int, Row | None, Total | None]],
    after: int,
    newest_lsn: int,
    vv: VersionVector,
    catalog: Catalog,
    snapshot: SqliteSnapshot | None = None,
) -> Changes:
    """Like `changes_in`, for a caller that is behind and reads log entries from the store.

    Args:
        entries: (LSN, row, the member's total if the row contributes to one), in log order.
            Superseded entries have no row.
        newest_lsn, vv: the log head and version vector of the state that the entries lead to.
    """
    rows: list[Row] = []
    totals: dict[MemberKey, Total | None] = {}
    to = after
    for lsn, row, total in entries:
        to = lsn
        if row is not None:
            rows.append(row)
            if row[2][0] in TALLIED_KINDS:
                totals[row[:2]] = total
    head = to == newest_lsn
    batch = Batch(after, rows, totals, frozenset())
    changes = changes_in([batch], to, vv if head else {}, catalog, snapshot)
    assert changes is not None
    return replace(changes, head=head)


def changes_in(
    batches: Iterable[Batch],
    to: int,
    vv: VersionVector,
    catalog: Catalog,
    snapshot: SqliteSnapshot | None = None,
) -> Changes | None:
    """The Redis changes for committed batches that end at the head of the log, LSN `to`.

    Spaces that the catalog does not know are skipped. They belong to a past generation, or to a
    board whose definition comes later in the log and will trigger a backfill. Computed windows, and
    buckets that are not windows themselves, are skipped too.

    Returns None if a row was logged again without its total or adjusted standing; the caller must
    then read the store. If `snapshot` is given, adjusted standings are read from it.
    """
    by_space: defaultdict[bytes, list[Row]] = defaultdict(list)
    system_rows: list[Row] = []
    by_space.update(dict.fromkeys(FOLLOWED, system_rows))
    totals: dict[MemberKey, Total | None] = {}
    standings: dict[Row, Standing | None] = {}
    counters_by_space: defaultdict[bytes, dict[bytes, OwnCounter]] = defaultdict(dict)
    for batch in batches:
        standings.update(batch.standings)
        totals.update(batch.totals)
        for row in batch.rows:
            by_space[row[0]].append(row)
        for space, member in batch.totals if counters_by_space else ():  # the totals are newer
            counters_by_space[space].pop(member, None)
        for (space, _), counters in batch.counters.columns.items():
            counters_by_space[space].update(counters)
            by_space.setdefault(space, [])
    members: list[Projected] = []
    corrected: list[MemberKey] = []
    clamped = 0
    for space, rows in by_space.items():
        board_window = catalog.window_of(space)
        corrected += [row[:2] for row in rows if row[2] in _ADJUSTED and _is_correction(row)]
        if (
            board_window is None
            or not board_window.counted.shown
            or board_window.board.scoring.sketched
        ):
            continue
        rule, encoding = board_window.board.scoring, board_window.encoding
        kinds, limit = rule.kinds, encoding.score_limit
        counters, start = counters_by_space[space], len(members)
        clamped += _project_counters(board_window, counters, members)
        changed = {row[1]: row for row in rows if row[2][0] in kinds and row[1] not in counters}
        adjusted = rule.register is not None and (
            board_window.board.has_adjusted_registers
            or not ADJUSTMENT_KINDS.isdisjoint([row[2][0] for row in rows])
        )
        if adjusted and snapshot is not None:
            stored = read_standings(snapshot, board_window, [*changed])
            standings.update(zip(changed.values(), stored, strict=True))
        for member, row in changed.items():
            if adjusted and row in standings:
                standing = standings[row]
            elif rule.register is not None and not adjusted:
                standing = rule.standing_in(row[3:6])
            elif not adjusted and (owner := (space, member)) in totals:
                standing = rule.standing(totals[owner])
            else:
                return None
            members.append(_projected(space, member, encoding, standing))
            if standing is not None and not -limit <= standing[0] <= limit:
                clamped += 1
        if board_window.definition.groups:
            add_changed_groups(rows, members, start)
    newest = {row[:3]: row for row in system_rows}
    system_rows = [row for row in system_rows if newest[row[:3]] is row]
    spaces = frozenset(by_space.keys() - FOLLOWED)
    return Changes(members, system_rows, spaces, to, True, vv, clamped, corrected)


def _is_correction(row: Row) -> bool:
    """Whether an adjustment sets or removes a score. A merge's removal comes with other changes."""
    return bool(row.major) and not row.body.startswith(MERGE_KEY)


def _project_counters(
    board_window: BoardWindow, counters: Mapping[bytes, OwnCounter], members: list[Projected]
) -> int:
    """Append the members of these counters; returns how many of their scores are clamped."""
    space, rule, encoding, clamped = (
        board_window.space,
        board_window.board.scoring,
        board_window.encoding,
        0,
    )
    limit, plain = encoding.score_limit, rule.plain_total
    for member, counter in counters.items():
        if plain and 0 < (score := counter[0]) <= limit:  # the most frequent case
            composite = b"%d" % encoding.composite(score, counter[1])
            members.append(Projected(space, member, composite, score, counter[1]))
        else:
            standing = rule.standing(total_part(counter))
            members.append(_projected(space, member, encoding, standing))
            clamped += standing is not None and abs(standing.score) > limit
    return clamped


def _projected(
    space: bytes, member: bytes, encoding: ScoreEncoding, standing: Standing | None
) -> Projected:
    if standing is None:
        return Projected(space, member, None, 0)
    composite = encoding.composite(standing[0], standing[1])
    return Projected(space, member, b"%d" % composite, *standing)


def read_members(
    snapshot: SqliteSnapshot,
    board_window: BoardWindow,
    after: bytes,
    cells_max: int,
    *,
    details: bool = False,
) -> Members:
    """The next members of a window in name order, from about `cells_max` cells."""
    rule, encoding, space = board_window.board.scoring, board_window.encoding, board_window.space
    if board_window.definition.groups or (details and rule.many_cells):
        return _read_indexed(snapshot, board_window, after, cells_max)
    if rule.many_cells:
        return _read_totals(snapshot, board_window, after, cells_max)
    members = snapshot.members_after(space, after, cells_max)
    pairs, counters, packed = list[bytes](), list[bytes](), list[bytes]()
    scope, is_counters_board = board_window.scope, board_window.board.name == COUNTERS
    limit, composite = encoding.score_limit, encoding.composite
    up = Kind.UP if rule.plain_total else None
    register = None if rule.register is None else slot_of_one(rule.register)
    clamped, policy = 0, policy_of(snapshot.state)
    hides_any = policy.hides_any
    for member, slots in members:
        slot, value = slots[0]
        is_single = len(slots) == 1 and is_value(value)  # the most frequent case
        if is_single and slot[0] == up and not value[2]:
            score, reached_ms, data = value[0], value[1], b""
        elif is_single and slot == register:
            score, reached_ms, data = rule.standing_in(value)
        elif standing := rule.standing_of([cell for cell in slots if is_value(cell[1])]):
            score, reached_ms, data = standing
        else:
            continue
        if is_counters_board:  # a ban hides a counter's rank but not its value
            counters += (member, b"%d" % score)
        if hides_any and policy.hides(member, scope):
            continue
        if not -limit <= score <= limit:
            clamped += 1
        pairs += (b"%d" % composite(score, reached_ms), member)
        if details:
            packed += (member, pack_details(score, reached_ms, data))
    return Members(pairs, counters, members[-1][0] if members else None, clamped, details=packed)


def as_indexed(policy: Policy, scope: str, member: Projected) -> Projected:
    """A member's group index entry: no score if banned, and no groups either if erased."""
    if not policy.hides(member.member, scope):
        return member
    groups = None if policy.erases(member.member, scope) else member.groups
    return Projected(member.space, member.member, None, 0, groups=groups)


def _read_indexed(
    snapshot: SqliteSnapshot, board_window: BoardWindow, after: bytes, cells_max: int
) -> Members:
    """Like `read_members`. Members without a score are indexed too, as they may get one later."""
    rule, encoding, space = board_window.board.scoring, board_window.encoding, board_window.space
    if rule.many_cells:
        members = read_projected(
            snapshot, [(board_window, names_after(snapshot, space, after, cells_max))]
        )
    else:
        members = []
        for name, slots in intact_after(snapshot, space, after, cells_max):
            members.append(_projected(space, name, encoding, rule.standing_of(slots)))
            members[-1].groups = {slot: value[2] for slot, value in slots if slot[0] in GROUP_KINDS}
    shown = map(partial(as_indexed, policy_of(snapshot.state), board_window.scope), members)
    indexed = [each for each in shown if each.composite or any((each.groups or {}).values())]
    pairs = [part for each in indexed if each.composite for part in (each.composite, each.member)]
    clamped = sum(abs(each.score) > encoding.score_limit for each in indexed)
    return Members(pairs, [], members[-1].member if members else None, clamped, indexed)


def intact_after(
    snapshot: Snapshot, space: bytes, after: bytes, cells_max: int
) -> list[tuple[bytes, list[tuple[bytes, Value]]]]:
    """Like `Snapshot.members_after`, but omits corrupt cells.

    Repair replaces corrupt cells; the projector then reads the new ones from the log.
    """
    return [
        (member, [cell for cell in slots if is_value(cell[1])])
        for member, slots in snapshot.members_after(space, after, cells_max)
    ]


def _read_totals(
    snapshot: SqliteSnapshot, board_window: BoardWindow, after: bytes, limit: int
) -> Members:
    totals, rule = (
        snapshot.totals_after(board_window.space, after, limit),
        board_window.board.scoring,
    )
    standings = [(member, rule.standing(total)) for member, total in totals]
    pairs, clamped = scored(snapshot, board_window, standings)
    return Members(pairs, [], totals[-1][0] if totals else None, clamped)


def scored(
    snapshot: SqliteSnapshot,
    board_window: BoardWindow,
    standings: Iterable[tuple[bytes, Standing | None]],
) -> tuple[list[bytes], int]:
    """Return alternating scores and members for ZADD, and the number of clamped scores."""
    encoding, scope, hides = (
        board_window.encoding,
        board_window.scope,
        policy_of(snapshot.state).hides,
    )
    pairs: list[bytes] = []
    clamped = 0
    for member, standing in standings:
        if standing is None or hides(member, scope):
            continue
        clamped += abs(standing.score) > encoding.score_limit
        pairs += (b"%d" % encoding.composite(standing.score, standing.reached_ms), member)
    return pairs, clamped


def read_standings(
    snapshot: SqliteSnapshot, board_window: BoardWindow, members: Sequence[bytes]
) -> list[Standing | None]:
    """The standings of members in a window that is not computed."""
    rule = board_window.board.scoring
    keys = [*zip(repeat(board_window.space), members)]
    if isinstance(rule, Register) and _current_board(snapshot, board_window).has_adjusted_registers:
        return _read_adjusted(snapshot, rule, keys)
    if rule.register is not None:
        slot = slot_of_one(rule.register)
        values = snapshot.values_of((*key, slot) for key in keys)
        stored = (values.get((*key, slot)) for key in keys)
        return [None if value is None else rule.standing_in(value) for value in stored]
    totals = snapshot.totals_of(keys)
    return [*map(rule.standing, map(totals.get, keys))]


def _current_board(snapshot: SqliteSnapshot, board_window: BoardWindow) -> Board:
    """The board as of a snapshot, which may have more markers than `board_window.board`."""
    return snapshot.state.catalog.find(board_window.board.name) or board_window.board


def _read_adjusted(
    snapshot: SqliteSnapshot, rule: Register, owners: Sequence[MemberKey]
) -> list[Standing | None]:
    slots = (OVERLAY_SLOT, slot_of_one(rule.register))
    values = snapshot.values_of((*owner, slot) for owner in owners for slot in slots)
    adjustments = ((owner, adjustment_in(values.get((*owner, OVERLAY_SLOT)))) for owner in owners)
    values |= snapshot.values_of(
        (*owner, slot)
        for owner, each in adjustments
        if each and each.is_correction
        for slot in each.entry_slots
    )
    cells: dict[MemberKey, dict[bytes, Value]] = {owner: {} for owner in owners}
    for key, value in values.items():
        cells[key[:2]][key[2]] = value
    return [rule.standing_from(cells[owner].get) for owner in owners]


def read_projected(
    snapshot: SqliteSnapshot, windows: Iterable[tuple[BoardWindow, Sequence[bytes]]]
) -> list[Projected]:
    """Read the given members as Redis should hold them, including those without a score."""
    projected: list[Projected] = []
    for board_window, names in windows:
        standings = zip(names, read_standings(snapshot, board_window, names), strict=True)
        members = [
            _projected(board_window.space, name, board_window.encoding, standing)
            for name, standing in standings
        ]
        if board_window.definition.groups:
            add_stored_groups(snapshot, board_window, members)
        projected += members
    return projected


def count_scanned(snapshot: SqliteSnapshot, board_window: BoardWindow) -> int:
    """How many members `read_members` scans in a window, banned ones included."""
    if board_window.board.scoring.many_cells:
        return snapshot.count_totals(board_window.space, NEVER_MS)
    return snapshot.count_members(board_window.space, TOTAL_MEMBERS_MAX)


def count_ranked(snapshot: SqliteSnapshot, board_window: BoardWindow) -> int:
    """How many members a window's sorted set should have."""
    space, state = board_window.space, snapshot.state
    rule = board_window.board.scoring
    has_unlikes = rule.keeps_actors and board_window.ends  # cells that rank no member
    if rule.selective or has_unlikes or _current_board(snapshot, board_window).has_removals:
        return _count_scored(snapshot, board_window)
    if board_window.definition.results:
        count = snapshot.count_totals(space, NEVER_MS)
    else:
        count = snapshot.count_members(space, TOTAL_MEMBERS_MAX)
        count -= len(snapshot.rows_of_member(space, DIVISIONS_MEMBER, 1))
        count -= len(erased_seat_holders(snapshot, space)) if board_window.definition.groups else 0
    if len(state.bans) > max(count, COUNTED_CELLS):  # reading the window is cheaper
        return _count_scored(snapshot, board_window)
    erased = state.erased.in_scope(ban_scope(board_window.scope))
    banned = [name for name in state.bans.hidden(board_window.scope) if not erased.closed(name)]
    standings = read_standings(snapshot, board_window, banned)
    return count - sum(standing is not None for standing in standings)


def _count_scored(snapshot: SqliteSnapshot, board_window: BoardWindow) -> int:
    count, after = 0, b""
    while True:
        page = read_members(snapshot, board_window, after, COUNTED_CELLS)
        count += len(page.scores_and_members) // 2
        if page.last is None:
            return count
        after = page.last
