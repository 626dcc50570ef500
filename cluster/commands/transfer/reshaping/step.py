"""Reads the files of an import into the stage, reshapes them, and offers them as sources."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from itertools import chain, pairwise, repeat
from pathlib import Path
from typing import NamedTuple

from cluster.commands.common.terminal import Progress
from cluster.commands.transfer.combining import Combiner
from cluster.commands.transfer.file_options import UNREAD_TIME, FileOptions
from cluster.commands.transfer.reshaping.busy_members import merge_busy_members
from cluster.commands.transfer.reshaping.columns import (
    fields_among,
    first_records,
    first_values,
    may_be_row,
    missing_columns,
    unread_times,
)
from cluster.commands.transfer.reshaping.dates import DatePlacer
from cluster.commands.transfer.reshaping.layouts import Shape, ShapedRecords
from cluster.commands.transfer.reshaping.overlaps import check_overlap, let_later_file_win
from cluster.commands.transfer.reshaping.places import Places
from cluster.commands.transfer.reshaping.rows import RowReader
from cluster.commands.transfer.reshaping.running_totals import Gains, check_for_running_totals
from cluster.commands.transfer.reshaping.stage import Stage
from cluster.commands.transfer.reshaping.times import TimeColumn
from cluster.commands.transfer.reshaping.totals import TotalRows
from cluster.commands.transfer.sources import Source
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError, MissingColumnError
from cluster.tables.fields import Field
from cluster.tables.records import Records
from cluster.tables.table import Table

UNDECIDED_ROWS_MAX = 1_000  # after so many, the rest of a file is read only with the option
PROGRESS_ROWS = 1_000


class InputFile(NamedTuple):
    """A file that can be read more than once, and its name for messages."""

    path: Path
    name: str


class FileSource(Source):
    """The reshaped rows of one file."""

    def __init__(self, stage: Stage, index: int, file: Records, *, is_renamed: bool) -> None:
        super().__init__(file.name, is_renamed, file, left_out=stage.left_out[index])
        self._stage = stage
        self._index = index

    @cached_property
    def time_column(self) -> str | None:
        """The header of the file's times, even if no option selects them."""
        assert self.file is not None
        for field in "at", UNREAD_TIME:
            if field in self.file.selected:
                return self.file.headers[field]
        return unread_times(self.file)

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error."""
        self.size = self._stage.count(self._index)
        return self._stage.rows(self._index)


class Reshaper:
    """Runs the steps that the package's description lists."""

    def __init__(
        self, stage: Stage, options: FileOptions, validator: Validator, progress: Progress
    ) -> None:
        self._stage = stage
        self._options = options
        self._validator = validator
        self._progress = progress
        self._unseen_members = set(options.skip_member)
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
        if not self._stage.problems.count:
            for member in self._unseen_members:
                self._stage.reject(f"--skip-member: no file has the member {member!r:.60}")
        self._progress("Comparing", 0, 0)
        self._compare_rows([*sources.values()])
        self._validator.rounded = self._stage.rounded()
        return sources

    def _read(self, index: int, file: InputFile, member: str | None) -> FileSource:
        stage, options, validator = self._stage, self._options, self._validator
        shape = Shape(options.columns, member, options.count_rows, options.skip_member)
        reader = partial(ShapedRecords, shape=shape)
        open_table = partial(Table, file.path, conventions=self._conventions, name=file.name)
        fields = options.fields(validator)
        may_be_snapshots = options.sum_rows and not options.is_dated
        if may_be_snapshots and (header := unread_times(open_table(fields).records)):
            fields[UNREAD_TIME] = Field((header,), required=False, is_hint=True)
        table = open_table(fields, reader=reader)
        source = FileSource(stage, index, table.records, is_renamed=any(validator.prefixes))
        stage.names[index] = source.name
        totals = TotalRows(stage, index, len(validator.decimals), options)
        problems: list[InputError] = []
        places = Places(stage.database, validator.definition)
        rows = self._row_reader(table, places)
        try:
            if self._stage_rows(index, rows, totals, table.records):
                totals.resolve(is_export=table.records.is_export)
                problems += rows.problems()
                source.warnings += rows.warnings()
        except MissingColumnError as error:
            if may_be_row(error.names):
                problems.append(InputError(str(error), ["--header NAMES"]))
            else:
                known = open_table(fields_among(error.names, fields))
                problems += missing_columns(error, fields)
                problems += self._sample(known, error.names, places)
        except InputError as error:
            problems.append(error)
        for problem in problems:
            stage.problems.add(problem)
        source.skipped = rows.skipped
        source.left_out.update(excluded=rows.excluded.total(), erased=rows.erased)
        self._unseen_members -= {*rows.excluded, *table.records.unread}
        return source

    def _sample(self, table: Table, names: Sequence[str], places: Places) -> Iterable[InputError]:
        """Note the first values of each column, and return the questions about the known ones."""
        sample = first_records(table.records)
        self._stage.problems.notes += first_values(names, sample)
        questions = map(self._row_reader(table, places).questions, sample)
        return {each.answers: each for each in chain(*questions)}.values()

    def _row_reader(self, table: Table, places: Places) -> RowReader:
        is_ordered = self._validator.rule.last_wins
        times = TimeColumn(table, self._dates, self._options, is_ordered=is_ordered)
        return RowReader(table, self._validator, times, places, self._options)

    def _stage_rows(self, index: int, rows: RowReader, totals: TotalRows, file: Records) -> bool:
        """Returns whether the file was read to its end."""
        undecided = 0
        pairs = pairwise(chain(rows.readings(index), [None]))
        for number, (reading, following) in enumerate(pairs):
            assert reading is not None
            self._stage.add(reading, is_total=totals.is_total(reading, is_last=following is None))
            if any(problem.answers for problem in reading.problems):
                undecided += 1
                if undecided == UNDECIDED_ROWS_MAX:
                    self._unseen_members.clear()
                    return False
            if number % PROGRESS_ROWS == 0:
                self._progress("Reading", file.bytes_read, file.path.stat().st_size)
        return True

    def _compare_rows(self, sources: list[FileSource]) -> None:
        stage, options, validator = self._stage, self._options, self._validator
        has_ids = bool(options.id_column)
        may_overlap = options.results and len(sources) > 1 and not has_ids
        counts_each_row = validator.rule.additive or validator.definition.results is not None
        if options.later_wins:
            let_later_file_win(stage, has_ids=has_ids)
        elif may_overlap and counts_each_row and not options.decides_overlaps:
            check_overlap(stage)
        if validator.rule.additive and options.running_totals is None and not options.count_rows:
            self._check_for_running_totals(sources)
        if stage.has_invalid_rows():
            return
        if options.running_totals:
            Gains(stage, validator, self._dates, options).replace_totals()
        if validator.adds_results and not has_ids:
            merge_busy_members(stage, self._dates, Combiner(validator.definition, results=True))

    def _check_for_running_totals(self, sources: list[FileSource]) -> None:
        """An export of past windows has the gains of each."""
        if self._options.is_dated:
            if not all(each.file and each.file.is_export for each in sources):
                check_for_running_totals(self._stage, "--running-totals")
        elif self._options.sum_rows:
            headers = [each.time_column for each in sources if each.time_column]
            if headers:
                answer = f"--running-totals --at-column {shlex.quote(headers[0])}"
                check_for_running_totals(self._stage, answer)
