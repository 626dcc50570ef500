"""`tallyring profile` sets, shows, deletes, imports and exports profiles."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.export_file import output_option
from cluster.commands.common.score_cells import parse_data
from cluster.commands.common.table_options import reader_options
from cluster.commands.common.terminal import dry_run_option, plural, safe, say

_AT = click.option("--at", help="Time of the change (RFC 3339); the later one wins. Default: now.")


@click.group()
def profile() -> None:
    """Manage members' display names and data."""


@profile.command("set", epilog="Example: tallyring profile set u17 'Ann Lee'")
@click.argument("member")
@click.argument("name")
@click.option("--data", help="JSON to store with the name (up to 1 KiB).")
@_AT
@api_options
def set_profile(api: Api, member: str, name: str, data: str | None, at: str | None) -> None:
    """Replace MEMBER's profile."""
    answer = api.send("PUT", _path(member), {"name": name, "data": parse_data(data), "at": at})
    api.show(answer, lambda: _receipt(answer, safe(name)))


@profile.command(epilog="Example: tallyring profile show u17")
@click.argument("member")
@api_options
def show(api: Api, member: str) -> None:
    """Show MEMBER's profile."""
    answer = api.get(_path(member))
    data = "" if answer["data"] is None else f" {json.dumps(answer['data'], ensure_ascii=False)}"
    api.show(answer, lambda: safe(f"{member}: {answer['name']}{data}"))


@profile.command(epilog="Example: tallyring profile delete u17")
@click.argument("member")
@_AT
@api_options
def delete(api: Api, member: str, at: str | None) -> None:
    """Delete MEMBER's profile and keep its scores."""
    answer = api.send("DELETE", _path(member), None, {"at": at})
    api.show(
        answer, lambda: _receipt(answer, "profile deleted" if answer["changed"] else "no profile")
    )


@profile.command(
    "import",
    short_help="Import profiles from a file or Redis.",
    epilog="Example: tallyring profile import redis://127.0.0.1:6379 --redis-key names",
)
@click.argument("source")
@click.option("--redis-key", help="Hash to read when SOURCE is a Redis URL; fields are members.")
@click.option(
    "--redis-json",
    is_flag=True,
    help="The hash's values are JSON objects with a name; other fields become the data.",
)
@click.option("--member-column", help="Column of member IDs. Default: member.")
@click.option("--name-column", help="Column or JSON field of display names. Default: name.")
@click.option("--data-column", help="Column of JSON to store with each name. Default: data.")
@click.option("--no-data", is_flag=True, help="Import only the names, and keep stored data.")
@click.option(
    "--spaces",
    type=click.Choice(["trim", "keep"]),
    help="How to treat spaces around IDs and names in CSV. Default: reject them.",
)
@reader_options
@click.option(
    "--at", help="Time of the snapshot (RFC 3339). Profiles changed since are kept. Default: now."
)
@dry_run_option
@api_options
def import_profiles(api: Api, source: str, at: str | None, dry_run: bool, **options: Any) -> None:
    """Import profiles from SOURCE: a CSV or JSON file, - for stdin, or a Redis URL.

    The whole source is validated before anything is written. If a member occurs twice, its last
    row counts. Rows without a name are skipped. Run an interrupted import again to finish it.
    """
    from cluster.commands.transfer.profile_import import SourceOptions, run_import

    own = {name: options.pop(name) for name in SourceOptions._fields if name != "conventions"}
    summary = run_import(
        api, source, SourceOptions(**own, conventions=options), at, dry_run=dry_run
    )
    for warning in summary.warnings:
        say(f"warning: {safe(warning)}", err=True)
    rows = plural(summary.rows, "profile")
    counts = {
        "already stored": summary.unchanged,
        "superseded by a later change": summary.superseded,
        "repeated in the source": summary.duplicates,
        "skipped: no name": summary.unnamed,
        "skipped: the member was erased": summary.erased,
    }
    lines = [f"read {rows}, all valid" if dry_run else f"imported {summary.changed:,} of {rows}"]
    lines += [f"  {count:,} {label}" for label, count in counts.items() if count]
    api.show(asdict(summary), lambda: "\n".join(lines + ["Nothing was changed."] * dry_run))


@profile.command("export", epilog="Example: tallyring profile export --output names.csv")
@output_option
@api_options
def export_profiles(api: Api, output: Path) -> None:
    """Export all profiles as CSV or JSON Lines."""
    from cluster.commands.transfer.profile_export import run_export

    rows = run_export(api, output)
    api.show({"rows": rows}, lambda: f"{plural(rows, 'profile')} written to {output}")


def _path(member: str) -> str:
    return f"/v1/profiles/{segment(member)}"


def _receipt(answer: dict[str, Any], outcome: str) -> str:
    text = "unchanged; a later change wins" if answer["superseded"] else outcome
    return f"{safe(answer['member'])}: {text}"
