"""Turns the options of `tallyring board rewind` into a job, confirms it and prints its summary."""

from __future__ import annotations

import sqlite3
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any

from agent.entry import rfc3339
from cluster.commands.api import Api, segment
from cluster.commands.rewind.job import RewindJob, Summary
from cluster.commands.rewind.report import report
from cluster.commands.rewind.states import BackupState
from cluster.commands.rewind.windows import check_rule
from cluster.commands.terminal import (
    CommandError,
    confirm,
    file_errors,
    is_interactive,
    plural,
    progress_bar,
    say,
)

REMEDIES = {
    "behind": "wait until this agent has caught up and repeat the command, or use two backups of"
    " this agent",
    "overlapping": "unless the other rewind already includes this one, rewind one interval that"
    " covers both",
}


def run_rewind(api: Api, board: str, start: str, end: str | None, dry_run: bool, yes: bool) -> None:
    """Run the command."""
    shown = api.get(f"/v1/boards/{segment(board)}")
    definition = shown["definition"]
    check_rule(board, definition)
    with ExitStack() as stack:
        first = _open(stack, start, board)
        last = None if end is None else _open(stack, end, board)
        _check_backups(shown, first, last)
        job = RewindJob(api, board, first, last)
        if not (dry_run or yes) and is_interactive(api.as_json):
            planned = _run(job, dry_run=True)
            if not planned.already_finished:
                confirm(report(planned, definition))
        summary = _run(job, dry_run=dry_run)
    text = report(summary, definition) + ("\nNothing was changed." if dry_run else "")
    left = [outcome for outcome in REMEDIES if summary.total(outcome)]
    if not (left and api.as_json):
        api.show(asdict(summary), lambda: text)
    if left:
        scores = plural(sum(map(summary.total, left)), "score")
        detail, hint = f"{scores} cannot be rewound", "; ".join(REMEDIES[each] for each in left)
        raise CommandError(detail, hint, {"detail": detail, "hint": hint, **asdict(summary)})


def _open(stack: ExitStack, backup: str, board: str) -> BackupState:
    try:
        with file_errors(), progress_bar() as progress:
            return BackupState(stack, Path(backup), board, progress)
    except (OSError, sqlite3.Error) as error:
        hint = "set TMPDIR to a directory with room for both databases"
        raise CommandError(f"cannot unpack {backup}: {error}", hint) from None


def _check_backups(shown: dict[str, Any], first: BackupState, last: BackupState | None) -> None:
    if last is not None and last.time_ms <= first.time_ms:
        raise CommandError(
            f"--to: the backup of {rfc3339(last.time_ms)} is not later than that of --from,"
            f" {rfc3339(first.time_ms)}"
        )
    if last is not None and last.board is None:
        raise CommandError(f"--to: the backup has no board {shown['board']!r}")
    for option, state in (("--from", first), ("--to", last)):
        if state and state.board and state.board.generation != shown["generation"]:
            raise CommandError(
                f"{option}: the backup has generation {state.board.generation} of the board, but"
                f" the agent has {shown['generation']}; a rewind cannot cross a reset",
                "use a later backup, or see 'Undo a reset' in the corrections guide",
            )


def _run(job: RewindJob, *, dry_run: bool) -> Summary:
    with progress_bar() as progress:
        summary = job.run(progress, dry_run=dry_run)
    for warning in summary.warnings:
        say(f"warning: {warning}", err=True)
    return summary
