"""`make simulate` runs seeds of the simulator, and prints those that fail."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

import click
import structlog

from cluster.commands.common.terminal import Table, plural, say, show_table
from cluster.processes import log_warnings_only
from tests.simulator.report import STEPS, Report
from tests.simulator.report import simulate as run_simulation
from tests.simulator.rules import RULES
from tests.simulator.soak import Soak
from tests.simulator.soak import soak as run_soak
from tests.simulator.themes import THEMES


def _letters(ctx: click.Context, param: click.Parameter, value: str) -> frozenset[str]:
    """Parse letters of rules; an unknown one is a usage error."""
    if not value:
        return frozenset()
    letters = frozenset(value.upper().replace(",", ""))
    unknown = sorted(letters - RULES.keys())
    if unknown:
        known = ", ".join(RULES)
        raise click.BadParameter(f"unknown rule {unknown[0]}; choose from {known}", ctx, param)
    return letters


@click.command(epilog='Example: make simulate ARGS="--seed 7 --trace"')
@click.option("--seed", type=int, help="Seed of the first run. Default with --soak: 0.")
@click.option(
    "--runs", default=1, show_default=True, type=click.IntRange(1), help="Number of runs."
)
@click.option(
    "--steps", default=STEPS, show_default=True, type=click.IntRange(1), help="Steps per run."
)
@click.option(
    "--agents", type=click.IntRange(2, 16), help="Number of agents. Default: derived from the seed."
)
@click.option(
    "--theme",
    type=click.Choice(sorted(THEMES)),
    metavar="THEME",
    help=f"Scenario to emphasize: {', '.join(sorted(THEMES))}. Default: derived from the seed.",
)
@click.option(
    "--omit",
    default="",
    callback=_letters,
    metavar="RULE[,RULE]",
    help="Protocol rules to disable, by their names in docs/internals/protocol.md.",
)
@click.option(
    "--store",
    type=click.Choice(["memory", "sqlite"]),
    default="memory",
    show_default=True,
    help="Storage backend for the simulated agents.",
)
@click.option("--shrink", is_flag=True, help="Reduce a failing run to its shortest script.")
@click.option("--trace", is_flag=True, help="Print every event.")
@click.option(
    "--soak",
    type=click.FloatRange(0, min_open=True),
    metavar="MINUTES",
    help="Run consecutive seeds for this long.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def simulate(seed: int | None, runs: int, soak: float | None, *, as_json: bool, **how: Any) -> None:
    """Run the protocol in virtual time with injected faults, and verify the totals.

    Runs are deterministic for a given seed. Exits with 0 only if every run passes.
    """
    log_warnings_only()
    click.get_current_context().call_on_close(structlog.reset_defaults)
    if how["omit"] and how["store"] == "sqlite":
        raise click.UsageError("--omit requires --store memory")
    if soak is not None:
        _soak(soak, seed or 0, how, as_json=as_json)
    if seed is None:
        raise click.UsageError("--seed or --soak is required")
    reports = [run_simulation(number, **how) for number in range(seed, seed + runs)]
    failed = [report for report in reports if not report.ok]
    faults: Counter[str] = Counter()
    for report in reports:
        faults.update(report.faults)
    if as_json:
        document = _document(runs, faults, failed)
        document["trace"] = [line for report in reports for line in report.trace]
        click.echo(json.dumps(document))
    else:
        for report in reports:
            for line in report.trace:
                click.echo(line)
        _show_faults(f"{plural(runs, 'run')} from seed {seed}", faults)
        for report in failed:
            _show_failed(report)
        click.echo(f"passed: {runs - len(failed):,} of {plural(runs, 'run')}")
        if how["omit"] and not failed:
            seeds = "this seed does" if runs == 1 else "these seeds do"
            click.echo(f"{seeds} not need rule {', '.join(sorted(how['omit']))}")
    raise SystemExit(1 if failed else 0)


def _soak(minutes: float, first: int, options: dict[str, Any], *, as_json: bool) -> None:
    """Run seeds until the time is up, and exit."""

    def tell(total: Soak, failed: list[Report]) -> None:
        if as_json:
            return
        for report in failed:
            _show_failed(report)
        say(
            f"seeds {total.first} to {total.last}: {total.runs:,} runs, {total.writes:,} writes,"
            f" {total.exchanges:,} exchanges, {sum(total.faults.values()):,} faults,"
            f" {len(total.failed)} failed"
        )

    total = run_soak(minutes, first, tell, None, **options)
    if as_json:
        document = _document(total.runs, total.faults, total.failed)
        document |= {"writes": total.writes, "exchanges": total.exchanges}
        click.echo(json.dumps(document))
    else:
        _show_faults(f"{plural(total.runs, 'run')} from seed {first}", total.faults)
        click.echo(f"passed: {total.runs - len(total.failed):,} of {plural(total.runs, 'run')}")
    raise SystemExit(1 if total.failed else 0)


def _document(runs: int, faults: Counter[str], failed: list[Report]) -> dict[str, object]:
    return {
        "runs": runs,
        "failed": [
            {
                "command": report.command,
                "problems": list(report.problems),
                "script": list(report.script),
            }
            for report in failed
        ],
        "faults": dict(sorted(faults.items())),
    }


def _show_faults(title: str, faults: Counter[str]) -> None:
    made = Table("fault", ">count", title=title)
    for name, count in sorted(faults.items()):
        made.add_row(name, f"{count:,}")
    show_table(made)


def _show_failed(report: Report) -> None:
    click.echo(f"FAILED: {report.command}")
    for problem in report.problems:
        say(f"  {problem}")
    if report.script:
        click.echo("  the shortest script that fails:")
    for sentence in report.script:
        say(f"  {sentence}")


if __name__ == "__main__":
    simulate()
