"""Turns the options of `tallyring board import` into an import, and prints its summary."""

from __future__ import annotations

import shlex
import sqlite3
import sys
from collections.abc import Generator, Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, tzinfo
from functools import partial
from itertools import cycle
from os.path import realpath
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import click
import msgspec
from click.core import ParameterSource

from agent.boards.definition import COUNTERS, Definition
from agent.boards.groupings import find_grouping
from agent.errors import Malformed
from cluster.commands.api import Api, segment
from cluster.commands.terminal import (
    CommandError,
    confirm,
    is_interactive,
    plural,
    progress_bar,
    safe,
    say,
    typed,
)
from cluster.commands.transfer.dates import DatePlacer
from cluster.commands.transfer.importing import Import, Summary
from cluster.commands.transfer.past_import import PastImport
from cluster.commands.transfer.past_undo import PastUndo
from cluster.commands.transfer.places import PLACE, PLACE_FIELD, Places
from cluster.commands.transfer.redis_access import database_id, is_redis_url, masked
from cluster.commands.transfer.redis_source import RedisSource, Selection
from cluster.commands.transfer.sources import RESULT_TIMES, FileSource, Source
from cluster.commands.transfer.spool import Spool, temporary_database
from cluster.commands.transfer.validation import Validator
from cluster.tables.fields import Field
from cluster.tables.records import NULLS, InputError, rereadable
from cluster.tables.table import Conventions, Table

CLOSED_SHOWN_MAX = 10
CORRECTED = "set or deleted in Tallyring; --replace overrides that, and every row's live entries"
COUNTER_HEADERS = {"member": ("name", "counter", "key"), "score": ("value", "count")}


@dataclass(frozen=True, slots=True)
class _FileOptions:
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
    sum_rows: bool
    pages: bool


def run_import(  # noqa: PLR0913 -- one per option
    api: Api,
    *,
    board: str,
    source: Sequence[str],
    redis_key: Sequence[str],
    redis_pattern: Sequence[str],
    skip_invalid: bool,
    strip_prefix: str,
    prefix: str,
    window: str | None,
    dry_run: bool,
    yes: bool,
    replace: bool,
    rounding: bool,
    **file_options: Any,
) -> None:
    """Run `board import` or `counters import`."""
    file_options["results"] |= file_options["past"]
    options = _FileOptions(**file_options)
    selection = Selection(bool(redis_pattern), skip_invalid, names_url=len(source) > 1)
    locations = _with_keys(source, redis_key, redis_pattern)
    in_redis = [key is not None for _, key in locations]
    _check_usage(in_redis, window, options, skip_invalid=skip_invalid, replace=replace)
    definition = msgspec.convert(api.get(f"/v1/boards/{segment(board)}")["definition"], Definition)
    validator = Validator(
        definition,
        results=options.results,
        rounding=rounding,
        past=options.past,
        counters=board == COUNTERS,
        prefixes=(strip_prefix, prefix),
    )
    if any(in_redis) and validator.format.columns:
        raise CommandError(f"board {board!r} has columns, but Redis has one score per member")
    adds_rows = validator.adds_results or (definition.rule == "sum" and not options.results)
    if options.sum_rows and not adds_rows:
        raise click.UsageError("--sum-rows requires a board with the rule sum, and no --results")
    target = None if options.results else window or "all"
    content_keys = options.results and not (options.id_column or validator.adds_results)
    shown: set[str] = set()

    def warn(warnings: Iterable[str]) -> None:
        for warning in warnings:
            if warning not in shown:
                shown.add(warning)
                _erase_progress_bar()
                say(f"warning: {safe(warning)}", err=True)

    def readers() -> Generator[Source, None, None]:
        for location, key in locations:
            with ExitStack() as stack:
                if key is None:
                    yield _file_source(stack, Path(location), options, validator, board)
                else:
                    yield RedisSource(location, key, validator, selection)

    try:
        if len(locations) > 1:
            _check_distinct(locations, selection)
        with (
            closing(readers()) as sources,
            closing(Spool(content_keys=content_keys)) as spool,
            progress_bar() as progress,
        ):
            arguments = api, board, target, definition, progress, warn, replace, options.sum_rows
            if options.past:
                job: Import = (PastUndo if options.undo else PastImport)(
                    *arguments,
                    is_partial=options.partial,
                    has_ids=bool(options.id_column),
                    confirm=partial(
                        _confirm_permanent, board, asks=not yes and is_interactive(api.as_json)
                    ),
                )
            else:
                job = Import(*arguments, options.pages)
            summary = job.run(sources, spool, dry_run=dry_run)
    except InputError as error:
        raise CommandError(safe(str(error))) from None
    except sqlite3.Error as error:
        hint = "set TMPDIR to a directory with free space"
        raise CommandError(f"cannot spool the source: {error}", hint) from None
    summary.rounded = validator.rounded
    if summary.replaced:
        verb = "would replace" if dry_run else "replaced"
        summary.warnings.append(
            f"{verb} {plural(summary.replaced, 'earlier value')},"
            f" such as {job.replaced_example}. If a source of those values is missing here and"
            f" should also count, import all in one command: {_combined_command(summary.window)}"
        )
    warn(summary.warnings)
    api.show(asdict(summary), lambda: _report(summary, options))


