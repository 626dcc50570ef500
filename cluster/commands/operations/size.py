"""`tallyring size` prints the shards and machines that `cluster/sizing/estimate.py` calculates."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, replace
from typing import Any, TypeVar

import click

from agent.region.diagnosis import duration_of
from cluster.commands.common.terminal import (
    CommandError,
    Table,
    json_option,
    plural,
    say,
    show_table,
)
from cluster.sizing.estimate import SHARDS_RESOURCE, Size, Workload, size_of, size_with_estimates
from cluster.sizing.helm_values import helm_values
from cluster.sizing.planned_settings import planned_settings
from cluster.sizing.unit_costs import measured_costs

F = TypeVar("F", bound=Callable[..., Any])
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


def _days(text: str) -> int:
    """A duration in whole days, rounded up."""
    from agent.durations import DURATION, UNIT_MS, parse_duration  # slow to import

    if not DURATION.fullmatch(text):
        raise click.BadParameter(f"{text!r} is not a duration such as 90d")
    return -(-parse_duration(text, "--keep-finals") // UNIT_MS["d"])


def _option(field: str, kind: click.ParamType[Any], text: str) -> Callable[[F], F]:
    """Declare the option for a field of Workload, with the field's default."""
    flag, default = f"--{field.replace('_', '-')}", getattr(Workload(players=1), field)
    return click.option(flag, type=kind, default=default, show_default=True, help=text)


@click.command(epilog="Example: tallyring size --players 5M --matches 10 --boards 3")
@click.option(
    "--players", type=Number(), required=True, help="Daily active players, for example 800k or 25M."
)
@_option("matches", click.FloatRange(0, min_open=True), "Results per player per day.")
@_option(
    "boards",
    click.IntRange(1, 100),
    "Rankings updated per result, for example 3 for daily, weekly and season.",
)
@_option("regions", click.IntRange(1, 64), "Number of regions.")
@_option(
    "modes",
    click.IntRange(1, 10_000),
    "Separate boards, such as game modes, that each player appears on.",
)
@_option("groupings", click.IntRange(0, 4), "Groupings per board, such as country and league.")
@click.option(
    "--profiles", type=Number(), help="Stored profiles, including those of inactive players."
)
@_option("profile_bytes", click.IntRange(1, 10_000), "Mean size of a profile as JSON.")
@_option("reads", click.FloatRange(0), "Rank reads per player per day.")
@click.option(
    "--estimates", is_flag=True, help='Plan for estimated ranks, as with api.ranks = "estimated".'
)
@_option("days", click.IntRange(1), "Daily windows retained, including the current one.")
@_option("weeks", click.IntRange(1), "Weekly windows retained, including the current one.")
@_option("seasons", click.IntRange(1), "Seasons retained, including the current one.")
@_option("history_days", click.IntRange(0), "Days of final standings to provide disk for.")
@click.option(
    "--keep-finals",
    "keep_finals_days",
    type=_days,
    metavar="DURATION",
    help="The windows' keep_finals, such as 90d. It replaces --history-days.",
)
@_option("key_hours", click.FloatRange(0, 168), "Idempotency key retention, in hours.")
@_option("facts_max", Number(), "The agent.facts_max setting: live keys per shard.")
@_option("backup_minutes", click.IntRange(1, 10_080), "The backup.every setting, in minutes.")
@_option("backup_days", click.IntRange(1, 3_650), "The backup.keep setting, in days.")
@_option("archive_minutes", click.IntRange(1, 1_440), "The archive.every setting, in minutes.")
@click.option(
    "--rank-bytes",
    type=click.IntRange(1, 10_000),
    help="Redis memory per sorted set member, if it differs from the benchmark's.",
)
@click.option(
    "--readers", is_flag=True, help="Plan readers even if the agents could serve the reads."
)
@click.option("--details", is_flag=True, help="Plan memory for redis.details. Implied by --helm.")
@click.option(
    "--keep-yesterday", is_flag=True, help="Plan memory for yesterday's ranks in weeks and seasons."
)
@click.option("--redundant", is_flag=True, help="Add machines, so that any one of them may fail.")
@click.option("--helm", is_flag=True, help="Print a values file for the Helm chart.")
@json_option
def size(
    rank_bytes: int | None, profiles: int | None, helm: bool, as_json: bool, **workload: Any
) -> None:
    """Estimate the shards, machines and memory needed per region.

    See docs/operations/sizing.md for the assumptions.
    """
    if helm and as_json:
        raise click.UsageError("--helm and --json cannot be combined")
    game, costs = Workload(**workload, profiles=profiles or 0), measured_costs()
    costs = replace(costs, rank_bytes=rank_bytes or costs.rank_bytes)
    try:
        found, estimated = size_of(game, costs), size_with_estimates(game, costs)
    except (ValueError, OverflowError) as error:
        raise CommandError(str(error), "check --players, --matches and --reads") from None
    if helm:
        click.echo(helm_values(game, costs))
        return
    settings = planned_settings(game, costs)
    if as_json:
        what, times = found.full_first
        waits = {"at_peak": found.wait_ms(1.0), "at_twice": found.wait_ms(2.0)}
        document = asdict(found) | {"full_first": what, "full_at": times, "wait_ms": waits}
        document["with_estimates"] = estimated and asdict(estimated)
        click.echo(json.dumps(document | {"settings": settings}))
        return
    made = Table("", "")
    for row in rows_of(found):
        made.add_row(*row)
    show_table(made)
    _show_settings(settings, found)
    if estimated:
        say(
            f'Recommended: with api.ranks = "estimated", {plural(estimated.machines, "machine")},'
            f" {estimated.cores:,.1f} cores and {plural(estimated.redis_servers, 'Redis server')}"
            " suffice. Add --estimates for that plan."
        )
    if game.estimates and found.shards > 1:
        say("Ranks within a group remain exact, and cost more.")
    if found.rings > 1:
        say(f"Divide the players among {found.rings} rings. No ranking can span two of them.")
    if found.receiver_processes:
        say("Send writes to the receivers; see docs/operations/shards.md.")
    if found.redis_read_replicas:
        say("Each Redis replica needs the memory of its primary.")
    if found.shards > 1:
        say("All final standings are stored on the machines that run shard 0.")
    if game.keep_finals_days is None:
        say("Final standings accumulate unless windows set keep_finals; see --keep-finals.")
    if found.reader_processes and not game.details:
        needed = gigabytes(size_of(replace(game, details=True), costs).redis_bytes)
        say(
            f"With redis.details, Redis needs {needed}; add --details for that plan."
            " Without it, read with details=false."
        )
    say(
        f"At the peak the busiest shard has {found.shard_load:.0%} of the highest load at which the"
        " benchmark game held its latency limits."
    )
    what, times = found.full_first
    what = what.replace(SHARDS_RESOURCE, "the shards")
    say(f"First bottleneck: {what}, at {times:.1f} times the peak.")
    say(
        "While a region is unreachable, writes continue and need"
        f" {gigabytes(found.outage_disk_bytes_per_day)} more disk per day."
    )


