"""Suggests the options for a file that lacks a required column, from its first rows."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Literal, NamedTuple

from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.reshaping.layouts import is_time
from cluster.commands.transfer.reshaping.total_labels import is_total_label
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError, MissingColumnError, Options
from cluster.tables.fields import Field, normalized, not_among
from cluster.tables.headers import NUMBER
from cluster.tables.numbers import number_readings
from cluster.tables.records import Record, Records

SAMPLED_ROWS = 200
SAMPLED_COLUMNS = 50
_ENTITY = r"(member|player|user|account|item|page|post|video|team|clan|product|article)"
# In each list, an earlier pattern is a stronger sign.
_MEMBER_HEADERS = [rf"^{_ENTITY}_?id$|^uid$", rf"^{_ENTITY}_?(name)?$", "path|url|slug|name"]
_SCORE_HEADERS = ["score|points|xp", "views|plays|downloads|count|value|amount|total|sum"]
_TIME_HEADERS = ["date|time|_at$|^ts$", "day|hour|week|month|quarter|year|period"]
_METRIC_HEADER = re.compile(r"(\w+_)?(score|points|xp|(page)?views|visits|visitors|users|sessions)")
_ID_HEADER = re.compile(r"(^|_)u?id$")
_RANK_HEADER = re.compile(r"#|no\.?|rank|place|position|pos|index|unnamed:_\d+")
_ONE_OR_MANY = (
    "if all rows belong to one member, name it with --member; if each column is a member, pass"
    " --columns members"
)
_ALTERNATIVES = {
    "--member": _ONE_OR_MANY,
    "--count-rows": "if each row counts as 1, pass --count-rows",
    "members": _ONE_OR_MANY,
    "dates": "if each column is a date, pass --columns dates",
}


class _Column(NamedTuple):
    """A column's header, what most of its sampled cells hold, and those that are not empty."""

    name: str
    kind: Literal["time", "number", "text"]
    cells: list[str]

    @property
    def header(self) -> str:
        return normalized(self.name)

    @property
    def is_unique(self) -> bool:
        return len(set(self.cells)) == len(self.cells)


def suggest_columns(
    error: MissingColumnError, records: Records, options: FileOptions, validator: Validator
) -> InputError:
    """The same error with suggested options, or `error` itself if no reading is plausible."""
    names = [name for name in error.names if name]
    required = {name: field for name, field in records.fields.items() if field.required}
    missing = {name: field for name, field in required.items() if not field.matches(names)}
    chosen = {"member": options.member_column, "score": options.score_column}
    chosen |= {"at": options.at_column}
    if any(chosen.get(name, True) for name in missing):
        return error
    if _is_row(names, required):
        header = _header_for(names, required)
        return InputError(str(error), {"--header": header}) if header else error
    try:
        columns = _sample(records, names[:SAMPLED_COLUMNS])
    except InputError:
        return error
    guess = _Guess(columns, required, missing)
    stem = records.path.stem  # as --member, the name of a column would be taken for a mistake
    member = records.path.name if Field((stem,)).matches(names) else stem
    suggested = guess.options(member, is_sum=validator.rule.additive)
    if not suggested:
        return error
    cause = f"no column {not_among([*missing.values()], names)}"
    for flag, value in suggested.items():
        if alternative := _ALTERNATIVES.get(str(value) if flag == "--columns" else flag):
            cause += f"; {alternative}"
    return InputError(f"{error.place}: {cause}", suggested)


def _is_row(names: Sequence[str], required: Mapping[str, Field]) -> bool:
    """Whether the line is more likely the first row of a file without a header."""
    if any(field.matches(names) for field in required.values()):
        return False
    times = sum(map(is_time, names))
    return times == 1 or any(NUMBER.fullmatch(name) and not is_time(name) for name in names)


def _header_for(cells: Sequence[str], required: Mapping[str, Field]) -> str | None:
    """Name the cells of a row by their kinds, if each required field gets exactly one."""
    field_by_kind = {"time": "at", "number": "score", "text": "member"}
    fields = [field_by_kind[_kind_of("", [cell])] for cell in cells]
    if sorted(fields) != sorted(required):
        return None
    return ",".join(required[field].headers[0] for field in fields)


def _sample(records: Records, names: Sequence[str]) -> list[_Column]:
    fields = {name: Field((name,), is_hint=True) for name in names}
    rows = [*islice(records.with_fields(fields), SAMPLED_ROWS)]
    plain_rows = [row for row in rows if not _is_total(row)] or rows
    columns = []
    for name in names:
        cells = [str(row.values[name]).strip() for row in plain_rows if not row.is_blank(name)]
        columns.append(_Column(name, _kind_of(name, cells), cells))
    return columns