def _confirm_permanent(board: str, *, asks: bool) -> None:
    if asks:
        _erase_progress_bar()
        confirm(f"The rows would be added to {safe(board)} permanently.")


def _erase_progress_bar() -> None:
    click.echo("\r\x1b[2K" * sys.stderr.isatty(), nl=False, err=True)


def _with_keys(
    sources: Sequence[str], keys: Sequence[str], patterns: Sequence[str]
) -> list[tuple[str, str | None]]:
    """Pair each Redis URL with its key or pattern, and each file with None."""
    urls = [each for each in sources if "://" in each and is_redis_url(each, "")]
    names = keys or patterns
    if urls and bool(keys) == bool(patterns):
        raise click.UsageError("a Redis URL requires either --redis-key or --redis-pattern")
    if names and not urls:
        raise click.UsageError("--redis-key and --redis-pattern require a Redis URL")
    if len(set(names)) > 1 and len(names) != len(urls):
        advice = (
            f"pass one --redis-{'key' if keys else 'pattern'} for all Redis URLs, or one per URL;"
            " repeat a URL to read several keys from it"
        )
        if len(sources) > 1:
            raise click.UsageError(advice)
        names = names[-1:]  # scripts may override an earlier option, as with any other
        say(f"warning: only {names[0]!r} is read; {advice}", err=True)
    following = cycle(names)
    return [(each, next(following) if each in urls else None) for each in sources]


def _check_distinct(locations: list[tuple[str, str | None]], selection: Selection) -> None:
    """Two patterns in one database count as one source, because they may overlap."""
    names: dict[object, str] = {}
    for location, key in locations:
        identity: object = realpath(location)
        if key is not None:
            identity = database_id(location), selection.is_pattern or key
        if identity in names:
            pair = f"{names[identity]} and {masked(location)}"
            raise InputError(f"{pair} are the same source; name it once")
        names[identity] = masked(location)


def _combined_command(window: str | None) -> str:
    """The running command with a placeholder for another source, and without credentials."""
    context = click.get_current_context()
    given = context.params | {"window": window}
    words = ["board", "import", given["board"]]
    if context.parent and context.parent.command.name == "import":
        context, words = context.parent, ["counters", "import"]
    words += ["EARLIER_SOURCE", *map(masked, given["source"])]
    for option in context.command.params:
        name = option.name or ""
        is_typed = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if is_typed and name not in ("board", "source", "token", "as_json"):
            value = "CA_FILE" if name == "tls" else given[name]
            for each in value if isinstance(value, tuple) else [value]:
                words += option.opts[:1] if each is True else [option.opts[0], masked(each)]
    return shlex.join([typed("tallyring"), *words])


def _file_source(
    stack: ExitStack, path: Path, options: _FileOptions, validator: Validator, board: str
) -> FileSource:
    fields, zone = _fields(options, validator.format.names), _zone(options, validator.definition)
    for name, chosen in (("member", options.member_column), ("score", options.score_column)):
        if board == COUNTERS and not chosen:
            fields[name] = fields[name]._replace(headers=(name, *COUNTER_HEADERS[name]))
    if not options.no_groups:
        fields |= _group_fields(options.group_column, validator.definition)
    conventions = Conventions(
        options.decimal_mark,
        options.date_order,
        zone,
        options.spaces,
        options.durations,
        options.quotes,
        options.apostrophes,
        options.uneven_rows,
        options.json_key,
        options.header,
        options.keys,
    )
    file, name = stack.enter_context(rereadable(path))
    table = Table(file, fields, conventions, name)
    dates = DatePlacer(
        tuple(validator.definition.windows),
        zone,
        options.time_of_day.time() if options.time_of_day else None,
    )
    places = Places(stack.enter_context(closing(temporary_database())), validator.definition)
    return FileSource(
        table, validator, dates, places, options.total_row, no_groups=options.no_groups
    )


def _check_usage(
    in_redis: list[bool],
    window: str | None,
    options: _FileOptions,
    *,
    skip_invalid: bool,
    replace: bool,
) -> None:
    for name, value in asdict(options).items():
        if value and (any(in_redis) if name == "results" else all(in_redis)):
            raise click.UsageError(f"--{name.replace('_', '-')} applies only to files")
    if options.results and window:
        raise click.UsageError("--window cannot be combined with --results: dates select windows")
    if options.pages and (options.results or options.sum_rows or any(in_redis)):
        raise click.UsageError("--pages cannot be combined with --results, --sum-rows or Redis")
    if options.partial and not options.past:
        raise click.UsageError("--partial requires --past")
    if options.undo and not options.past:
        raise click.UsageError("--undo requires --past; only an import of the past can be undone")
    if options.id_column and not options.results:
        raise click.UsageError("--id-column requires --results")
    if options.time_of_day and not options.results:
        raise click.UsageError("--time-of-day requires --results")
    if options.group_column and options.no_groups:
        raise click.UsageError("--group-column cannot be combined with --no-groups")
    if options.data_column and options.no_data:
        raise click.UsageError("--data-column cannot be combined with --no-data")
    if skip_invalid and not any(in_redis):
        raise click.UsageError("--skip-invalid requires a Redis URL")
    if replace and options.results and not options.past:
        raise click.UsageError("--replace cannot be combined with --results")


