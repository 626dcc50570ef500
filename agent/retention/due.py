"""Looks up which windows are due, by the rules of boards/due_marks.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from agent.boards.due_marks import DueMark, due_marks
from agent.boards.finals import PASSING_KINDS, certifiable, certified_series
from agent.boards.windows.retention_marks import series_window_of
from agent.boards.windows.series import KEYS
from agent.boards.windows.spec import name_of_id
from agent.crdt.cell import Key
from agent.crdt.fingerprint import Stored, is_intact
from agent.crdt.hybrid_clock import ms_of
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, shape_prefix
from agent.replica.state import State
from agent.store.finals import final_in
from agent.store.reads import Snapshot


class Look(NamedTuple):
    """The marks that are due, and the state of collection; see CollectorStatus.

    collected: the collected spaces of which cells or passing marks are still here.
    mended: cells that were damaged, and are not any more.
    discarded: the windows of a shard that the due marks expire without a certificate.
    """

    due_marks: Sequence[DueMark] = ()
    collected: Sequence[bytes] = ()
    held: Mapping[str, int] = {}
    mended: frozenset[Key] = frozenset()
    discarded: Sequence[bytes] = ()


def look(
    snapshot: Snapshot,
    state: State,
    now_ms: int,
    damaged: Iterable[Key],
    *,
    promises: bool,
    has_shards: bool = False,
    awaits_seeds: bool = False,
) -> Look:
    """Compare spaces with marks. `promises`: whether this agent may set marks now."""
    marks, agents = state.marks, state.ring.names()
    groups = [*marks.grouped(snapshot.spaces())]
    spaces = [group[0] for group in groups]
    due: list[DueMark] = []
    if promises and state.agent in agents:
        # These marks prove to the other shards that this one is empty (agent/finals/emptiness.py).
        proving = certified_series(state.catalog) if has_shards else set()
        due = due_marks(
            [*spaces, *sorted(proving)],
            state.catalog,
            marks,
            state.agent,
            agents,
            state.vv,
            now_ms,
            lambda series, upto: _waiting(snapshot, spaces, state, now_ms, series, upto),
        )
        if awaits_seeds:  # the ring may have unknown agents
            due = [mark for mark in due if mark.kind != Kind.ACK or mark.series not in proving]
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
    discarded = _discarded(snapshot, state, spaces, due) if has_shards else []
    return Look(due, sorted(collected), held, mended, discarded)


def _discarded(
    snapshot: Snapshot, state: State, spaces: Sequence[bytes], due: Sequence[DueMark]
) -> list[bytes]:
    """The uncertified windows that expire, if an earlier definition may have certified them."""
    upto = {mark.series: mark.window.id for mark in due if mark.kind == Kind.COLLECTED}
    discarded = []
    for space in spaces if upto else ():
        place, placed = series_window_of(space), state.catalog.placed(space)
        if place is None or place.window > upto.get(place.series, ""):
            continue
        if name_of_id(place.window) == KEYS.name:
            continue
        if (
            placed
            and max(ms_of(cell[1]) for cell in placed.board.cells.values()) < placed.closes_ms
        ):
            continue
        if not final_in(snapshot, space).certificates:
            discarded.append(space)
    return discarded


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
    now_ms: int,
    series: bytes,
    upto: str,
) -> str:
    """The oldest window of a series, up to `upto`, whose cells its final may still need.

    Some agent has not certified it; or one that it was made without came back less than `keep` ago:
    until then what it brought is listed as late, and a revision can take it in.
    """
    collected, shape, agents = (
        state.marks.collected(series),
        shape_prefix(series),
        state.ring.names(),
    )
    waiting = []
    for space in spaces:
        if not space.startswith(shape):
            continue
        place, placed = series_window_of(space), state.catalog.placed(space)
        if place is None or placed is None or place.series != series or not certifiable(placed):
            continue
        if not collected < place.window <= upto:
            continue
        final, keep_ms = final_in(snapshot, space), placed.counted.series.keep_ms or 0
        if not final.certified_by(agents) or now_ms < final.returned_ms + keep_ms:
            waiting.append(place.window)
    return min(waiting, default="")


def _is_whole(snapshot: Snapshot, key: Key) -> bool:
    """Whether a damaged cell was repaired or deleted."""
    stored = snapshot.cell(key)
    return stored is None or is_intact(Stored(*stored, 0))
