"""Looks up which windows are due, by the rules of boards/due_marks.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.boards.due_marks import DueMark, Holds, due_marks
from agent.boards.finals import PASSING_KINDS, Final, certifiable, shared_series
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.cell import Key
from agent.crdt.fingerprint import Stored, is_intact
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, shape_prefix
from agent.replica.features import ONE_LIST
from agent.replica.state import State
from agent.store.finals import final_in
from agent.store.reads import Snapshot


class SharedExpiry(NamedTuple):
    """What the other shards allow for the series of `shared_series`; see agent/finals/expiry.py.

    limits: by series, the newest window that may expire. Nothing of a missing series may.
    windows: those without cells here whose final standings also count. Only in shard 0.
    expired: by series, the newest window that can no longer be certified. Only in shard 0.
    """

    limits: Mapping[bytes, str]
    windows: Collection[bytes] = ()
    expired: Mapping[bytes, str] = {}


class Look(NamedTuple):
    """The marks that are due, and the state of collection; see CollectorStatus.

    collected: the collected spaces of which cells or passing marks are still here.
    mended: cells that were damaged, and are not any more.
    """

    due_marks: Sequence[DueMark] = ()
    collected: Sequence[bytes] = ()
    held: Mapping[str, int] = {}
    mended: frozenset[Key] = frozenset()


def look(
    snapshot: Snapshot,
    state: State,
    now_ms: int,
    damaged: Iterable[Key],
    *,
    promises: bool,
    shared: SharedExpiry | None = None,
    awaits_seeds: bool = False,
    heard_ms: int | None = None,
) -> Look:
    """Compare spaces with marks.

    Args:
        promises: whether this agent may set marks now.
        heard_ms: up to when it has all agents' writes, by default `now_ms`.
    """
    heard_ms = now_ms if heard_ms is None else heard_ms
    marks, agents = state.marks, state.ring.names()
    groups = [*marks.grouped(snapshot.spaces())]
    spaces = [group[0] for group in groups]
    due: list[DueMark] = []
    if promises and state.agent in agents:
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
    return Look(due, sorted(collected), held, mended)


def passing_marks(snapshot: Snapshot, spaces: Iterable[bytes]) -> list[Key]:
    """The marks about the finals of collected spaces that are deleted with them."""
    return [
        (MARKS_SPACE, space, slot)
        for space in spaces
        for slot, _ in snapshot.slots_of(MARKS_SPACE, space)
        if slot[0] in PASSING_KINDS
    ]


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
        place, placed = series_window_of(space), state.catalog.placed(space)
        if place is None or placed is None or place.series != series or not certifiable(placed):
            continue
        if not collected < place.window <= upto:
            continue
        if not has_expired(placed, final_in(snapshot, space), state, heard_ms):
            waiting.append(place.window)
    return min(waiting, default="")


def has_expired(placed: BoardWindow, final: Final, state: State, now_ms: int) -> bool:
    """Whether all agents have certified a window, and it can no longer be revised.

    `keep` starts again when an excluded agent returns, so that a revision can include its entries.
    An agent begins no revision after this time, and deletes the window only when it has all
    agents' writes up to this time. A revision that was committed by then keeps its cells.
    """
    keep_ms = placed.counted.series.keep_ms
    if keep_ms is None or awaits_return(final, state) or not final.certified_by(state.ring.names()):
        return False
    return max(placed.closes_ms, final.returned_ms) + keep_ms <= now_ms


def awaits_return(final: Final, state: State) -> bool:
    """Whether another shard may still lack the entries of agents that a final excludes."""
    return state.shard is not None and bool(final.excluded) and final.version not in final.returns


def _is_whole(snapshot: Snapshot, key: Key) -> bool:
    """Whether a damaged cell was repaired or deleted."""
    stored = snapshot.cell(key)
    return stored is None or is_intact(Stored(*stored, 0))
