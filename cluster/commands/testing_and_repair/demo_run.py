"""Runs the demo: shows its progress, prints its result, and keeps the ring if asked to."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from pathlib import Path
from typing import Any
from urllib.parse import quote

import aiohttp
import click
from redis.exceptions import RedisError
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

from agent.host import event_loop
from cluster.commands.common.terminal import CommandError, lag_text, plural
from cluster.commands.testing_and_repair.demo_report import TIMEOUT_HINT, day, document, summary
from cluster.demo import replay
from cluster.demo import run as story
from cluster.demo.departures import EVERY, Departures
from cluster.demo.latency import reported_lag_ms
from cluster.demo.replay import ClockError
from cluster.demo.run import Options, Result
from cluster.demo.workload import OwnInput, Workload
from cluster.local_ring.ring import LocalRing, RingError
from cluster.tables.errors import InputError

LOOK_S = 0.5
START_AND_CHECK_S, ROWS_PER_S = 30, 1_400  # on two cores


def run_demo(
    whole_year: bool,
    rows: int | None,
    input_file: Path | None,
    boards: Path | None,
    seed: int,
    folder: Path | None,
    *,
    keep: bool,
    as_json: bool,
    **conventions: Any,
) -> None:
    """Run `tallyring demo` with its options, and exit: 0 only if everything was right."""
    console = Console(stderr=as_json)
    options = Options(_workload(whole_year, rows, input_file, boards, **conventions), seed, folder)
    console.print(_plan(options.workload), highlight=False)
    try:
        result = run(options, console, keep=keep)
    except (RingError, replay.ReplayError, ClockError, aiohttp.ClientError, RedisError) as error:
        raise CommandError(str(error)) from None
    except TimeoutError as error:
        raise CommandError(str(error) or "timed out waiting for the ring", TIMEOUT_HINT) from None
    except asyncio.CancelledError:
        raise CommandError("stopped by SIGTERM") from None
    if as_json:
        click.echo(json.dumps(document(result)))
    raise SystemExit(0 if result.good else 1)


def _workload(
    whole_year: bool,
    rows: int | None,
    input_file: Path | None,
    boards: Path | None,
    **conventions: Any,
) -> Workload:
    if input_file is None:
        if boards is not None:
            raise CommandError("--boards requires --input")
        return Departures(every=1 if whole_year else EVERY, rows_max=rows)
    if whole_year or rows is not None:
        raise CommandError("--all and --rows cannot be used with --input")
    try:
        workload = OwnInput(input_file, boards, **conventions)
    except InputError as error:
        raise CommandError(str(error), "see 'tallyring demo --help' for the file formats") from None
    return workload


def _plan(workload: Workload) -> str:
    """What the demo will do, and how long that takes."""
    regions, rows = len(workload.regions), workload.rows_total
    cut = "partitions one region for half of the replay, " if regions > 1 else ""
    minutes = max(1, round((START_AND_CHECK_S + rows / ROWS_PER_S) / 60))
    return (
        f"This starts {plural(regions, 'region')} on this machine, replays"
        f" {plural(rows, 'row')}, {cut}and compares every score and rank in every region with"
        f" the expected values. It takes about {plural(minutes, 'minute')} on two idle cores."
    )


def run(options: Options, console: Console, *, keep: bool = False) -> Result:
    """Run the demo with a progress display, and print its result.

    Raises:
        RingError, ReplayError, ClockError, aiohttp.ClientError, RedisError, TimeoutError: it
            could not be run to its end.
        asyncio.CancelledError: SIGTERM; everything was stopped.
    """
    bar = Progress(
        TextColumn("{task.description}"),
        BarColumn(bar_width=16),  # a line fits on 80 columns
        TextColumn("{task.completed:,}/{task.total:,} {task.fields[state]}"),
        TimeElapsedColumn(),
        console=console,
    )

    async def watch(progress: replay.Progress, ring: LocalRing) -> None:
        task = bar.add_task("replay", total=progress.rows_total, state="rows")

        def state(text: str) -> str:
            reached = "" if options.workload.pace is None else f"{day(progress.at_ms)}  "
            return f"rows  {reached}{text}"

        async with aiohttp.ClientSession() as session:
            try:
                while True:
                    lags = [await reported_lag_ms(session, agent) for agent in ring.agents.values()]
                    worst = max((ms for ms in lags if ms is not None), default=None)
                    text = state(f"lag {lag_text(worst)}")
                    bar.update(task, completed=progress.rows, state=text)
                    await asyncio.sleep(LOOK_S)
            finally:
                text = state(f"{progress.entries_per_s:,.0f} entries/s")
                bar.update(task, completed=progress.rows, state=text)

    def report_check(done: int, total: int) -> None:
        tasks = [task.id for task in bar.tasks if task.description == "check "]
        task = tasks[0] if tasks else bar.add_task("check ", total=total, state="windows")
        bar.update(task, completed=done)

    async def linger(ring: LocalRing, result: Result) -> None:
        bar.stop()
        console.print("", *summary(result), sep="\n", markup=False, highlight=False, emoji=False)
        if keep:
            await _stay(ring, options, console)

    async def whole() -> Result:
        task = asyncio.current_task()
        assert task is not None
        # SIGTERM takes the same way out as Ctrl-C: nothing is left running.
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        with bar:
            return await story.run(options, bar.console.print, watch, linger, report_check)

    return event_loop.run(whole())


async def _stay(ring: LocalRing, options: Options, console: Console) -> None:
    """Print requests to try on the running ring, and wait for Ctrl-C."""
    first, last = next(iter(ring.agents.values())), list(ring.agents.values())[-1]
    board, spec = next(iter(options.workload.boards.items()))
    member = "AA" if board == "departures" else "player"
    field = "add" if spec.rule == "sum" else "score"
    path = f"/v1/boards/{quote(board)}/entries"
    body = json.dumps({"member": member, field: 1})
    lines = [
        f"curl '{first.url}{path}?limit=5'",
        f"curl {first.url}{path} -H 'Content-Type: application/json' -d '{body}'",
        f"curl {last.url}{path}/{member}",
    ]
    if options.workload.pace is not None:
        lines.append(f"curl '{last.url}{path}?window=month:2013-12&limit=5'")
        lines.append(f"curl '{last.url}/v1/boards/miles/entries?group=carrier:UA&limit=5'")
    port = last.redis_url.rpartition(":")[2].partition("/")[0]
    read = "zrange" if spec.low else "zrevrange"
    redis = (
        f'{sys.executable} -c "import redis; print(redis.Redis(port={port})'
        f".{read}('lb:{{s0}}:{board}:all', 0, 4))\""
    )
    console.print(f"\nThe ring is running; its files are in {ring.folder}. Try:", highlight=False)
    for line in [*lines, redis]:
        console.print(f"  {line}", markup=False, highlight=False, soft_wrap=True)
    if first is not last:
        console.print(
            f"A write to {first.name} reaches {last.name} a moment later. Ctrl-C stops the ring.",
            highlight=False,
        )
    else:
        console.print("Ctrl-C stops the ring.", highlight=False)
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop.set)
    await stop.wait()
