"""The options of `board import` that describe its files, and the columns that they select."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, tzinfo
from zoneinfo import ZoneInfo

import click

from agent.boards.definition import Definition
from agent.boards.groupings import find_grouping
from agent.errors import Malformed
from agent.pairs import is_family
from cluster.commands.common.terminal import CommandError
from cluster.commands.transfer.validation import BOARD, Validator
from cluster.tables.fields import Field
from cluster.tables.records import NULLS
from cluster.tables.table import Conventions

PLACE = "~place"  # the field's name, which no column of a board can have
UNREAD_TIME = "~time"  # likewise, for times that only order the rows
ERASED = "~erased"  # the flag of a row without a member in the console's final standings
_RESULT_TIMES = ("timestamp", "date")  # headers that are read only if the rows need times
COUNTER_HEADERS = {"member": ("name", "counter", "key"), "score": ("value", "count")}
_PLACE_FIELD = Field(("place", "rank", "position", "pos", "#"), required=False, is_hint=True)
_FOR_REDIS_TOO = ("rounding", "replace", "update", "add", "sum_rows", "incomplete")
_REQUIRED_OPTIONS = {
    "partial": "past",
    "id_column": "results",
    "time_of_day": "results",
    "midnights": "results",
    "baseline": "running_totals",
    "falls": "running_totals",
}
_CONFLICTING_OPTIONS = {
    "group_column": ("no_groups",),
    "data_column": ("no_data",),
    "member": ("member_column", "columns"),
    "count_rows": ("score_column", "columns", "running_totals"),
    "columns": ("score_column", "id_column"),
    "pages": ("count_rows", "running_totals"),
}


@dataclass(frozen=True, slots=True)
class FileOptions:
    """Each field is the option of the same name; the command has their help texts."""

    past: bool
    undo: bool
    partial: bool
    results: bool
    member_column: str | None
    score_column: tuple[str, ...]
    at_column: str | None
    id_column: str | None
    data_column: str | None
    group_column: tuple[str, ...]
    decimal_mark: str | None
    date_order: str | None
    timezone: str | None
    spaces: str | None
    durations: bool
    rounding: bool
    replace: bool
    no_data: bool
    total_row: str | None
    no_groups: bool
    time_of_day: datetime | None
    quotes: str | None
    apostrophes: str | None
    uneven_rows: bool
    json_key: str | None
    header: str | None
    keys: str | None
    sheet: str | None
    incomplete: bool
    backslashes: str | None
    sum_rows: bool
    pages: bool
    member: tuple[str, ...]
    skip_member: tuple[str, ...]
    count_rows: bool
    columns: str | None
    running_totals: bool | None
    baseline: bool | None
    falls: str | None
    later_wins: bool
    midnights: str | None
    clock_change: str | None
    period: str | None
    no_ranks: bool
    update: bool
    add: bool

    @property
    def is_dated(self) -> bool:
        """Whether every row needs a time."""
        counts_times = bool(self.member) and self.count_rows
        return any((self.results, self.running_totals, self.later_wins, self.columns, counts_times))

    @property
    def adds_rows(self) -> bool:
        """Whether the user means a member's rows to be added up."""
        return any((self.sum_rows, self.count_rows, self.running_totals))

    @property
    def decides_overlaps(self) -> bool:
        """Whether an option says what two rows of one member and time mean."""
        return any((self.sum_rows, self.running_totals, self.pages))

    def check_usage(self, in_redis: Sequence[bool]) -> None:
        """Raise UsageError for options that contradict each other. `in_redis` is per source."""
        given = [
            name for name, value in asdict(self).items() if value and name not in _FOR_REDIS_TOO
        ]
        for name in given:
            needs_only_files = name in ("results", "running_totals", "later_wins")
            if any(in_redis) if needs_only_files else all(in_redis):
                raise click.UsageError(f"{_flag(name)} applies only to files")
        for name in given:
            if (required := _REQUIRED_OPTIONS.get(name, name)) not in given:
                raise click.UsageError(f"{_flag(name)} requires {_flag(required)}")
            for other in _CONFLICTING_OPTIONS.get(name, ()):
                if other in given:
                    raise click.UsageError(f"{_flag(name)} cannot be combined with {_flag(other)}")
        if self.pages and (self.sum_rows or any(in_redis)):
            raise click.UsageError("--pages cannot be combined with --sum-rows or Redis")
        if self.replace and self.add:
            raise click.UsageError("--add cannot be combined with --replace")
        if self.results and (self.update or self.add):
            raise click.UsageError("--update and --add cannot be combined with --results")
        if self.undo and not self.past:
            raise click.UsageError(
                "--undo requires --past; only an import of the past can be undone"
            )
        if self.columns == "members" and self.member_column:
            raise click.UsageError("--columns members cannot be combined with --member-column")
        if self.columns == "dates" and self.at_column:
            raise click.UsageError("--columns dates cannot be combined with --at-column")
        if self.later_wins and len(in_redis) == 1 and not self.running_totals:
            raise click.UsageError("--later-wins compares files; name each export separately")
        if len(self.member) not in (0, 1, in_redis.count(False)):
            raise click.UsageError("pass one --member for all files, or one per file")

    def check_board(self, validator: Validator) -> None:
        """Raise UsageError for options that do not fit the board."""
        if self.pages and self.results and not validator.adds_results:
            raise click.UsageError("--pages cannot be combined with --results; pass --later-wins")
        keeps_rows = self.results and validator.definition.results is not None
        for name in ("count_rows", "running_totals", *(() if keeps_rows else ["sum_rows"])):
            if getattr(self, name) and not validator.rule.additive:
                raise click.UsageError(f"{_flag(name)} requires a board with the rule sum")
        for name in ("columns", "count_rows"):
            if getattr(self, name) and validator.format.columns:
                raise click.UsageError(f"{_flag(name)} requires a board with a single score")

    def conventions(self, definition: Definition) -> Conventions:
        """How to read ambiguous cells."""
        names = vars(Conventions()).keys() - {"zone"}
        chosen = {name: getattr(self, name) for name in names}
        return Conventions(**chosen, zone=self._zone(definition))

    def fields(self, validator: Validator) -> dict[str, Field]:
        """The columns to read. A value that another option supplies has none."""
        fields: dict[str, Field] = {}
        if not self.member and self.columns != "members":
            headers = self._headers(self.member_column, "member", validator)
            fields["member"] = Field(headers, option="--member-column")
            if not self.columns:
                fields[ERASED] = Field(("erased",), required=False, is_hint=True)
        if is_family(validator.board):
            fields[BOARD] = Field(("board.1" if "board" in validator.format.names else "board",))
        if not self.count_rows and not self.columns:
            fields |= self._score_fields(validator)
        if self.columns != "dates":
            times = ("at", "reached_at", *(_RESULT_TIMES if self.is_dated else ()))
            headers = (self.at_column,) if self.at_column else times
            is_required = self.is_dated or bool(self.at_column)
            fields["at"] = Field(headers, is_required, "--at-column", (*NULLS, "null"))
        has_gains = self.is_dated and validator.rule.has_amounts  # whose ranks may be of totals
        if not (self.no_ranks or self.columns or has_gains or is_family(validator.board)):
            fields[PLACE] = _PLACE_FIELD
        if self.id_column:
            fields["key"] = Field((self.id_column,))
        if self.data_column or not (self.no_data or self.columns):
            header, is_named = self.data_column or "data", bool(self.data_column)
            fields["data"] = Field((header,), is_named, nulls=NULLS, keeps_empty=not is_named)
        if not self.no_groups:
            fields |= self._group_fields(validator.definition)
        if not (self.columns or any(field.matches(["board"]) for field in fields.values())):
            fields.setdefault(BOARD, Field(("board",), required=False, is_hint=True))
        return fields

    def _headers(self, chosen: str | None, field: str, validator: Validator) -> tuple[str, ...]:
        if chosen:
            return (chosen,)
        return (field, *COUNTER_HEADERS[field]) if validator.is_for_counters else (field,)

    def _score_fields(self, validator: Validator) -> dict[str, Field]:
        columns = validator.format.names
        if not columns:
            if len(self.score_column) > 1:
                raise click.UsageError(
                    "--score-column can be repeated only on a board with columns"
                )
            if self.score_column == ("",):
                raise click.UsageError("--score-column: expected the name of a column")
            headers = self._headers(next(iter(self.score_column), None), "score", validator)
            return {"score": Field(headers, option="--score-column", is_number=True)}
        header_by_name = {name: name for name in columns}
        for mapping in self.score_column:
            name, _, header = mapping.partition("=")
            if name not in columns or not header:
                expected = f"NAME=HEADER, where NAME is one of {', '.join(columns)}"
                raise click.UsageError(f"--score-column: expected {expected}")
            header_by_name[name] = header
        return {
            name: Field((header,), option=f"--score-column {name}=HEADER", is_number=True)
            for name, header in header_by_name.items()
        }

    def _group_fields(self, definition: Definition) -> dict[str, Field]:
        """`groups.NAME` is the header of an export, in which NULL can only be a group's value."""
        names = [f"groups.{grouping.name}" for grouping in definition.groups or ()]
        fields = {name: Field((name,), required=False) for name in names}
        for mapping in self.group_column:
            grouping, _, header = mapping.partition("=")
            try:
                find_grouping(definition.groups, grouping, "--group-column")
            except Malformed as error:
                raise CommandError(error.detail, error.hint) from None
            nulls = () if header in names else NULLS
            option = f"--group-column {grouping}=HEADER"
            fields[f"groups.{grouping}"] = Field((header or grouping,), option=option, nulls=nulls)
        return fields

    def _zone(self, definition: Definition) -> tzinfo | None:
        if self.timezone is None:
            return UTC if all(spec.zone == "UTC" for spec in definition.windows) else None
        try:
            return ZoneInfo(self.timezone)
        except (KeyError, ValueError, OSError):
            raise click.UsageError(
                f"--timezone: {self.timezone!r} is not an IANA zone such as Europe/Berlin"
            ) from None


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"
