"""Decides what expires: the marks that are due, the bans to lift and the spaces to drop.

The collector and the simulator both commit the operations that these functions return.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from agent.boards.catalog import BoardWindow
from agent.boards.due_marks import DueMark, Holds, due_marks
from agent.boards.finals.protocol import PASSING_KINDS, Final, certifiable, shared_series
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.cell import Key
from agent.crdt.fingerprint import Stored, is_intact
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, shape_prefix
from agent.replica.collection import DeleteCells, DropSpaces, SetRetentionMarks
from agent.replica.features import ONE_LIST
from agent.replica.moderation import LiftExpiredBans
from agent.replica.state import State
from agent.store.lists.marks import final_in, held_in
from agent.store.reads import Snapshot

Item = TypeVar("Item")

BATCH_MAX = 200  # marks, lifted bans or spaces in one transaction


class SharedExpiry(NamedTuple):
    """What the other shards allow for the series of `shared_series`; see agent/finals/expiry.py.

    limits: by series, the newest window that may expire. Nothing of a missing series may.
    windows: those without cells here whose final standings also count. Only in shard 0.
    expired: by series, the newest window that can no longer be certified. Only in shard 0.
    known_ms: when shard 0 sent `limits`; 0 until it has, and None in shard 0. They omit a series
        that was defined later, so only what was due for deletion by then may be deleted.
    """

    limits: Mapping[bytes, str]
    windows: Collection[bytes] = ()
    expired: Mapping[bytes, str] = {}
    known_ms: int | None = None


class DueWork(NamedTuple):
    """What is due, and the state of collection; see CollectorStatus.

    operations: to be committed in this order.
    collected: the collected spaces of which cells or passing marks are still here.
    mended: cells that were corrupt, and have been repaired.
    """

    operations: Sequence[SetRetentionMarks | LiftExpiredBans] = ()
    collected: Sequence[bytes] = ()
    held: Mapping[str, int] = {}
    mended: frozenset[Key] = frozenset()


def find_due(
    snapshot: Snapshot,
    state: State,
    now_ms: int | None,
    heard_ms: int,
    *,
    damaged: Iterable[Key] = (),
    shared: SharedExpiry | None = None,
    awaits_seeds: bool = False,
) -> DueWork:
    """Compare spaces with marks. An agent that has not caught up sets no marks.

    Args:
        state: no newer than the snapshot, which thus has every write that its vector acknowledges.
        now_ms: None while the time is not confirmed, because none of this can be undone.
        heard_ms: up to when this agent has all agents' writes (heard_time.py).
    """
    marks, agents = state.marks, state.ring.names()
    groups = [*marks.grouped(snapshot.spaces())]
    spaces = [group[0] for group in groups]
    due: list[DueMark] = []
    if now_ms is not None and state.caught_up and state.agent in agents:
        # Shard 0 needs every shard's marks for these, even if it has no cells.
        series = set() if shared is None else shared_series(state.catalog)
        due = due_marks(
            [*spaces, *sorted(series)],
            state.catalog,
            marks,
            state.agent,
            agents,
            state.vv,
            now_ms,
            Holds(
                partial(_waiting, snapshot, spaces, state, heard_ms, shared or SharedExpiry({})),
                {} if shared is None else {each: shared.limits.get(each, "") for each in series},
                partial(_may_be_held, snapshot, shared),
                None if shared is None else shared.known_ms,
            ),
        )
        # An unknown agent may have entries, and an older one would expire its shard on its own.
        if awaits_seeds or state.ring.agents_lacking(ONE_LIST):
            due = [mark for mark in due if mark.kind != Kind.ACK or mark.series not in series]
    # Of a window whose members were all erased, nothing but such marks may be left here.
    collected = set(filter(marks.collects, snapshot.marked(PASSING_KINDS)))
    held: Counter[str] = Counter()
    for group in groups:
        place = series_window_of(group[0])
        if place is None:
            continue
        if marks.collects(group[0]):
            collected.update(filter(marks.collects, group))
        elif marks.closed_by(state.agent, place.series, place.window):
            held.update(dict.fromkeys(marks.behind(place.series, place.window, agents), len(group)))
    mended = frozenset(key for key in damaged if _is_whole(snapshot, key))
    lifts = map(LiftExpiredBans, _batches(state.bans.over(now_ms or 0)))
    return DueWork(
        [*map(SetRetentionMarks, _batches(due)), *lifts], sorted(collected), held, mended
    )


def removal(snapshot: Snapshot, collected: Sequence[bytes]) -> tuple[list[DeleteCells], DropSpaces]:
    """The operations that delete the first collected spaces: passing marks first, then cells."""
    spaces = tuple(collected[:BATCH_MAX])
    marks = [
        (MARKS_SPACE, space, slot)
        for space in spaces
        for slot, _ in snapshot.slots_of(MARKS_SPACE, space)
        if slot[0] in PASSING_KINDS
    ]
    return [*map(DeleteCells, _batches(marks))], DropSpaces(spaces)


def _batches(items: Sequence[Item]) -> Iterator[tuple[Item, ...]]:
    return (tuple(items[start : start + BATCH_MAX]) for start in range(0, len(items), BATCH_MAX))


def series_of_all(spaces: Iterable[bytes]) -> set[bytes]:
    """The series of some windows."""
    return {place.series for place in map(series_window_of, spaces) if place}


def _may_be_held(snapshot: Snapshot, shared: SharedExpiry | None, series: bytes) -> bool:
    """Whether a removed series may have a held window, whose cells show the moderators' acts."""
    if snapshot.state.shard and shared is not None:
        return series in shared.limits
    return series in series_of_all(held_in(snapshot))


