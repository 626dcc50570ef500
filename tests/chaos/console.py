"""Runs a chaos test: shows its progress, and prints its report."""

from __future__ import annotations

import asyncio
import json
import signal
from pathlib import Path
from random import SystemRandom
from typing import Any

import aiohttp
import click
from redis.exceptions import RedisError
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

from agent.errors import first_error
from agent.host import event_loop
from cluster.commands.common.terminal import CommandError, Table, plural, show_table
from cluster.local_ring.ring import RingError
from tests.chaos import run as story
from tests.chaos.faults import available
from tests.chaos.ledger import Outcome
from tests.chaos.plan import Fault
from tests.chaos.ranks import RankServerError
from tests.chaos.run import Options, Report, RunProgress

LOOK_S = 0.25
SEEDS = 2**31


def run_chaos(
    seed: int | None,
    shards: int,
    machines: int,
    chosen: str | None,
    folder: Path | None,
    *,
    as_json: bool,
    **settings: Any,
) -> None:
    """Run a chaos test with these options, and exit: 0 only if everything was right."""
    if folder is not None and folder.exists() and any(folder.iterdir()):
        raise CommandError(f"--keep: {folder} is not empty")
    if machines > shards:
        raise CommandError(f"--machines: {machines} exceeds the number of shards, {shards}")
    seed = SystemRandom().randrange(SEEDS) if seed is None else seed
    options = Options(
        seed, faults=_faults(chosen), folder=folder, shards=shards, machines=machines, **settings
    )
    console = Console(stderr=as_json)
    try:
        report = _run(options, console)
    except (RingError, RankServerError, aiohttp.ClientError, RedisError) as error:
        raise CommandError(str(error)) from None
    except TimeoutError:
        raise CommandError("timed out waiting for the ring; check the agent logs") from None
    except asyncio.CancelledError:
        raise CommandError("stopped by SIGTERM") from None
    if as_json:
        click.echo(json.dumps(story.document(report)))
    else:
        show(report, console)
    raise SystemExit(0 if report.right else 1)


def _faults(chosen: str | None) -> tuple[Fault, ...]:
    possible = available()
    if chosen is None:
        return tuple(possible)
    named = [name.strip() for name in chosen.split(",") if name.strip()]
    for name in named:
        if name not in possible:
            raise CommandError(
                f"--faults: unknown fault {name!r}", f"choose from: {', '.join(possible)}"
            )
    if not named:
        raise CommandError(
            "--faults: at least one fault is required", f"choose from: {', '.join(possible)}"
        )
    return tuple(fault for fault in possible if fault in named)


def _run(options: Options, console: Console) -> Report:
    bar = Progress(
        TextColumn("{task.description}"),
        BarColumn(bar_width=16),
        TextColumn("{task.fields[state]}"),
        TimeElapsedColumn(),
        console=console,
    )

    async def whole() -> Report:
        task = asyncio.current_task()
        assert task is not None
        # SIGTERM takes the same way out as Ctrl-C: nothing is left running.
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        shown = bar.add_task("starting", total=options.seconds, state="")
        watched: list[RunProgress] = []

        async def refresh() -> None:
            while True:
                for seen in watched:
                    counts = seen.ledger.counts
                    state = f"{counts[Outcome.OK]:,} acknowledged  {', '.join(seen.now)}"
                    bar.update(shown, description=seen.phase, completed=seen.passed_s, state=state)
                await asyncio.sleep(LOOK_S)

        with bar:
            async with asyncio.TaskGroup() as group:
                refreshing = group.create_task(refresh())
                try:
                    return await story.run(options, bar.console.print, watched.append)
                finally:
                    refreshing.cancel()

    try:
        return event_loop.run(whole())
    except ExceptionGroup as group:
        raise first_error(group) from group


def show(report: Report, console: Console) -> None:
    """Print the report as tables, with everything that was wrong."""
    ledger, judgement = report.ledger, report.judgement
    struck = Table("fault", ">injected", ">without effect", title="faults")
    for fault in sorted(report.struck.keys() | report.idle.keys()):
        struck.add_row(fault, str(report.struck.get(fault, 0)), str(report.idle.get(fault, 0)))
    show_table(struck, err=console.stderr)
    made = Table("", "")
    counts = ledger.counts
    made.add_row(
        "writes",
        f"{counts[Outcome.OK]:,} acknowledged, {counts[Outcome.REFUSED]:,} rejected,"
        f" {counts[Outcome.INDEFINITE]:,} indeterminate",
    )
    made.add_row(
        "checked",
        f"{plural(judgement.acknowledged, 'acknowledged write')} of"
        f" {plural(judgement.keys, 'key')};"
        f" {report.verdict.compared:,} scores, ranks and counters in every region",
    )
    made.add_row(
        "lost, counted twice, impossible",
        f"{judgement.lost:,}, {judgement.doubled:,}, {judgement.other:,} keys",
    )
    made.add_row(
        "unreplicated losses",
        f"{judgement.forgiven:,} total, on {plural(len(ledger.losses), 'disk')} replaced or"
        " wiped before replication",
    )
    made.add_row("reads", f"{ledger.reads:,}, {ledger.wrong_reads:,} wrong")
    results = (f"{count:,} {name.replace('_', ' ')}" for name, count in report.fixed.counts.items())
    made.add_row("rank reads", ", ".join(results))
    finals = story.document(report)["finals"]
    made.add_row(
        "final standings",
        f"{finals['certified']:,} of {plural(finals['contests'], 'contest')} certified,"
        f" {finals['by_deadline']:,} by deadline,"
        f" {finals['reset_or_retired']:,} reset or retired; {plural(finals['reads'], 'read')},"
        f" {plural(finals['wrong'], 'problem')}",
    )
    equal = "never" if report.converged_s is None else f"{report.converged_s:.1f} s"
    made.add_row("converged after", equal)
    if report.alarms:
        alarms = ", ".join(f"{name} {count:.0f}" for name, count in report.alarms.items())
        made.add_row("invariant violations", alarms)
    show_table(made, err=console.stderr)
    for line in report.findings:
        console.print(f"  {line}", markup=False, highlight=False)
    console.print(f"to reproduce: {report.options.command}", highlight=False, soft_wrap=True)
    if report.right:
        console.print("PASSED", style="green")
    else:
        failure = f"FAILED; the agents' files and logs are in {report.folder}"
        console.print(failure, style="red", markup=False, highlight=False, soft_wrap=True)
