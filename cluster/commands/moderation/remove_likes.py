"""`tallyring remove-likes` removes some actors' likes from a board's open windows."""

from __future__ import annotations

from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.table_options import reader_options
from cluster.commands.common.terminal import CommandError, Table, dry_run_option, plural, safe, say

NAMES_SHOWN = 10
LAG_WARNING_MS = 10_000


@click.command("remove-likes", epilog="Example: tallyring remove-likes votes bot-1 bot-2 --dry-run")
@click.argument("board")
@click.argument("actors", nargs=-1)
@dry_run_option
@click.option("--file", help="File of actors (CSV, JSON or one per line), or - for standard input.")
@click.option("--actor-column", help="Column of the actors. Default: actor.")
@click.option(
    "--spaces", type=click.Choice(["trim", "keep"]), help="How to treat spaces around a CSV name."
)
@reader_options
@api_options
def remove_likes(
    api: Api, board: str, actors: tuple[str, ...], dry_run: bool, file: str | None, **options: Any
) -> None:
    """Remove every like that ACTORS gave in BOARD's open windows.

    This cannot be undone, but is safe to repeat. Run it before you erase the actors. Closed windows
    do not change, and later likes count.
    """
    names = sorted({*actors, *(_read_actors(file, **options) if file else ())})
    if not names:
        raise CommandError("no actors were given", "list them after the board, or in --file")
    result = _scan(api, board, names, dry_run)
    if erased := result["erased"]:
        say(f"warning: the likes of erased actors cannot be removed: {_listed(erased)}", err=True)
    if result["max_lag_ms"] is None or result["max_lag_ms"] > LAG_WARNING_MS:
        advice = "repeat this command when 'tallyring status' shows no replication lag"
        say(f"warning: likes from other regions may not have arrived yet; {advice}", err=True)
    if closed := result["closed"]:
        text = f"{_listed(closed)} closed during the scan, and may keep some of the likes"
        raise CommandError(text, "'tallyring disqualify' removes a member from a window", result)
    api.show(result, lambda: _report(result, names))


def mention_likes(api: Api, answer: dict[str, Any]) -> None:
    """Point to `remove-likes` after a ban or erasure, on standard error."""
    if (boards := answer.get("like_boards")) and not api.as_json:
        say(
            f"note: any likes that it gave on {_listed(boards)} still count;"
            " 'tallyring remove-likes BOARD ACTOR' removes likes, but only before an erasure",
            err=True,
        )


def _read_actors(file: str, actor_column: str | None, **conventions: Any) -> set[str]:
    from cluster.tables import errors, fields, records, table

    column = fields.Field(
        (actor_column or "actor",), option="--actor-column", may_be_bare=actor_column is None
    )
    try:
        with records.rereadable(Path(file)) as (path, shown):
            rows = table.Table(path, {"actor": column}, table.Conventions(**conventions), shown)
            actors = {rows.text(record, "actor") for record in rows.records}
    except errors.InputError as error:
        raise CommandError(safe(str(error))) from None
    return actors


def _scan(api: Api, board: str, names: list[str], dry_run: bool) -> dict[str, Any]:
    """Request every page, and add them up. The freshness is that of the first page."""
    path = f"/v1/boards/{segment(board)}/remove-likes"
    send = partial(api.send, "POST", path, query={"dry_run": "true" if dry_run else None})
    page = first = send({"actors": names})
    likes, actors = Counter(page["likes"]), set(page["actors"])
    while page["next"] is not None:
        try:
            page = with_retries(partial(send, {"actors": names, "cursor": page["next"]}))
        except CommandError as error:
            hint = "the scan is incomplete; repeat the command"
            raise CommandError(error.message, hint, error.document) from None
        likes.update(page["likes"])
        actors.update(page["actors"])
    closed = sorted(likes.keys() - page["likes"].keys())
    totals = {"likes": likes, "actors": sorted(actors), "closed": closed}
    return page | totals | {field: first[field] for field in ("as_of", "max_lag_ms")}


def _report(result: dict[str, Any], names: list[str]) -> Table | str:
    if not result["likes"]:
        return f"{result['board']} has no open window; nothing was changed"
    verb = "would remove" if result["dry_run"] else "removed"
    title = f"{result['board']}: {verb} the likes of {plural(len(result['actors']), 'actor')}"
    title += "; closed windows do not change"
    if unmatched := sorted({*names} - {*result["actors"], *result["erased"]}):
        title += f"\nno likes in open windows by: {_listed(unmatched)}"
    table = Table("window", ">likes", title=title)
    for window, count in result["likes"].items():
        table.add_row(window, f"{count:,}")
    return table


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(f"'{safe(name)}'" for name in names[:NAMES_SHOWN]) + more