def _is_total(row: Record) -> bool:
    return any(is_total_label(str(value)) for value in row.values.values())


def _kind_of(name: str, cells: Sequence[str]) -> Literal["time", "number", "text"]:
    """A number such as 2026 is a time only under a header that says so."""
    is_numeric = 2 * sum(map(_is_number, cells)) >= len(cells)
    may_be_time = not is_numeric or re.search("|".join(_TIME_HEADERS), normalized(name))
    if may_be_time and 2 * sum(map(is_time, cells)) > len(cells):
        return "time"
    return "number" if is_numeric else "text"


def _is_number(cell: str) -> bool:
    try:
        return bool(number_readings(cell, durations=True))
    except ValueError:
        return False


class _Guess:
    """Gives each missing field one of the columns that no other field has."""

    def __init__(
        self, columns: list[_Column], required: Mapping[str, Field], missing: Mapping[str, Field]
    ) -> None:
        names = [column.name for column in columns]
        self._missing = missing
        self._is_dated = "at" in required
        self._assigned = {
            name: columns[indexes[0]]
            for name, field in required.items()
            if (indexes := field.matches(names))
        }
        self._free = [
            column
            for column in columns
            if column not in self._assigned.values() and not _RANK_HEADER.fullmatch(column.header)
        ]
        self._suggested: dict[str, str | bool] = {}

    def options(self, file_name: str, *, is_sum: bool) -> Options:
        """The options that supply all missing fields; empty if one has no plausible column."""
        dates = [column for column in self._free if is_time(column.name)]
        if "score" in self._missing and len(dates) > 1 and "at" not in self._assigned:
            self._free = [column for column in self._free if column not in dates]
            return self._suggested | {"--columns": "dates"} if self._find_member() else {}
        if "at" in self._missing and not self._take("at", self._of_kind("time"), _TIME_HEADERS):
            return {}
        if not self._find_member():
            if "score" in self._missing and self._has_members_as_columns():
                return self._suggested | {"--columns": "members"}
            if not self._is_dated:
                return {}
            self._suggested["--member"] = file_name if file_name != "-" else "NAME"
        if "score" in self._missing and not self._take("score", self._amounts(), _SCORE_HEADERS):
            if not is_sum or self._is_one_row_per_member():
                return {}
            self._suggested["--count-rows"] = True
        return self._suggested

    def _find_member(self) -> bool:
        """Prefer a telling header, and then the fullest column with the most different texts."""
        if "member" not in self._missing:
            return True
        ids = [
            column
            for column in self._of_kind("number")
            if re.search("|".join(_MEMBER_HEADERS[:2]), column.header)
            or _ID_HEADER.search(column.header)
        ]
        texts = self._of_kind("text")
        texts.sort(key=lambda column: (len(column.cells), len(set(column.cells))), reverse=True)
        candidates = [*texts, *ids]
        if self._has_unique_times():  # then a weekday or a note is no member
            telling = "|".join((*_MEMBER_HEADERS, _ID_HEADER.pattern))
            candidates = [
                each
                for each in candidates
                if re.search(telling, each.header) or len(set(each.cells)) == 1
            ]
        candidates.sort(key=lambda column: column.header == "id")  # often the row's own
        return self._take("member", candidates, _MEMBER_HEADERS)

    def _has_members_as_columns(self) -> bool:
        """Unlike the metrics of one member, such as `visitors` and `pageviews`."""
        amounts, times = self._amounts(), self._assigned.get("at")
        has_metric = any(_METRIC_HEADER.fullmatch(column.header) for column in amounts)
        return len(amounts) > 1 and times is not None and times.is_unique and not has_metric

    def _has_unique_times(self) -> bool:
        """Whether each row is a whole day or so, unlike the rows of single events."""
        column = self._assigned.get("at")
        if column is None or not column.is_unique:
            return False
        return (
            len(column.cells) > 2 and len({cell[-5:] for cell in column.cells if ":" in cell}) < 2
        )

    def _is_one_row_per_member(self) -> bool:
        member = self._assigned.get("member")
        return not self._is_dated and member is not None and member.is_unique

    def _of_kind(self, kind: str) -> list[_Column]:
        return [column for column in self._free if column.kind == kind and column.cells]

    def _amounts(self) -> list[_Column]:
        return [each for each in self._of_kind("number") if not _ID_HEADER.search(each.header)]

    def _take(self, field: str, candidates: Sequence[_Column], patterns: Sequence[str]) -> bool:
        """Assign the first candidate that has the earliest of the patterns, or else the first."""
        for pattern in (*patterns, ""):
            for column in candidates:
                if re.search(pattern, column.header):
                    self._assigned[field] = column
                    self._free.remove(column)
                    self._suggested[f"--{field}-column"] = column.name
                    return True
        return False
