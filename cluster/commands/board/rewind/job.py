"""Compares two states of a board window by window, and sends the members that differ."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from heapq import nlargest
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple, TypeAlias

import msgspec

from agent.boards.rules.rewind import was_merged
from agent.entry import rfc3339
from agent.limits import REWIND_MEMBERS_MAX
from agent.pairs import member_of
from agent.shards import shard_of
from cluster.commands.board.rewind.states import BackupState, Cell, LiveState, by_slot
from cluster.commands.board.rewind.windows import (
    IS_FINAL,
    MAY_BE_HELD,
    NEEDS_UPGRADE,
    Skipped,
    is_held,
    was_open,
)
from cluster.commands.common.api import Api, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError, Progress
from cluster.commands.transfer.sending import pipelined, wait_for_ranks

BATCH_BYTES = 2**20
IN_FLIGHT = 3
CELL_OVERHEAD_BYTES = 40
CHANGES_SHOWN = 10
LAG_WARNING_MS = 10_000
RESUME = "run the same command again to finish; nothing is rewound twice"
# By rule, the outcomes of members whose bad score can have kept a later result from being stored:
# `best` stores only improvements, and `sum` stores an `add` of 0 only for a member without a score.
MAY_LACK_RESULTS = {"best": ("rewound", "removed", "already_rewound"), "sum": ("removed",)}

Change: TypeAlias = tuple[bytes, list[Cell], list[Cell]]
"""A name, with its cells at the start and at the end."""


class Batch(NamedTuple):
    """Changed members of one shard."""

    shard: int
    changes: list[Change]


@dataclass(slots=True)
class WindowSummary:
    """The members per outcome in one window, and the largest changes, as the agent reports them.

    may_lack_results: how many members may have had a later result that was never stored.
    held: the window is held for review, so its final standings need a revision.
    """

    window: str
    counts: dict[str, int]
    largest: list[dict[str, Any]]
    may_lack_results: int
    held: bool = False


@dataclass(slots=True)
class Summary:
    """The outcome.

    already_finished: an earlier run without `--to` has ended the interval.
    merged_guests: how many guests were merged in the interval, in a window that is rewound.
    """

    board: str
    start: str
    end: str
    dry_run: bool
    already_finished: bool = False
    windows: list[WindowSummary] = field(default_factory=list)
    skipped: list[Skipped] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    merged_guests: int = 0

    def total(self, outcome: str) -> int:
        """The number of scores with an outcome, in all windows."""
        return sum(window.counts.get(outcome, 0) for window in self.windows)


@dataclass(frozen=True, slots=True)
class RewindJob:
    """A rewind from `start` to `end`, or to the live state if `end` is None."""

    api: Api
    board: str
    rule: str
    start: BackupState
    end: BackupState | None

    def run(self, progress: Progress, *, dry_run: bool) -> Summary:
        """Rewind every window that is open or held for review, or raise CommandError."""
        live = LiveState(self.api, self.board)
        from_ms, to_ms = self.start.time_ms, (self.end or live).time_ms
        summary = Summary(self.board, rfc3339(from_ms), rfc3339(to_ms), dry_run)
        # Running it again would also remove the entries accepted since the first run.
        if self.end is None and any(it.is_open and it.from_ms == from_ms for it in live.rewinds):
            summary.already_finished = True
            return summary
        guests = set[bytes]()
        for each in live.windows:
            if not was_open(each, from_ms, to_ms):
                continue
            outcome = self._rewind(live, each, guests, progress, dry_run=dry_run)
            has_changes = isinstance(outcome, WindowSummary) and any(outcome.counts.values())
            if each["window"] in live.buckets and not has_changes:
                continue  # also if it has just expired
            if isinstance(outcome, Skipped):
                summary.skipped.append(outcome)
            else:
                summary.windows.append(outcome)
        summary.merged_guests = len(guests)
        if self.end is None and live.lag_ms > LAG_WARNING_MS:
            summary.warnings.append(
                "this agent lags behind another region, and bad entries that it has not received"
                " remain; once it has caught up, take a backup and rewind again with --to"
            )
        is_incomplete = self.end is None and summary.total("behind")
        if summary.windows and not (dry_run or is_incomplete):
            window = min(summary.windows, key=attrgetter("held")).window  # an open one if possible
            last = self._interval(live, window) | {"members": [], "last": True}
            with_retries(lambda: self._post(last, window=window, shard=0))
        return summary

    def _interval(self, live: LiveState, window: str) -> dict[str, Any]:
        """The fields that all batches of a window share."""
        start, end = self.start, self.end or live
        earlier = (each for each in live.rewinds if each.from_ms < start.time_ms)
        return {
            "space": start.space(window) or end.space(window),
            "from_ms": start.time_ms,
            "to_ms": max(start.time_ms, end.time_ms),
            "open_ended": self.end is None,
            "unapplied_ms": max((it.to_ms for it in earlier if it not in start.rewinds), default=0),
        }

    def _post(self, batch: dict[str, Any], **query: Any) -> dict[str, Any]:
        path = f"/v1/boards/{segment(self.board)}/rewind"
        return self.api.send("POST", path, msgspec.to_builtins(batch), query)

    def _rewind(
        self,
        live: LiveState,
        listed: dict[str, Any],
        guests: set[bytes],
        progress: Progress,
        *,
        dry_run: bool,
    ) -> WindowSummary | Skipped:
        """Rewind one of `live.windows` if it accepts that. Adds its merged guests to `guests`."""
        window, held = listed["window"], is_held(listed)
        if listed["state"] != "open" and not held:
            return _skipped(live, listed)
        interval = self._interval(live, window)
        query = {"window": window, "dry_run": "true" if dry_run else None}

        def send(batch: Batch) -> dict[str, Any]:
            members = [
                {"member": name.decode(), "start": earlier, "end": later}
                for name, earlier, later in batch.changes
            ]
            return self._post(interval | {"members": members}, shard=batch.shard, **query)

        stage = f"{'Comparing' if dry_run else 'Rewinding'} {window}"
        changes = self.changes(self.end or live, window, stage, progress)
        counts, largest, positions = Counter[str](), list[dict[str, Any]](), dict[int, str]()
        try:
            for batch, response in pipelined(_batches(changes, live.shards), send, IN_FLIGHT):
                counts.update(response["counts"])
                for name, earlier, later in batch.changes:
                    if was_merged(by_slot(earlier), by_slot(later)):
                        guests.add(member_of(name))
                largest = nlargest(CHANGES_SHOWN, largest + response["largest"], itemgetter("size"))
                positions[batch.shard] = response["position"]
        except CommandError as error:
            if error.document.get("code") == "window_closed":
                return _skipped(live, listed)
            if error.document.get("code") == "feature_unsupported" and held:
                return Skipped(window, "certified", NEEDS_UPGRADE)
            hint = error.hint if dry_run else "; ".join(filter(None, (error.hint, RESUME)))
            raise CommandError(error.message, hint, error.document | {"hint": hint}) from None
        if not dry_run:
            wait_for_ranks(self.api, self.board, window, positions.values())
        outcomes = MAY_LACK_RESULTS.get(self.rule, ()) if self.end else ()
        may_lack_results = sum(counts[each] for each in outcomes)
        return WindowSummary(window, dict(counts), largest, may_lack_results, held)

    def changes(
        self, end: BackupState | LiveState, window: str, stage: str, progress: Progress
    ) -> Iterator[Change]:
        """Join both states by name. A member that is only in the start did not change."""
        earlier = self.start.members(window)
        candidate = next(earlier, None)
        cells_read, total = 0, (self.end or self.start).cell_count(window)
        for number, (name, cells) in enumerate(end.members(window)):
            while candidate is not None and candidate[0] < name:
                candidate = next(earlier, None)
            before = candidate[1] if candidate is not None and candidate[0] == name else []
            if cells and cells != before:
                yield name, before, cells
            cells_read += len(cells if self.end else before)
            if number % REWIND_MEMBERS_MAX == 0:
                progress(stage, cells_read, total)


def _skipped(live: LiveState, listed: dict[str, Any]) -> Skipped:
    """Explain a window that is closed or released, even if only since it was listed."""
    window = listed["window"]
    if listed["state"] == "certified":
        return Skipped(window, "certified", IS_FINAL)
    return Skipped(window, "closed", MAY_BE_HELD if live.has_finals(window) else IS_FINAL)


def _batches(changes: Iterable[Change], shards: int) -> Iterator[Batch]:
    pending, sizes = defaultdict[int, list[Change]](list), Counter[int]()
    for change in changes:
        name, start, end = change
        shard = shard_of(name, shards)
        pending[shard].append(change)
        sizes[shard] += sum(len(c[0]) + len(c[3]) + CELL_OVERHEAD_BYTES for c in (*start, *end))
        if len(pending[shard]) == REWIND_MEMBERS_MAX or sizes[shard] > BATCH_BYTES:
            yield Batch(shard, pending.pop(shard))
            del sizes[shard]
    yield from (Batch(*each) for each in pending.items())
