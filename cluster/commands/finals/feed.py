"""`tallyring finals` lists certified and revised final standings."""

from __future__ import annotations

import json

import click

from cluster.commands.common.api import Api, api_options
from cluster.commands.common.terminal import Table, safe, say, show_table
from cluster.commands.finals.review import review_line, reviews_of


@click.command(epilog="Example: tallyring finals --board trophies")
@click.option("--board", help="List only this board.")
@click.option("--cursor", help="Continue after an earlier call. Default: from the beginning.")
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@api_options
def finals(api: Api, board: str | None, cursor: str | None, limit: int) -> None:
    """List certified and revised final standings, oldest first.

    Windows that are held for review or need a revision are named first.

    A cursor never skips an item. In another region it may repeat some, with the same ID.

    To see the ranking of one window, use 'tallyring final BOARD WINDOW'.
    """
    answer = api.get("/v1/finals", board=board, cursor=cursor, limit=limit)
    if api.as_json:
        click.echo(json.dumps(answer, ensure_ascii=False))
        return
    for window in reviews_of(api, board):
        say(review_line(window))
    table = Table("id", "board", "window", ">version", ">members", "")
    for final in answer["finals"]:
        note = "revised" if not final["current"] else "CONFLICT" if final["conflict"] else ""
        table.add_row(
            final["id"],
            safe(final["board"]),
            safe(final["window"]),
            str(final["version"]),
            str(final["members"]),
            "deleted" if final.get("deleted") else note,
        )
    if answer["finals"]:
        show_table(table)
    else:
        say("no new final standings")
    click.echo(f"continue with --cursor {answer['next']}")