def _fields(options: _FileOptions, columns: Sequence[str]) -> dict[str, Field]:
    fields = {"member": Field((options.member_column or "member",), option="--member-column")}
    headers = {name: name for name in columns or ["score"]}
    if not columns and len(options.score_column) > 1:
        raise click.UsageError("--score-column can be repeated only on a board with columns")
    for mapping in options.score_column:
        name, _, header = mapping.partition("=") if columns else ("score", "", mapping)
        if name not in headers or not header:
            raise click.UsageError(
                f"--score-column: expected NAME=HEADER, where NAME is one of {', '.join(headers)}"
            )
        headers[name] = header
    for name, header in headers.items():
        option = f"--score-column {name}=HEADER" if columns else "--score-column"
        fields[name] = Field((header,), option=option, is_number=True)
    times = ("at", "reached_at", *(RESULT_TIMES if options.results else ()))
    times = (options.at_column,) if options.at_column else times
    is_required = options.results or bool(options.at_column)
    fields["at"] = Field(times, is_required, "--at-column", (*NULLS, "null"))
    if not options.results:
        fields[PLACE] = PLACE_FIELD
    if options.id_column:
        fields["key"] = Field((options.id_column,))
    if not options.no_data:
        header, is_named = options.data_column or "data", bool(options.data_column)
        fields["data"] = Field((header,), is_named, nulls=NULLS, keeps_empty=not is_named)
    return fields


def _group_fields(mappings: Sequence[str], definition: Definition) -> dict[str, Field]:
    """`groups.NAME` is the header of an export, in which NULL can only be a group's value."""
    names = [f"groups.{grouping.name}" for grouping in definition.groups or ()]
    fields = {name: Field((name,), required=False) for name in names}
    for mapping in mappings:
        grouping, _, header = mapping.partition("=")
        try:
            find_grouping(definition.groups, grouping, "--group-column")
        except Malformed as error:
            raise CommandError(error.detail, error.hint) from None
        nulls = () if header in names else NULLS
        option = f"--group-column {grouping}=HEADER"
        fields[f"groups.{grouping}"] = Field((header or grouping,), option=option, nulls=nulls)
    return fields


def _zone(options: _FileOptions, definition: Definition) -> tzinfo | None:
    if options.timezone is None:
        return UTC if all(spec.zone == "UTC" for spec in definition.windows) else None
    try:
        return ZoneInfo(options.timezone)
    except (KeyError, ValueError, OSError):
        raise click.UsageError(
            f"--timezone: {options.timezone!r} is not an IANA zone such as Europe/Berlin"
        ) from None


def _report(summary: Summary, options: _FileOptions) -> str:
    is_past, count = options.past, summary.undone or summary.imported
    target = f"{summary.board} {summary.window or 'results'}"
    verb = "would import" if summary.dry_run else "imported"
    if options.undo:
        verb = "would undo" if summary.dry_run else "undid"
    lines = [f"{target}: {verb} {count:,} of {plural(summary.rows, 'row')}"]
    superseded = summary.superseded - summary.corrected
    combined = (
        "added to a row of the same time" if is_past else "combined with another source's row"
    )
    groups_kept = "with a group or tier that was not " + ("removed" if options.undo else "applied")
    counts = {
        "not found, or already undone" if options.undo else "already imported": summary.unchanged,
        "repeated in the source": summary.duplicates,
        combined: summary.combined,
        "superseded by a correction, or by a better or newer score": superseded,
        CORRECTED: summary.corrected,
        groups_kept: summary.groups_kept,
        "moved to another division, to fill the released seats": summary.reseated,
        "rounded": summary.rounded,
        "skipped: no score": summary.skipped,
        "skipped: the member was erased": summary.erased,
        "skipped: no open window contains the date": summary.too_late,
    }
    closed = {} if is_past else summary.closed  # the warnings of --past have the causes
    for window in sorted(closed)[-CLOSED_SHOWN_MAX:]:
        counts[f"not counted in closed window {window}"] = closed[window]
    counts["more closed windows; --json lists all"] = len(closed) - CLOSED_SHOWN_MAX
    lines += [f"  {rows:,} {label}" for label, rows in counts.items() if rows > 0]
    if closed:
        lines.append("With --past, rows also count in closed windows without final standings.")
    return "\n".join([*lines, "Nothing was changed."] if summary.dry_run else lines)
