"""Runs an import: spool and validate every row, then send batches that are safe to repeat."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from agent.boards.score_format import ScoreFormat
from agent.limits import DATA_TOTAL_BYTES_MAX
from cluster.commands.api import Api, segment
from cluster.commands.terminal import CommandError, plural, safe
from cluster.commands.transfer.retries import TRANSIENT_CODES, Progress, with_retries
from cluster.commands.transfer.sources import Source
from cluster.commands.transfer.spool import Row, Spool
from cluster.tables.records import InputError

BATCH_ROWS = 1_000
IN_FLIGHT = 3
ERRORS_SHOWN_MAX = 20
NOTHING_WRITTEN = "nothing was imported"
PARTLY_WRITTEN = "the import is incomplete; run it again to finish, no row counts twice"


@dataclass(slots=True)
class Summary:
    """The outcome. The counts from `duplicates` to `too_late` add up to `rows`.

    `closed` counts the results that missed each closed window; `too_late` those that missed all.
    """

    board: str
    window: str | None
    dry_run: bool
    rows: int = 0
    duplicates: int = 0
    imported: int = 0
    unchanged: int = 0
    superseded: int = 0
    erased: int = 0
    too_late: int = 0
    closed: dict[str, int] = field(default_factory=dict)


@dataclass
class Import:
    """An import of current scores into `window`, or of dated results if `window` is None."""

    api: Api
    board: str
    window: str | None
    score_format: ScoreFormat
    source: Source
    progress: Progress

    def __post_init__(self) -> None:
        """Start without errors."""
        self._path = f"/v1/boards/{segment(self.board)}"
        self._errors: list[str] = []
        self._error_count = 0

    def run(self, spool: Spool, *, dry_run: bool) -> Summary:
        """Import the source through an empty spool, or raise CommandError."""
        self._fill(spool)
        self._raise_errors(NOTHING_WRITTEN)
        if self.window is not None:
            # Only the agent's clock remains to be checked. The ID pins the window past midnight.
            self.window = self._send([spool.newest()], 1, dry_run=True).window
        elif not dry_run:  # results can conflict with stored ones
            self._send(spool, len(spool), dry_run=True)
        summary = self._send(spool, len(spool), dry_run=dry_run)
        summary.rows, summary.duplicates = spool.added, spool.added - len(spool)
        return summary

    def _fill(self, spool: Spool) -> None:
        try:
            for number, row in enumerate(self.source.rows()):
                if isinstance(row, InputError):
                    self._reject(str(row))
                elif (earlier_line := spool.add(row)) is not None:
                    self._reject(f"{self._place(row)}: {_conflict(row, earlier_line)}")
                if number % BATCH_ROWS == 0:
                    self.progress("Reading", *self.source.progress())
        except InputError as error:
            self._reject(str(error))
        if not spool.added and not self._errors:
            self._reject(f"{self.source.name}: contains no rows")

    def _send(self, rows: Iterable[Row], total: int, *, dry_run: bool) -> Summary:
        summary = Summary(self.board, self.window, dry_run)
        outcome = NOTHING_WRITTEN if dry_run else PARTLY_WRITTEN
        positions: deque[str] = deque(maxlen=IN_FLIGHT)
        try:
            for batch, response in self._responses(rows, dry_run=dry_run):
                self._count(summary, batch, response.result())
                positions.append(response.result()["position"])
                self.progress("Validating" if dry_run else "Importing", summary.rows, total)
        except CommandError as error:
            hint = f"{error.hint}; {outcome}" if error.hint else outcome
            raise CommandError(error.message, hint, error.document | {"hint": hint}) from None
        self._raise_errors(NOTHING_WRITTEN if dry_run else "the other rows were imported")
        if not dry_run:
            self._wait_for_ranks(positions)
        return summary

    def _responses(
        self, rows: Iterable[Row], *, dry_run: bool
    ) -> Iterator[tuple[list[Row], Future[dict[str, Any]]]]:
        pending = deque[tuple[list[Row], Future[dict[str, Any]]]]()
        with ThreadPoolExecutor(IN_FLIGHT) as pool:
            for batch in _batches(rows):
                request = partial(self._post, batch, dry_run=dry_run)
                pending.append((batch, pool.submit(with_retries, request)))
                if len(pending) == IN_FLIGHT:
                    yield pending.popleft()
            yield from pending

    def _post(self, batch: list[Row], *, dry_run: bool) -> dict[str, Any]:
        path = f"{self._path}/import/{'results' if self.window is None else 'scores'}"
        query = {"window": self.window, "dry_run": "true" if dry_run else None}
        response = self.api.send("POST", path, {"entries": [*map(self._entry, batch)]}, query)
        for problem in response["refused"]:
            if problem["code"] in TRANSIENT_CODES:
                raise CommandError(problem["detail"], document=problem)
        return response

    def _entry(self, row: Row) -> dict[str, Any]:
        entry: dict[str, Any] = {"member": row.member, "score": self.score_format.show(row.score)}
        if row.at_ms is not None:
            entry["at"] = row.at_ms
        if row.key:
            entry["key"] = row.key
        if row.data is not None:
            entry["data"] = json.loads(row.data)
        return entry

    def _count(self, summary: Summary, batch: list[Row], response: dict[str, Any]) -> None:
        summary.window = response["window"]
        summary.rows += len(batch)
        summary.imported += response["imported"]
        summary.unchanged += response["unchanged"]
        summary.superseded += response["superseded"]
        for window, count in response["closed"].items():
            summary.closed[window] = summary.closed.get(window, 0) + count
        for problem in response["refused"]:
            if problem["code"] == "member_erased":
                summary.erased += 1
            elif problem["code"] == "window_closed" and self.window is None:
                summary.too_late += 1
            else:
                place = self._place(batch[problem["index"]])
                self._reject(f"{place}: {problem['detail']} ({problem['code']})")

    def _wait_for_ranks(self, positions: Iterable[str]) -> None:
        """Let the next command see the import. The rows are durable even if Redis is down."""
        read = partial(self.api.get, f"{self._path}/entries", window=self.window, limit=1)
        with suppress(CommandError):
            for position in positions:
                with_retries(partial(read, after=position))

    def _place(self, row: Row) -> str:
        suffix = row.line or f" member {row.member!r:.60}"
        return f"{self.source.name}:{suffix}"

    def _reject(self, message: str) -> None:
        self._error_count += 1
        if len(self._errors) < ERRORS_SHOWN_MAX:
            self._errors.append(message)

    def _raise_errors(self, outcome: str) -> None:
        if not self._errors:
            return
        detail = f"{plural(self._error_count, 'problem')} in the source; {outcome}"
        lines = [detail, *map(safe, self._errors)]
        if self._error_count > len(self._errors):
            lines.append(f"and {self._error_count - len(self._errors):,} more")
        document = {"detail": detail, "count": self._error_count, "errors": self._errors}
        raise CommandError("\n  ".join(lines), document=document)


def _conflict(row: Row, earlier_line: int) -> str:
    if not row.line:
        return "the score changed while the set was read; stop its writers first"
    conflict = f"member {row.member!r:.60} has different values in line {earlier_line}"
    if row.key:
        return f"{conflict} for the same ID {row.key!r:.60}"
    return f"{conflict}; keep one row per member, or pass --results"


def _batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    batch: list[Row] = []
    data_bytes = 0
    for row in rows:
        batch.append(row)
        data_bytes += len(row.data or "")
        if len(batch) == BATCH_ROWS or data_bytes > DATA_TOTAL_BYTES_MAX // 2:
            yield batch
            batch, data_bytes = [], 0
    if batch:
        yield batch
