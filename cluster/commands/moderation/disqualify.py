"""`tallyring disqualify` removes a member from one window, and `disqualifications` lists them."""

from __future__ import annotations

import shlex
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.merge_status import mention_merge
from cluster.commands.common.terminal import Table, safe


@click.command(epilog='Example: tallyring disqualify xp previous:week eve --reason "a bot"')
@click.argument("board")
@click.argument("window")
@click.argument("member")
@click.option("--reason", default="", help="Reason to record (up to 500 characters).")
@click.option(
    "--undo",
    is_flag=True,
    help="Reinstate the member. This also admits one that revisions still exclude because of"
    " a ban that has since expired.",
)
@api_options
def disqualify(api: Api, board: str, window: str, member: str, reason: str, undo: bool) -> None:
    """Remove MEMBER from one WINDOW of BOARD, open or closed, in every region.

    Its score is kept, and its other windows are not affected. Final standings that are already
    certified change only through a revision.
    """
    path = f"/v1/boards/{segment(board)}/windows/{segment(window)}"
    path += f"/disqualifications/{segment(member)}"
    if undo:
        answer = api.send("DELETE", path, None, {"reason": reason})
    else:
        answer = api.send("PUT", path, {"reason": reason})
    api.show(answer, lambda: _lines(answer))
    mention_merge(api, answer, "disqualify")


def _lines(answer: dict[str, Any]) -> str:
    where = f"{answer['board']} {answer['window']}"
    if answer["disqualified"]:
        what = "disqualified from" if answer["changed"] else "already disqualified from"
    else:
        what = "reinstated in" if answer["changed"] else "was not disqualified from"
    lines = [f"{safe(answer['member'])}: {what} {where}"]
    if not answer.get("scored", True):
        lines.append(f"no score exists under this name on {answer['board']}: check the spelling")
    if answer["hidden"] and not answer["disqualified"]:
        lines.append("a ban still hides the member; 'tallyring unban' lifts it")
    if answer["certified"]:
        lines.append(
            f"the window is certified; preview a revision with 'tallyring certify {where}"
            " --revise --dry-run'"
        )
    return "\n".join(lines)


@click.command(epilog="Example: tallyring disqualifications --board xp --window previous:week")
@click.option("--member", help="List only this member's disqualifications.")
@click.option("--board", help="List only those on this board.")
@click.option("--window", help="With --board: only in this window, by ID, name or previous:NAME.")
@click.option("--after", "cursor", help="Start the page after this member.")
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@api_options
def disqualifications(api: Api, **query: Any) -> None:
    """List disqualifications with their window, time and reason."""
    if query["window"] is not None and query["board"] is None:
        raise click.UsageError("--window requires --board")
    answer = api.get("/v1/disqualifications", **query)
    api.show(answer, lambda: _table(answer))


def _table(answer: dict[str, Any]) -> Table | str:
    rows, cursor = answer["disqualifications"], answer["next"]
    if not rows and cursor is None:
        return "no disqualifications"
    columns = "member", "board", "window", "since", "by", "reason"
    title = None if cursor is None else f"next page: --after {safe(shlex.quote(cursor))}"
    table = Table(*columns, title=title)
    for row in rows:
        table.add_row(*(safe(row[name]) for name in columns))
    return table
