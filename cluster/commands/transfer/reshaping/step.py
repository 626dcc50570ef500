"""Reads the files of an import into the stage, reshapes them, and offers them as sources."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing
from functools import partial
from itertools import chain, pairwise, repeat
from pathlib import Path
from typing import NamedTuple

from cluster.commands.transfer.combining import Combiner
from cluster.commands.transfer.file_options import RESULT_TIMES, FileOptions
from cluster.commands.transfer.reshaping.busy_members import merge_busy_members
from cluster.commands.transfer.reshaping.columns import suggest_columns
from cluster.commands.transfer.reshaping.dates import DatePlacer
from cluster.commands.transfer.reshaping.layouts import Shape, ShapedRecords
from cluster.commands.transfer.reshaping.overlaps import check_overlap, let_later_file_win
from cluster.commands.transfer.reshaping.places import Places
from cluster.commands.transfer.reshaping.rows import RowReader
from cluster.commands.transfer.reshaping.running_totals import Gains, check_for_running_totals
from cluster.commands.transfer.reshaping.stage import Stage
from cluster.commands.transfer.reshaping.times import TimeColumn
from cluster.commands.transfer.reshaping.totals import TotalRows
from cluster.commands.transfer.retries import Progress
from cluster.commands.transfer.spool import Row, temporary_database
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError, MissingColumnError
from cluster.tables.records import Records
from cluster.tables.table import Table

UNDECIDED_ROWS_MAX = 1_000  # after so many, the rest of a file is read only with the option
PROGRESS_ROWS = 1_000


class InputFile(NamedTuple):
    """A file that can be read more than once, and its name for messages."""

    path: Path
    name: str


class FileSource:
    """The reshaped rows of one file, as a `Source`."""

    def __init__(self, stage: Stage, index: int, records: Records, *, is_renamed: bool) -> None:
        self.name = records.name
        self.warnings: list[str] = []
        self.skipped = 0
        self.left_out = stage.left_out[index]
        self.file: Records | None = records
        self.is_renamed = is_renamed
        self._stage = stage
        self._index = index
        self._records = records
        self._done = self._count = 0

    @property
    def has_times(self) -> bool:
        """Whether the file has a column of times, even if it is not read."""
        return "at" in self._records.selected or self._has_unread_times()

    def is_dated(self, row: Row) -> bool:
        """Whether the row has a time, or the file has a column of times that is not read."""
        return row.at_ms is not None or self._has_unread_times()

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error."""
        self._count = self._stage.count(self._index)
        for row in self._stage.rows(self._index):
            self._done += 1
            yield row

    def progress(self) -> tuple[int, int]:
        """Return the number of rows that were yielded, and of all."""
        return self._done, self._count

    def _has_unread_times(self) -> bool:
        return any(map(self._records.unread_column, RESULT_TIMES))


class Reshaper:
    """Runs the steps that the package's description lists."""

    def __init__(
        self, stage: Stage, options: FileOptions, validator: Validator, progress: Progress
    ) -> None:
        self._stage = stage
        self._options = options
        self._validator = validator
        self._progress = progress
        self._conventions = options.conventions(validator.definition)
        self._dates = DatePlacer(
            tuple(validator.definition.windows),
            self._conventions.zone,
            options.time_of_day.time() if options.time_of_day else None,
            options.clock_change,
        )

    def sources(self, files: Mapping[int, InputFile]) -> dict[int, FileSource]:
        """Reshape the files, which are keyed by their index among the import's sources."""
        named = self._options.member
        members = named if len(named) > 1 else repeat(next(iter(named), None))
        sources = {
            index: self._read(index, file, member)
            for (index, file), member in zip(files.items(), members, strict=False)
        }
        if not self._stage.has_problems():
            self._progress("Comparing", 0, 0)
            self._compare_rows([*sources.values()])
        self._validator.rounded = self._stage.rounded()
        return sources

    def _read(self, index: int, file: InputFile, member: str | None) -> FileSource:
        stage, options, validator = self._stage, self._options, self._validator
        reader = partial(ShapedRecords, shape=Shape(options.columns, member, options.count_rows))
        table = Table(file.path, options.fields(validator), self._conventions, file.name, reader)
        source = FileSource(stage, index, table.records, is_renamed=any(validator.prefixes))
        stage.names[index] = source.name
        times = TimeColumn(table, self._dates, options, is_ordered=validator.rule.last_wins)
        totals = TotalRows(stage, index, len(validator.decimals), options)
        with closing(temporary_database()) as database:
            rows = RowReader(
                table, validator, times, Places(database, validator.definition), options
            )
            try:
                if self._stage_rows(index, rows, totals, table.records):
                    totals.resolve()
                    assert isinstance(table.records, ShapedRecords)
                    source.warnings = [*table.records.warnings.values(), *rows.warnings()]
                    stage.doubts += times.doubts()
                    for problem in times.problems():
                        stage.add_problem(index, problem)
            except MissingColumnError as error:
                stage.add_problem(index, suggest_columns(error, table.records, options, validator))
            except InputError as error:
                stage.add_problem(index, error)
        source.skipped = rows.skipped
        source.left_out.update(excluded=rows.excluded)
        return source

    def _stage_rows(self, index: int, rows: RowReader, totals: TotalRows, file: Records) -> bool:
        """Returns whether the file was read to its end."""
        undecided = 0
        pairs = pairwise(chain(rows.readings(index), [None]))
        for number, (reading, following) in enumerate(pairs):
            assert reading is not None
            self._stage.add(reading, totals.judge(reading, is_last=following is None))
            if reading.problem and reading.problem.suggested:
                undecided += 1
                if undecided == UNDECIDED_ROWS_MAX:
                    return False
            if number % PROGRESS_ROWS == 0:
                self._progress("Reading", file.bytes_read, file.path.stat().st_size)
        return True

    def _compare_rows(self, sources: list[FileSource]) -> None:
        stage, options, validator = self._stage, self._options, self._validator
        is_sum = validator.rule.additive
        has_ids = bool(options.id_column)
        may_overlap = options.results and len(sources) > 1 and not has_ids
        if options.later_wins:
            let_later_file_win(stage, has_ids=has_ids)
        elif is_sum and may_overlap and not (options.sum_rows or options.running_totals):
            check_overlap(stage)

        has_series = options.is_dated or (options.sum_rows and any(s.has_times for s in sources))
        if options.running_totals:
            Gains(stage, validator, self._dates, options).replace_totals()
        elif is_sum and has_series and options.running_totals is None and not options.count_rows:
            check_for_running_totals(stage)

        if validator.adds_results and not has_ids and not stage.has_problems():
            merge_busy_members(stage, self._dates, Combiner(validator.definition, results=True))
