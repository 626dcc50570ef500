"""Lists the windows whose scores, final standings or reviews a change affects."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from agent.boards.catalog import Board, SlidingWindow, window_in
from agent.boards.finals.protocol import certifiable, certifies
from agent.boards.windows.series import KEYS
from agent.crdt.space import board_prefix
from agent.crdt.tier import TIERS_WINDOW
from agent.durations import duration_text
from agent.pairs import shell_word
from agent.retention.due import has_expired
from agent.retention.list_expiry import all_retentions
from agent.service.boards.generations import as_exported, exported_at_ms
from agent.service.boards.losses.access import Access, counted_as, series_access
from agent.service.boards.losses.inventory import StoredSeries, WindowIds, by_series
from agent.service.boards.losses.statement import Effect, LossKind
from agent.store.lists.marks import final_in, held_in, kept_spaces
from agent.store.snapshot import SqliteSnapshot

_EFFECTS: dict[Access, Effect] = {
    Access.DELETED: "deleted",
    Access.UNREADABLE: "unreadable",
    Access.HIDDEN: "hidden",
}


class LostWindows(NamedTuple):
    """Windows of one series that a change affects in the same way.

    consequence: what happens to them, as the end of a sentence.
    sliding: if set, this sliding window is what is lost, and `ids` are its days or hours.
    """

    kind: LossKind
    effect: Effect
    series: StoredSeries
    ids: list[str]
    consequence: str
    sliding: str = ""


def scored_windows(stored: WindowIds) -> WindowIds:
    """The windows that hold scores, rather than idempotency keys or tiers."""
    others = (KEYS.name, TIERS_WINDOW)
    return {series: ids for series, ids in stored.items() if series.name not in others}


class WindowComparison:
    """Compares a board's windows before and after a change, in a snapshot of shard 0.

    stored: the windows that have cells in any shard.
    changes_keep_finals: whether a window with `keep_finals` is added or changed.
    """

    def __init__(
        self, snapshot: SqliteSnapshot, before: Board, after: Board, stored: WindowIds, now_ms: int
    ) -> None:
        self._snapshot = snapshot
        self._marks = snapshot.state.marks
        self._before = before
        self._after = after
        self._now_ms = now_ms
        self._scored = scored_windows(stored)
        self._certified = by_series(kept_spaces(snapshot, board_prefix(before.name)))
        old_retentions = all_retentions(before, self._marks)
        self._old_keep_ms = {each.counted.marks: each.keep_ms for each in old_retentions}
        self._changed_retentions = {
            each.counted.marks: each
            for each in all_retentions(after, self._marks)
            if each not in old_retentions
        }
        self.changes_keep_finals = bool(self._changed_retentions)

    def losses(self) -> Iterator[LostWindows]:
        """All losses, by kind."""
        for series, ids in self._scored.items():
            yield from self._scores(series, ids)
        yield from self._sliding_scores()
        for series, ids in self._certified.items():
            yield from self._finals(series, ids)
        for series, ids in self._scored.items():
            yield from self._certifications(series, ids)
        yield from self._reviews()

    def _deletes(self, generation: int) -> bool:
        return self._after.has_deleted(generation) and not self._before.has_deleted(generation)

    def _leaves_use(self, series: StoredSeries) -> bool:
        old, new = counted_as(self._before, series), counted_as(self._after, series)
        return old is not None and old.shown and (new is None or not new.shown)

    def _export_command(self, generation: int, options: str) -> str:
        if generation != self._after.generation:
            options = f"--generation {generation} {options}"
        board = shell_word(self._after.name)
        return f"'tallyring board export {board} {options} --output FILE'"

    def _scores(self, series: StoredSeries, ids: list[str]) -> Iterator[LostWindows]:
        old = series_access(self._before, series, self._marks, self._now_ms)
        new = series_access(self._after, series, self._marks, self._now_ms)
        lowered = defaultdict[Access, list[str]](list)
        retained = []
        for window_id in ids:
            access = new.of(window_id)
            if access >= old.of(window_id):
                continue
            if access == Access.DELETED and self._outlives_keep(series, window_id):
                retained.append(window_id)
            else:
                lowered[access].append(window_id)
        for access, lost_ids in lowered.items():
            window = lost_ids[0] if len(lost_ids) == 1 else "ID"
            consequence = self._consequence_for_scores(series, access, window)
            yield LostWindows("scores", _EFFECTS[access], series, lost_ids, consequence)
        if retained:
            consequence = (
                "the scores are kept until the final standings are released, and then for at most"
                f" {self._new_keep(series)}"
            )
            yield LostWindows("scores", "shortened", series, retained, consequence)
        if old.lifetime_ms and new.lifetime_ms and new.lifetime_ms < old.lifetime_ms:
            remaining = [each for each in ids if new.of(each) == Access.SERVED]
            if remaining:
                earlier = duration_text(old.lifetime_ms - new.lifetime_ms)
                consequence = f"the scores expire {earlier} earlier"
                yield LostWindows("scores", "shortened", series, remaining, consequence)

    def _outlives_keep(self, series: StoredSeries, window_id: str) -> bool:
        """Whether retention keeps a window beyond the new `keep`, for example for its review."""
        space = series.space_of(window_id)
        board_window = window_in(self._after, space, window_id)
        if board_window is None or not certifiable(board_window):
            return False
        final = final_in(self._snapshot, space)
        return not has_expired(board_window, final, self._snapshot.state, self._now_ms)

    def _new_keep(self, series: StoredSeries) -> str | None:
        """The `keep` of a series after the change; None if the board no longer has the series."""
        counted = counted_as(self._after, series)
        return None if counted is None else duration_text(counted.series.keep_ms or 0)

    def _consequence_for_scores(self, series: StoredSeries, access: Access, window: str) -> str:
        if access == Access.HIDDEN:
            command = self._export_command(series.generation, f"--window {window}")
            return f"the scores are no longer served; {command} reads them"
        if access == Access.UNREADABLE:
            return "the scores can no longer be read or exported"
        deleted = "the scores are deleted permanently"
        if self._deletes(series.generation):
            return deleted
        if keep := self._new_keep(series):
            return f"{deleted}, because they are kept for only {keep}"
        return f"{deleted}, because the window is removed. Adding it again does not restore them"

    def _sliding_scores(self) -> Iterator[LostWindows]:
        """Sliding windows store nothing themselves, and are read only in the latest generation."""
        before = self._before
        exported = as_exported(before, before.generation)
        if exported is None:
            return
        old = Access.HIDDEN if before.retired else Access.SERVED
        for sliding in exported.slidings:
            counted = sliding.counted
            series = StoredSeries(before.generation, counted.series.name, counted.prefix)
            buckets = counted.series.recent(exported_at_ms(before, self._now_ms), sliding.buckets)
            stored_ids = set(self._scored.get(series, ()))
            opens_ms = before.opens.get(series.name)
            ids = [
                each.id
                for each in buckets
                if each.id in stored_ids and (opens_ms is None or opens_ms <= each.start_ms)
            ]
            if ids and (new := self._sliding_access(sliding, series, ids[0])) < old:
                consequence = self._consequence_for_scores(series, new, sliding.name)
                yield LostWindows("scores", _EFFECTS[new], series, ids, consequence, sliding.name)

    def _sliding_access(self, sliding: SlidingWindow, series: StoredSeries, oldest: str) -> Access:
        after = self._after
        if series_access(after, series, self._marks, self._now_ms).of(oldest) == Access.DELETED:
            return Access.DELETED
        if after.generation != series.generation:
            return Access.UNREADABLE
        if after.retired:
            return Access.HIDDEN
        return Access.SERVED if sliding.name in after.window_names() else Access.UNREADABLE

    def _finals(self, series: StoredSeries, ids: list[str]) -> Iterator[LostWindows]:
        deleted = "the final standings are deleted permanently"
        if self._deletes(series.generation):
            yield LostWindows("finals", "deleted", series, ids, deleted)
        elif retention := self._changed_retentions.get(series.marks):
            keep = duration_text(retention.keep_ms)
            schedule = retention.counted.series
            ended = schedule.latest_ended(self._now_ms - retention.keep_ms)
            expired = schedule.latest_closed(self._now_ms - (schedule.keep_ms or 0))
            unrevisable = max(expired.id if expired else "", self._marks.collected(series.marks))
            newest_due = min(unrevisable, ended.id if ended else "")
            due = [window.id for window in retention.deletable(self._snapshot, newest_due)]
            if due:
                consequence = f"{deleted}, because keep_finals is {keep}"
                yield LostWindows("finals", "deleted", series, due, consequence)
            remaining = sorted(set(ids).difference(due))
            old_keep_ms = self._old_keep_ms.get(series.marks)
            if remaining and (old_keep_ms is None or retention.keep_ms < old_keep_ms):
                consequence = f"the final standings expire {keep} after their window's end"
                yield LostWindows("finals", "shortened", series, remaining, consequence)
        elif self._leaves_use(series) or (
            self._before.generation == series.generation < self._after.generation
        ):
            command = self._export_command(series.generation, "--final --window ID")
            consequence = f"the final standings cannot be revised any more; {command} reads them"
            yield LostWindows("finals", "hidden", series, ids, consequence)

    def _certifications(self, series: StoredSeries, ids: list[str]) -> Iterator[LostWindows]:
        """The windows that would have been certified, including the open one."""
        old = counted_as(self._before, series)
        new = counted_as(self._after, series)
        if not (old and certifies(self._before, old)) or (new and certifies(self._after, new)):
            return
        certified = set(self._certified.get(series, ()))
        collected = self._marks.collected(series.marks)
        uncertified = (each for each in ids if each > collected and each not in certified)
        pending = [
            window.id
            for window in filter(None, map(old.series.window, uncertified))
            if window.start_ms >= old.opens_ms and not old.is_past(window)
        ]
        if pending:
            consequence = "no final standings will be certified"
            yield LostWindows("certification", "cancelled", series, pending, consequence)

    def _reviews(self) -> Iterator[LostWindows]:
        held = by_series(held_in(self._snapshot, board_prefix(self._before.name)))
        for series, ids in held.items():
            if self._deletes(series.generation):
                consequence = "held for review, and never released"
                yield LostWindows("review", "deleted", series, ids, consequence)
            elif self._leaves_use(series):
                consequence = "held for review; after this change it cannot be revised"
                yield LostWindows("review", "cancelled", series, ids, consequence)
