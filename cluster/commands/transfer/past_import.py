"""Runs `board import --past`, which stops before writing if rows would miss a window."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from operator import attrgetter
from typing import Any, ClassVar

from agent.boards.windows.zones import DAY_MS
from agent.limits import BATCH_ENTRIES_MAX
from agent.pairs import shell_word
from cluster.commands.common.terminal import CommandError, plural, typed
from cluster.commands.transfer.importing import SUM_OR_COPIES, SUM_OR_PAGES, Import, Summary
from cluster.commands.transfer.spool import Row, Spool

SUM_BATCH_ROWS = 2_000
KEEP_DAYS_MAX = 3_660
KEEP_SPARE_DAYS = 30  # in a suggested `keep`, so that the oldest rows do not expire at once
NO_UNDO = (
    "this import cannot be undone: only a `sum` board can undo one. Check the columns with"
    " --dry-run, or import into a new board first"
)
ONLY_RETRACTION = (
    "this import cannot be undone, because the board keeps results. Wrong rows can only be"
    " retracted one by one, and their IDs can then never be imported again"
)
OVERLAPPING_EXPORTS = (
    "for exports that overlap, name all of them, the oldest first, with --later-wins --replace; if"
    " the earlier import was wrong, repeat its command with --undo"
)
_CAUSES = {
    "certified": "they have final standings or are about to, and an import never changes those",
    "closing": "they are in their grace period; import again when it has ended",
    "unconfirmed": "a region has not been heard from since they closed, and may have entries to"
    " certify; import again when it is reachable",
    "added_later": "they began before the window was added to the board; only a new board can"
    " take these rows",
    "league": "the ended windows of a league take no imports",
}


class PastImport(Import):
    """An import of dated results that includes ended windows."""

    too_late_remedy = "check the dates"
    missed_detail: ClassVar[str] = "some windows cannot take their rows"
    partial_hint: ClassVar[str] = "pass --partial to import the rows into their other windows"
    kept_score_note: ClassVar[str] = "which is taken to include these rows"

    def __post_init__(self) -> None:
        """Select the route."""
        super().__post_init__()
        self._kind = "past"
        self._stores_sums = self.definition.rule_type.plain_total
        self._scores_kept = Counter[str]()
        self._running: set[str] = set()

    def _confirm_risks(self) -> None:
        if not self._stores_sums:
            self.confirm(f"The rows would be added to {self.board} permanently.")

    def _add(self, spool: Spool, row: Row) -> None:
        if not self._stores_sums or self.options.id_column:  # a repeated ID is a duplicate
            if earlier := spool.add(row):
                self._resolve(spool, earlier, row)
        elif earlier := spool.add(row, may_repeat=False):
            if not (self.options.adds_rows or self.options.pages) and earlier.source == row.source:
                cause = f"{row.member!r:.60} has another row of this time in line {earlier.line}"
                self._reject(f"{self._place(row)}: {cause}; {SUM_OR_COPIES}", SUM_OR_PAGES)
            self._combined += 1
            self._combine(spool, earlier, row)

    def _batches(self, rows: Iterable[Row]) -> Iterator[list[Row]]:
        """On a board that stores sums, one request has all rows of a member."""
        if not self._stores_sums:
            yield from super()._batches(rows)
            return
        batch: list[Row] = []
        for member, group in groupby(rows, attrgetter("member")):
            own = [row._replace(key="") for row in islice(group, BATCH_ENTRIES_MAX + 1)]
            if len(own) > BATCH_ENTRIES_MAX:
                other_remedy = ", or omit --id-column" * bool(self.options.id_column)
                self._reject(
                    f"{self._place(own[0])}: {member!r:.60} has more than the limit of"
                    f" {BATCH_ENTRIES_MAX:,} results per member; import one period after"
                    f" another{other_remedy}"
                )
                continue
            if batch and len(batch) + len(own) > SUM_BATCH_ROWS:
                yield batch
                batch = []
            batch += own
        if batch:
            yield batch

    def _send(
        self, rows: Iterable[Row], total: int, *, dry_run: bool, may_be_export: bool = False
    ) -> Summary:
        self._scores_kept.clear()
        summary = super()._send(rows, total, dry_run=dry_run, may_be_export=may_be_export)
        missed = [*map(self._describe, summary.missed)]
        if missed and not self.options.partial:
            outcome = self.wording.nothing_written if dry_run else "the other windows were changed"
            detail, hint = f"{self.missed_detail}; {outcome}", self.partial_hint
            document = {"detail": detail, "hint": hint, "errors": missed}
            message = "\n  ".join([detail, *missed])
            raise CommandError(message, hint, document | {"missed": summary.missed})
        summary.warnings += missed
        summary.warnings += [
            f"{window} keeps the imported or corrected score of {plural(members, 'member')},"
            f" {self.kept_score_note}"
            for window, members in sorted(self._scores_kept.items())
        ]
        if not self._stores_sums:
            summary.warnings.append(NO_UNDO if self.definition.results is None else ONLY_RETRACTION)
        if self._running:
            limit = ", and can be undone only until those close" * self._stores_sums
            summary.warnings.append(
                f"rows of running windows will be part of their final standings and prizes{limit}:"
                f" {', '.join(sorted(self._running))}"
            )
        self.warn(summary.warnings)
        return summary

    def _count(self, summary: Summary, batch: list[Row], response: dict[str, Any]) -> None:
        refused = response["refused"]
        if self._stores_sums:
            refused = [*_once_per_member(batch, refused)]
        super()._count(summary, batch, response | {"refused": refused})
        self._scores_kept.update(response["scores_kept"])
        self._running.update(response["running"])
        known = {(each["name"], each["cause"]): each for each in summary.missed}
        for new in response["missed"]:
            if old := known.get((new["name"], new["cause"])):
                old["rows"] += new["rows"]
                old["first"] = min(old["first"], new["first"])
                old["last"] = max(old["last"], new["last"])
                old["age_ms"] = max(old["age_ms"], new["age_ms"])
            else:
                summary.missed.append(new)

    def _describe(self, missed: dict[str, Any]) -> str:
        windows = " to ".join(dict.fromkeys((missed["first"], missed["last"])))
        cause = _CAUSES.get(missed["cause"]) or self._keep_advice(missed)
        return f"{missed['name']} misses {plural(missed['rows'], 'row')} of {windows}: {cause}"

    def _keep_advice(self, missed: dict[str, Any]) -> str:
        name, days = missed["name"], missed["age_ms"] // DAY_MS + 1
        if name.startswith("last:"):
            return "they were deleted before the window was added; only a new board can take them"
        if days > KEEP_DAYS_MAX:
            return f"they are older than its `keep`, whose limit is {KEEP_DAYS_MAX}d"
        option = f"--window {name},keep={min(days + KEEP_SPARE_DAYS, KEEP_DAYS_MAX)}d"
        if missed["cause"] == "deleted":
            return (
                "they were older than its `keep`, and have expired permanently; only a new or reset"
                f" board with {option} can take them"
            )
        command = f"{typed('tallyring')} board update {shell_word(self.board)} {option}"
        return f"they are older than its `keep`; to keep them, first run '{command}'"


def _once_per_member(batch: list[Row], refused: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """A member's rows are rejected together, which is one problem. Skipped rows are all counted."""
    reported = set[str]()
    for problem in refused:
        member = batch[problem["index"]].member
        if problem["code"] in ("member_erased", "window_closed"):
            yield problem
        elif member not in reported:
            reported.add(member)
            hint = (problem.get("hint") or "").replace("`replace`", "--replace")
            detail = f"the rows of {member!r:.60}: {problem['detail']}"
            overlap = OVERLAPPING_EXPORTS * (problem["code"] == "import_conflict")
            yield problem | {"detail": "; ".join(filter(None, (detail, hint, overlap)))}
