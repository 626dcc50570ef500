"""`tallyring disqualify` removes a member from one window, or undoes that."""

from __future__ import annotations

from typing import Any

import click

from cluster.commands.api import Api, api_options, segment
from cluster.commands.terminal import safe


@click.command(epilog='Example: tallyring disqualify xp previous:week eve --reason "a bot"')
@click.argument("board")
@click.argument("window")
@click.argument("member")
@click.option("--reason", default="", help="Reason to record (up to 500 characters).")
@click.option(
    "--undo", is_flag=True, help="Reinstate the member, also if an expired ban keeps it out."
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
