"""`tallyring tier` shows, sets, imports and exports the tiers of a league's members."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.export_file import output_option, replacing
from cluster.commands.common.table_options import reader_options
from cluster.commands.common.terminal import CommandError, dry_run_option, plural, safe, say

BATCH_ROWS = 5_000
_SOURCES = {
    "result": "by the window that ended at {since}",
    "inherited": "from a member that was merged into it",
    "administrator": "set by an administrator",
    "default": "the first tier",
}


@click.group()
def tier() -> None:
    """Manage the tiers of a league's members."""


@tier.command(epilog="Example: tallyring tier show xp league ann")
@click.argument("board")
@click.argument("league")
@click.argument("member")
@api_options
def show(api: Api, board: str, league: str, member: str) -> None:
    """Show MEMBER's tier in the grouping LEAGUE of BOARD."""
    answer = api.get(f"{_path(board, league)}/{segment(member)}")
    source = _SOURCES["inherited" if answer["inherited"] else answer["source"]].format_map(answer)
    pending = "; an earlier window may still change it" if answer["pending"] else ""
    api.show(answer, lambda: f"{safe(member)}: {safe(answer['tier'])} ({source}){pending}")


@tier.command("set", epilog="Example: tallyring tier set xp league ann gold")
@click.argument("board")
@click.argument("league")
@click.argument("member")
@click.argument("name", metavar="TIER")
@api_options
def set_tier(api: Api, board: str, league: str, member: str, name: str) -> None:
    """Set MEMBER's tier in the grouping LEAGUE of BOARD.

    A member that is already in a division in the current window moves to a division of the new
    tier, and keeps its score.
    """
    answer = api.send("PUT", f"{_path(board, league)}/{segment(member)}", {"tier": name})
    api.show(answer, lambda: f"{safe(member)}: {safe(name)}")


@tier.command(
    "import",
    short_help="Import tiers from a file.",
    epilog="Example: tallyring tier import xp league tiers.csv",
)
@click.argument("board")
@click.argument("league")
@click.argument("source")
@click.option("--member-column", default="member", show_default=True, help="Column of member IDs.")
@click.option("--tier-column", default="tier", show_default=True, help="Column of tiers.")
@click.option(
    "--spaces",
    type=click.Choice(["trim", "keep"]),
    help="How to treat spaces around IDs and tiers in CSV. Default: reject them.",
)
@reader_options
@dry_run_option
@api_options
def import_tiers(
    api: Api, board: str, league: str, source: str, dry_run: bool, **options: Any
) -> None:
    """Import tiers from SOURCE: a CSV or JSON file, or - for stdin.

    The whole source is validated before anything is written. A member must not have two different
    tiers, and rows without a tier are skipped. Run an interrupted import again to finish it.
    """
    from cluster.commands.common.http import with_retries
    from cluster.commands.transfer.spool import temporary_database
    from cluster.commands.transfer.tier_import import spool_tiers

    groupings = api.get(f"/v1/boards/{segment(board)}")["definition"].get("groups", ())
    names = [
        t["name"] for each in groupings if each["name"] == league for t in each.get("tiers", ())
    ]
    if not names:
        raise CommandError(f"board {board!r} has no grouping {league!r} with tiers")
    counts = Counter(changed=0, unchanged=0, erased=0)
    with closing(temporary_database()) as spool:
        count, skipped = spool_tiers(spool, source, names, options)
        rows = ({"member": m, "tier": name} for m, name in spool.execute("SELECT * FROM tiers"))
        while not dry_run and (batch := list(islice(rows, BATCH_ROWS))):
            answer = with_retries(partial(api.send, "POST", _path(board, league), {"tiers": batch}))
            erased = len(answer["refused"])
            counts.update(changed=answer["changed"], unchanged=answer["unchanged"], erased=erased)
    total = plural(count, "tier")
    text = f"imported {total}: " + ", ".join(f"{n:,} {name}" for name, n in counts.items() if n)
    lines = [f"read {total}, all valid" if dry_run else text]
    lines += [f"  {skipped:,} skipped: no tier"] * bool(skipped)
    lines += ["Nothing was changed."] * dry_run
    summary = {"dry_run": dry_run, "rows": count, "skipped": skipped, **counts}
    api.show(summary, lambda: "\n".join(lines))


@tier.command("export", epilog="Example: tallyring tier export xp league --output tiers.csv")
@click.argument("board")
@click.argument("league")
@output_option
@api_options
def export_tiers(api: Api, board: str, league: str, output: Path) -> None:
    """Export the tiers of LEAGUE as CSV or JSON Lines.

    Members without a certified result or an assigned tier are in the first tier, and are omitted.
    """
    from agent.limits import PAGE_MEMBERS_MAX
    from cluster.commands.transfer.listings import write_rows

    pending = False

    def rows() -> Iterator[dict[str, Any]]:
        nonlocal pending
        for page in api.pages(_path(board, league), limit=PAGE_MEMBERS_MAX):
            pending |= page["pending"]
            yield from page["tiers"]

    with replacing(output) as draft:
        count = write_rows(draft, dict.fromkeys(("member", "tier", "source", "since")), rows())
    if pending:
        say("warning: an earlier window may still change these tiers", err=True)
    text = f"{plural(count, 'tier')} written to {output}"
    api.show({"rows": count, "pending": pending}, lambda: text)


def _path(board: str, league: str) -> str:
    return f"/v1/boards/{segment(board)}/groups/{segment(league)}/tiers"
