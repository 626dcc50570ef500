"""`tallyring jumps` lists the members to review before paying prizes."""

from __future__ import annotations

from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import Table, plural, safe, say
from cluster.commands.members.groups import window_option


@click.command(epilog="Example: tallyring jumps xp --window previous:week")
@click.argument("board")
@window_option
@click.option(
    "--history", type=int, help="Number of earlier windows to compare with, at most 16. Default: 8."
)
@click.option(
    "--percent",
    type=int,
    help="Smallest improvement over a member's earlier best to list, in percent. Default: 200,"
    " or 25 on a board where lower scores are better.",
)
@click.option("--offset", type=int, help="Number of rows to skip.")
@click.option("--limit", default=100, show_default=True, help="Page size, at most 1000.")
@api_options
def jumps(api: Api, board: str, **query: Any) -> None:
    """List top members of BOARD that far exceed their own best certified score, or are new."""
    answer = api.get(f"/v1/boards/{segment(board)}/jumps", **query)
    api.show(answer, lambda: _table(answer))
    if (end := answer["offset"] + len(answer["entries"])) < answer["total"] and not api.as_json:
        say(f"more follow: --offset {end}", err=True)


def _table(answer: dict[str, Any]) -> Table | str:
    title = f"{answer['board']}, {answer['window']}: "
    if not answer["history"]:
        return title + "no recent certified window to compare with"
    title += (
        f"{plural(answer['flagged'], 'jump')} of {answer['percent']:,}% or more and"
        f" {answer['total'] - answer['flagged']:,} new in the top {answer['reviewed']:,} of"
        f" {answer['members']:,}, compared with {plural(len(answer['history']), 'window')}"
    )
    table = Table(">rank", "member", ">score", ">earlier best", ">better by", "in", title=title)
    for row in answer["entries"]:
        member = safe(row["member"]) + (" (banned or disqualified)" if row.get("banned") else "")
        earlier = "new", "", ""
        if not row["new"]:
            earlier = to_text(row["best"]), f"{row['percent']:,}%", row["best_window"]
        table.add_row(f"{row['rank']:,}", member, to_text(row["score"]), *earlier)
    return table if answer["entries"] else title
