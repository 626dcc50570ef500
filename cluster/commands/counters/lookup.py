"""`tallyring lookup` and `history` read scores without ranks."""

from __future__ import annotations

from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import Table, safe
from cluster.commands.members.groups import window_option


@click.command(epilog="Example: tallyring lookup likes 1 2 3 --actor ada")
@click.argument("board")
@click.argument("members", nargs=-1, required=True)
@click.option("--actor", help="On a 'distinct' board: show whether this actor likes each member.")
@window_option
@api_options
def lookup(api: Api, board: str, window: str | None, **body: Any) -> None:
    """Show the scores of up to 100 MEMBERS of BOARD in the given order, as in a feed."""
    answer = api.send("POST", f"/v1/boards/{segment(board)}/lookup", body, {"window": window})
    actor = [] if body["actor"] is None else [f"actor {safe(body['actor'])}"]
    table = Table("member", ">score", *actor, title=f"{board}, {answer['window']}")
    for row in answer["scores"]:
        present = ["yes" if row["present"] else "no"] if actor else []
        table.add_row(safe(row["member"]), _score(row), *present)
    api.show(answer, lambda: table)


@click.command(epilog="Example: tallyring history views 1 --limit 7")
@click.argument("board")
@click.argument("member")
@click.option("--window", help="Name of a window that repeats. Default: the board's first.")
@click.option("--start", help="First period: a date, a window ID or an RFC 3339 time.")
@click.option("--end", help="Last period, in the same forms. Default: now.")
@click.option("--limit", type=int, help="Show only the last periods. Default: 30 without --start.")
@api_options
def history(api: Api, board: str, member: str, **query: Any) -> None:
    """Show MEMBER's score on BOARD in each hour, day, week or other period."""
    answer = api.get(f"/v1/boards/{segment(board)}/history/{segment(member)}", **query)
    table = Table("window", ">score", title=f"{safe(member)} on {board}")
    for period in answer["periods"]:
        table.add_row(period["window"], _score(period) if period["stored"] else "not stored")
    api.show(answer, lambda: table)


def _score(row: dict[str, Any]) -> str:
    if row.get("hidden"):
        return "hidden"
    return "no score" if row["score"] is None else to_text(row["score"])
