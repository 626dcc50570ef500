"""Runs the demo: shows its progress, prints its result, and keeps the ring if asked to."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import quote

import aiohttp
import click
from redis.exceptions import RedisError
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

from agent import event_loop
from cluster.checker.actors import LIKES, SIGMA, SIGMAS, UNIQUES
from cluster.checker.finals import FINALS
from cluster.checker.groups import GROUPS
from cluster.checker.scores import COUNTERS, GONE, SUBJECTS, Verdict
from cluster.commands.terminal import CommandError, Table, lag_text, plural, safe, show_table
from cluster.demo import replay
from cluster.demo import run as story
from cluster.demo.departures import EVERY, Departures
from cluster.demo.replay import ClockError
from cluster.demo.run import Options, Result
from cluster.demo.workload import OwnInput, Workload
from cluster.local_ring.latency import Latencies
from cluster.local_ring.ring import LocalRing, RingError
from cluster.tables.records import InputError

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
    **conventions: str | None,
) -> None:
    """Run `tallyring demo` with its options, and exit: 0 only if everything was right."""
    console = Console(stderr=as_json)
    options = Options(_workload(whole_year, rows, input_file, boards, **conventions), seed, folder)
    console.print(_plan(options.workload), highlight=False)
    try:
        result = run(options, console, keep=keep)
    except (RingError, replay.ReplayError, ClockError, aiohttp.ClientError, RedisError) as error:
        raise CommandError(str(error)) from None
    except TimeoutError:
        raise CommandError(
            "timed out waiting for the ring; check the agent logs (--folder DIR)"
        ) from None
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
    **conventions: str | None,
) -> Workload:
    if input_file is None:
        if boards is not None:
            raise CommandError("--boards requires --input")
        return Departures(every=1 if whole_year else EVERY, rows_max=rows)
    if whole_year or rows is not None:
        raise CommandError("--all and --rows cannot be used with --input")
    try:
        return OwnInput(input_file, boards, **conventions)
    except InputError as error:
        raise CommandError(str(error), "see 'tallyring demo --help' for the file formats") from None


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
                    lags = [await _lag(session, agent.url) for agent in ring.agents.values()]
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
        show(result, console)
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


async def _lag(session: aiohttp.ClientSession, url: str) -> int | None:
    with suppress(aiohttp.ClientError, TimeoutError, KeyError):
        async with session.get(f"{url}/v1/boards/probe/entries?limit=1") as response:
            ms: int | None = (await response.json())["max_lag_ms"]
            return ms
    return None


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


ORDER = (*SUBJECTS.values(), GROUPS, GONE, FINALS, COUNTERS, LIKES, UNIQUES)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def document(result: Result) -> dict[str, Any]:
    """The result for `--json`. Units are in the names; sizes are in bytes."""
    cut = result.cut
    return {
        "ok": result.good,
        "proven": result.proven,
        "regions": list(result.regions),
        "rows": result.rows,
        "entries": result.entries,
        "replay_s": round(result.replay_s, 3),
        "entries_per_s": round(result.entries / max(result.replay_s, 1e-9)),
        "cut": {
            "region": cut.region,
            "seconds": round(cut.seconds, 3),
            "rows_written": cut.rows_written,
            "lag_ms": cut.lag_ms,
            "refused_connections": cut.refused_connections,
            "refused_bytes": cut.refused_bytes,
            "caught_up_s": cut.caught_up_s,
        },
        "converged_s": result.converged_s,
        "visible_ms": {"replaying": _quantiles(result.loaded), "calm": _quantiles(result.calm)},
        "wire_bytes": result.wire_bytes,
        "wire_bytes_per_entry": round(result.wire_bytes_per_entry, 2),
        "cells": result.cells,
        "resident_bytes": result.resident_bytes,
        "keyed": {
            "keys": result.keyed.keys,
            "resent": result.keyed.resent,
            "answered_duplicate": result.keyed.answered,
            "taken_back": result.keyed.taken_back,
            "late": result.keyed.late,
            "remembered": result.keyed.records,
        },
        "board_times": [_time(ms) for ms in result.times] if result.times else None,
        "likes": asdict(result.taps) if result.taps else None,
        "finals": [asdict(final) for final in result.finals],
        "groups": [asdict(group) for group in result.groups],
        "uniques": {**asdict(result.estimates), "allowed": SIGMAS * SIGMA},
        "check": {
            "equal": result.verdict.equal,
            "seconds": round(result.check_s, 3),
            "parts": {name: asdict(part) for name, part in result.verdict.parts.items()},
            "compared": result.verdict.compared,
            "differences": result.verdict.differences,
            "first": result.verdict.shown,
        },
    }


def _quantiles(latencies: Latencies) -> dict[str, Any]:
    return {
        "probes": len(latencies.ms),
        "lost": latencies.lost,
        "p50": latencies.quantile(0.5),
        "p99": latencies.quantile(0.99),
    }


def show(result: Result, console: Console) -> None:
    """Print the result as tables, with everything that was wrong."""
    tables = [_happened(result), _compared(result.verdict)]
    if result.groups:
        tables.append(_groups(result))
    if result.finals:
        tables.append(_finals(result))
    for shown in tables:
        console.print()
        show_table(shown, err=console.stderr)
    verdict = result.verdict
    for line in verdict.shown:
        console.print(f"  {line}", markup=False, highlight=False)
    if not result.proven:
        console.print(
            "The partition blocked no traffic, so this run did not test partition tolerance."
        )
    if result.good:
        console.print("PASSED", style="green")
    else:
        console.print("FAILED (--folder DIR keeps the agents' files and logs)", style="red")


def _happened(result: Result) -> Table:
    cut, made = result.cut, Table("", "", title="summary")
    made.add_row(
        "replayed",
        f"{plural(result.rows, 'row')}, {result.entries:,} entries in {result.replay_s:.1f} s"
        f" = {result.entries / max(result.replay_s, 1e-9):,.0f} entries/s",
    )
    if result.times is not None:
        first, last = (day(ms) for ms in result.times)
        made.add_row("board clocks", f"advanced from {first} to {last}")
    if cut.region:
        made.add_row(
            f"{cut.region} was partitioned",
            f"for {cut.seconds:.1f} s; accepted {plural(cut.rows_written, 'row')}; blocked:"
            f" {plural(cut.refused_connections, 'connection')}, {cut.refused_bytes:,} bytes",
        )
        made.add_row("caught up after the partition", _seconds(cut.caught_up_s))
    made.add_row("converged after the last write", _seconds(result.converged_s))
    _add_members(result, made)
    for name, latencies in (
        ("at full load", result.loaded),
        ("without load", result.calm),
    ):
        if latencies.ms or latencies.lost:
            p50, p99 = latencies.quantile(0.5) or 0, latencies.quantile(0.99) or 0
            made.add_row(
                f"cross-region latency, {name}",
                f"p50 {p50:.0f} ms, p99 {p99:.0f} ms after acknowledgement"
                f" ({plural(len(latencies.ms), 'probe')}, {latencies.lost} lost)",
            )
    made.add_row(
        "replication traffic",
        f"{result.wire_bytes_per_entry:.1f} bytes per entry per peer, including HTTP",
    )
    made.add_row("cells", ", ".join(f"{name} {n:,}" for name, n in result.cells.items()))
    made.add_row(
        "memory",
        ", ".join(f"{name} {n / 2**20:.0f} MiB" for name, n in result.resident_bytes.items()),
    )
    return made


def _add_members(result: Result, made: Table) -> None:
    """Add rows about retries, likes and estimates."""
    keyed, taps, estimates = result.keyed, result.taps, result.estimates
    if keyed.keys:
        made.add_row(
            "keyed entries",
            f"{keyed.keys:,}, sent {keyed.keys + keyed.resent:,} times, to up to"
            f" {len(result.regions)} regions: {keyed.answered:,} reported as duplicates,"
            f" {keyed.taken_back:,} counted twice until the regions reconnected",
        )
    if taps is not None:
        made.add_row(
            "likes",
            f"{taps.taps:,} taps, {taps.doubled:,} of them repeated, {taps.unlikes:,} unlikes;"
            f" {taps.across:,} likes tapped on both sides of the partition",
        )
    if estimates.counted:
        made.add_row(
            "uniques",
            f"{plural(estimates.counted, 'estimate')}, up to {estimates.greatest:,}: maximum"
            f" error {estimates.worst:.2%} (standard error: {SIGMA:.2%}, allowed: {SIGMAS} times"
            " that)",
        )


def _compared(verdict: Verdict) -> Table:
    """A table of what was compared with plain Python in every region."""
    made = Table("in every region", ">count", ">compared", "result")
    made.title = "HTTP and Redis results compared with the reference model"
    for name in sorted(verdict.parts, key=ORDER.index):
        part = verdict.parts[name]
        right = "within tolerance" if name == UNIQUES else "equal"
        result = f"{part.differences:,} DIFFERENCES" if part.differences else right
        made.add_row(name, f"{part.things:,}", f"{part.compared:,}", result)
    result = "all correct" if verdict.equal else f"{verdict.differences:,} DIFFERENCES"
    made.add_row("", "", f"{verdict.compared:,}", result)
    return made


def _groups(result: Result) -> Table:
    """A table of the groups whose ranks were compared, with the leader of each."""
    made = Table("board", "group", ">members", "first", ">score", title="ranks within groups")
    for each in result.groups:
        cells = (each.board, safe(each.group), f"{each.members:,}", safe(each.first))
        made.add_row(*cells, f"{each.score:,}")
    return made


def _finals(result: Result) -> Table:
    """A table of the certified finals, which are equal in every region."""
    made = Table("board", "month", ">members", "first", "hash, equal in every region")
    made.title = "certified final standings"
    for final in result.finals:
        cells = (final.board, final.window, f"{final.members:,}", safe(final.winner))
        made.add_row(*cells, f"{final.hash[:16]}...")
    return made


def day(ms: int | None) -> str:
    """The day of a time in ms since 1970, in UTC."""
    return "" if ms is None else _time(ms)[:10]


def _time(ms: int) -> str:
    return (_EPOCH + timedelta(milliseconds=ms)).isoformat().replace("+00:00", "Z")


def _seconds(value: float | None) -> str:
    return "timed out" if value is None else f"{value:.2f} s"