def _show_settings(settings: dict[str, int | str], plan: Size) -> None:
    say("Settings:" if settings else "Settings: the defaults, with the embedded server.")
    for name, value in settings.items():
        say(f"  {name} = {json.dumps(value)}")
    if plan.reader_machines:
        say("Run 'tallyring reader' on the readers' machines.")
    elif plan.reader_processes and not plan.receiver_processes:
        say("agent.readers allows for forwarding the writes, so clients need only that port.")


def rows_of(found: Size) -> list[tuple[str, str]]:
    """The size as rows of a table."""
    by_machine = [
        ("disk of the machine with shard 0", gigabytes(found.shard_0_disk_bytes)),
        ("disk of each other machine", gigabytes(found.other_disk_bytes)),
    ]
    readers = {
        "of which run readers": found.reader_machines,
        "reader processes": found.reader_processes,
        "receiver processes": found.receiver_processes,
    }
    primaries = [("of which primaries", str(found.redis_primaries))]
    copies = [("Redis memory of all copies", gigabytes(found.redis_copies_bytes))]
    return [
        ("peak results per second, all regions", f"{found.results_a_s:,.0f}"),
        ("peak rank reads per second, this region", f"{found.reads_per_s:,.0f}"),
        (
            "shards" if found.rings == 1 else f"shards in each of {found.rings} rings",
            str(found.shards),
        ),
        ("machines with 8 cores and 64 GB", str(found.machines)),
        *((name, str(count)) for name, count in readers.items() if count),
        ("cores in use at the peak", f"{found.cores:,.1f}"),
        ("cores for the client in the game servers", f"{found.game_server_cores:,.1f}"),
        ("Redis", plural(found.redis_servers, "server")),
        *(primaries if found.redis_servers > 1 else ()),
        ("Redis memory", gigabytes(found.redis_bytes)),
        *(copies if found.redis_servers > found.redis_primaries else ()),
        ("agent memory", gigabytes(found.agents_bytes)),
        ("disk", gigabytes(found.disk_bytes)),
        ("of which final standings", gigabytes(found.finals_bytes)),
        *(by_machine if found.other_disk_bytes else ()),
        ("peak disk writes", f"{found.written_bytes_per_s / 1e6:,.1f} MB/s"),
        ("backup storage", gigabytes(found.backup_bytes)),
        ("backup uploads per day", gigabytes(found.backup_bytes_per_day)),
        ("backup store listings per day", f"{found.backup_listings_per_day:,}"),
        ("continuous instead: storage", gigabytes(found.continuous_bytes)),
        ("continuous instead: uploads per day", gigabytes(found.continuous_bytes_per_day)),
        ("continuous instead: requests per day", f"{found.continuous_requests_per_day:,}"),
        ("continuous instead: listings per day", f"{found.continuous_listings_per_day:,}"),
        ("archive requests per day, if enabled", f"{found.archive_requests_per_day:,}"),
        ("certification of a day", duration_of(found.day_certification_s)),
        ("certification of a season", duration_of(found.season_certification_s)),
        ("rebuild of an empty Redis", duration_of(found.rebuild_s)),
        ("of which until today's ranks are back", duration_of(found.open_rebuild_s)),
    ]


def gigabytes(size: int) -> str:
    """A size for people."""
    return f"{size / 1e9:,.1f} GB"