def _waiting(
    snapshot: Snapshot,
    spaces: Sequence[bytes],
    state: State,
    heard_ms: int,
    shared: SharedExpiry,
    series: bytes,
    upto: str,
) -> str:
    """The oldest window of a series, up to `upto`, whose cells its final may still need."""
    if state.shard:
        return ""  # shard 0 has decided
    collected = max(state.marks.collected(series), shared.expired.get(series, ""))
    shape, waiting = shape_prefix(series), []
    for space in (*spaces, *shared.windows):
        if not space.startswith(shape):
            continue
        place, board_window = series_window_of(space), state.catalog.window_of(space)
        if (
            place is None
            or board_window is None
            or place.series != series
            or not certifiable(board_window)
        ):
            continue
        if not collected < place.window <= upto:
            continue
        if not has_expired(board_window, final_in(snapshot, space), state, heard_ms):
            waiting.append(place.window)
    return min(waiting, default="")


def has_expired(board_window: BoardWindow, final: Final, state: State, now_ms: int) -> bool:
    """Whether all agents have certified a window, and it can no longer be revised.

    `keep` starts again when an excluded agent returns, so that a revision can include its entries.
    A held window does not expire, and `keep` also starts again if it is released overdue.
    An agent begins no revision after this time, and deletes the window only when it has all
    agents' writes up to this time. A revision that was committed by then keeps its cells.
    """
    keep_ms = board_window.counted.series.keep_ms
    if keep_ms is None or awaits_return(final, state) or not final.certified_by(state.ring.names()):
        return False
    ends_ms = max(board_window.closes_ms, final.returned_ms) + keep_ms
    if (released_ms := max([final.released_ms or 0, *final.approvals.values()])) >= ends_ms:
        ends_ms = released_ms + keep_ms
    return not final.is_held and ends_ms <= now_ms


def awaits_return(final: Final, state: State) -> bool:
    """Whether another shard may still lack the entries of agents that a final excludes."""
    return state.shard is not None and bool(final.excluded) and final.version not in final.returns


def _is_whole(snapshot: Snapshot, key: Key) -> bool:
    """Whether a damaged cell was repaired or deleted."""
    stored = snapshot.cell(key)
    return stored is None or is_intact(Stored(*stored, 0))
