"""Turns the options of `tallyring board rewind` into a job, confirms it and prints its summary."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from agent.boards.definition import Definition
from agent.entry import rfc3339
from agent.limits import AHEAD_MS_MAX
from cluster.commands.board.rewind.affected import write_affected
from cluster.commands.board.rewind.backups import Backups
from cluster.commands.board.rewind.job import RewindJob, Summary
from cluster.commands.board.rewind.report import report
from cluster.commands.board.rewind.states import BackupState, LiveState
from cluster.commands.board.rewind.windows import check_rule
from cluster.commands.common.api import Api, segment
from cluster.commands.common.export_file import replacing
from cluster.commands.common.terminal import (
    CommandError,
    confirm,
    plural,
    progress_bar,
    say,
    should_confirm,
)

REMEDIES = {
    "behind": "wait until this agent has caught up and repeat the command, or use two backups of"
    " this agent",
    "overlapping": "unless the other rewind already includes this one, rewind one interval that"
    " covers both, or set those scores",
}


class Options(NamedTuple):
    """The command's arguments."""

    board: str
    start: str
    end: str | None
    backups_url: str | None
    region: str | None
    allow_incomplete: bool
    affected: Path | None
    dry_run: bool


def run_rewind(api: Api, options: Options) -> None:
    """Run the command."""
    board, start, end, backups_url, region, allow_incomplete, affected, dry_run = options
    shown = api.get(f"/v1/boards/{segment(board)}")
    definition = shown["definition"]
    check_rule(board, definition)
    live = LiveState(api, board)
    with ExitStack() as stack:
        url, region = backups_url or live.backups_url, region or live.region
        backups = Backups(stack, board, url, live.ring, region, allow_incomplete, live.time_ms)
        first = backups.open("--from", start)
        last = None if end is None else backups.open("--to", end)
        _check_backups(shown, live, first, last)
        job = RewindJob(api, board, definition["rule"], first, last)
        if affected is not None:
            with replacing(affected) as draft, progress_bar() as progress:
                write_affected(
                    job, msgspec.convert(definition, Definition).scoring, draft, progress
                )
        if should_confirm():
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


def _check_backups(
    shown: dict[str, Any], live: LiveState, first: BackupState, last: BackupState | None
) -> None:
    if last is not None and last.time_ms <= first.time_ms:
        raise CommandError(
            f"--to: the backup of {rfc3339(last.time_ms)} is not later than that of --from,"
            f" {rfc3339(first.time_ms)}"
        )
    if last is not None and last.board is None:
        raise CommandError(f"--to: the backup has no board {shown['board']!r}")
    for option, state in (("--from", first), ("--to", last)):
        if state is None:
            continue
        if state.ring != live.ring:
            raise CommandError(
                f"{option}: the backup is from ring {state.ring!r}, not {live.ring!r}"
            )
        if state.time_ms > live.time_ms + AHEAD_MS_MAX:
            raise CommandError(
                f"{option}: the backup was taken at {rfc3339(state.time_ms)}, but the agent's"
                f" clock shows {rfc3339(live.time_ms)}"
            )
        if state.board and state.board.generation != shown["generation"]:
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
