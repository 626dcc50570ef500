"""Turns the options of `tallyring board import` into an import, and prints its summary."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import cycle
from os.path import realpath
from pathlib import Path
from typing import Any

import click
import msgspec

from agent.boards.definition import Definition
from agent.entry import Score
from agent.pairs import is_family
from cluster.commands.common.api import Api, segment
from cluster.commands.common.families import check_not_expanded, row_name
from cluster.commands.common.terminal import (
    CommandError,
    Progress,
    confirm,
    plural,
    progress_bar,
    safe,
    say,
    should_confirm,
)
from cluster.commands.transfer.earlier_reading import (
    Values,
    check_earlier_reading,
    check_stored_totals,
)
from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.importing import Import, Summary
from cluster.commands.transfer.past_import import PastImport
from cluster.commands.transfer.past_undo import PastUndo
from cluster.commands.transfer.printed_command import command_with, is_placeholder
from cluster.commands.transfer.problems import SourceError
from cluster.commands.transfer.redis_access import database_id, is_redis_url, masked
from cluster.commands.transfer.redis_source import RedisSource, Selection
from cluster.commands.transfer.reshaping.stage import Stage
from cluster.commands.transfer.reshaping.step import InputFile, Reshaper
from cluster.commands.transfer.spool import Spool, temporary_database
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError
from cluster.tables.records import rereadable

CLOSED_SHOWN_MAX = 10
CORRECTED = "set or deleted in Tallyring; --replace overrides that, and every row's live entries"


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
    **file_options: Any,
) -> None:
    """Run `board import` or `counters import`."""
    file_options["results"] |= file_options["past"]
    options = FileOptions(**file_options)
    if placeholder := next(filter(is_placeholder, source), None):
        raise click.UsageError(f"replace {placeholder} with one of its answers")
    locations = _with_keys(source, redis_key, redis_pattern)
    in_redis = [key is not None for _, key in locations]
    selection = Selection(bool(redis_pattern), skip_invalid, sum(in_redis), options.incomplete)
    _check_usage(in_redis, window, options, skip_invalid=skip_invalid)
    described = api.get(f"/v1/boards/{segment(board)}")
    check_not_expanded(described)
    definition = msgspec.convert(described["definition"], Definition)
    if any(in_redis) and is_family(board):
        raise CommandError(f"{board!r} is a family; import each Redis key into one of its boards")
    if any(in_redis) and definition.entry_format.columns:
        raise CommandError(f"board {board!r} has columns, but Redis has one score per member")
    try:
        if len(locations) > 1:
            _check_distinct(locations, selection)
        with ExitStack() as stack:
            files = {
                index: InputFile(*stack.enter_context(rereadable(Path(location))))
                for index, (location, key) in enumerate(locations)
                if key is None
            }
            sources = _Sources(locations, files, selection, (strip_prefix, prefix))
            target = _Target(api, board, None if options.results else window or "all", definition)
            command = _Command(sources, target, options)
            terminal = _Terminal(stack.enter_context(progress_bar()), asks=should_confirm())
            summary = command.run(terminal, dry_run=dry_run)
    except InputError as error:
        raise CommandError(safe(str(error))) from None
    except sqlite3.Error as error:
        hint = "set TMPDIR to a directory with free space"
        raise CommandError(f"cannot spool the source: {error}", hint) from None
    terminal.warn(summary.warnings)
    api.show(asdict(summary), lambda: _report(summary, options))


class _Terminal:
    """Shows each warning once, and asks at most one question. Scripts are never asked."""

    def __init__(self, progress: Progress, *, asks: bool, is_silent: bool = False) -> None:
        self.progress = progress
        self._asks = asks
        self._is_silent = is_silent
        self._shown: set[str] = set()

    def warn(self, warnings: Iterable[str]) -> None:
        for warning in warnings:
            if warning not in self._shown and not self._is_silent:
                self._shown.add(warning)
                self._hide_progress()
                say(f"warning: {safe(warning)}", err=True)

    def confirm(self, risk: str) -> None:
        if self._asks:
            self._hide_progress()
            confirm(safe(risk))

    def _hide_progress(self) -> None:
        self.progress("", 0, 0)


@dataclass(frozen=True, slots=True)
class _Sources:
    """`locations` has each source with its Redis key; `files` has the others by their index."""

    locations: list[tuple[str, str | None]]
    files: dict[int, InputFile]
    selection: Selection
    prefixes: tuple[str, str]


@dataclass(frozen=True, slots=True)
class _Target:
    """`window` is None for dated results."""

    api: Api
    board: str
    window: str | None
    definition: Definition


@dataclass(frozen=True, slots=True)
class _Command:
    """An import, which can also be tried with other options."""

    sources: _Sources
    target: _Target
    options: FileOptions

    def run(self, terminal: _Terminal, *, dry_run: bool) -> Summary:
        check_earlier_reading(self.options, self.target.definition, partial(self._probe, terminal))
        try:
            return self._attempt(terminal, dry_run=dry_run)
        except SourceError as error:
            questions = error.problems.questions
            command = command_with(questions) if questions else ""
            raise SourceError(error.outcome, error.problems, command) from None

    def _probe(self, terminal: _Terminal, values: Values) -> Summary:
        """Ask whether a reading is stored, however doubtful that reading is."""
        options = replace(self.options, **values, replace=False, partial=self.options.past)
        silent = _Terminal(terminal.progress, asks=False, is_silent=True)
        return replace(self, options=options)._attempt(silent, dry_run=True, is_probe=True)

    def _attempt(self, terminal: _Terminal, *, dry_run: bool, is_probe: bool = False) -> Summary:
        options, sources = self.options, self.sources
        validator = Validator(
            self.target.definition,
            results=options.results,
            rounding=options.rounding,
            past=options.past,
            board=self.target.board,
            prefixes=sources.prefixes,
        )
        options.check_board(validator)
        content_keys = options.results and not (options.id_column or validator.adds_results)
        with (
            closing(temporary_database()) as database,
            closing(Spool(content_keys=content_keys)) as spool,
        ):
            stage = Stage(database)
            files = Reshaper(stage, options, validator, terminal.progress).sources(sources.files)
            readers = (
                files[index] if key is None else RedisSource(url, key, validator, sources.selection)
                for index, (url, key) in enumerate(sources.locations)
            )
            job = self._job(terminal)
            if not is_probe:
                job.problems = stage.problems
                job.check = partial(check_stored_totals, options, partial(self._probe, terminal))
            job.notes = stage.warnings
            summary = job.run(readers, spool, dry_run=dry_run)
        summary.rounded = validator.rounded
        return summary

    def _job(self, terminal: _Terminal) -> Import:
        options, target = self.options, self.target
        kind = PastUndo if options.undo else PastImport if options.past else Import
        return kind(
            *(target.api, target.board, target.window, target.definition, options),
            *(terminal.progress, terminal.warn, terminal.confirm),
        )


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
        raise click.UsageError(
            f"pass one --redis-{'key' if keys else 'pattern'} for all Redis URLs, or one per URL;"
            " repeat a URL to read several keys from it"
        )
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


def _check_usage(
    in_redis: list[bool],
    window: str | None,
    options: FileOptions,
    *,
    skip_invalid: bool,
) -> None:
    options.check_usage(in_redis)
    if options.results and window:
        raise click.UsageError("--window cannot be combined with --results: dates select windows")
    if skip_invalid and not any(in_redis):
        raise click.UsageError("--skip-invalid requires a Redis URL")
    if options.replace and options.results and not options.past:
        raise click.UsageError("--replace cannot be combined with --results")


def _report(summary: Summary, options: FileOptions) -> str:
    is_past, count = options.past, summary.undone or summary.imported
    target = f"{summary.board} {summary.window or 'results'}"
    verb = "would import" if summary.dry_run else "imported"
    if options.undo:
        verb = "would undo" if summary.dry_run else "undid"
    lines = [f"{target}: {verb} {count:,} of {plural(summary.rows, 'row')}"]
    superseded = summary.superseded - summary.corrected
    combined = (
        "added to a row of the same time or windows"
        if is_past
        else "combined with another source's row"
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
        "replaced an earlier score": summary.replaced,
        "rounded": summary.rounded,
        "replaced by a later file's row": summary.overwritten,
        "skipped: the running total shows no gain": summary.no_gain,
        "skipped: named by --skip-member": summary.excluded,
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
    if summary.largest:
        sums = (
            f"{row_name(each['member'], each.get('board'))!r:.60} {_shown(each['score'])}"
            for each in summary.largest
        )
        lines.append(f"Largest totals of these rows: {safe(', '.join(sums))}")
    return "\n".join([*lines, "Nothing was changed."] if summary.dry_run else lines)


def _shown(score: Score) -> str:
    if isinstance(score, dict):
        return f"({', '.join(f'{name} {number:,}' for name, number in score.items())})"
    return f"{score:,}"
