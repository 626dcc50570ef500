"""`tallyring size` prints the shards and machines that `cluster/sizing.py` calculates."""

from __future__ import annotations

import json
from dataclasses import asdict

import click

from cluster.commands.terminal import CommandError, Table, json_option, plural, say, show_table
from cluster.sizing import Size, size_of, wait_ms

UNITS = {"k": 1_000, "M": 1_000_000}


class Number(click.ParamType[int]):
    """A number such as 25M or 800k."""

    name = "number"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        """The number; click's error where it is none, or none above 0."""
        text = str(value)
        unit = UNITS.get(text[-1:], 1)
        digits = text[:-1] if unit > 1 else text
        try:
            number = int(float(digits) * unit)
        except (ValueError, OverflowError):
            number = 0
        if number <= 0:
            self.fail(f"{text!r} is not a positive number such as 800k or 25M", param, ctx)
        return number


@click.command(epilog="Example: tallyring size --players 25M --matches 10 --boards 3")
@click.option(
    "--players", type=Number(), required=True, help="Daily active players, for example 800k or 25M."
)
@click.option(
    "--matches",
    type=click.FloatRange(0, min_open=True),
    default=10.0,
    show_default=True,
    help="Results per player per day.",
)
@click.option(
    "--boards",
    type=click.IntRange(1, 100),
    default=3,
    show_default=True,
    help="Rankings updated per result, for example 3 for daily, weekly and season.",
)
@click.option(
    "--regions", type=click.IntRange(1, 64), default=3, show_default=True, help="Number of regions."
)
@json_option
def size(players: int, matches: float, boards: int, regions: int, as_json: bool) -> None:
    """Estimate the shards, machines and memory needed per region.

    See docs/operations/sizing.md for the assumptions.
    """
    try:
        found = size_of(players, matches, boards, regions)
    except ValueError as error:
        raise CommandError(str(error), "split the game into several rings") from None
    if as_json:
        what, times = found.full_first
        waits = {"at_peak": wait_ms(found, 1.0), "at_twice": wait_ms(found, 2.0)}
        document = asdict(found) | {"full_first": what, "full_at": times, "wait_ms": waits}
        click.echo(json.dumps(document))
        return
    made = Table("", "")
    for row in rows_of(found):
        made.add_row(*row)
    show_table(made)
    for load, name in ((1.0, "At the peak"), (2.0, "At twice the peak")):
        say(f"{name} {_waits(wait_ms(found, load))}.")
    what, times = found.full_first
    what = what.replace("the processes of the shards", "shard CPU")  # --json keeps the old value
    say(f"First bottleneck: {what}, at {times:.1f} times the peak.")


def rows_of(found: Size) -> list[tuple[str, str]]:
    """The size as rows of a table."""
    return [
        ("peak results per second, all regions", f"{found.results_a_s:,.0f}"),
        ("shards", str(found.shards)),
        ("machines with 8 cores and 64 GB", str(found.machines)),
        ("Redis", plural(found.redis_servers, "server")),
        ("Redis memory", gigabytes(found.redis_bytes)),
        ("agent memory", gigabytes(found.agents_bytes)),
        ("disk", gigabytes(found.disk_bytes)),
    ]


def gigabytes(size: int) -> str:
    """A size for people."""
    return f"{size / 1e9:,.1f} GB"


def _waits(ms: float | None) -> str:
    if ms is None:
        return "the agents are overloaded: writes are rejected with 'busy' and must be retried"
    return f"p99 queueing delay is under {max(1, round(ms))} ms"
